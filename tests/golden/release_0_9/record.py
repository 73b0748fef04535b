"""The first step to ``pinned-0.9.tar.xz``. It runs only with 0.10.0, in an unpacked ``prepared.tar.xz``.

It takes those nodes through docs/how-to/upgrade-from-0.9.md. Besides ``plain`` and ``encrypted``, it leaves:

* ``counter``: a `Counter` that came from 0.9, and whose only snapshot is of that release.
* ``opened``: a `Depot` that 0.10.0 has run on, but whose only snapshot is of 0.9. It has ``opened.backup``.
* ``depot``: the same with one more snapshot and then "kiwi". ``history.backup`` starts at its old snapshot.
"""

import asyncio
import shutil
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from mosaik import ConsensusConfig, Group, GroupKey, Network, SnapshotPolicy
from mosaik.cli import main as mosaik
from mosaik.groups.runtime.snapshots.manager import SnapshotManager
from mosaik.machines import Counter
from tests.golden.nodes import VARIANTS, encryption_options, restore_node, snapshot_node
from tests.golden.release_0_9.machines import Depot

KEY = GroupKey.from_secret(bytes(range(32)))


@asynccontextmanager
async def running(
    name: str, machine: Any, beside: Network | None = None
) -> AsyncGenerator[tuple[Network, Group[Any, Any, Any]]]:
    """Run a node whose policy prunes nothing at its first two snapshots."""
    config = ConsensusConfig(bootstrap_expect=2 if beside else 1, bootstrap_delay=0.05)
    async with Network(
        "old", data_dir=name, bootstrap=beside.addresses if beside else ()
    ) as network:
        builder = network.groups().with_key(KEY).with_consensus_config(config)
        stage = builder.with_snapshots(SnapshotPolicy(keep=3)).with_state_machine(machine)
        async with stage.with_log_storage("sqlite").join() as group:
            await group.when().online()
            yield network, group


async def record_small_nodes() -> None:
    async with running("counter", Counter()):
        pass
    with patch.object(SnapshotManager, "want"):  # 0.10.0 would take a snapshot at once.
        async with running("depot", Depot()) as (_, group):
            await group.execute(Depot.tick(1e10))
            await group.backup("opened.backup")
        shutil.copytree("depot", "opened")
        async with running("depot", Depot()) as (_, group):
            await group.snapshot()
            await group.execute(Depot.add("kiwi"))
            await group.backup("history.backup", history=True)


def main() -> None:
    for variant in VARIANTS:
        restore_node(variant)
        for directory in (variant, "restored"):
            asyncio.run(snapshot_node(Path("keys"), Path(directory), variant))
        Path(f"{variant}.backup").unlink()
        command = ["log", "backup", "sqlite", f"{variant}.backup", "--data-dir", "restored"]
        assert mosaik([*command, *encryption_options(variant)]) == 0
        shutil.rmtree("restored")
    asyncio.run(record_small_nodes())
    for name in ("bootstrapped", "migrated", "shared", "voided"):
        shutil.rmtree(name)


if __name__ == "__main__":
    main()

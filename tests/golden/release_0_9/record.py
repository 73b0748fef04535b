"""The script that made ``prepared.tar.xz``. It runs only with 0.9.0, in an unpacked ``nodes.tar.xz``.

It takes those nodes and their backups through docs/how-to/upgrade-from-0.9.md, and adds smaller nodes.
"""

import asyncio
import shutil
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from mosaik import Client, CommandFailed, ConsensusConfig, Group, GroupKey, Network, SnapshotPolicy
from mosaik.cli import main as mosaik
from mosaik.machines import Counter
from tests.golden.nodes import VARIANTS, encryption_options, restore_node, snapshot_node
from tests.golden.release_0_9.machines import Brittle, Depot

KEY = GroupKey.from_secret(bytes(range(32)))
NAMES = ("pear", "fig", "plum")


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


class FirstDepot(Depot, name="depot", version=1):
    pass


async def record_depots() -> None:
    async with running("depot", FirstDepot()):
        pass
    shutil.copytree("depot", "bootstrapped")
    async with running("depot", FirstDepot()) as (_, group):
        await group.snapshot()
    async with running("depot", Depot()) as (_, group):
        await group.upgrade()
    shutil.copytree("depot", "migrated")
    async with (
        running("depot", Depot()) as (network, group),
        Client("old", bootstrap=network.addresses, key=KEY, machine=Depot()) as client,
    ):
        for name in NAMES:
            await client.execute(Depot.add(name), idempotency_key=name)
        await client.execute(Depot.tick(5))
        await group.snapshot()  # The client closes its session after it.
    shutil.copytree("depot", "shared")
    async with running("shared", Depot()) as (_, group):
        await group.execute(Depot.share("fig"))
        await group.snapshot()


async def record_counters() -> None:
    async with running("counter", Brittle()) as (_, group):
        await group.execute(Counter.Increment(1))
        with suppress(CommandFailed):
            await group.execute(Counter.Increment(13))
    shutil.copytree("counter", "voided")
    async with running("counter", Brittle()) as (_, group):
        await group.snapshot()
        await group.execute(Counter.Increment(1))


def main() -> None:
    for variant in VARIANTS:
        restore_node(variant)
        for directory in (variant, "restored"):
            asyncio.run(snapshot_node(Path("keys"), Path(directory), variant))
        Path(f"{variant}.backup").unlink()
        command = ["log", "backup", "sqlite", f"{variant}.backup", "--data-dir", "restored"]
        assert mosaik([*command, *encryption_options(variant)]) == 0
        shutil.rmtree("restored")
    asyncio.run(record_depots())
    asyncio.run(record_counters())


if __name__ == "__main__":
    main()

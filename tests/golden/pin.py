"""The script that made ``pinned-0.9.tar.xz`` and ``pinned-0.10.tar.xz``. It runs only with 0.11.0.

In what `release_0_9.record` has left, or an unpacked ``release-0.10``, it starts each node once, and makes
the backups anew. No snapshot is taken, so a replay still begins at an unpinned record.
"""

import asyncio
import shutil
from pathlib import Path

from mosaik.cli import main as mosaik
from tests.golden.nodes import VARIANTS, _running, encryption_options, restore_node
from tests.golden.release_0_9.machines import Depot
from tests.golden.release_0_9.record import running


async def pin_node(directory: str, variant: str) -> None:
    async with _running(Path("keys"), Path(directory), variant) as node:
        await node.shop.upgrade()


async def pin_depot() -> None:
    async with running("depot", Depot()) as (_, group):
        await group.upgrade()


def main() -> None:
    for variant in VARIANTS:
        restore_node(variant)
        for directory in (variant, "restored"):
            asyncio.run(pin_node(directory, variant))
        Path(f"{variant}.backup").unlink()
        command = ["log", "backup", "sqlite", f"{variant}.backup", "--data-dir", "restored"]
        assert mosaik([*command, *encryption_options(variant)]) == 0
        shutil.rmtree("restored")
    if Path("depot").exists():
        asyncio.run(pin_depot())


if __name__ == "__main__":
    main()

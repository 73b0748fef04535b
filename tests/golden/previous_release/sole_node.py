"""A node of either release that runs a machine from its source text.

As a program, it gets an `Action`, and directories that each have ``code.py``, and perhaps a node's data or
``backup``. It starts a node on each, and writes what that has answered or raised to ``outcome``.
"""

import asyncio
import sys
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from types import ModuleType
from typing import Any, Literal
from unittest.mock import patch

from mosaik import ConsensusConfig, Group, GroupKey, MosaikError, Network, SnapshotPolicy
from mosaik.cli.app import main

KEY = GroupKey.from_secret(b"the key of a group that goes back")
_DAY = 86400

#: What precedes the query: nothing, the command ``use``, or all timers.
Action = Literal["start", "use", "wait"]


def load(source: str) -> Any:
    """Return the class ``Shop`` of a module."""
    module = sys.modules["deployed"] = ModuleType("deployed")
    exec(source, vars(module))
    return module.Shop


@asynccontextmanager
async def running(
    directory: Path, shop: Any, *, rows_on_disk: bool = False, **settings: Any
) -> AsyncGenerator[Group[Any, Any, Any]]:
    settings |= {"forward_timeout": 120, "query_timeout": 120}
    async with asyncio.timeout(300), Network("shop", data_dir=directory / "data") as network:
        builder = (
            network.groups().with_key(KEY).with_state_machine(shop()).with_log_storage("sqlite")
        )
        builder = builder.with_consensus_config(
            ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.01, **settings)
        )
        if rows_on_disk:
            builder = builder.with_row_storage("file")
        # Each snapshot prunes the whole log.
        async with builder.with_snapshots(SnapshotPolicy(keep=1)).join() as group:
            await group.when().online()
            yield group


async def _visit(directory: Path, action: str) -> str:
    try:
        shop = load((directory / "code.py").read_text())
        async with running(directory, shop) as group:
            if action == "use":
                await group.execute(shop.use(), idempotency_key="first")
            while action == "wait" and await group.timers():
                await asyncio.sleep(0.01)
            return f"serves {await group.query(shop.everything())}"
    except (ImportError, MosaikError) as error:
        return f"{type(error).__name__}: {error}"


def _main() -> None:
    for directory in map(Path, sys.argv[2:]):
        restore = ["log", "restore", f"{directory}/backup", "sqlite", "--new-cluster", "--yes"]
        if (directory / "backup").exists() and main([*restore, "--data-dir", f"{directory}/data"]):
            outcome = "the backup is refused"
        else:
            outcome = asyncio.run(_visit(directory, sys.argv[1]))
        (directory / "outcome").write_text(outcome)


if __name__ == "__main__":
    now, now_ns = time.time, time.time_ns
    ahead = _DAY if sys.argv[1] == "wait" else 0  # After a day, every timer fires.
    with patch.multiple(time, time=lambda: now() + ahead, time_ns=lambda: now_ns() + ahead * 10**9):
        _main()

"""Helpers that restart a single node and run the commands that its errors print."""

import asyncio
import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConsensusConfig, GroupKey, GroupTerminated
from mosaik.cli import main
from mosaik.errors import UnexpectedStore
from mosaik.machines import Counter
from tests.support.members import Members, Settings

__all__ = ["KEY", "OTHER_KEY", "SOLE", "add", "quick", "refusal", "run_remedy"]

KEY = GroupKey.from_secret("a key for the tests of the manifest")
OTHER_KEY = GroupKey.from_secret("another key for the tests of the manifest")


def quick(**changes: Any) -> ConsensusConfig:
    times = {"heartbeat_interval": 0.01, "election_timeout": 0.03, "election_timeout_jitter": 0.01}
    return ConsensusConfig.from_mapping({**times, "bootstrap_delay": 0.01, **changes})


SOLE = Settings(network={}, key=KEY, consensus=quick())


def add(
    data_dir: Path, storage: Any, *, key: GroupKey = KEY, machine: Any = Counter, **consensus: Any
) -> int:
    """Start the node, increment the counter, stop the node, and return the count."""

    async def run() -> int:
        async with asyncio.timeout(60), Members(data_dir, SOLE) as members:
            member = await members.add(directory=data_dir, storage=storage)
            group = await member.start(key=key, machine=machine, consensus=quick(**consensus))
            return int((await group.execute(Counter.Increment(1))).result)

    return asyncio.run(run())


def refusal(data_dir: Path, storage: Any, **options: Any) -> UnexpectedStore:
    """Start the node, and return the error that made its join fail."""
    with pytest.raises(GroupTerminated) as ended:
        add(data_dir, storage, **options)
    assert isinstance(ended.value.__cause__, UnexpectedStore), ended.value
    return ended.value.__cause__


def run_remedy(error: Exception, command: str) -> None:
    """Run ``mosaik log copy`` or ``mosaik log reset`` exactly as the error prints it."""
    [printed] = re.findall(rf"`mosaik (log {command} [^`]+)`", str(error))
    assert main([*shlex.split(printed), *(["--yes"] if command == "reset" else [])]) == 0

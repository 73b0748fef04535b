"""A node process that snapshots constantly loses nothing when it is killed."""

import asyncio
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from mosaik import MosaikError
from mosaik.machines import Counter
from mosaik.testing import Cluster


@pytest.mark.real_time
@pytest.mark.slow
async def test_killed_node_restarts_from_snapshot_with_every_acknowledged_command(
    tmp_path: Path,
) -> None:
    acknowledged = 0
    progress = asyncio.Event()

    async def write_until_killed(goal: int) -> None:
        nonlocal acknowledged
        with suppress(MosaikError, OSError):
            while True:
                _, value = await node.execute(Counter.Increment(1))
                acknowledged = max(acknowledged, value)
                if acknowledged >= goal:
                    progress.set()

    async with Cluster(
        tmp_path,
        nodes=1,
        machine="mosaik.machines:Counter",
        consensus={"heartbeat_interval": 0.05, "election_timeout": 0.2, "bootstrap_delay": 0.1},
        snapshots={"entries": 2, "keep": 1},
    ) as cluster:
        (node,) = cluster.nodes
        for round_ in range(4):
            progress.clear()
            writers = [write_until_killed(acknowledged + 40 + round_) for _ in range(4)]
            writing = asyncio.gather(*writers)
            await progress.wait()
            await node.kill()
            await writing
            await node.start()
            await node.wait_online()
            assert acknowledged <= await node.query(Counter.Value()) <= acknowledged + len(writers)
        command = [sys.executable, "-m", "mosaik", "member", "inspect", node.address]
        inspected = await asyncio.to_thread(
            subprocess.check_output,
            [*command, "--config", str(node._config_file)],
            text=True,
        )
    assert re.search(r"last pruned:? +\d+", inspected)
    assert re.search(r"snapshot:? +index \d+, \d+ bytes", inspected)

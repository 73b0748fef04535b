"""Event loops do not stall while replaying a million entries or proposing ten thousand commands."""

from __future__ import annotations

import gc
import os
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from statistics import median

import pytest

from mosaik.groups import GroupKey
from mosaik.storage import list_backends
from mosaik.testing import Cluster
from tests.processes.support.batches import BATCH, Outcome, Settings, propose_batches
from tests.processes.support.loopwatch import LoopWatch, Stall, worst
from tests.processes.support.replay import (
    KEYS,
    ROUNDS,
    STALL,
    Replay,
    best_replay,
    cluster_of_one,
    prepare,
    replay,
    stalls_of,
)
from tests.processes.support.watched import BLOCKING_KEY
from tests.waiting import leave_time, turns

MILLION = 1_000_000
#: The number of entries that a late joiner must catch up on.
BEHIND = 200_000
#: Tests take the best of several rounds, so the timeout allows for all of them.
pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(ROUNDS * 60)]


@pytest.fixture(params=["sqlite", "lmdb", "rocksdb"])
def backend(request: pytest.FixtureRequest) -> str:
    row = next(each for each in list_backends() if each.scheme == request.param)
    if not row.importable:
        pytest.skip(row.problem)
    return row.scheme


# -- a long log -------------------------------------------------------------------------------------


async def test_replay_of_million_entries_does_not_stall(tmp_path: Path, backend: str) -> None:
    async with cluster_of_one(tmp_path, backend) as cluster:
        (node,) = cluster.nodes
        await prepare(node, MILLION)
        result = await best_replay(node, MILLION)
    assert result.stall <= STALL, result


async def test_catch_up_stalls_neither_leader_nor_joiner(
    tmp_path: Path,
) -> None:
    async with cluster_of_one(tmp_path, "sqlite") as cluster:
        (node,) = cluster.nodes
        await prepare(node, BEHIND)
        await replay(node, BEHIND)

        async def catch_up() -> list[Stall]:
            await stalls_of(node, clear=True)
            outcome = await propose_batches(
                observer_settings(cluster, behind=BEHIND), tmp_path / "late.log"
            )
            return [outcome.joining, outcome.proposing, *await stalls_of(node)]

        await assert_no_stall(catch_up)


# -- many commands at once --------------------------------------------------------------------------


async def test_large_batches_do_not_stall_three_nodes(tmp_path: Path, backend: str) -> None:
    cluster = Cluster(
        tmp_path,
        storage=backend,
        consensus={"bootstrap_delay": 0.3},
        machine="tests.processes.support.watched:watched_map",
    )
    async with cluster:
        await cluster.wait_online()

        async def propose() -> list[Stall]:
            for node in cluster.nodes:
                await stalls_of(node, clear=True)
            outcome = await propose_batches(observer_settings(cluster), tmp_path / "giving.log")
            assert_complete(outcome)
            stalls = [outcome.proposing]
            for node in cluster.nodes:
                await node.wait_applied(outcome.last)
                stalls += await stalls_of(node)
            return stalls

        await assert_no_stall(propose)


async def test_large_batches_do_not_stall_single_node(tmp_path: Path, backend: str) -> None:
    key_file = tmp_path / "group.key"
    GroupKey.generate().write_file(key_file)
    settings = Settings(
        network="alone",
        key_file=str(key_file),
        consensus={"bootstrap_delay": 0.1},
        storage=backend,
        data_dir=str(tmp_path / "node"),
    )

    async def propose() -> list[Stall]:
        outcome = await propose_batches(settings, tmp_path / "giving.log")
        assert_complete(outcome)
        return [outcome.proposing]

    await assert_no_stall(propose)


def observer_settings(cluster: Cluster, behind: int = 0) -> Settings:
    """Return the settings of an observer process that proposes commands to a cluster."""
    return Settings(
        network=cluster.network,
        key_file=str(cluster.directory / "group.key"),
        consensus=dict(cluster.settings),
        bootstrap=list(cluster.addresses),
        behind=behind,
    )


def assert_complete(outcome: Outcome) -> None:
    assert outcome.size == BATCH
    assert outcome.last >= BATCH


async def assert_no_stall(attempt: Callable[[], Awaitable[list[Stall]]]) -> None:
    """Assert that no loop stalls for too long in the best of several rounds."""
    result = [worst(await attempt())]
    while result[-1].seconds > STALL and len(result) < ROUNDS:
        result.append(worst(await attempt()))
    assert min(result).seconds <= STALL, result


# -- the watcher detects stalls --------------------------------------------------------------------


async def test_planted_blocking_command_is_detected(tmp_path: Path) -> None:
    result = await replayed(tmp_path, 3 * KEYS, "blocking_map", BLOCKING_KEY)
    assert result.applying.seconds > STALL
    assert result.applying.progress >= KEYS, "the command is in the middle of the log"


async def test_planted_unsliced_replay_is_detected(tmp_path: Path) -> None:
    result = await replayed(tmp_path, 5 * KEYS, "unsliced_map")
    assert result.applying.seconds > 3 * STALL


async def replayed(directory: Path, length: int, machine: str, blocking: str = "") -> Replay:
    async with cluster_of_one(directory, "sqlite", machine) as cluster:
        (node,) = cluster.nodes
        await prepare(node, length, blocking=blocking)
        return await replay(node, length)


def sleep() -> None:
    time.sleep(0.02)  # the planted bug


def collect() -> None:
    """Run a garbage collection over many objects."""
    kept = [[number] for number in range(1_000_000)]
    gc.collect()
    assert kept


def hold_gil() -> None:
    """Hold the GIL in another thread, with one long call of a built-in function."""
    threading.Thread(target=lambda: sum(range(10_000_000))).start()


@pytest.mark.parametrize("blocks", [sleep, collect, hold_gil])
async def test_loop_watch_detects_blocked_loop(blocks: Callable[[], None]) -> None:
    watch = LoopWatch()
    await turns()  # let the watch start
    blocks()
    await leave_time(0.1)
    watch.close()
    assert worst(watch.stalls()).seconds > STALL


@pytest.mark.skipif(
    not Path("/proc/thread-self/schedstat").exists(),
    reason="this kernel has no scheduler statistics",
)
async def test_loop_watch_subtracts_run_queue_wait() -> None:
    """Four busy processes share the loop's only core, so a short callback takes long in wall time."""
    allowed = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(allowed)})
    competitors = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(4)]
    try:
        watch = LoopWatch()
        for _ in range(50):
            spent = time.thread_time() + 0.004
            while time.thread_time() < spent:
                pass
            await turns()
        watch.close()
    finally:
        os.sched_setaffinity(0, allowed)
        for competitor in competitors:
            competitor.kill()
            competitor.wait()
    stalls = watch.stalls()
    assert median(stall.elapsed for stall in stalls) > STALL, stalls
    assert median(stall.seconds for stall in stalls) <= STALL, stalls

"""Event loops keep turning while a node replays a long log or applies ten thousand commands.

These tests count the commands of one turn, which a slow computer only lowers. `make bench` measures the
milliseconds, in its part `stalls`.
"""

import gc
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median

import pytest

from bench.stalls.batches import BATCH, catch_up, cluster_of_three, propose_alone, propose_to
from bench.stalls.loopwatch import LoopWatch, Stall, worst
from bench.stalls.replay import KEYS, cluster_of_one, prepare, replay
from bench.stalls.watched import MACHINE
from tests.processes.support import stalling
from tests.storage.stores import require
from tests.waiting import leave_time, turns

pytestmark = pytest.mark.slow

#: The number of entries that a late joiner must catch up on.
BEHIND = 200_000
#: The seconds that each of the planted stalls takes at least.
PLANTED = 0.010


@pytest.fixture(params=["sqlite", "lmdb", "rocksdb"])
def backend(request: pytest.FixtureRequest) -> str:
    require(request.param)
    return str(request.param)


def is_sliced(stalls: list[Stall]) -> bool:
    """Return True if no turn of a loop applied half a batch of commands."""
    return all(stall.work < BATCH / 2 for stall in stalls)


async def replayed(
    directory: Path, backend: str, length: int, machine: str = MACHINE, blocking: str = ""
) -> list[Stall]:
    async with cluster_of_one(directory, backend, machine) as cluster:
        (node,) = cluster.nodes
        await prepare(node, length, blocking=blocking)
        return await replay(node, length)


# -- a long log -------------------------------------------------------------------------------------


@pytest.mark.campaign
async def test_replay_of_million_entries_does_not_stall(tmp_path: Path, backend: str) -> None:
    assert is_sliced(await replayed(tmp_path, backend, 1_000_000))


@pytest.mark.campaign
async def test_catch_up_stalls_neither_leader_nor_joiner(tmp_path: Path) -> None:
    async with cluster_of_one(tmp_path, "sqlite") as cluster:
        (node,) = cluster.nodes
        await prepare(node, BEHIND)
        await replay(node, BEHIND)
        assert is_sliced(await catch_up(cluster, BEHIND))


# -- many commands at once --------------------------------------------------------------------------


@pytest.mark.campaign
async def test_large_batches_do_not_stall_three_nodes(tmp_path: Path, backend: str) -> None:
    async with cluster_of_three(tmp_path, backend) as cluster:
        await cluster.wait_online()
        assert is_sliced(await propose_to(cluster))


async def test_large_batches_do_not_stall_single_node(tmp_path: Path, backend: str) -> None:
    assert is_sliced(await propose_alone(tmp_path, backend))


# -- the watcher detects stalls --------------------------------------------------------------------


async def test_planted_blocking_command_is_detected(tmp_path: Path) -> None:
    machine = f"{stalling.__name__}:BlockingMap"
    stalls = await replayed(tmp_path, "sqlite", 3 * KEYS, machine, stalling.BLOCKING_KEY)
    blocks = [stall.progress for stall in stalls if stall.blocked > stalling.BLOCKED / 2]
    assert max(blocks) >= KEYS, "the command is in the middle of the log"


async def test_planted_unsliced_replay_is_detected(tmp_path: Path) -> None:
    machine = f"{stalling.__name__}:unsliced_map"
    assert not is_sliced(await replayed(tmp_path, "sqlite", 5 * KEYS, machine))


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
async def test_loop_watch_detects_blocked_loop(
    blocks: Callable[[], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    # Threads of earlier tests may wait for a core meanwhile, which would be subtracted from the stall.
    threads, earlier = threading.enumerate, {*threading.enumerate()} - {threading.current_thread()}
    monkeypatch.setattr(threading, "enumerate", lambda: [*{*threads()} - earlier])
    interval = sys.getswitchinterval()
    # Otherwise the loop wakes up to ask for the GIL, and its waits for a core are subtracted.
    sys.setswitchinterval(60)
    try:
        watch = LoopWatch()
        await turns()  # let the watch start
        blocks()
        await leave_time(0.1)
        watch.close()
    finally:
        sys.setswitchinterval(interval)
    assert worst(watch.stalls()).seconds > PLANTED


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
    assert median(stall.seconds / stall.elapsed for stall in stalls) < 0.5, stalls

"""A busy event loop shares the interpreter lock with the threads that work for it."""

import asyncio
import sys
import time
from collections.abc import Callable
from threading import Event
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik import ConsensusConfig, Network
from mosaik._util import gil
from mosaik._util.gil import Delay, LockSharer
from mosaik._util.loops import run_in_thread, run_io
from mosaik.machines import Counter
from mosaik.storage.snapshots.stalls import StallWatch
from mosaik.storage.writer import Worker
from tests.support.members import Members

pytestmark = pytest.mark.real_time


class Scene:
    """A `LockSharer` on a scripted clock. ``own`` and ``others`` are the cores that threads use."""

    def __init__(self, patch: pytest.MonkeyPatch, *, own: float, others: float = 0.0) -> None:
        self.own, self.others = own, others
        self.now = 0.0
        self.pauses = 0
        self.pause_seconds = 0.0001
        self.timers: list[tuple[float, Callable[..., None], tuple[Any, ...]]] = []
        patch.setattr(gil, "perf_counter", lambda: self.now)
        patch.setattr(gil, "thread_time", lambda: self.now * own)
        patch.setattr(gil, "process_time", lambda: self.now * (own + others))
        patch.setattr(time, "sleep", self._sleep)
        patch.setattr(asyncio, "get_running_loop", lambda: self)
        self.sharer = LockSharer()

    def _sleep(self, _: float) -> None:
        self.pauses += 1
        self.now += self.pause_seconds

    def call_later(self, seconds: float, callback: Callable[..., None], *arguments: Any) -> None:
        self.timers.append((self.now + seconds, callback, arguments))

    def run(self, seconds: float, *, late: float = 0.0, progress: bool = False) -> int:
        """Fire the timers for some seconds, and return their number."""
        until, count = self.now + seconds, 0
        while self.timers and self.now < until:
            due, callback, arguments = self.timers.pop()
            if progress:
                self.sharer.end()
                self.sharer.begin()
            self.now = due + late
            callback(*arguments)
            count += 1
        return count


@pytest.mark.parametrize("own", [1.0, 0.3], ids=["own core", "loaded machine"])
def test_busy_loop_pauses_until_work_ends(monkeypatch: pytest.MonkeyPatch, own: float) -> None:
    scene = Scene(monkeypatch, own=own)
    scene.sharer.begin()
    assert scene.run(0.1) == scene.pauses > 80
    scene.sharer.end()
    scene.pauses = 0
    scene.run(0.1)
    assert (scene.pauses, scene.timers) == (0, [])


@pytest.mark.parametrize(
    ("own", "progress"), [(0.01, False), (1.0, True)], ids=["slow disk", "own load"]
)
def test_loop_without_starved_thread_never_pauses_and_checks_rarely(
    monkeypatch: pytest.MonkeyPatch, own: float, progress: bool
) -> None:
    scene = Scene(monkeypatch, own=own)
    scene.sharer.begin()
    assert scene.run(1.0, progress=progress) < 110
    assert scene.pauses == 0


def test_thread_that_keeps_lock_gets_at_most_a_fifth_of_the_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scene = Scene(monkeypatch, own=0.8)
    scene.pause_seconds = 0.005
    scene.sharer.begin()
    scene.run(10.0)
    assert 0.1 < scene.pauses * scene.pause_seconds / scene.now <= 0.2


@pytest.mark.parametrize(
    ("own", "others", "late", "cause"),
    [
        (1.0, 0.0, 0.05, "callbacks"),
        (0.05, 0.9, 0.005, "threads"),
        (1.0, 0.0, 0.002, None),
        (0.1, 0.1, 0.05, None),  # The machine is short of cores.
    ],
)
def test_delay_names_its_cause_and_expires(
    monkeypatch: pytest.MonkeyPatch, own: float, others: float, late: float, cause: str | None
) -> None:
    scene = Scene(monkeypatch, own=own, others=others)
    scene.sharer.begin()
    scene.run(4.0, late=late)
    delay = scene.sharer.delay
    assert (delay.cause if delay else None) == cause
    assert delay is None or delay.seconds == pytest.approx(late)
    scene.now += 10
    assert scene.sharer.delay is None


@pytest.fixture
def paused(monkeypatch: pytest.MonkeyPatch) -> Event:
    """An event that each pause sets. Every loop counts as busy, whatever the machine gives it."""
    event = Event()

    def pause() -> float:
        event.set()
        return 0.0

    monkeypatch.setattr(gil, "_pause", pause)
    monkeypatch.setattr(gil, "_BUSY", 0.0)
    monkeypatch.setattr(gil, "_BUSY_WITHOUT_PROGRESS", 0.0)
    return event


def starve(paused: Event) -> bool:
    """Act as a thread that gets the interpreter lock only in a pause. Return False if none came."""
    paused.clear()
    return paused.wait(10)


async def test_jobs_in_thread_pools_get_pauses(paused: Event) -> None:
    assert await run_in_thread(lambda: starve(paused))
    assert await run_io("a directory", lambda: starve(paused))


async def test_snapshot_store_with_threads_of_its_own_gets_pauses(paused: Event) -> None:
    assert await StallWatch(Mock()).wait(asyncio.to_thread(starve, paused))
    assert not gil.sharer_of(asyncio.get_running_loop())._outstanding


async def test_open_node_gives_pauses_to_threads_that_it_does_not_wait_for(paused: Event) -> None:
    async with Network("busy", listen="127.0.0.1:0"):
        for _ in range(2):
            assert await asyncio.to_thread(starve, paused)


async def test_group_gives_starved_writer_pauses_and_reports_delay(
    members: Members, paused: Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gil, "_BACKGROUND_INTERVAL", 3600)
    interval, commit = sys.getswitchinterval(), Worker.commit
    outcomes: list[bool] = []

    def starved_commit(worker: Worker, writes: Any) -> None:
        outcomes.append(starve(paused))
        commit(worker, writes)

    config = ConsensusConfig(bootstrap_expect=1, bootstrap_delay=0.05)
    member = await members.join(network={}, consensus=config)
    group = member.group
    await group.execute(Counter.Increment(1), timeout=60)
    with monkeypatch.context() as patch:
        patch.setattr(Worker, "commit", starved_commit)
        await group.execute(Counter.Increment(1), timeout=60)
    assert set(outcomes) == {True}
    for delay, code in (
        (Delay("callbacks", 0.03), "loop_delayed"),
        (Delay("threads", 0.03), "threads_delayed"),
    ):
        monkeypatch.setattr(LockSharer, "delay", delay)
        [found] = [each for each in (await group.inspect()).problems if each.code == code]
        assert "30 ms" in found.message
        assert "`mosaik node -- COMMAND`" in found.remedy
    await member.stop()
    assert sys.getswitchinterval() == interval
    assert not gil.sharer_of(asyncio.get_running_loop())._outstanding

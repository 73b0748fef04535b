"""All writes share one timer, and each is given the whole stall timeout."""

from collections.abc import Callable
from functools import partial
from typing import Any, cast

import pytest

from mosaik.consensus import Persist
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.ids import Digest
from mosaik.protocol.reports.activity import Activity
from mosaik.replica.log.io import WRITE_STALL_TIMEOUT, LogIO, WriteOutcome


class ManualDisk:
    """An event loop's clock and a log, both of which advance only when the test says so."""

    def __init__(self) -> None:
        self.now = 0.0
        self.timers: list[tuple[float, Callable[[], None]]] = []
        self.writes: list[Callable[[WriteOutcome], None]] = []

    def time(self) -> float:
        return self.now

    def call_at(self, when: float, callback: Callable[..., None], *arguments: object) -> object:
        self.timers.append((when, partial(callback, *arguments)))
        return object()

    def write(self, batch: WriteBatch[Any], done: Callable[[WriteOutcome], None]) -> None:
        self.writes.append(done)

    def run_until(self, timeouts: float) -> None:
        while self.timers and self.timers[0][0] <= timeouts * WRITE_STALL_TIMEOUT:
            due, callback = self.timers.pop(0)
            self.now = max(self.now, due)
            callback()
        self.now = timeouts * WRITE_STALL_TIMEOUT


def log_io_on(disk: ManualDisk, reports: list[str], election_timeout: float = 1.0) -> LogIO:
    return LogIO(
        Activity(Digest.hash(b"group")),
        cast("Any", disk),
        cast("Any", disk),
        on_persisted=lambda _: None,
        on_refused=lambda _: None,
        free_space=lambda: False,
        on_blocked=reports.append,
        on_slow=lambda _: reports.append("slow"),
        election_timeout=lambda: election_timeout,
        on_error=lambda _: None,
    )


@pytest.mark.parametrize("blocked_for", [0.49, 1.5, 2 * WRITE_STALL_TIMEOUT])
def test_write_that_waits_for_blocked_loop_is_not_slow(blocked_for: float) -> None:
    """The store's thread needs the interpreter lock, so it finishes only after the loop's timers."""
    disk, reports = ManualDisk(), list[str]()
    log_io = log_io_on(disk, reports)
    log_io.write(Persist(1, WriteBatch()))
    disk.now = blocked_for
    disk.run_until((blocked_for + 0.05) / WRITE_STALL_TIMEOUT)
    disk.writes.pop()(None)
    assert (reports, log_io.is_slow) == ([], False)


def test_write_is_slow_after_half_an_election_timeout() -> None:
    disk, reports = ManualDisk(), list[str]()
    log_io_on(disk, reports).write(Persist(1, WriteBatch()))
    disk.run_until(0.49 / WRITE_STALL_TIMEOUT)
    assert reports == []
    disk.run_until(0.51 / WRITE_STALL_TIMEOUT)
    assert reports == ["slow"]


def test_write_that_hangs_is_noticed_although_loop_keeps_blocking() -> None:
    disk, reports = ManualDisk(), list[str]()
    log_io_on(disk, reports).write(Persist(1, WriteBatch()))
    for _ in range(8):
        disk.now += 1.5
        disk.run_until(disk.now / WRITE_STALL_TIMEOUT)
    assert (reports[0], reports[-1]) == ("slow", "store_stalled")


def test_write_stalls_a_whole_timeout_after_its_own_start() -> None:
    disk, blocked = ManualDisk(), list[str]()
    log_io = log_io_on(disk, blocked, 2 * WRITE_STALL_TIMEOUT)
    log_io.write(Persist(1, WriteBatch()))
    disk.run_until(0.5)
    disk.writes.pop()(None)
    log_io.write(Persist(2, WriteBatch()))
    disk.run_until(1.4)
    assert (blocked, len(disk.timers)) == ([], 1)
    disk.run_until(2.6)
    assert blocked == ["store_stalled"] * 2
    disk.writes.pop()(None)
    disk.run_until(4.0)
    assert (len(blocked), log_io.write_error, disk.timers) == (2, "", [])

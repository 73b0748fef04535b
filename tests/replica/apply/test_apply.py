"""The applier: order, time slices, and reads from memory or the store."""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from mosaik.encoding.codec import Codec
from mosaik.errors import ApplyError, MosaikError
from mosaik.machines import ApplyContext, Counter
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.replica.apply.applier import Applier
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.replica.turns import SLICE
from tests.waiting import turns

CODEC: Codec[Any] = Codec(Counter().command_type)


def log_of(count: int, every_noop: int = 0) -> list[Entry[Any]]:
    """Return a log of increments in which every ``every_noop``-th entry is a no-op."""
    entries: list[Entry[Any]] = []
    payload, previous = CODEC.encode(Counter.Increment(1)), 0
    for index in range(1, count + 1):
        noop = bool(every_noop) and index % every_noop == 0
        kind = EntryKind.NOOP if noop else EntryKind.COMMAND
        entries.append(seal(kind, index, 1, index, b"" if noop else payload, previous))
        previous = entries[-1].checksum
    return entries


class FakeSource:
    """An entry source that has only the newest entries in memory."""

    def __init__(self, log: list[Entry[Any]], in_memory: int = 0) -> None:
        self.log = log
        self.in_memory = in_memory
        self.reads = 0

    def entries(self, first: int, last: int) -> list[Entry[Any]] | None:
        if first <= len(self.log) - self.in_memory:
            return None
        return self.log[first - 1 : last]

    def fetch(
        self, first: int, last: int, limit: int, done: Callable[[list[Entry[Any]]], None]
    ) -> None:
        self.reads += 1
        size = max(1, limit // len(self.log[0].sealed))
        found = self.log[first - 1 : min(last, first - 1 + size)]
        asyncio.get_running_loop().call_soon(done, found)


class ApplierHarness:
    def __init__(self, machine: Counter, source: FakeSource) -> None:
        self.applied: list[tuple[int, Any]] = []
        self.failed: asyncio.Future[MosaikError] = asyncio.get_running_loop().create_future()
        self.applier = Applier(kind_of(machine), bytes(32), self._on_applied, self._guard)
        self.applier.attach(source)

    def _on_applied(self, first: int, term: int, results: Sequence[Any]) -> None:
        self.applied += enumerate(results, first)

    def _guard(self, work: Callable[[], None]) -> None:
        try:
            work()
        except MosaikError as error:
            self.failed.set_result(error)

    async def reaches(self, index: int) -> int:
        """Wait until ``index`` is applied, and return the number of loop turns that it took."""
        taken = 0
        while self.applier.applied < index and not self.failed.done():
            taken += 1
            await turns()
        return taken


@pytest.mark.slow_variants
@pytest.mark.parametrize("in_memory", [5000, 1000, 0])
async def test_applier_applies_every_entry_once_in_order(in_memory: int) -> None:
    machine = Counter()
    harness = ApplierHarness(machine, FakeSource(log_of(5000, every_noop=7), in_memory))
    for target in (1, 10, 10, 3000, 5000):
        harness.applier.advance(target)
    await harness.reaches(5000)
    assert [index for index, _ in harness.applied] == list(range(1, 5001))
    results = [result for index, result in harness.applied if index % 7]
    assert results == list(range(1, len(results) + 1))
    assert {result for index, result in harness.applied if index % 7 == 0} == {None}


async def test_applier_stops_at_target() -> None:
    harness = ApplierHarness(Counter(), FakeSource(log_of(2000)))
    harness.applier.advance(700)
    await harness.reaches(700)
    await turns(20)
    assert harness.applier.applied == 700
    assert len(harness.applied) == 700


class SlowCounter(Counter):
    """A counter that uses 20 microseconds of CPU time per command."""

    def apply(self, command: Any, context: ApplyContext) -> int:
        until = time.perf_counter() + 20e-6
        while time.perf_counter() < until:
            pass
        return super().apply(command, context)


@pytest.mark.slow
async def test_applier_yields_to_event_loop_during_large_batch() -> None:
    """10,000 commands of 20 microseconds: 0.2 s at least, in slices of a few milliseconds."""
    harness = ApplierHarness(SlowCounter(), FakeSource(log_of(10_000), 10_000))
    harness.applier.advance(10_000)
    assert await harness.reaches(10_000) >= 30


class SlowingCounter(Counter):
    """A counter whose commands after index 1000 each take longer than a time slice."""

    def apply(self, command: Any, context: ApplyContext) -> int:
        until = time.perf_counter() + (2 * SLICE if context.cursor.index > 1000 else 0)
        while time.perf_counter() < until:
            pass
        return super().apply(command, context)


@pytest.mark.slow
async def test_applier_yields_within_chunk_when_commands_turn_expensive() -> None:
    """The cheap commands have grown the chunk to its largest size."""
    harness = ApplierHarness(SlowingCounter(), FakeSource(log_of(1100, every_noop=7), 1100))
    harness.applier.advance(1000)
    await harness.reaches(1000)
    harness.applier.advance(1100)
    assert await harness.reaches(1100) >= 80
    assert [index for index, _ in harness.applied] == list(range(1, 1101))
    results = [result for index, result in harness.applied if index % 7]
    assert results == list(range(1, len(results) + 1))


async def test_applier_that_used_its_slice_applies_no_more_in_that_iteration() -> None:
    harness = ApplierHarness(SlowingCounter(), FakeSource(log_of(1002), 1002))
    harness.applier.advance(1000)
    await harness.reaches(1000)
    await turns()
    harness.applier.advance(1001)
    harness.applier.advance(1002)
    assert harness.applier.applied == 1001
    assert await harness.reaches(1002) == 1


async def test_slow_apply_is_logged_with_its_command(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    now = [0.0]

    class SlowOnce(Counter):
        def apply(self, command: Any, context: ApplyContext) -> Any:
            now[0] += 0.5 if context.cursor.index == 7 else 0.001
            return super().apply(command, context)

    monkeypatch.setattr(time, "perf_counter", lambda: now[0])
    harness = ApplierHarness(SlowOnce(), FakeSource(log_of(20), 20))
    harness.applier.advance(20)
    await harness.reaches(20)
    (message,) = caplog.messages
    assert "SlowOnce took 0.50 s to apply" in message
    assert "Increment at index 7" in message


async def test_error_in_apply_reports_entry_index_and_stops_applier() -> None:
    class Fragile(Counter):
        def apply(self, command: Any, context: ApplyContext) -> int:
            if context.cursor.index == 77:
                raise ZeroDivisionError("seventy-seven")
            return super().apply(command, context)

    harness = ApplierHarness(Fragile(), FakeSource(log_of(200), 200))
    harness.applier.advance(200)
    error = await harness.failed
    assert isinstance(error, ApplyError)
    assert error.index == 77
    assert isinstance(error.__cause__, ZeroDivisionError)
    assert harness.applier.applied < 77
    harness.applier.advance(200)
    assert harness.applier.applied < 77  # Nothing more is applied.


@pytest.mark.parametrize("fault", ["raises", "too few"])
async def test_failure_of_apply_batch_reports_first_index(fault: str) -> None:
    class Batched(Counter):
        def apply_batch(self, commands: Sequence[tuple[Any, ApplyContext]]) -> Sequence[Any]:
            if fault == "raises":
                raise ZeroDivisionError
            return super().apply_batch(commands)[:-1]

    harness = ApplierHarness(Batched(), FakeSource(log_of(20), 20))
    harness.applier.advance(20)
    error = await harness.failed
    assert isinstance(error, ApplyError)
    assert error.index == 1


async def test_undecodable_command_reports_entry_index() -> None:
    log = log_of(3)
    log.append(seal(EntryKind.COMMAND, 4, 1, 4, b"\xa5hello", log[-1].checksum))
    harness = ApplierHarness(Counter(), FakeSource(log, 4))
    harness.applier.advance(4)
    error = await harness.failed
    assert isinstance(error, ApplyError)
    assert error.index == 4
    assert "keep every command that its log holds" in str(error)


async def test_applier_ignores_pending_read_after_source_is_replaced() -> None:
    machine = Counter()
    harness = ApplierHarness(machine, FakeSource(log_of(2000)))
    harness.applier.advance(2000)
    harness.applier.restart()
    assert (harness.applier.applied, machine.query(Counter.Value())) == (0, 0)
    harness.applier.attach(FakeSource(log_of(100)))
    harness.applier.advance(100)
    await harness.reaches(100)
    await turns(10)
    assert machine.query(Counter.Value()) == 100

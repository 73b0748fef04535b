"""The driver when a snapshot replaces the log, or the log is erased, while other work is in progress."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, cast
from unittest.mock import Mock

import msgspec
import pytest

from mosaik import OutcomeUnknown, QueryOffline
from mosaik.consensus import Accepted, Effects, Input, Persist, Submit, View
from mosaik.errors import CorruptEntry
from mosaik.groups import Pending
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import LogId, SnapshotMetadata, SnapshotRef, WriteBatch
from mosaik.replica.requests.submission import Submission, resolve_each
from mosaik.replica.sessions.session_table import SessionImage
from mosaik.replica.snapshots.contents import Capture
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from tests.replica.scripted import Runtime, ScriptedCore, increments
from tests.replica.snapshots.sole_voter import ONE, QUICK, VALUE, Gate, Probe
from tests.waiting import until


class PrunedCore(ScriptedCore):
    """A scripted core that holds no entries in memory, and whose log is pruned up to its snapshot."""

    unstable_bytes = 0

    snapshot: SnapshotRef | None = None

    @property
    def view(self) -> View:
        pruned = self.snapshot.last_included.index if self.snapshot else 0
        return msgspec.structs.replace(
            super().view, snapshot=self.snapshot, pruned_index=pruned, catch_up_index=1
        )

    def entries(self, first: int, last: int) -> list[Entry[Any]]:
        return []


class Replica(Runtime):
    """A driver whose core and log the test plays."""

    def __init__(self) -> None:
        self.machine, self.core = Probe(), PrunedCore()
        super().__init__(self.machine, QUICK)
        self.archive = SnapshotArchive(MemorySnapshotStore(), group=bytes(32), peer=bytes(32))
        self.reads: list[Callable[[list[Entry[Any]]], None]] = []
        self.snapshots.attach(self.archive, Mock(checksum_at=self._checksum_at))
        self.driver.attach(cast("Any", self.core), cast("Any", self))

    async def _checksum_at(self, index: int) -> int:
        return 0

    def read(self, first: int, last: int, limit: int, done: Callable[[Any], None]) -> None:
        self.reads.append(done)

    def write(self, batch: WriteBatch[Any], done: Callable[[None], None]) -> None:
        done(None)

    async def step(self, then: Callable[[Effects, Sequence[Input]], None] | None = None) -> None:
        self.core.then = then or (lambda effects, inputs: None)
        self.driver._core_due = 0.0
        self.driver.wake()
        await until(lambda: self.core.then is None)

    async def install(self, index: int) -> None:
        """Let the core show a snapshot in which the counter equals the index."""
        source = Probe()
        source._value = index
        async with self.snapshots.require_inventory().writing():
            self.core.snapshot = await self.archive.write(
                LogId(1, index, 1),
                SnapshotMetadata(b"h"),
                Capture(source, SessionImage.empty()).chunks(),
            )
            self.core.applicable = index
            await self.step()

    def query_weakly(self, waited: float = 0.0) -> Pending[int]:
        loop = asyncio.get_running_loop()
        pending: Pending[int] = Pending(loop=loop)
        self.requests._reads.submit_weak(VALUE, pending, loop.time() - waited)
        self.driver.wake()
        return pending


async def test_command_in_flight_across_install_has_unknown_outcome() -> None:
    replica = Replica()
    pending: Pending[Any] = Pending(loop=asyncio.get_running_loop())
    request = Submission([ONE], [b"one"], [pending], resolve_each)
    replica.requests._submit(request)

    def accept(effects: Effects, inputs: Sequence[Input]) -> None:
        effects.results = [
            Accepted(one.token, 50, 1, 1) for one in inputs if isinstance(one, Submit)
        ]

    await replica.step(accept)
    await replica.install(100)
    with pytest.raises(OutcomeUnknown, match="installed a snapshot"):
        await pending


@pytest.mark.parametrize("found", [[], increments(101)[100:]], ids=["nothing", "later entries"])
async def test_read_that_install_overtakes_is_neither_applied_nor_corrupt(found: Any) -> None:
    replica = Replica()
    replica.core.applicable = 5
    await replica.step()

    def reset(effects: Effects, _: Sequence[Input]) -> None:
        effects.write = Persist(1, WriteBatch(reset_to=LogId(1, 100, 1)))

    await replica.step(reset)
    replica.reads.pop()(found)
    await replica.step()
    assert (replica.failed, replica.machine.applied, replica.reads) == ([], 0, [])
    await replica.install(100)
    assert await replica.query_weakly() == 100


async def test_missing_entry_that_was_not_pruned_is_corrupt() -> None:
    replica = Replica()
    replica.core.applicable = 5
    await replica.step()
    replica.reads.pop()([])
    assert [type(error) for error in replica.failed] == [CorruptEntry]


async def test_replica_is_offline_during_restore_and_its_queries_time_out() -> None:
    replica = Replica()
    await replica.install(10)
    await replica.state.online.until(bool)
    replica.machine.in_restore = gate = Gate()
    await replica.install(20)
    await gate.reached.wait()
    assert not replica.state.online.value
    with pytest.raises(QueryOffline, match="a snapshot is being restored"):
        await replica.query_weakly(waited=QUICK.query_timeout)
    gate.open()
    await replica.state.online.until(bool)


async def test_machine_is_reset_after_restore_if_log_is_erased_meanwhile() -> None:
    replica = Replica()
    replica.machine.in_restore = gate = Gate()
    await replica.install(10)
    await gate.reached.wait()

    def erase(effects: Effects, _: Sequence[Input]) -> None:
        effects.reset_machine = True
        replica.core.applicable = 0

    await replica.step(erase)
    query = replica.query_weakly()
    assert replica.machine._value == -1
    gate.open()
    await replica.snapshots.wait_idle()
    await replica.step()  # The old snapshot is recorded until the erasure is durable.
    await replica.snapshots.wait_idle()
    assert not query.done()
    replica.core.snapshot = None
    await replica.step()
    await replica.snapshots.wait_idle()
    assert (replica.machine._value, replica.host.applier.applied, replica.failed) == (0, 0, [])
    assert not replica.host.applier.is_suspended
    assert not query.done()  # It waits for the state of the next cluster.
    query.cancel()

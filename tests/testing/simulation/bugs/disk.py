"""Bugs in stores, and in what is believed of them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from mosaik.errors import CorruptEntry
from mosaik.primitives import entry as entry_module
from mosaik.primitives.entry import HEADER_SIZE, Corruption, Entry, EntryKind, unseal
from mosaik.primitives.hard_state import HardState, LogId
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change
from mosaik.storage.store import catalog, crash_recovery
from mosaik.storage.store import store as store_module
from mosaik.storage.store.format import segments
from mosaik.storage.store.format.metadata import LogRecord, log_record
from mosaik.storage.store.state import LogSlot, LogState
from mosaik.testing.simulation import Property
from mosaik.testing.simulation.faults.injector import Faults
from mosaik.testing.simulation.world.disk import Rows, SimEngine, SimEnvironment, groups_on
from tests.testing.simulation.bugs.registry import bug

__all__: list[str] = []


@bug(Property.STORE_CONTRACT, seeds=10)
def the_last_commit_is_gone_after_a_crash(patch: pytest.MonkeyPatch) -> None:
    """An engine that answers first, and syncs when there is nothing else to do."""

    def commit(engine: SimEngine, changes: Sequence[Change]) -> None:
        if groups_on(engine._alive()):
            engine.__dict__["synced"] = engine._alive().copy()
        committed(engine, changes)

    def kill(engine: SimEngine) -> None:
        synced: Rows | None = engine.__dict__.get("synced")
        if synced is not None and engine._rows is engine._disk.rows:
            engine._disk.rows = synced
        died(engine)

    def idle(store: SimEnvironment) -> None:
        store._sim_engine.__dict__.pop("synced", None)
        rested(store)

    committed, died, rested = SimEngine.commit, SimEngine.kill, SimEnvironment.idle
    patch.setattr(SimEngine, "commit", commit)
    patch.setattr(SimEngine, "kill", kill)
    patch.setattr(SimEnvironment, "idle", idle)


@bug(Property.LINEARIZABLE, seeds=5)
def every_disk_is_empty_when_the_faults_end(patch: pytest.MonkeyPatch) -> None:
    """All that was acknowledged is gone. The nodes found another group, which agrees and serves."""

    def stop(faults: Faults) -> None:
        for node in faults.simulation.nodes:
            node.crash(lands=False)
            node.disk.wipe()
        stopped(faults)

    stopped = Faults.stop
    patch.setattr(Faults, "stop", stop)


@bug(
    Property.ONE_VOTE,
    Property.ONE_CLUSTER,
    Property.INCARNATION_INCREASES,
    seeds=60,
    faults={"disk wipe": 4.0},
)
def a_wiped_disk_votes_under_its_old_name(patch: pytest.MonkeyPatch) -> None:
    """A new store is given the id of the one that was lost."""

    def new_log_record(identity: LogIdentity, store: bytes) -> LogRecord:
        hard_state = HardState(store=identity.peer[:16])
        return LogRecord(store=store, identity=identity, hard_state=hard_state)

    patch.setattr(store_module, "new_log_record", new_log_record)


@bug(
    Property.LEADER_COMPLETENESS,
    seeds=10,
    quorum_loss=True,
    corrupt_tails=True,
    ignoring={Property.STORE_CONTRACT},  # the observer sees at once that such a log misses nothing
)
def a_shorter_log_is_believed(patch: pytest.MonkeyPatch) -> None:
    """What cannot be read at the end of a log is taken for never written, whatever the watermark says."""

    def recovered(*arguments: Any, url: str) -> LogState:
        state = found(*arguments, url=url)
        return msgspec.structs.replace(state, suspect=None, has_corrupt_tail=False)

    def unchecked(*_: Any) -> None:
        """As if there were no watermark."""

    found = crash_recovery.recover
    patch.setattr(crash_recovery, "_check_end", unchecked)
    patch.setattr(catalog, "recover", recovered)


@bug(Property.STORE_CONTRACT, seeds=10, faults={"lost writes": 4.0})
def entries_that_an_engine_lost_are_not_missed(patch: pytest.MonkeyPatch) -> None:
    """The watermark says how far the log was acknowledged, and nobody compares."""

    def check_end(*_: Any) -> None:
        """Whatever the mark is."""

    patch.setattr(crash_recovery, "_check_end", check_end)


@bug(Property.STORE_CONTRACT, seeds=10, faults={"lost writes": 4.0})
def a_vote_that_an_engine_lost_is_not_missed(patch: pytest.MonkeyPatch) -> None:
    """The watermark says how often the record was written, and nobody compares."""

    def forgotten(*_: Any) -> str:
        return ""

    patch.setattr(crash_recovery, "describe_stale_record", forgotten)


@bug(Property.STORE_CONTRACT, seeds=5)
def a_whole_log_is_called_damaged(patch: pytest.MonkeyPatch) -> None:
    """Some logs are refused although nothing happened to them, and an operator gives them up."""

    def check_end(mark: LogId, tail: LogId, *more: Any) -> None:
        before(mark, tail, *more)
        if tail.index > 20 and tail.index % 4 == 0:
            raise CorruptEntry(tail.index, "it is well")

    before = crash_recovery._check_end
    patch.setattr(crash_recovery, "_check_end", check_end)


@bug(Property.STORE_CONTRACT, seeds=10)
def damage_takes_the_vote_along(patch: pytest.MonkeyPatch) -> None:
    """A store whose newest entries cannot be read answers that nobody was voted for."""

    def recovered(*arguments: Any, url: str) -> LogState:
        state = found(*arguments, url=url)
        if state.suspect is None:
            return state
        unvoted = msgspec.structs.replace(state.hard_state, voted_for=None)
        return msgspec.structs.replace(state, hard_state=unvoted)

    found = crash_recovery.recover
    patch.setattr(catalog, "recover", recovered)


@bug(Property.STORE_CONTRACT, seeds=10, faults={"corrupt tail": 5.0})
def a_damaged_end_is_cut_at_once(patch: pytest.MonkeyPatch) -> None:
    """Whoever opens the store next finds a log that is shorter, and well."""

    def open_log(store: Any, engine: SimEngine, identity: LogIdentity) -> LogSlot:
        slot: LogSlot = before(store, engine, identity)
        if slot.state.suspect is not None:
            record = store.catalog.get(identity.group)
            meta = log_record.encode(msgspec.structs.replace(record, suspect=0, faulty_index=0))
            end = slot.state.last_id.index
            engine.commit([Change(log=identity.group, delete_from=end + 1, meta=meta)])
        return slot

    shipped: Any = store_module.EngineStore
    before = shipped._open
    patch.setattr(shipped, "_open", open_log)


@bug(
    Property.LOG_MATCHING,
    Property.STATE_MACHINE_SAFETY,
    Property.MACHINES_EQUAL,
    Property.ACKNOWLEDGED,
    Property.NO_BUG_REPORTED,
    seeds=40,
    faults={"bit flip": 3.0, "corrupt tail": 5.0},
    ignoring={Property.STORE_CONTRACT},  # the observer reads all of a log when it is opened
)
def damage_is_not_looked_for(patch: pytest.MonkeyPatch) -> None:
    """An entry is handed out although its checksum is not that of its content."""

    def trust(blob: bytes, offset: int = 0, **options: Any) -> Entry[Any]:
        try:
            return unseal(blob, offset, **options)
        except Corruption:
            _, kind, _, size, index, term, time, previous, checksum = (
                entry_module._HEADER.unpack_from(blob, offset)
            )
            sealed = blob[offset : offset + HEADER_SIZE + size]
            return Entry(index, term, EntryKind(kind), time, previous, checksum, sealed)

    patch.setattr(segments, "unseal", trust)

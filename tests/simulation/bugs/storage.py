"""Bugs in the storage layer and its crash recovery."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from mosaik.errors import CorruptEntry
from mosaik.primitives import run as run_module
from mosaik.primitives.hard_state import HardState, LogId
from mosaik.primitives.run import Run, decode_run
from mosaik.storage.contract import LogIdentity
from mosaik.storage.engine import Change
from mosaik.storage.framework import catalog, crash_recovery, open_logs
from mosaik.storage.framework.format import segments
from mosaik.storage.framework.format.metadata import LogMetadata, log_metadata_codec
from mosaik.storage.framework.state import LogSlot, LogState
from tests.simulation import Property
from tests.simulation.bugs.bug import bug
from tests.simulation.faults.injector import FaultInjector
from tests.simulation.world.disk import DiskData, SimEngine
from tests.simulation.world.store import SimStore

__all__: list[str] = []


@bug(Property.STORE_CONTRACT, seeds=10)
def engine_acknowledges_before_sync(patch: pytest.MonkeyPatch) -> None:
    """The engine syncs only when it is idle, so a crash loses the last commit."""

    def commit(engine: SimEngine, changes: Sequence[Change]) -> None:
        if engine._attached().group_logs():
            engine.__dict__["synced"] = engine._attached().copy()
        original_commit(engine, changes)

    def kill(engine: SimEngine) -> None:
        synced: DiskData | None = engine.__dict__.get("synced")
        if synced is not None and engine._data is engine._disk.data:
            engine._disk.data = synced
        original_kill(engine)

    def idle(store: SimStore) -> None:
        store._sim_engine.__dict__.pop("synced", None)
        original_idle(store)

    original_commit, original_kill, original_idle = SimEngine.commit, SimEngine.kill, SimStore.idle
    patch.setattr(SimEngine, "commit", commit)
    patch.setattr(SimEngine, "kill", kill)
    patch.setattr(SimStore, "idle", idle)


@bug(Property.LINEARIZABLE, seeds=5)
def all_disks_are_wiped(patch: pytest.MonkeyPatch) -> None:
    """All data is lost when the faults stop, and the nodes bootstrap a new, consistent cluster."""

    def stop(faults: FaultInjector) -> None:
        for node in faults._world.nodes:
            node.crash(persist_write=False)
            node.disk.wipe()
        original(faults)

    original = FaultInjector.stop
    patch.setattr(FaultInjector, "stop", stop)


@bug(
    Property.ONE_VOTE,
    Property.ONE_CLUSTER,
    Property.INCARNATION_INCREASES,
    seeds=60,
    faults={"disk wipe": 4.0},
)
def wiped_store_reuses_its_id(patch: pytest.MonkeyPatch) -> None:
    """A new store gets the id of the lost one, so the node can vote twice."""

    def new_log_metadata(identity: LogIdentity, store: bytes) -> LogMetadata:
        hard_state = HardState(store=identity.peer[:16])
        return LogMetadata(store=store, identity=identity, hard_state=hard_state)

    patch.setattr(open_logs, "new_log_metadata", new_log_metadata)


@bug(
    Property.LEADER_COMPLETENESS,
    seeds=10,
    quorum_loss=True,
    corrupt_tails=True,
    # this check would detect the bug as soon as the log is opened
    ignored={Property.STORE_CONTRACT},
)
def unreadable_tail_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """Recovery treats unreadable last entries as never written, regardless of the watermark."""

    def recover(*arguments: Any, url: str) -> LogState:
        state = original(*arguments, url=url)
        return msgspec.structs.replace(state, suspect=None, has_corrupt_tail=False)

    def check_end(*_: Any) -> None:
        """Skip the comparison with the watermark."""

    original = crash_recovery.recover
    patch.setattr(crash_recovery, "_check_end", check_end)
    patch.setattr(catalog, "recover", recover)


@bug(Property.STORE_CONTRACT, seeds=10, faults={"lost writes": 4.0})
def lost_entries_are_not_detected(patch: pytest.MonkeyPatch) -> None:
    """Recovery does not compare the end of the log with the watermark."""

    def check_end(*_: Any) -> None:
        """Skip the comparison with the watermark."""

    patch.setattr(crash_recovery, "_check_end", check_end)


@bug(Property.STORE_CONTRACT, seeds=10, faults={"lost writes": 4.0})
def lost_vote_is_not_detected(patch: pytest.MonkeyPatch) -> None:
    """Recovery does not compare the version of the hard state with the watermark."""

    def describe_stale_metadata(*_: Any) -> str:
        return ""

    patch.setattr(crash_recovery, "describe_stale_metadata", describe_stale_metadata)


@bug(Property.STORE_CONTRACT, seeds=5)
def intact_log_is_reported_corrupt(patch: pytest.MonkeyPatch) -> None:
    """Recovery rejects some intact logs, and the operator wipes them."""

    def check_end(mark: LogId, tail: LogId, *more: Any) -> None:
        original(mark, tail, *more)
        if tail.index > 20 and tail.index % 4 == 0:
            raise CorruptEntry(tail.index, "planted false alarm")

    original = crash_recovery._check_end
    patch.setattr(crash_recovery, "_check_end", check_end)


@bug(Property.STORE_CONTRACT, seeds=10)
def corrupt_tail_erases_vote(patch: pytest.MonkeyPatch) -> None:
    """A store with a corrupt tail reports that it has not voted."""

    def recover(*arguments: Any, url: str) -> LogState:
        state = original(*arguments, url=url)
        if state.suspect is None:
            return state
        unvoted = msgspec.structs.replace(state.hard_state, voted_for=None)
        return msgspec.structs.replace(state, hard_state=unvoted)

    original = crash_recovery.recover
    patch.setattr(catalog, "recover", recover)


@bug(Property.STORE_CONTRACT, seeds=10, faults={"corrupt tail": 5.0})
def corrupt_tail_is_truncated_on_open(patch: pytest.MonkeyPatch) -> None:
    """The next open then sees a shorter log that appears intact."""

    def open_log(logs: Any, engine: SimEngine, identity: LogIdentity) -> LogSlot:
        slot: LogSlot = original(logs, engine, identity)
        if slot.state.suspect is not None:
            metadata = logs._catalog.get(identity.group)
            meta = log_metadata_codec.encode(
                msgspec.structs.replace(metadata, suspect=0, faulty_index=0)
            )
            end = slot.state.last_id.index
            engine.commit([Change(log=identity.group, delete_from=end + 1, meta=meta)])
        return slot

    target: Any = open_logs.OpenLogs
    original = target._load
    patch.setattr(target, "_load", open_log)


@bug(
    Property.LOG_MATCHING,
    Property.STATE_MACHINE_SAFETY,
    Property.MACHINES_EQUAL,
    Property.ACKNOWLEDGED,
    Property.NO_BUG_REPORTED,
    seeds=40,
    faults={"bit flip": 3.0, "corrupt tail": 5.0},
    ignored={Property.STORE_CONTRACT},  # this check reads the whole log when it is opened
)
def checksums_are_not_verified(patch: pytest.MonkeyPatch) -> None:
    """The store returns entries whose checksum does not match their content."""

    class AnyChecksum(int):
        def __ne__(self, other: object) -> bool:
            return False

    def any_checksum(*_: object) -> int:
        return AnyChecksum()

    def decode_unchecked(blob: bytes, offset: int = 0, *, expected: int = 0) -> Run:
        with pytest.MonkeyPatch.context() as during:
            during.setattr(run_module, "crc32", any_checksum)
            return decode_run(blob, offset, expected=expected)

    patch.setattr(segments, "decode_run", decode_unchecked)

"""Bugs in taking, storing, transferring and restoring snapshots."""

import asyncio
import copy
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from typing import Any

import msgspec
import pytest

from mosaik.consensus.state.log_summary import LogSummary
from mosaik.machines import Map
from mosaik.primitives.hard_state import LogId, SnapshotMetadata, SnapshotRef
from mosaik.replica.requests.outcomes import InFlight
from mosaik.replica.sessions.session_table import SessionImage, SessionTable
from mosaik.replica.snapshots import contents
from mosaik.replica.snapshots.transfer import SnapshotTransfers
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from mosaik.storage.snapshots.stalls import StallWatch
from tests.simulation import Property, Scenario
from tests.simulation.bugs.bug import bug
from tests.simulation.scenario import NetworkQuality

__all__: list[str] = []

#: The properties that a wrong state machine violates, whichever is checked first.
WRONG_STATE = (Property.ACKNOWLEDGED, Property.WEAK_READ, Property.MACHINES_EQUAL)

#: A leader is isolated while commands are replicated but not yet acknowledged. Its callers wait long
#: enough for it to return, and by then the other nodes have pruned those commands.
LEADER_RETURNS_TO_SNAPSHOT = Scenario(
    joiners=0,
    clients=16,
    think_seconds=0.2,
    seconds=15.0,
    min_commands=0,
    min_faults=0,
    faults={"isolate leader": 3.0},
    network=NetworkQuality(delay_seconds=(0.02, 0.04)),
    snapshot_entries=2,
    forward_timeout=6.0,
)
#: Frequent snapshots of a machine that does not copy its state first.
LAZY_SNAPSHOTS = Scenario(
    seconds=15.0,
    min_commands=0,
    min_faults=0,
    faults={"crash": 3.0},
    snapshot_entries=10,
    lazy_snapshots=True,
)


@bug(Property.LINEARIZABLE, seeds=10, scenario=LEADER_RETURNS_TO_SNAPSHOT)
def command_skipped_by_snapshot_is_reported_as_rejected(patch: pytest.MonkeyPatch) -> None:
    """Applying resumes after its index, so it counts as replaced, although the snapshot includes it."""

    def on_restored(in_flight: InFlight, _: int) -> None:
        in_flight._progressed = True

    patch.setattr(InFlight, "on_restored", on_restored)


@bug(Property.SNAPSHOT_METADATA, seeds=5)
def snapshot_omits_bootstrap_and_first_command(patch: pytest.MonkeyPatch) -> None:
    """A replica that installs it considers the cluster new and empty, and may abandon it."""
    write = SnapshotArchive.write

    async def write_without_either(
        archive: SnapshotArchive,
        last_included: LogId,
        metadata: SnapshotMetadata,
        chunks: AsyncIterable[bytes],
    ) -> SnapshotRef:
        incomplete = msgspec.structs.replace(metadata, bootstrapped=0, first_command=0)
        return await write(archive, last_included, incomplete, chunks)

    def agrees_with(*_: object) -> bool:
        return True

    patch.setattr(SnapshotArchive, "write", write_without_either)
    patch.setattr(LogSummary, "agrees_with", agrees_with)


@bug(Property.DURABLE_SNAPSHOT, seeds=5)
def log_is_pruned_before_snapshot_is_durable(patch: pytest.MonkeyPatch) -> None:
    """The snapshot is buffered, and reaches the disk in the background."""
    write = SnapshotArchive.write

    async def write_behind(
        archive: SnapshotArchive,
        last_included: LogId,
        metadata: SnapshotMetadata,
        chunks: AsyncIterable[bytes],
    ) -> SnapshotRef:
        buffer = copy.copy(archive)
        buffer.store = MemorySnapshotStore()
        buffer.watch = StallWatch(buffer.store)
        ref = await write(buffer, last_included, metadata, chunks)
        asyncio.get_running_loop().create_task(archive.store.put(ref.name, buffer.read_raw(ref)))
        return ref

    patch.setattr(SnapshotArchive, "write", write_behind)


@bug(Property.DURABLE_SNAPSHOT, seeds=5)
def recorded_snapshot_is_deleted(patch: pytest.MonkeyPatch) -> None:
    """The cleanup keeps one file too few."""
    retain = SnapshotArchive.retain

    async def retain_older(
        archive: SnapshotArchive, refs: Iterable[SnapshotRef], *more: Any
    ) -> None:
        await retain(archive, sorted(set(refs), key=lambda ref: ref.name)[:-1], *more)

    patch.setattr(SnapshotArchive, "retain", retain_older)


@bug(*WRONG_STATE, seeds=5)
def snapshot_omits_session_table(patch: pytest.MonkeyPatch) -> None:
    """A restored replica skips the commands of the sessions that it does not know."""

    def export(_: SessionTable) -> SessionImage:
        return SessionImage.empty()

    patch.setattr(SessionTable, "export", export)


@bug(*WRONG_STATE, seeds=20)
def snapshot_is_not_isolated_from_later_commands(patch: pytest.MonkeyPatch) -> None:
    """The map is copied when its first chunk is encoded, instead of when the snapshot starts."""
    snapshot = Map[Any, Any].snapshot

    def late_snapshot(machine: Map[Any, Any]) -> Iterator[bytes]:
        yield from snapshot(machine)

    patch.setattr(Map, "snapshot", late_snapshot)


@bug(*WRONG_STATE, seeds=10, scenario=LAZY_SNAPSHOTS)
def commands_are_applied_while_snapshot_reads_the_state(patch: pytest.MonkeyPatch) -> None:
    """A generator that has not declared a copy is treated as if it had."""
    patch.setattr(contents, "is_concurrent", lambda _: True)


@bug(Property.DURABLE_SNAPSHOT, seeds=5)
def snapshot_is_installed_without_verification(patch: pytest.MonkeyPatch) -> None:
    """A download loses its last byte, and the follower replaces its log with it."""

    async def write_raw(
        archive: SnapshotArchive, ref: SnapshotRef, blocks: AsyncIterable[bytes], *_: object
    ) -> SnapshotRef:
        name = archive._name(ref.last_included, ref.digest)
        content = b"".join([block async for block in blocks])

        async def truncated() -> AsyncIterator[bytes]:
            yield content[:-1]

        await archive.store.put(name, truncated())
        return msgspec.structs.replace(ref, name=name)

    patch.setattr(SnapshotArchive, "write_raw", write_raw)


@bug(Property.LIVENESS, seeds=5)
def offered_snapshot_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """A follower that needs a pruned entry never catches up."""

    def on_offer(*_: object) -> None:
        pass

    patch.setattr(SnapshotTransfers, "on_offer", on_offer)

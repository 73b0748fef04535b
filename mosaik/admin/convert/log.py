"""Convert one log: its snapshot, and the entries after it.

Theory of operation
-------------------
The entries that the snapshot covers are left out. The others keep their indices, terms and times, and are
sealed again, so all checksums from the first changed entry on are new.

A `Machine` runs no command again, because its entries hold their effects. Its snapshot must have its newest
spec, so that one schema describes all calls. Any other machine replays its commands, which stay as they
are. It sees the new checksums, and `KeyValue` derives the ids of its leases from one of them.
"""

from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Any, Final, cast

from msgspec.msgpack import encode
from msgspec.structs import replace

from mosaik.admin.convert.keys import KeyConverter
from mosaik.admin.convert.old_formats import (
    NEW_SNAPSHOT,
    OLD_LAYOUTS,
    Inconvertible,
    LogPieces,
    OldLogHeader,
    old_spec_codec,
    read_configuration,
    snapshot_chunks,
)
from mosaik.admin.convert.purges import convert_purge_step
from mosaik.admin.convert.rows import RowConverter
from mosaik.admin.convert.spec import convert_spec
from mosaik.consensus import advance_metadata, starts_cluster
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.evaluation.runner import SNAPSHOT_MAGIC
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import LOG_FORMAT, LogId, SnapshotMetadata, SnapshotRef
from mosaik.primitives.machine_spec import machine_spec_codec
from mosaik.primitives.membership import configuration_codec
from mosaik.primitives.session_header import has_key, split_effects, with_effects
from mosaik.replica.sessions.idempotency import limits_after
from mosaik.replica.snapshots.contents import LAYOUT
from mosaik.storage.backup.format import LogHeader, start_at_snapshot
from mosaik.storage.snapshots.format import Encoder, Header

#: Commands by which a spec is known to be that of `KeyValue`, whose signature depends on its limits.
_LEASE_COMMANDS: Final = frozenset(("Grant", "Renew", "ForceRevoke"))

#: Returns the definition of the `Machine` with a signature, or raises `Inconvertible`.
FindDefinition = Callable[[bytes], Definition]


class LogConverter:
    """One pass over an old log. Its methods raise `Inconvertible`.

    Attributes:
        keys: The conversion of its idempotency keys.
        replays_resealed: Whether the machine will apply entries that have new checksums.
    """

    def __init__(self, old: OldLogHeader, find: FindDefinition) -> None:
        if not old.hard_state.log_format:
            raise Inconvertible(
                "mosaik 0.9 wrote it. Upgrade the group through each release up to 0.12.0, and back up again"
            )
        if old.spec.is_of_machine and not old.spec.contents:
            raise _older_machine()
        self._old = old
        self._definition = find(old.spec.signature) if old.spec.contents else None
        self._snapshot = old.snapshot
        self._metadata, self._last = SnapshotMetadata(), LogId()
        if old.snapshot is not None:
            spec = convert_spec(old.spec, self._definition)
            self._metadata = replace(old.snapshot.metadata, machine=spec)
            self._last = old.snapshot.last_included
        self._rows = (
            RowConverter(self._metadata.machine, self._definition) if self._definition else None
        )
        self.keys = KeyConverter(limits_after(self._metadata), self._definition)
        self._has_resealed_start = False
        self.replays_resealed = False

    def convert(self, pieces: LogPieces) -> LogPieces:
        """Yield the pieces of the new log."""
        for is_snapshot, part in groupby(pieces, lambda piece: isinstance(piece, bytes)):
            if is_snapshot and self._old.snapshot is not None:
                yield from self._convert_snapshot(self._old.snapshot, cast("Iterator[bytes]", part))
                continue
            for run in cast("Iterator[list[Entry[Any]]]", part):
                if new := [self._entry(each) for each in run if each.index > self._last.index]:
                    yield new
        is_key_value = _LEASE_COMMANDS.issubset(dict(self._metadata.machine.schema))
        if is_key_value and self._has_resealed_start:
            raise Inconvertible(
                f"its leases would get other ids, because no snapshot has them. {NEW_SNAPSHOT}"
            )

    def header(self) -> LogHeader:
        """Return the header of the new log, once `convert` has ended."""
        old = self._old
        hard_state = replace(old.hard_state, log_format=LOG_FORMAT)
        header = LogHeader(old.identity, hard_state, old.last_pruned, self._last, old.term_starts)
        return header if self._snapshot is None else start_at_snapshot(header, self._snapshot)

    # -- the snapshot -------------------------------------------------------------------------------

    def _convert_snapshot(self, ref: SnapshotRef, blocks: Iterator[bytes]) -> Iterator[bytes]:
        group = self._old.identity.group
        encoder = Encoder(Header(group, ref.last_included, self._metadata))
        yield encoder.start()
        for chunk in self._chunks(snapshot_chunks(group, ref, blocks)):
            encoder.add(chunk)
            while encoder.has_block:
                yield encoder.block()
        yield encoder.finish()
        self._snapshot = encoder.ref(ref.name)

    def _chunks(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        if next(chunks, b"") not in OLD_LAYOUTS:
            raise ValueError("the snapshot has an unknown layout")
        yield encode(LAYOUT)
        yield from self.keys.session_table(chunks)
        if (first := next(chunks, None)) is None:
            return
        if first == SNAPSHOT_MAGIC and self._rows is None:
            raise _older_machine()
        yield first
        yield from chunks if self._rows is None else self._rows.snapshot(chunks)

    # -- entries ------------------------------------------------------------------------------------

    def _entry(self, old: Entry[Any]) -> Entry[Any]:
        payload = self._payload(old)
        new = seal(old.kind, old.index, old.term, old.time_ms, payload, self._last.checksum)
        if new.checksum != old.checksum and self._rows is None:
            self.replays_resealed = True
            self._has_resealed_start |= starts_cluster(self._metadata, new.index)
        self._metadata = advance_metadata(self._metadata, new)
        self.keys.change_limits(limits_after(self._metadata))
        self._last = LogId(new.term, new.index, new.checksum)
        return new

    def _payload(self, entry: Entry[Any]) -> bytes:
        payload = entry.payload
        if entry.kind is EntryKind.CONFIG:
            return configuration_codec.encode(read_configuration(payload))
        if entry.kind is EntryKind.MIGRATION:
            raise _upgrade_after_snapshot(entry)
        if entry.kind in (EntryKind.BOOTSTRAPPED, EntryKind.VERSION) and payload:
            spec = old_spec_codec.decode(payload)
            if spec.is_of_machine or self._rows is not None:
                raise _upgrade_after_snapshot(entry)
            return machine_spec_codec.encode(convert_spec(spec))
        if entry.kind is not EntryKind.COMMAND:
            return payload
        effects, rest = split_effects(payload)
        rest = convert_purge_step(rest)
        if has_key(rest):
            rest = self.keys.payload(entry, rest)
        if effects:
            if self._rows is None:
                raise _older_machine()
            effects = self._rows.effects(effects)
        return rest if effects is None else with_effects(effects, rest)


def _older_machine() -> Inconvertible:
    return Inconvertible(f"a release before 0.12 has recorded its Machine. {NEW_SNAPSHOT}")


def _upgrade_after_snapshot(entry: Entry[Any]) -> Inconvertible:
    return Inconvertible(
        f"no snapshot covers entry {entry.index}, which starts or upgrades its Machine. {NEW_SNAPSHOT}"
    )

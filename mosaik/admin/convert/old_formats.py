"""The formats of mosaik 0.12.0 that this release has changed, and the reader of its backups.

The framing of backups, snapshots and entries is the same in both releases.
"""

from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import StorageMismatch
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import HardState, LogId, SnapshotMetadata, SnapshotRef
from mosaik.primitives.machine_spec import MachineVersion
from mosaik.primitives.machine_spec import Schema as SchemaText
from mosaik.primitives.membership import (
    DEFAULT_KEY_LIMITS,
    Configuration,
    GroupSettings,
    KeyLimits,
    Member,
    Timeouts,
)
from mosaik.schema.contents import EncodedDefaults
from mosaik.schema.history import History
from mosaik.schema.model import Class, Schema
from mosaik.storage.backup.format import (
    BackupHeader,
    BackupReader,
    LogHeader,
    Piece,
    read_backup,
)
from mosaik.storage.contract import LogIdentity
from mosaik.storage.snapshots.format import Decoder, Header

#: The first chunk of a snapshot, without and with a purge.
OLD_LAYOUTS: Final = (b"\x03", b"\x04")
#: In the text that describes calls, it precedes the path of a retired argument or field.
RETIRED_PREFIX: Final = "@retired:"
NEW_SNAPSHOT: Final = (
    "Under 0.12.0, run `mosaik upgrade` and then `mosaik snapshot`, and back up again without "
    "--history"
)
_LEASE_UNIT: Final = 1_000_000
_DEFAULT_KEY_COUNT: Final = 500_000

#: The stored bytes of a log's snapshot, and then its entries in runs.
LogPieces = Iterator[bytes | list[Entry[Any]]]


class Inconvertible(Exception):
    """A log has something without an exact counterpart. The message says what, and has the remedy."""


class OldSpec(msgspec.Struct, frozen=True, array_like=True):
    """A `MachineSpec`, whose `types` held the protocol version and the contents under special keys."""

    version: MachineVersion = 1
    signature: bytes = b""
    schema: SchemaText = ()
    defaults: SchemaText = ()
    types: SchemaText = ()

    @property
    def contents(self) -> str:
        """The description of a `Machine`'s state. Releases before 0.12 wrote none."""
        return dict(self.types).get("%state", "")

    @property
    def is_of_machine(self) -> bool:
        """True for the spec of a `Machine`, of any release."""
        return bool(self.defaults) or any(key != "%protocol" for key, _ in self.types)


class OldContents(NamedTuple):
    """`OldSpec.contents`. The ``history`` lacks the ``deleted_arguments``, which were text.

    Attributes:
        call_enums: The enums that only calls and results have, by tag.
    """

    state: Schema
    call_enums: dict[str, Class]
    defaults: EncodedDefaults
    history: History
    deleted_arguments: dict[str, str]
    revision: int


def read_contents(spec: OldSpec) -> OldContents:
    """Return what the spec of a `Machine` says besides its calls."""
    document = msgspec.json.decode(spec.contents)
    if (state := document.get("schema")) is None:
        raise Inconvertible(f"the upgrade of its Machine is unfinished. {NEW_SNAPSHOT}")
    history = document.get("history", {})
    call_enums, deleted = state.pop("call_enums", {}), history.pop("deleted_arguments", {})
    parts = state, call_enums, document.get("defaults", {}), history, deleted
    return msgspec.convert((*parts, document.get("revision", 0)), OldContents)


def _convert_limits(old: KeyLimits | None) -> KeyLimits | None:
    """Replace the default count, which a log has recorded if only its period was chosen."""
    if old is None or old.count != _DEFAULT_KEY_COUNT:
        return old
    return KeyLimits(DEFAULT_KEY_LIMITS.count, old.period_ms)


def old_key_count(converted: KeyLimits) -> int:
    """Return the count that converted limits had. No old count was as high as the new default."""
    return _DEFAULT_KEY_COUNT if converted.count == DEFAULT_KEY_LIMITS.count else converted.count


class _Settings(msgspec.Struct, frozen=True, array_like=True):
    """`GroupSettings`. The millions of the first field are the read lease's milliseconds plus one."""

    voters_and_lease: int
    reset_on_state_loss: bool
    timeouts: Timeouts | None = None
    key_limits: KeyLimits | None = None

    def converted(self) -> GroupSettings:
        units, voters = divmod(self.voters_and_lease, _LEASE_UNIT)
        lease_ms = max(units - 1, 0)
        return GroupSettings(
            voters,
            self.reset_on_state_loss,
            self.timeouts,
            _convert_limits(self.key_limits),
            lease_ms,
        )


class _Configuration(msgspec.Struct, frozen=True, array_like=True):
    members: tuple[Member, ...]
    volatile: bool
    settings: _Settings | None = None

    def converted(self) -> Configuration:
        settings = None if self.settings is None else self.settings.converted()
        return Configuration(self.members, self.volatile, settings)


class _Metadata(msgspec.Struct, frozen=True, array_like=True):
    cluster_id: bytes
    time_ms: int
    configs: tuple[tuple[int, _Configuration], ...]
    bootstrapped: int
    first_command: int
    abandon: int
    machine: OldSpec = OldSpec()

    def without_spec(self) -> SnapshotMetadata:
        configs = tuple((index, each.converted()) for index, each in self.configs)
        indices = self.bootstrapped, self.first_command, self.abandon
        return SnapshotMetadata(self.cluster_id, self.time_ms, configs, *indices)


class _SnapshotHeader(msgspec.Struct, frozen=True, array_like=True):
    group: bytes
    last_included: LogId
    metadata: _Metadata


class _SnapshotRef(msgspec.Struct, frozen=True, array_like=True):
    last_included: LogId
    name: str
    size: int
    digest: bytes
    metadata: _Metadata


class _LogHeader(msgspec.Struct, frozen=True, array_like=True):
    identity: LogIdentity
    hard_state: HardState
    last_pruned: LogId
    last_id: LogId
    term_starts: tuple[tuple[int, int], ...]
    snapshot: _SnapshotRef | None
    key_floor: int = 0


class OldLogHeader(LogHeader, frozen=True):
    """The header of an old log. Its snapshot's metadata lacks the `spec`, which may be inconvertible."""

    spec: OldSpec = OldSpec()


old_spec_codec: Final[Codec[OldSpec]] = PlainCodec(OldSpec)
_configuration_codec: Final[Codec[_Configuration]] = PlainCodec(_Configuration)
_snapshot_header_codec: Final[Codec[_SnapshotHeader]] = PlainCodec(_SnapshotHeader)
_log_header_codec: Final[Codec[_LogHeader]] = PlainCodec(_LogHeader, limit=64 << 20)


def read_configuration(payload: bytes) -> Configuration:
    """Return the configuration in an old ``CONFIG`` entry."""
    return _configuration_codec.decode(payload).converted()


class _SnapshotDecoder(Decoder):
    version = 1

    def decode_header(self, payload: bytes) -> Header:
        old = _snapshot_header_codec.decode(payload)
        return Header(old.group, old.last_included, old.metadata.without_spec())


class _Reader(BackupReader):
    version = 2
    snapshot_decoder = _SnapshotDecoder

    def decode_log_header(self, body: bytes) -> LogHeader:
        old = _log_header_codec.decode(body)
        # The proposal has an old configuration. A restored log never keeps it.
        hard_state = replace(old.hard_state, bootstrap_proposal=None)
        bounds = old.last_pruned, old.last_id, old.term_starts
        header = OldLogHeader(old.identity, hard_state, *bounds, key_floor=old.key_floor)
        if (ref := old.snapshot) is None:
            return header
        metadata = ref.metadata.without_spec()
        snapshot = SnapshotRef(ref.last_included, ref.name, ref.size, ref.digest, metadata)
        return replace(header, snapshot=snapshot, spec=ref.metadata.machine)

    def other_format_error(self, name: str, version: int) -> StorageMismatch:
        return StorageMismatch(
            f"the backup {name} has format {version}, so mosaik 0.12.0 did not make it. A later backup "
            "needs no conversion; pass it to `mosaik log restore`"
        )


class OldBackup:
    """One verifying pass over an old backup. It is known to be intact once `logs` has ended."""

    def __init__(self, path: Path) -> None:
        self._pieces = read_backup(path, _Reader)
        self._log: OldLogHeader | None = None
        header = next(self._pieces)
        assert isinstance(header, BackupHeader)
        self.header: Final = header
        if not header.version.startswith("0.12."):
            raise StorageMismatch(
                f"mosaik {header.version:.20} made the backup {path}. Restore it with that release, "
                "upgrade the group to 0.12.0, and back it up again"
            )

    def logs(self) -> Iterator[tuple[OldLogHeader, LogPieces]]:
        """Yield each log with its pieces, which can be read until the next log is taken."""
        for header, pieces in groupby(self._pieces, self._log_of):
            if header is not None:
                yield header, (each for each in pieces if isinstance(each, bytes | list))

    def _log_of(self, piece: Piece) -> OldLogHeader | None:
        if isinstance(piece, OldLogHeader):
            self._log = piece
        return self._log


def snapshot_chunks(group: bytes, ref: SnapshotRef, blocks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the chunks in the stored bytes of an old snapshot."""
    decoder = _SnapshotDecoder(ref.name, url="", group=group, expected=ref)
    for block in blocks:
        decoder.feed(block)
        while decoder.has_record():
            yield from decoder.record()
    decoder.finish()

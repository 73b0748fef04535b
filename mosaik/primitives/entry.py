"""Log entries and their binary format, which is the same on disk and on the wire.

Theory of operation
-------------------
To *seal* an entry is to encode it with its header and checksum. The leader seals each entry once.
The resulting bytes are copied into AppendEntries messages and into stored segments, and are never
encoded again. The header has a fixed size and holds the payload length, so a run of entries is
their concatenation:

```text
offset  size  field
0       1     format version (1)
1       1     kind (EntryKind)
2       2     reserved, zero
4       4     payload length
8       8     index
16      8     term
24      8     log time in milliseconds, never below the preceding entry's
32      4     previous: the checksum of the preceding entry (0 for entry 1)
36      4     checksum: CRC-32 of bytes 0..36 and the payload
40            payload
```

All integers are big-endian. The checksum covers `previous`, so the checksums form a chain.
Appending bytes to a CRC is a bijection of its state, so two logs that diverge keep different
checksums even if their later entries are equal. Comparing the checksums at one index therefore
compares the whole prefix, except for a 32-bit collision at the point of divergence. Safety rests on
Raft's Log Matching Property (thesis §3.5). The chain detects when one of its assumptions was
violated.
"""

import struct
from collections.abc import Callable, Iterable
from enum import IntEnum
from typing import Any, Final, Generic, TypeVar
from zlib import crc32

import msgspec

from mosaik.errors import CodecError
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import SessionHeader, SessionOp, unwrap

C = TypeVar("C")

SEAL_VERSION: Final = 1
HEADER_SIZE: Final = 40
#: The maximum size of a sealed entry in bytes. An entry must fit in one message and one
#: transaction.
#: Limit: A command with its changed rows, events and result
#: Value: {MAX_ENTRY_SIZE:size}
#: Beyond it: `CommandFailed`
#: Warning: `call_near_limit`
#: Metric: `mosaik_call_limit_used_ratio`, as `changes`
#: Remedy: Use an [import](docs/how-to/inspect-the-state.md#import-a-file) or a
#:     [backfill](docs/reference/machines.md#backfills). `clear()` is one small change.
MAX_ENTRY_SIZE: Final = 16 * 1024 * 1024

_HEAD: Final = struct.Struct(">BBHIQQQI")
_HEADER: Final = struct.Struct(">BBHIQQQII")
_CHECKSUM: Final = struct.Struct(">I")


class EntryKind(IntEnum):
    """The type of a log entry. Only `COMMAND` entries reach the state machine.

    Attributes:
        BOOTSTRAPPED: Marks the end of the bootstrap: every initial voter has accepted the cluster.
            It may hold the first `MachineSpec`, which describes the state machine.
        NOOP: An empty entry, such as the one that a new leader appends.
        ABANDON: Ends a cluster that holds no commands, so that its members can join another one.
        VERSION: Makes the group use a version of the state machine from this entry on; see `MachineSpec`.
        MIGRATION: A part of what a `Machine`'s `migrate` or `on_new_cluster` changed. The parts take
            effect together, at the `VERSION` entry that ends them.
    """

    CONFIG = 1
    BOOTSTRAPPED = 2
    NOOP = 3
    COMMAND = 4
    ABANDON = 5
    VERSION = 6
    MIGRATION = 8


class InternalCommand:
    """The base class of the commands that mosaik itself proposes, such as the firing of a timer."""

    __slots__ = ()


_KINDS: dict[int, EntryKind] = {int(kind): kind for kind in EntryKind}


class Entry(msgspec.Struct, Generic[C], gc=False, eq=False):
    """One log entry. Two entries are equal if their encoded bytes are equal.

    Attributes:
        time_ms: The timestamp that the leader gave the entry, in Unix milliseconds.
        previous: The checksum of the preceding entry.
        checksum: The checksum of this entry, which covers `previous`.
        sealed: The encoded entry, as it is stored and sent.
    """

    index: int
    term: int
    kind: EntryKind
    time_ms: int
    previous: int
    checksum: int
    sealed: bytes
    _decode: Callable[[bytes], C] | None = None

    @property
    def payload(self) -> bytes:
        """The encoded command or configuration, without the entry's header."""
        return self.sealed[HEADER_SIZE:]

    @property
    def command(self) -> C:
        """The command, decoded on each access with the codec that the log was opened with."""
        if self.kind is not EntryKind.COMMAND:
            raise CodecError(
                f"entry {self.index} is a {self.kind.name.lower()} entry, not a command"
            )
        if self._decode is None:
            raise CodecError(f"entry {self.index} was read without a codec; open the log with one")
        header, command = unwrap(self.sealed[HEADER_SIZE:])
        if header is not None and header.op is not SessionOp.COMMAND:
            raise CodecError(f"entry {self.index} holds no command: {header}")
        return self._decode(command)

    @property
    def session(self) -> SessionHeader | None:
        """The header that identifies the command's sender and its sequence number, or None if it has none.

        Replicas use this header to apply a resent command only once. Raises `CodecError` if a newer
        version of mosaik wrote the header.
        """
        return unwrap(self.payload)[0] if self.kind is EntryKind.COMMAND else None

    @property
    def cursor(self) -> Cursor:
        return Cursor(self.term, self.index)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Entry) and self.sealed == other.sealed

    def __ne__(self, other: object) -> bool:
        # Otherwise Python uses msgspec's `__ne__`, which compares by identity.
        return not self == other

    def __hash__(self) -> int:
        return hash(self.sealed)

    def __repr__(self) -> str:
        size = len(self.sealed) - HEADER_SIZE
        return f"Entry({self.kind.name} i:{self.index} t:{self.term} {size} B #{self.checksum:08x})"


class Corruption(CodecError):
    """An encoded log entry is truncated or fails a check. `index` is its expected index, if known."""

    def __init__(self, index: int, reason: str) -> None:
        super().__init__(f"sealed entry {index}: {reason}")
        self.index = index
        self.reason = reason


def seal(
    kind: EntryKind, index: int, term: int, time_ms: int, payload: bytes, previous: int
) -> Entry[Any]:
    """Encode a new entry that follows the entry whose checksum is `previous`."""
    if len(payload) > MAX_ENTRY_SIZE - HEADER_SIZE:
        raise CodecError(
            f"a command of {len(payload)} bytes does not fit an entry; the limit is "
            f"{MAX_ENTRY_SIZE - HEADER_SIZE}. Store large values elsewhere and replicate a reference."
        )
    head = _HEAD.pack(SEAL_VERSION, kind, 0, len(payload), index, term, time_ms, previous)
    checksum = crc32(payload, crc32(head))
    sealed = head + _CHECKSUM.pack(checksum) + payload
    return Entry(index, term, kind, time_ms, previous, checksum, sealed)


def unseal(
    blob: bytes,
    offset: int = 0,
    *,
    expected: int = 0,
    decode: Callable[[bytes], Any] | None = None,
) -> Entry[Any]:
    """Decode and verify the entry at `offset`. Its index must be `expected`, unless that is 0."""
    if len(blob) - offset < HEADER_SIZE:
        raise Corruption(expected, f"truncated: {len(blob) - offset} of {HEADER_SIZE} header bytes")
    version, kind_number, reserved, length, index, term, time_ms, previous, checksum = (
        _HEADER.unpack_from(blob, offset)
    )
    end = offset + HEADER_SIZE + length
    if end > len(blob):
        raise Corruption(
            expected or index, f"truncated: {len(blob) - offset} of {end - offset} bytes"
        )
    sealed = blob[offset:end]
    if crc32(sealed[HEADER_SIZE:], crc32(sealed[:36])) != checksum:
        raise Corruption(expected or index, "its checksum does not match its content")
    if expected and index != expected:
        raise Corruption(expected, f"entry {index} is stored at its position")
    kind = _KINDS.get(kind_number)
    # Checked after the checksum: an unknown version with a valid checksum comes from a newer
    # writer.
    if version != SEAL_VERSION or kind is None or reserved:
        raise Corruption(
            index, f"sealed in an unknown format (version {version}, kind {kind_number})"
        )
    return Entry(index, term, kind, time_ms, previous, checksum, sealed, decode)


def split_sealed(
    blob: bytes,
    *,
    first: int = 0,
    decode: Callable[[bytes], Any] | None = None,
) -> list[Entry[Any]]:
    """Decode and verify concatenated log entries. They must start at index `first`, unless that is 0.

    Each entry must match its checksum and name the checksum of the entry before it. Indices must be
    consecutive, and terms and times must not decrease. The first entry that fails raises `Corruption`.
    """
    entries: list[Entry[Any]] = []
    offset, size = 0, len(blob)
    before: Entry[Any] | None = None
    while offset < size:
        entry = unseal(blob, offset, expected=before.index + 1 if before else first, decode=decode)
        if before is not None:
            if entry.previous != before.checksum:
                raise Corruption(entry.index, "it does not continue the entry before it")
            if entry.term < before.term or entry.time_ms < before.time_ms:
                raise Corruption(
                    entry.index, "its term or time is lower than the preceding entry's"
                )
        entries.append(entry)
        offset += len(entry.sealed)
        before = entry
    return entries


def join_sealed(entries: Iterable[Entry[Any]]) -> bytes:
    """Concatenate the encoded bytes of entries, for storage or transmission."""
    return b"".join([entry.sealed for entry in entries])

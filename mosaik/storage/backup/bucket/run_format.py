"""The format, before encryption, of a continuous backup's runs (see `BackupObject`).

::

    "MSKR", format (2 bytes), then repeatedly: length (4) ‖ one zstd frame with its size and checksum

The first frame holds the `RunHeader` as MessagePack, and each later one whole entries, single or in
batches as the log stores them (`mosaik.primitives.run`). A run needs no trailer:
the entries' checksums form a chain, and the object's name has both of its ends.
"""

import struct
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik._util import zstd
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import CodecError
from mosaik.primitives.encryption import Keys
from mosaik.primitives.entry import MAX_ENTRY_SIZE, Corruption, Entry
from mosaik.primitives.hard_state import LOG_FORMAT
from mosaik.primitives.position import Count
from mosaik.primitives.run import Entries, decode_runs
from mosaik.storage.backup.bucket.names import CONTINUOUS_FORMAT
from mosaik.storage.backup.format import open_backup

_PREAMBLE: Final = struct.pack(">4sH", b"MSKR", CONTINUOUS_FORMAT)
_LENGTH: Final = struct.Struct(">I")
#: A frame ends with the batch that brings it to this many uncompressed bytes.
_FRAME_SIZE: Final = 256 * 1024
#: The limit in bytes of a frame, compressed or not.
_MAX_FRAME: Final = MAX_ENTRY_SIZE + 4 * _FRAME_SIZE


class RunHeader(msgspec.Struct, frozen=True, array_like=True):
    """The header of a run of entries in a backup: which log it is from, and what else a restore needs.

    Group keys whose generation number is below ``key_floor`` were retired by a key rotation. ``log_format``
    is the same number as in `HardState`. `mosaik.storage.backup.clock_offset` explains ``clock_offset_ms``.
    """

    group: bytes
    cluster_id: bytes
    key_floor: Count = 0
    log_format: Count = LOG_FORMAT
    clock_offset_ms: int = 0


_header_codec: Final[Codec[RunHeader]] = PlainCodec(RunHeader, limit=1024)


class RunEncoder:
    """Turns a run into bytes: `start`, and then `entries` any number of times."""

    def start(self, header: RunHeader) -> bytes:
        return _PREAMBLE + self._frame(_header_codec.encode(header))

    def entries(self, entries: Sequence[Entry[Any]]) -> bytes:
        """Return consecutive entries as compressed frames.

        An `Entries` object is written in the batches that it already has, which needs no work per entry.
        """
        if isinstance(entries, Entries):
            records = [batch.encoded for batch in entries.runs]
        else:
            records = [entry.sealed for entry in entries]
        frames: list[bytes] = []
        start = size = 0
        for end, record in enumerate(records, 1):
            size += len(record)
            if size >= _FRAME_SIZE or end == len(records):
                frames.append(self._frame(b"".join(records[start:end])))
                start, size = end, 0
        return b"".join(frames)

    def _frame(self, plain: bytes) -> bytes:
        compressed = zstd.compress(plain, with_checksum=True)
        return _LENGTH.pack(len(compressed)) + compressed


class RunDecoder:
    """Turns the bytes of a run into its header and sequences of entries. Wrong bytes raise `CodecError`.

    Each sequence is verified by itself. The caller checks that it continues the one before. If the run
    ``was_checked``, each batch must still pass its CRC, but its entries' checksums are not computed again.
    """

    def __init__(self, *, was_checked: bool = False) -> None:
        self._was_checked = was_checked
        self._unread = bytearray()
        self._has_preamble = self._has_header = False

    def feed(self, block: bytes) -> Iterator[RunHeader | Entries[Any]]:
        """Take the next block of bytes, and yield the header and the entries that are complete with it."""
        unread = self._unread
        unread += block
        if not self._has_preamble and len(unread) >= len(_PREAMBLE):
            if not unread.startswith(_PREAMBLE):
                raise CodecError("it does not begin like a run")
            del unread[: len(_PREAMBLE)]
            self._has_preamble = True
        while self._has_preamble and len(unread) >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(unread)
            if length > _MAX_FRAME:
                raise CodecError(f"a frame has the invalid length {length}")
            end = _LENGTH.size + length
            if len(unread) < end:
                return
            plain = zstd.decompress(bytes(unread[_LENGTH.size : end]), _MAX_FRAME)
            del unread[:end]
            yield self._decode_entries(plain) if self._has_header else _header_codec.decode(plain)
            self._has_header = True

    def finish(self) -> Iterator[RunHeader | Entries[Any]]:
        """Check that the bytes end with a whole frame."""
        if self._unread or not self._has_header:
            raise CodecError("it is truncated")
        return iter(())

    def _decode_entries(self, plain: bytes) -> Entries[Any]:
        batches = decode_runs(plain)
        # A log may be split anywhere, so the entries' own checksums must be right too.
        for batch in () if self._was_checked else batches:
            if batch.first != batch.last and (indices := batch.mismatches()):
                raise Corruption(indices[0], "its checksum does not match its content")
        return Entries(batches)


def reread_run(path: Path, keys: Keys) -> Generator[Entries[Any]]:
    """Yield the entries of a run in a local file. Each sequence is verified by itself. Blocks."""
    decoder = RunDecoder(was_checked=True)
    with open_backup(path, keys) as read:
        while block := read(_FRAME_SIZE):
            yield from (each for each in decoder.feed(block) if isinstance(each, Entries))

"""Parser for the format of RocksDB's write-ahead logs and its MANIFEST.

Theory of operation
-------------------
A file is a sequence of 32 KiB blocks. A block holds physical records, each with a 7-byte header: CRC-32C,
length and type. A record never crosses a block boundary, and fewer than 7 bytes at the end of a block are
padding. A write batch is stored as one FULL record, or as FIRST, any number of MIDDLE, and LAST. In a
write-ahead log a batch starts with its sequence number and the count of its updates; the next batch has their
sum as its sequence number.

RocksDB cannot tell a write that was interrupted from a corrupt record, and the functions here can. They rely
on one fact: mosaik writes a batch only after the previous batch was synced. So an intact batch after a bad
record proves that the bad record had been durable.

Format: https://github.com/facebook/rocksdb/wiki/Write-Ahead-Log-File-Format
"""

import struct
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

_BLOCK: Final = 32 * 1024
#: Checksum, length, type.
_HEADER: Final = struct.Struct("<IHB")

#: Record types. RocksDB has more, which it never writes with mosaik's options.
_UNWRITTEN, _FULL, _FIRST, _MIDDLE, _LAST = range(5)
_BATCH_STARTS: Final = (_FULL, _FIRST)

_SECTOR: Final = 512
_PAGE: Final = 4096
#: A shorter run of zeros may be data, so it is not taken for an unwritten part of a sector.
_MIN_ZEROS: Final = 16
#: The tag of the log number in a MANIFEST record (``kLogNumber`` in RocksDB's version_edit.h).
_LOG_NUMBER_TAG: Final = b"\2"
_MAX_VARINT: Final = 10


class _Record(NamedTuple):
    """A record, or a span of bytes that is not a valid one.

    ``end`` is exclusive. ``type`` is `_UNWRITTEN` if the header's checksum was never written.
    """

    offset: int
    end: int
    type: int
    valid: bool

    @property
    def starts_batch(self) -> bool:
        return self.valid and self.type in _BATCH_STARTS


def masked_crc32c(data: bytes) -> int:
    """Return the CRC-32C of ``data``, masked as RocksDB stores it (util/crc32c.h)."""
    import google_crc32c

    library: Any = google_crc32c  # it has no annotations
    crc: int = library.value(data)
    return (crc >> 15 | crc << 17) + 0xA282EAD8 & 0xFFFFFFFF


def _parse(content: bytes, offset: int, limit: int, *, verify: bool) -> _Record:
    """Parse the record at ``offset`` in a block that ends at ``limit``. Its header must fit."""
    header: tuple[int, int, int] = _HEADER.unpack_from(content, offset)
    checksum, length, type_ = header
    end = offset + _HEADER.size + length
    valid = _FULL <= type_ <= _LAST and end <= limit
    if not verify:
        valid = valid and checksum != 0
    elif valid:
        # Looking at the next header's type rules out most false starts without computing a checksum.
        plausible = end + _HEADER.size > limit or content[end + _HEADER.size - 1] <= _LAST
        valid = plausible and masked_crc32c(content[end - length - 1 : end]) == checksum
    return _Record(offset, end, type_ if checksum or valid else _UNWRITTEN, valid)


def _records(content: bytes, start: int = 0, *, verify: bool) -> Iterator[_Record]:
    """Yield the records from ``start`` on, and the invalid spans between them.

    An invalid span ends at the next valid record or at the end of its block. Without ``verify``, a record
    needs only a well-formed header to be valid.
    """
    for block in range(start - start % _BLOCK, len(content), _BLOCK):
        offset, limit = max(block, start), min(block + _BLOCK, len(content))
        while offset + _HEADER.size <= limit:
            record = _parse(content, offset, limit, verify=verify)
            if not record.valid:
                starts = range(offset + 1, limit - _HEADER.size + 1)
                valid = (at for at in starts if _parse(content, at, limit, verify=verify).valid)
                record = record._replace(end=next(valid, limit))
            yield record
            offset = record.end


def sequence_number(content: bytes, batch: int) -> int:
    """Return the sequence number of the batch at offset ``batch``, or 0 if the file ends before it."""
    start = batch + _HEADER.size
    return int.from_bytes(content[start : start + 8], "little")


def _update_count(content: bytes, batch: int) -> int:
    start = batch + _HEADER.size + 8
    return int.from_bytes(content[start : start + 4], "little")


def has_gap(earlier: bytes, later: bytes) -> bool:
    """Return whether batches are missing between two write-ahead logs."""
    batches = [record.offset for record in _records(earlier, verify=False) if record.starts_batch]
    # The count of a batch that begins at the very end of a block is in its next record.
    if not batches or _BLOCK - batches[-1] % _BLOCK < _HEADER.size + 12:
        return False
    expected = sequence_number(earlier, batches[-1]) + _update_count(earlier, batches[-1])
    is_intact = _starts_batch(earlier, batches[-1]) and _starts_batch(later, 0)
    return is_intact and sequence_number(later, 0) > expected


def oldest_live_log(manifest: bytes) -> int:
    """Return the number of the oldest write-ahead log that RocksDB replays, or 0 if none is named.

    A MANIFEST record that changes this number starts with `_LOG_NUMBER_TAG` and the number as a varint.
    """
    oldest = 0
    for record in _records(manifest, verify=False):
        body = manifest[record.offset + _HEADER.size : record.end if record.valid else None]
        if record.type in _BATCH_STARTS and body.startswith(_LOG_NUMBER_TAG):
            oldest = max(oldest, varint(body[1 : 1 + _MAX_VARINT]))
        if not record.valid:
            break
    return oldest


def varint(data: bytes) -> int:
    """Decode the variable-length integer (7 bits per byte, lowest first) with which ``data`` begins."""
    number = 0
    for position, byte in enumerate(data):
        number |= (byte & 0x7F) << 7 * position
        if byte < 0x80:
            break
    return number


class Break(NamedTuple):
    """The first malformed header in a file, where RocksDB stops reading without an error.

    ``type`` is 0 if the header was not written completely. ``batch`` is the offset of the last batch
    that starts at or before the header, if there is one.
    """

    offset: int
    type: int
    batch: int | None

    @property
    def has_unknown_type(self) -> bool:
        """Whether the header has a type that RocksDB never writes with mosaik's options."""
        return self.type > _LAST


def find_break(content: bytes) -> Break | None:
    """Return the first malformed header, or None. Checksums are left to RocksDB, which reports them."""
    batch: int | None = None
    end = 0
    for record in _records(content, verify=False):
        if record.type in _BATCH_STARTS:
            batch = record.offset
        if not record.valid:
            return Break(record.offset, record.type, batch)
        end = record.end
    # Bytes left over in the last, incomplete block are the beginning of a header.
    end = max(end, len(content) - len(content) % _BLOCK)
    return Break(end, _UNWRITTEN, batch) if end < len(content) else None


def has_batch_after(content: bytes, offset: int) -> bool:
    """Return whether any intact record that starts a batch is at or after ``offset``."""
    return any(record.starts_batch for record in _records(content, offset, verify=True))


def has_next_batch(content: bytes, break_: Break) -> bool:
    """Return whether the next write batch follows the malformed record header ``break_``.

    If so, the header is corrupt, and not the end of an interrupted write. A batch counts only if it has the
    expected sequence number, because a command may contain bytes that look like a batch, such as a piece of
    another RocksDB log.
    """
    if break_.batch is None:
        return has_batch_after(content, break_.offset)
    expected = sequence_number(content, break_.batch) + _update_count(content, break_.batch)
    if break_.type == _UNWRITTEN:
        # A whole batch may be missing here. Each of its updates would take at least one byte.
        highest = expected + len(content) - break_.offset
        return any(
            record.starts_batch and expected <= sequence_number(content, record.offset) <= highest
            for record in _records(content, break_.offset, verify=True)
        )
    position, needle = break_.offset, expected.to_bytes(8, "little")
    while (position := content.find(needle, position + 1)) >= 0:
        if _starts_batch(content, position - _HEADER.size):
            return True
    return False


def _starts_batch(content: bytes, offset: int) -> bool:
    limit = min(offset - offset % _BLOCK + _BLOCK, len(content))
    if not 0 <= offset <= limit - _HEADER.size:
        return False
    return _parse(content, offset, limit, verify=True).starts_batch


def find_torn_batch(content: bytes) -> int | None:
    """Return the offset of the last batch if a power failure tore it, and None otherwise.

    Pages reach the disk in any order, so a torn batch may have its full length, with zeros in place of the
    missing pages. A bad batch is torn if no batch follows it and one of its sectors is all zeros.
    """
    batch = 0
    in_batch = invalid = torn = False
    for record in _records(content, verify=True):
        if invalid and record.starts_batch:
            return None  # a later batch proves that the bad one had been synced
        if not (invalid or in_batch):
            batch = record.offset
        in_batch = record.valid and record.type in (_FIRST, _MIDDLE)
        if not record.valid:
            invalid = True
            torn = torn or _has_unwritten_sector(content, record)
    return batch if torn else None


def _has_unwritten_sector(content: bytes, span: _Record) -> bool:
    start = span.offset
    while start < span.end:
        end = min(start - start % _SECTOR + _SECTOR, span.end)
        # A few zeros are enough if they are all that the file has in its last page.
        long_enough = end - start >= _MIN_ZEROS or (end == len(content) and start % _PAGE == 0)
        if long_enough and not any(content[start:end]):
            return True
        start = end
    return False

"""Splitting runs (consecutive entries encoded as one record) into single entries, even if they are corrupt.

`mosaik.storage.framework.format.segments` describes the segments that hold such records.

Theory of operation
-------------------
Appends and ordinary reads handle whole runs (`mosaik.primitives.run`). Everything that must be
exact to the entry, such as truncation, recovery and repair, first expands the segment into single sealed
entries, each of which has its own checksum.

Expansion never computes a checksum for stored bytes. If a run fails its CRC, each entry is checked
against the checksum that the leader gave it. An entry that passes is restored byte for byte. An
entry that fails becomes a *placeholder*, a header that has the right index and can never pass
verification. An expanded segment can therefore be split and stored again without hiding corruption.

| corrupt part of a run | entries that are reported as corrupt |
|---|---|
| an entry's payload, length or checksum | that entry |
| kind, term or time, which the entries share | all of the run |
| any other field | the first |

A corrupt length hides where the next payload begins. The payloads are therefore located from both
ends of the run: forwards from the first, and backwards from the run's last byte.
"""

import struct
from functools import lru_cache
from itertools import product
from typing import Final, NamedTuple
from zlib import crc32

from mosaik.primitives.entry import HEADER_SIZE, SEAL_VERSION, Corruption
from mosaik.primitives.run import MAX_RUN_ENTRIES, RECORD_HEADER, RUN_BYTES, decode_run

#: The MessagePack markers of a byte string, and the size of the length that follows each.
_LENGTH_SIZES: Final = {0xC4: 1, 0xC5: 2}
#: A MessagePack array of fewer elements has a header of one byte, and otherwise of three.
_SHORT_ARRAY: Final = 16
_CHECKSUM_SIZE: Final = 4


class _Salvaged(NamedTuple):
    """The entries that were recovered from a corrupt record that holds several.

    ``entries`` has each encoded entry, or None for a corrupt one. ``end`` is the offset in the record at
    which the last valid entry ends.
    """

    entries: list[bytes | None]
    end: int

    @property
    def valid(self) -> int:
        return len(self.entries) - self.entries.count(None)


# A search for the end of a corrupt range expands the same segment once for each entry.
@lru_cache(maxsize=2)
def expand(blob: bytes, offset: int, first: int, last: int) -> bytes:
    """Return a stored block of entries with each run replaced by its single entries.

    Entries that were single already are not verified. The block's header, which ends at ``offset``, and
    anything that cannot be parsed are copied unchanged.
    """
    parts, index = [blob[:offset]], first
    while index <= last and offset + HEADER_SIZE <= len(blob):
        entries, size = _expand_record(blob, offset, index, last)
        if not entries:
            break
        parts += entries
        index += len(entries)
        offset += size
    return b"".join([*parts, blob[offset:]])


def _expand_record(blob: bytes, offset: int, index: int, last: int) -> tuple[list[bytes], int]:
    """Return the entries of the record at ``offset``, or none if it is unrecognizable, and its size."""
    version, _, count, length, stored_index, *_ = RECORD_HEADER.unpack_from(blob, offset)
    size = HEADER_SIZE + length
    if version == SEAL_VERSION:
        return [blob[offset : offset + size]] if stored_index == index else [], size
    try:
        return decode_run(blob, offset, expected=index).sealed_entries(), size
    except Corruption:
        pass
    # Either the count or the length may be corrupt. The length implies a count, too.
    implied = _index_at(blob, offset + size, last) - index
    if implied == 1 and not count:  # A single entry with a corrupt version.
        return [blob[offset : offset + size]], size
    record = blob[offset : offset + RUN_BYTES]
    attempts = [
        _salvage(record, index, each)
        for each in dict.fromkeys((implied, count))
        if 2 <= each <= min(last - index + 1, MAX_RUN_ENTRIES)
    ]
    if not attempts:
        return [], 0
    entries, end = max(attempts, key=lambda each: (each.valid, -len(each.entries)))
    if None not in entries:
        entries[0] = None  # The run's own fields are corrupt. A repair of any entry replaces them.
    expanded = [entry or _placeholder(at) for at, entry in enumerate(entries, index)]
    return expanded, size if len(entries) == implied else end


def _index_at(blob: bytes, offset: int, last: int) -> int:
    """Return the first index of the record at ``offset``, or 0 if there is no room for a record."""
    if offset == len(blob):
        return last + 1
    fits = offset + HEADER_SIZE <= len(blob)
    return int(RECORD_HEADER.unpack_from(blob, offset)[4]) if fits else 0


def _salvage(record: bytes, first: int, count: int) -> _Salvaged:
    """Recover the intact entries of a run that fails its CRC, by checking each against its own checksum."""
    _, kind, _, length, _, term, time_ms, previous, _ = RECORD_HEADER.unpack_from(record)
    table_size = _CHECKSUM_SIZE * count
    table = record[HEADER_SIZE : HEADER_SIZE + table_size].ljust(table_size, b"\0")
    offset = HEADER_SIZE + table_size + (1 if count < _SHORT_ARRAY else 3)
    from_end = _locate_from_end(record, offset, HEADER_SIZE + length)

    def head(index: int, payload: bytes, link: int) -> bytes:
        fields = (SEAL_VERSION, kind, 0, len(payload), index, term, time_ms, link, 0)
        return RECORD_HEADER.pack(*fields)[:-_CHECKSUM_SIZE]

    entries: list[bytes | None] = []
    links, end = [previous], HEADER_SIZE
    for index, checksum in enumerate(struct.unpack(f">{count}I", table), first):
        for start, link in product([offset, *from_end.get(first + count - index, ())], links):
            payload, stop = _payload_at(record, start)
            if stop > start and crc32(payload, crc32(head(index, payload, link))) == checksum:
                entries.append(head(index, payload, link) + checksum.to_bytes(4) + payload)
                links, offset, end = [checksum], stop, stop
                break
        else:
            entries.append(None)
            payload, offset = _payload_at(record, offset)
            # If only the stored checksum is corrupt, the next entry links to the computed one.
            links = [checksum, crc32(payload, crc32(head(index, payload, links[-1])))]
    return _Salvaged(entries, end)


def _payload_at(record: bytes, offset: int) -> tuple[bytes, int]:
    """Decode the MessagePack byte string at ``offset``, and return it with the offset of its end.

    Return ``(b"", offset)`` if no byte string is encoded there.
    """
    if offset < len(record) and (size := _LENGTH_SIZES.get(record[offset])):
        start = offset + 1 + size
        end = start + int.from_bytes(record[offset + 1 : start])
        if end <= len(record):
            return record[start:end], end
    return b"", offset


def _locate_from_end(record: bytes, start: int, end: int) -> dict[int, list[int]]:
    """Map each number n to the offsets from which exactly n MessagePack byte strings reach up to ``end``.

    This locates the payloads that follow a corrupt length field, by counting from the record's end.
    """
    remaining = {end: 0}
    offsets: dict[int, list[int]] = {}
    for offset in reversed(range(start, min(end, len(record)))):
        if (
            record[offset] in _LENGTH_SIZES
            and (stop := _payload_at(record, offset)[1]) in remaining
        ):
            remaining[offset] = remaining[stop] + 1
            offsets.setdefault(remaining[offset], []).append(offset)
    return offsets


def _placeholder(index: int) -> bytes:
    """Return an entry that stands in for a corrupt one: it has the right index, but fails its checksum."""
    head = RECORD_HEADER.pack(SEAL_VERSION, 0, 0, 0, index, 0, 0, 0, 0)[:-_CHECKSUM_SIZE]
    return head + (crc32(head) ^ 0xFFFFFFFF).to_bytes(_CHECKSUM_SIZE)

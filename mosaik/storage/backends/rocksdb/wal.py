"""What has to be looked at in RocksDB's files before RocksDB may see them.

Its MANIFEST and its write-ahead logs are sequences of records in blocks of 32 KiB, each record with a
checksum, a length and a type. These files are never reused here, yet RocksDB's reader takes a record whose
type says "of a recycled file" for a relic of an earlier one before it looks at the checksum, and waits for
more, for ever: a single flipped bit makes the opening hang, with the interpreter locked.

A record that is longer than what is left of the file it takes for an interrupted write, and opens without it
and all that lies behind it. The length may just be damaged. A batch is written only after the one before it
was synced, so another one behind it proves that, if it has the number that is due: a command may hold what
looks like a batch, such as a chunk of a log like this. So does a later number in the next log, for who opens
after an interrupted write uses its number again. If there is neither, the watermark has to tell.

The settings of the last opening lie in an OPTIONS file without a checksum. Its driver reads them although
it is given others, and a single flipped bit there ends the whole process (SIGSEGV). Nothing of ours depends
on that file and RocksDB writes a new one, so it is removed first.

Without the file CURRENT, RocksDB sees no database at all: it makes a new one in the same place, and removes
what belongs to the old one at the opening after that. So a store that was ever used is not shown to it then.

A last write of which the disk got only some pages: RocksDB refuses the store, although nothing is missing.

It takes a write-ahead log that ends too early for what it is, the end of an interrupted write. But the pages
of a file reach the disk in any order. After a loss of power the file may have its full length, and zeros
where pages are missing; then the log fails its checksum, and the store would never open again.

A batch is written only after the one before it was synced. So what is damaged was never synced, and never
acknowledged, if it is the last batch of the newest log and a sector of it is all zeros. Then it is cut off,
and the store is set aside as it was until all that was acknowledged is known to be there. Everything else is
rot, and RocksDB's refusal stands.

The format: https://github.com/facebook/rocksdb/wiki/Write-Ahead-Log-File-Format
"""

from __future__ import annotations

import logging
import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from mosaik._util.fs import sync_directory
from mosaik.errors import CorruptEntry
from mosaik.storage.backends.rocksdb.saved_copy import Aside

__all__ = [
    "batches_behind",
    "begins_batch",
    "check_records",
    "cut_torn_batch",
    "forget_settings",
    "require_whole",
    "torn_at",
]


_BLOCK: Final = 32 * 1024
#: Checksum, length, type.
_HEAD: Final = struct.Struct("<IHB")
#: Whole, first, middle and last part; 0 is room that was set aside and not written.
_KNOWN: Final = range(1, 5)
_BEGINS: Final = (1, 2)


def require_whole(directory: Path, url: str) -> None:
    """Refuses a directory that RocksDB would take for empty.

    Raises:
        CorruptEntry: it is not.
    """
    if (directory / "mosaik.watermark").exists() and not (directory / "CURRENT").exists():
        raise CorruptEntry(
            0,
            "RocksDB's file CURRENT is gone, which names the newest MANIFEST; put it back, or restore the "
            "store from a backup, or remove the directory and run `mosaik log reset --data-dir DIR`",
            url=url,
        )


def check_records(directory: Path, url: str) -> bool:
    """Refuses a database that holds a record of a type that RocksDB does not write with our settings, or one
    that RocksDB would take for the end although more was written behind it.

    Says nothing of files that are not there, or fail their checksums: RocksDB tells of those.

    Returns:
        whether a file seems to end in the middle of a write, so that RocksDB may drop its end.

    Raises:
        CorruptEntry: it does.
    """
    short = False
    needed, before, interrupted = 0, "", 0
    for path in _files(directory):
        try:
            content = path.read_bytes()
        except OSError:
            continue
        if interrupted and _number(content, 0) > interrupted:
            raise _damaged(before, "does not end where it seems to", url)
        stop = _stop(content)
        if path.suffix != ".log":
            needed = _oldest_log(content)
        if stop.at == len(content):
            continue
        if stop.kind and stop.kind not in _KNOWN:
            what = f"holds a record of an unknown type at byte {stop.at}"
            raise _damaged(path.name, what, url)
        of_log = path.suffix == ".log"
        if _is_followed(content, stop) if of_log else any(batches_behind(content, stop.at)):
            what = f"is damaged at byte {stop.at}, and what lies behind that had been acknowledged"
            raise _damaged(path.name, what, url)
        short = True
        # One that is not replayed any more may have come back: its removal need not have lasted.
        if stop.kind and path.stem.isdecimal() and int(path.stem) >= needed:
            before, interrupted = path.name, _number(content, stop.batch or 0)
    return short


def _damaged(name: str, what: str, url: str) -> CorruptEntry:
    return CorruptEntry(
        0,
        f"RocksDB's {name} {what}; restore the store from a backup, or remove it and run "
        "`mosaik log reset --data-dir DIR`",
        url=url,
    )


def forget_settings(directory: Path) -> None:
    """Removes what the last opening wrote of its settings."""
    for path in directory.glob("OPTIONS-*"):
        # Where nothing can be removed nothing can be written either, and the opening says so.
        with suppress(OSError):
            path.unlink()


def _files(directory: Path) -> Iterator[Path]:
    try:
        name = (directory / "CURRENT").read_text(encoding="ascii").strip()
    except (OSError, ValueError):
        return
    yield directory / Path(name).name
    yield from sorted(directory.glob("*.log"), key=lambda path: (len(path.name), path.name))


class _Stop(NamedTuple):
    """A record that does not lead to another one.

    Attributes:
        at: where it begins; the file's end, if all do.
        kind: its type; 0 for one that was not written.
        batch: where the batch begins that it is part of, or the one before it; None if there is none.
    """

    at: int
    kind: int
    batch: int | None


def _stop(content: bytes) -> _Stop:
    size, head = len(content), _HEAD.size
    batch: int | None = None
    for block in range(0, size, _BLOCK):
        at, end = block, min(block + _BLOCK, size)
        while at + head <= end:
            checksum, length, kind = _HEAD.unpack_from(content, at)
            if not checksum:
                return _Stop(at, 0, batch)  # the sector was never written, nor its length
            batch = at if kind in _BEGINS else batch
            if kind not in _KNOWN or at + head + length > end:
                return _Stop(at, kind, batch)
            at += head + length
        if at < end < block + _BLOCK:
            return _Stop(at, 0, batch)  # a part of a header
    return _Stop(size, 0, batch)


def _is_followed(content: bytes, stop: _Stop) -> bool:
    """Whether another batch begins behind the one that is damaged here, which had been synced then."""
    if stop.batch is None:
        return any(True for _ in batches_behind(content, stop.at))
    due = _number(content, stop.batch) + _count(content, stop.batch)
    if not stop.kind:
        # It may be a batch of its own that was not written, of which a change takes a byte at least.
        most = due + len(content) - stop.at
        return any(due <= _number(content, at) <= most for at in batches_behind(content, stop.at))
    at, wanted = stop.at, due.to_bytes(8, "little")
    while (at := content.find(wanted, at + 1)) >= 0:
        if begins_batch(content, at - _HEAD.size):
            return True
    return False


def _oldest_log(manifest: bytes) -> int:
    """The number of the oldest log whose batches are in no other file yet, by a MANIFEST; 0 if it says none.

    A record that changes it begins with that: with a 2, and the number, of which each byte holds seven bits.
    """
    found = at = 0
    while at + _HEAD.size < len(manifest):
        _, length, kind = _HEAD.unpack_from(manifest, at)
        start = at + _HEAD.size
        body = manifest[start : start + min(length, 11)]
        if kind in _BEGINS and body[:1] == b"\2":
            number = 0
            for place, byte in enumerate(body[1:]):
                number |= (byte & 0x7F) << 7 * place
                if byte < 0x80:
                    break
            found = max(found, number)
        at += _HEAD.size + length
        if -at % _BLOCK < _HEAD.size:
            at += -at % _BLOCK
    return found


def _number(content: bytes, batch: int) -> int:
    """The number of a log's batch that begins here; 0 if there is none."""
    start = batch + _HEAD.size
    return int.from_bytes(content[start : start + 8], "little")


def _count(content: bytes, batch: int) -> int:
    """How many numbers it takes: one for each of its changes."""
    start = batch + _HEAD.size + 8
    return int.from_bytes(content[start : start + 4], "little")


log = logging.getLogger(__name__)

_SECTOR: Final = 512
#: A batch may begin or end within a sector. Of that part so many zeros count; fewer may be there by chance,
#: unless they are all that the last page has of the file.
_LEAST: Final = 16
_PAGE: Final = 4096
#: Checksum, length, type.
_FULL, _FIRST, _MIDDLE, _LAST = range(1, 5)
_KINDS: Final = range(_FULL, _LAST + 1)
_RECORD_STARTS: Final = (_FULL, _FIRST)


class _Part(NamedTuple):
    """A part of a batch.

    Attributes:
        at: where it begins.
        end: where it ends; what is damaged ends where another part begins, or its block ends.
        kind: which part it is; 0 for what is damaged.
    """

    at: int
    end: int
    kind: int


def cut_torn_batch(directory: Path, aside: Aside) -> bool:
    """Cuts the newest log before a last batch that never reached the disk whole; tells whether there is one.

    Args:
        aside: takes the store as it was.
    """
    # The last opening may have begun the next log, and died before it synced this one.
    logs = [
        path for path in directory.glob("*.log") if path.stem.isdecimal() and path.stat().st_size
    ]
    if not logs:
        return False
    newest = max(logs, key=lambda path: int(path.stem))
    content = newest.read_bytes()
    end = torn_at(content)
    if end is None:
        return False
    aside.hold()
    # What was set aside is the same file: another one has to take its place.
    shorter = newest.with_suffix(".dbtmp")
    with shorter.open("wb") as file:
        file.write(content[:end])
        file.flush()
        os.fsync(file.fileno())
    shorter.rename(newest)
    sync_directory(directory)
    log.warning(
        "%s: the last write did not reach the disk whole, and was never acknowledged; it was cut off",
        newest,
    )
    return True


def batches_behind(content: bytes, at: int) -> Iterator[int]:
    """Where whole batches, or what looks like them, begin behind the damage that is here."""
    return (part.at for part in _parts(content, at) if part.kind in _RECORD_STARTS)


def begins_batch(content: bytes, at: int) -> bool:
    """Whether the first part of a batch lies here, and is whole."""
    end = min(at - at % _BLOCK + _BLOCK, len(content))
    part = _part(content, at, end) if at >= 0 else None
    return part is not None and part.kind in _RECORD_STARTS


def torn_at(content: bytes) -> int | None:
    """Where the last batch of a log begins, if it never reached the disk whole; else None."""
    begins = 0
    inside = torn = missing = False
    for part in _parts(content):
        if torn and part.kind in _RECORD_STARTS:
            return None  # another batch follows, so this one had been synced
        if not (torn or inside):
            begins = part.at
        inside = part.kind in (_FIRST, _MIDDLE)
        if not part.kind:
            torn = True
            missing = missing or _has_gap(content, part)
    return begins if missing else None


def _has_gap(content: bytes, part: _Part) -> bool:
    """Whether some sector of it was never written."""
    at = part.at
    while at < part.end:
        end = min(at - at % _SECTOR + _SECTOR, part.end)
        enough = end - at >= _LEAST or (end == len(content) and at % _PAGE == 0)
        if enough and not any(content[at:end]):
            return True
        at = end
    return False


def _parts(content: bytes, start: int = 0) -> Iterator[_Part]:
    """The parts of all batches from here on, and what is damaged between them."""
    for block in range(start - start % _BLOCK, len(content), _BLOCK):
        at, end = max(block, start), min(block + _BLOCK, len(content))
        while at + _HEAD.size <= end:
            part = _part(content, at, end)
            if part is None:
                found = (_part(content, behind, end) for behind in range(at + 1, end))
                behind = next((each.at for each in found if each is not None), end)
                part = _Part(at, behind, 0)
            yield part
            at = part.end


def _part(content: bytes, at: int, end: int) -> _Part | None:
    """The part of a batch that begins there, if one does and is whole."""
    body = at + _HEAD.size
    if body > end:
        return None
    checksum, length, kind = _HEAD.unpack_from(content, at)
    behind = body + length
    if kind not in _KINDS or behind > end:
        return None
    if behind + _HEAD.size <= end and content[behind + _HEAD.size - 1] > _LAST:
        return None  # no part follows: most places where none begins are sorted out by that
    whole = _checksum(content[body - 1 : behind]) == checksum
    return _Part(at, behind, kind) if whole else None


def _table() -> list[int]:
    found: list[int] = []
    for byte in range(256):
        value = byte
        for _ in range(8):
            value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
        found.append(value)
    return found


_CRC32C: Final = _table()


def _checksum(data: bytes) -> int:
    """CRC-32C, changed as RocksDB does before it stores one."""
    table, value = _CRC32C, 0xFFFFFFFF
    for byte in data:
        value = table[(value ^ byte) & 0xFF] ^ value >> 8
    value ^= 0xFFFFFFFF
    return (value >> 15 | value << 17) + 0xA282EAD8 & 0xFFFFFFFF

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
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from mosaik.primitives.errors import CorruptEntry
from mosaik.storage.rocksdb_torn import batches_behind, begins_batch

__all__ = ["check_records", "forget_settings", "require_whole"]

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

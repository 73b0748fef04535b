"""What SQLite would drop of its write-ahead log is set aside until nobody needs it.

SQLite replays a log up to the first frame that fails its checksum, takes that for the log's end, and says
nothing; writing the log back then removes the rest. So one changed byte in the middle would cost all that
was acknowledged behind it, and the watermark, which notices, can be asked only once the log was written back.

Behind the frames that SQLite found, one that carries the salts of the log's header is either such a rest or
what a transaction left that did not come to its end; frames of earlier rounds have other salts. With any such
frame, or a damaged header, the whole log is copied before it is written back. The copy goes once all that was
acknowledged is known to be there. While nothing else was written it is put back when the store is closed, or
opened after a kill: its frames are whole pages, so replaying them again changes nothing, and with the damage
undone all of them are. Once something was written it would no longer fit, and is kept under another name.

The watermark runs behind, and would not miss the last second. But a transaction is written only after the one
before it was synced. So a whole one behind the damage proves that what was damaged had been on the disk, and
most likely acknowledged: a vote, perhaps. Each frame's checksum continues that of the frame before, as it is
stored there, so whether a transaction is whole can be told without what lies before it.

All this is known only once SQLite has the database open, and closing a database removes its log, also when
an opening is interrupted, or has no room for the copy. So before SQLite sees the log it gets a second name,
under which it would come back as the copy does. That needs no room.

The format: https://www.sqlite.org/fileformat2.html#walformat
"""

from __future__ import annotations

import filecmp
import os
import shutil
import struct
from itertools import count, product
from pathlib import Path
from typing import BinaryIO, Final

from mosaik._util.fs import sync_directory
from mosaik.errors import CorruptEntry

__all__ = ["Aside", "require_database"]

#: Magic, format, page size, checkpoint, two salts, two checksums.
_HEADER: Final = struct.Struct(">8I")
#: Page, size of the database after a commit, two salts, two checksums.
_FRAME: Final = struct.Struct(">6I")
#: The magic's last bit tells the order of bytes in which checksums are computed.
_MAGIC: Final = 0x377F0682
#: The sizes that a page may have.
_PAGES: Final = tuple(512 << power for power in range(8))


class Aside:
    """The copy of a database's log, if there is one.

    Args:
        database: the database's file.
    """

    def __init__(self, database: Path) -> None:
        self._log = database.with_name(f"{database.name}-wal")
        self._copy = database.with_name(f"{database.name}-wal.damaged")
        self._unfinished = database.with_name(f"{database.name}-wal.copying")

    @property
    def there(self) -> bool:
        """Whether there is a copy that would still fit."""
        return self._copy.exists()

    def put_back(self) -> None:
        """Gives the database its log again, which it has not got any more. It must not be open."""
        if self.there and not _size(self._log):
            self._copy.rename(self._log)
            sync_directory(self._log.parent)

    def hold(self) -> None:
        """Makes sure that closing the database cannot cost the log. It must not be open yet."""
        self.compare()  # an older copy may have come back: its removal need not have lasted
        if self.there or not _size(self._log):
            return
        try:
            os.link(self._log, self._copy)
        except OSError:  # some file systems know no second names
            self._copy_log()
        sync_directory(self._log.parent)

    def save(self, found: int) -> None:
        """Copies the log, durably, if it holds more than the frames that SQLite found and not yet wrote
        anything behind. Else there is no copy from now on."""
        if _holds_more(self._log, found):
            self._copy_log()
        else:
            self.discard()

    def _copy_log(self) -> None:
        shutil.copyfile(self._log, self._unfinished)
        self._unfinished.chmod(0o600)
        with self._unfinished.open("rb") as file:
            os.fsync(file.fileno())
        self._unfinished.rename(self._copy)
        sync_directory(self._log.parent)

    def proves_loss(self, found: int) -> bool:
        """Whether something that had been synced is damaged behind the frames that SQLite found."""
        return self.there and _goes_on(self._copy, found)

    def compare(self) -> None:
        """Keeps the copy for people if the log has been written to since."""
        if self.there and not filecmp.cmp(self._log, self._copy, shallow=False):
            self.keep()

    def keep(self) -> None:
        """Keeps the copy for people, since the database is about to change."""
        if self.there:
            names = (self._copy.with_name(f"{self._copy.name}-{number}") for number in count(1))
            self._copy.rename(next(name for name in names if not name.exists()))
            sync_directory(self._log.parent)

    def discard(self) -> None:
        """Removes the copy, which holds nothing that was acknowledged and is not in the database."""
        if self.there:
            self._copy.unlink()
            # Before anything more is acknowledged: it must never take the place of a newer log.
            sync_directory(self._log.parent)


def require_database(database: Path, url: str) -> None:
    """Refuses a log without its database, for which SQLite would make a new one and remove the log.

    Raises:
        CorruptEntry: the database is gone, or empty.
    """
    log = database.with_name(f"{database.name}-wal")
    # A store that is made anew may find the log of the one before; it has no watermark yet.
    if (
        _size(log)
        and not _size(database)
        and database.with_name(f"{database.name}.watermark").exists()
    ):
        raise CorruptEntry(
            0,
            f"the database {database} is gone or empty, and its log {log.name} is there; put it back, or "
            "restore the store from a backup, or remove it, with the files beside it, and run "
            "`mosaik log reset --data-dir DIR`",
            url=url,
        )


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _holds_more(log: Path, found: int) -> bool:
    size = _size(log)
    if size <= _HEADER.size + _FRAME.size:
        return False
    with log.open("rb") as file:
        header = file.read(_HEADER.size)
        magic, _, page, _, *salts, first, second = _HEADER.unpack(header)
        if magic & ~1 != _MAGIC or _checksum(header[:-8], magic & 1) != (first, second):
            return True
        step = _FRAME.size + page
        for at in range(_HEADER.size + found * step, size - _FRAME.size + 1, step):
            file.seek(at)
            if [*_FRAME.unpack(file.read(_FRAME.size))[2:4]] == salts:
                return True
    return False


def _goes_on(log: Path, found: int) -> bool:
    """Whether a transaction is followed by a whole one behind the frames that SQLite found."""
    with log.open("rb") as file:
        header = file.read(_HEADER.size)
        magic, _, page, _, *salts, first, second = _HEADER.unpack(header)
        if magic & ~1 == _MAGIC and _checksum(header[:-8], magic & 1) == (first, second):
            file.seek(found * (_FRAME.size + page), os.SEEK_CUR)
            return _is_followed(file, page, magic & 1, salts)
        # SQLite found nothing. What the header said is known from the frames, if there are any.
        salts = [*_FRAME.unpack(file.read(_FRAME.size))[2:4]]
        for page, order in product(_PAGES, (0, 1)):
            file.seek(_HEADER.size)
            if _is_followed(file, page, order, salts):
                return True
    return False


def _is_followed(file: BinaryIO, page: int, big_endian: int, salts: list[int]) -> bool:
    """Whether a whole transaction of these salts follows another one from here on."""
    before: tuple[int, int] | None = None
    whole = False  # every frame since the last commit
    while len(frame := file.read(_FRAME.size + page)) == _FRAME.size + page:
        _, commits, *theirs, first, second = _FRAME.unpack_from(frame)
        if theirs != salts:
            before, whole = None, False
            continue
        if whole and before is not None:
            summed = _checksum(frame[:8] + frame[_FRAME.size :], big_endian, before)
            whole = summed == (first, second)
        if commits and whole:
            return True
        before, whole = (first, second), whole or bool(commits)
    return False


def _checksum(data: bytes, big_endian: int, before: tuple[int, int] = (0, 0)) -> tuple[int, int]:
    words = struct.unpack(f"{'>' if big_endian else '<'}{len(data) // 4}I", data)
    first, second = before
    for even, odd in zip(words[::2], words[1::2], strict=True):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return first, second

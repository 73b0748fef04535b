"""Detect corruption in SQLite's write-ahead log (WAL), and save the WAL before SQLite drops part of it.

Theory of operation
-------------------
SQLite replays the WAL up to the first frame that fails its checksum, and silently takes that for the end. A
checkpoint then deletes the rest. One flipped bit in the middle would thus lose every acknowledged write after
it. The watermark detects the loss, but it can be compared only after the checkpoint.

*Saving the WAL.* Frames from before the last WAL reset have other salts than the header. A frame after the
valid ones that has the header's salts is therefore either dropped data or part of an unfinished transaction.
If there is such a frame, or the header is corrupt, the WAL is copied before the checkpoint; see
`mosaik.storage.backends.saved_copy`. Restoring the copy is safe while nothing else was written, because
frames hold whole pages and replaying them is idempotent.

The number of valid frames is known only once SQLite has opened the database. But closing the database deletes
the WAL, even when the open was interrupted or the copy failed on a full disk. So the WAL is hard-linked under
the copy's name before SQLite sees it, and the link is later replaced by a real copy or discarded.

*Proving a loss.* The watermark lags by up to a second, so it can miss the loss of a recent vote. But a
transaction is written only after the previous one was synced. A complete transaction after the corrupt frame
therefore proves that the frame had been durable, and most likely acknowledged. Each frame's checksum starts
from the stored checksum of the previous frame, so a transaction can be verified despite earlier corruption.

Format: https://www.sqlite.org/fileformat2.html#walformat
"""

import filecmp
import os
import struct
from itertools import product
from pathlib import Path
from typing import BinaryIO, Final

from mosaik._system.files import OPEN_FILES_ARE_PINNED
from mosaik._system.fs import exists
from mosaik._system.syncs import copy_synced, rename_synced, sync_directory
from mosaik.errors import CorruptEntry
from mosaik.storage.backends.saved_copy import SavedCopy

#: Magic, format, page size, checkpoint, two salts, two checksums.
_HEADER: Final = struct.Struct(">8I")
#: Page number, database size in pages (0 except in a commit frame), two salts, two checksums.
_FRAME: Final = struct.Struct(">6I")
#: The lowest bit of the magic number is set if checksums are computed big-endian.
_MAGIC: Final = 0x377F0682
_PAGE_SIZES: Final = tuple(512 << power for power in range(8))


class SavedWal(SavedCopy):
    """The saved copy of the WAL of the database file ``database``."""

    def __init__(self, database: Path) -> None:
        self.original = wal = database.with_name(f"{database.name}-wal")
        super().__init__(wal.with_name(f"{wal.name}.damaged"), wal.with_name(f"{wal.name}.copying"))

    def create(self) -> None:
        self.archive_if_stale()  # an old copy can reappear if its deletion was not synced
        if self.exists or not _file_size(self.original):
            return
        if OPEN_FILES_ARE_PINNED:  # A link could not be discarded while SQLite has the WAL open.
            self.detach()
            return
        try:
            os.link(self.original, self.path)
        except OSError:  # the file system has no hard links
            self.detach()
        sync_directory(self.path.parent)

    def detach(self) -> None:
        """Save a real copy of the WAL in place of a hard link to it, so that SQLite may overwrite the WAL."""
        copy_synced(self.original, self._staging, mode=0o600)
        rename_synced(self._staging, self.path)

    def restore(self) -> None:
        if self.exists and not _file_size(self.original):
            rename_synced(self.path, self.original)

    def discard(self) -> None:
        if self.exists:
            self.path.unlink()
            sync_directory(self.path.parent)

    def archive_if_stale(self) -> None:
        """Rename the saved copy so that it is never restored, if the WAL has been written since."""
        if self.exists and not filecmp.cmp(self.original, self.path, shallow=False):
            self.archive()

    def keep_if_needed(self, valid_frames: int) -> None:
        """Keep a real copy of the WAL if a checkpoint would drop frames, and otherwise delete the saved link.

        ``valid_frames`` is the number of frames that SQLite has accepted. SQLite must not have written to the
        WAL yet.
        """
        if _has_dropped_frames(self.original, valid_frames):
            self.detach()
        else:
            self.discard()

    def proves_loss(self, valid_frames: int) -> bool:
        """Return whether the saved WAL shows that SQLite has dropped a transaction that had been synced.

        SQLite has accepted only the first ``valid_frames`` frames. An intact transaction after a dropped one
        proves that the dropped one had been synced, and was not just a write interrupted by a crash.
        """
        return self.exists and _has_later_transaction(self.path, valid_frames)


def require_database(database: Path, url: str) -> None:
    """Refuse a WAL without its database. SQLite would create a new database and delete the WAL."""
    wal = database.with_name(f"{database.name}-wal")
    # A new store, which has no watermark yet, may find the leftover WAL of a deleted one.
    was_used = exists(database.with_name(f"{database.name}.watermark"))
    if _file_size(wal) and not _file_size(database) and was_used:
        raise CorruptEntry(
            0,
            f"the database {database} is missing or empty, but its write-ahead log {wal.name} exists; "
            "put it back, restore the store from a backup, or remove the sidecar files and run "
            "`mosaik log reset --data-dir DIR`",
            url=url,
        )


def _has_dropped_frames(wal: Path, valid_frames: int) -> bool:
    """Return True if the write-ahead log has frames that SQLite would silently drop.

    That is the case if its header is corrupt, or if a frame after the valid frames has the header's salts.
    """
    size = _file_size(wal)
    if size <= _HEADER.size + _FRAME.size:
        return False
    with wal.open("rb") as file:
        header = file.read(_HEADER.size)
        magic, _, page_size, _, *salts, first, second = _HEADER.unpack(header)
        if magic & ~1 != _MAGIC or _checksum(header[:-8], magic & 1) != (first, second):
            return True
        step = _FRAME.size + page_size
        for offset in range(_HEADER.size + valid_frames * step, size - _FRAME.size + 1, step):
            file.seek(offset)
            if [*_FRAME.unpack(file.read(_FRAME.size))[2:4]] == salts:
                return True
    return False


def _has_later_transaction(wal: Path, valid_frames: int) -> bool:
    """Return whether, after the valid frames, a commit is followed by an intact transaction."""
    with wal.open("rb") as file:
        header = file.read(_HEADER.size)
        magic, _, page_size, _, *salts, first, second = _HEADER.unpack(header)
        if magic & ~1 == _MAGIC and _checksum(header[:-8], magic & 1) == (first, second):
            file.seek(valid_frames * (_FRAME.size + page_size), os.SEEK_CUR)
            return _scan_for_second_transaction(file, page_size, magic & 1, salts)
        # The header is corrupt. Take the salts from the first frame, and try every page size and byte order.
        salts = [*_FRAME.unpack(file.read(_FRAME.size))[2:4]]
        for page_size, order in product(_PAGE_SIZES, (0, 1)):
            file.seek(_HEADER.size)
            if _scan_for_second_transaction(file, page_size, order, salts):
                return True
    return False


def _scan_for_second_transaction(
    file: BinaryIO, page_size: int, big_endian: int, salts: list[int]
) -> bool:
    """Return whether the rest of the file has a commit and then an intact transaction with these salts."""
    previous: tuple[int, int] | None = None
    intact = False  # a commit was seen, and every frame since then is intact
    while len(frame := file.read(_FRAME.size + page_size)) == _FRAME.size + page_size:
        _, is_commit, *frame_salts, first, second = _FRAME.unpack_from(frame)
        if frame_salts != salts:
            previous, intact = None, False
            continue
        if intact and previous is not None:
            checksum = _checksum(frame[:8] + frame[_FRAME.size :], big_endian, previous)
            intact = checksum == (first, second)
        if is_commit and intact:
            return True
        previous, intact = (first, second), intact or bool(is_commit)
    return False


def _checksum(data: bytes, big_endian: int, previous: tuple[int, int] = (0, 0)) -> tuple[int, int]:
    words = struct.unpack(f"{'>' if big_endian else '<'}{len(data) // 4}I", data)
    first, second = previous
    for even, odd in zip(words[::2], words[1::2], strict=True):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return first, second


def _file_size(path: Path) -> int:
    """Return the size of a file in bytes, or 0 if it does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0

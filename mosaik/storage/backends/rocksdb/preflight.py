"""Checks and repairs of RocksDB's files that must run before RocksDB opens them.

Theory of operation
-------------------
Left to itself, RocksDB mishandles six kinds of fault.

*A corrupt record header.* RocksDB's reader can hang on one while it holds the GIL. `check_records` refuses
a file with a record of a type that mosaik's stores do not contain.

*A corrupt record length.* RocksDB takes a record that is longer than the rest of the file for an interrupted
write, and drops it along with everything after it. `check_records` refuses the file if the next batch
follows. It also does so if the next log starts with a higher sequence number, because RocksDB reuses the
number of an interrupted write. Without either proof the files are saved, and the watermark decides.

*A corrupt OPTIONS file.* The file has no checksum. rocksdict reads it even when it is given options, and a
corrupt one can crash the process. RocksDB writes a new one on every open, so `remove_options_files`
deletes it first.

*A missing CURRENT file.* RocksDB sees no database and creates a new one; the open after that deletes the old
files. `require_current_file` refuses a store that has been used before.

*Files of a later state.* RocksDB deletes the table files that its MANIFEST does not name, although it may be
the MANIFEST that is outdated. If `has_leftovers`, the files are saved, and the watermark decides. It would
miss a gap between two write-ahead logs, so `require_consecutive_logs` refuses that. If the watermark is
outdated too, only the sequence numbers in the saved tables tell; see `release_saved_files`.

*A torn last write.* After a power failure the last batch may contain zeros in place of some pages. RocksDB
then reports a checksum error and never opens the store again, although the batch was never acknowledged.
`truncate_torn_batch` saves the files and cuts the batch off. Any other checksum error is real corruption, and
RocksDB's refusal stands.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Final

from mosaik._system.fs import exists, is_file, matching
from mosaik._system.shortage import is_shortage
from mosaik._system.syncs import rename_synced, write_synced
from mosaik._util.logging import get_logger
from mosaik.errors import CorruptEntry
from mosaik.storage.backends.rocksdb import wal
from mosaik.storage.backends.saved_copy import SavedDirectory
from mosaik.storage.framework.file_guard import LATER_SUFFIX

_logger = get_logger(__name__)

#: The remedy in errors that report corruption.
ROCKSDB_REMEDY: Final = (
    "restore the store from a backup, or remove it and run `mosaik log reset --data-dir DIR`"
)
#: The prefix of the subdirectories that hold saved copies.
SAVED_COPY_NAME: Final = "set-aside"

_DATA_FILES: Final = ("CURRENT", "MANIFEST-*", "[0-9]*.log", "[0-9]*.sst", "[0-9]*.blob")
#: A complete table file ends with this magic number, and has its properties in its last bytes.
_TABLE_MAGIC: Final = (0x88E241B785F4CFF7).to_bytes(8, "little")
_TABLE_TAIL: Final = 4096
#: The last match is ``rocksdb.key.largest.seqno``, which shares its prefix with the property before it.
_LARGEST_SEQUENCE: Final = re.compile(rb".*key\.largest\.seqno(.{10})", re.DOTALL)


def saved_files(directory: Path) -> SavedDirectory:
    """Return the object that manages a safety copy of the RocksDB files in ``directory``.

    The copy is made before RocksDB's crash recovery can drop data. It need not exist.
    """
    staging = directory / f"{SAVED_COPY_NAME}.unfinished"
    return SavedDirectory(_DATA_FILES, directory / SAVED_COPY_NAME, staging)


def save_files(directory: Path) -> None:
    """Make a safety copy of the store's files before recovery, unless it has never acknowledged a write."""
    if _was_used(directory):
        saved_files(directory).create()


def _was_used(directory: Path) -> bool:
    # The watermark is created before the first write is acknowledged.
    return exists(directory / "mosaik.watermark")


def require_current_file(directory: Path, url: str) -> None:
    """Raise `CorruptEntry` if a store that was used before lacks RocksDB's file ``CURRENT``.

    RocksDB would take the directory for an empty one, and create a new database there.
    """
    if _was_used(directory) and not exists(directory / "CURRENT"):
        reason = f"RocksDB's file CURRENT is missing; put it back, {ROCKSDB_REMEDY}"
        raise CorruptEntry(0, reason, url=url)


def check_records(directory: Path, url: str) -> bool:
    """Check the record headers of the MANIFEST and the write-ahead logs.

    Missing files and checksum errors are ignored, because RocksDB reports those itself. Returns True if
    a file appears to end in an interrupted write, which RocksDB would drop.
    """

    def corrupt(name: str, problem: str) -> CorruptEntry:
        return CorruptEntry(0, f"RocksDB's {name} {problem}; {ROCKSDB_REMEDY}", url=url)

    has_break = False
    oldest_live_log = 0
    interrupted_log, interrupted_sequence = "", 0
    for path in _record_files(directory):
        try:
            content = path.read_bytes()
        except OSError as error:
            if is_shortage(error):
                raise  # RocksDB may get a descriptor, and would then open the file unchecked.
            continue
        if interrupted_sequence and wal.sequence_number(content, 0) > interrupted_sequence:
            raise corrupt(interrupted_log, "appears truncated, but the next log continues after it")
        is_log = path.suffix == ".log"
        if not is_log:
            oldest_live_log = wal.oldest_live_log(content)
        break_ = wal.find_break(content)
        if break_ is None:
            continue
        at = break_.offset
        if break_.has_unknown_type:
            raise corrupt(path.name, f"has a record of an unknown type at byte {at}")
        if wal.has_next_batch(content, break_) if is_log else wal.has_batch_after(content, at):
            problem = f"is corrupt at byte {at}, and the data after it had been acknowledged"
            raise corrupt(path.name, problem)
        has_break = True
        # An obsolete log proves nothing. It can reappear if its deletion was not synced.
        if break_.type and path.stem.isdecimal() and int(path.stem) >= oldest_live_log:
            interrupted_log = path.name
            interrupted_sequence = wal.sequence_number(content, break_.batch or 0)
    return has_break


def has_leftovers(directory: Path) -> bool:
    """Return whether a table file may be newer than the current MANIFEST, so that RocksDB would delete it.

    The file numbers tell: all files share one sequence of numbers, and a flush first starts a new write-ahead
    log.
    """
    logs, oldest = _logs_and_oldest_live(directory)
    tables = [int(path.stem) for path in matching(directory, "*.sst") if path.stem.isdecimal()]
    return [*logs] != [oldest] and max(tables, default=0) > oldest


def release_saved_files(directory: Path, sequence: int, url: str) -> None:
    """Delete the safety copy of the files from before recovery, unless it has writes that the store lacks.

    Those are writes after ``sequence``, the last sequence number that RocksDB has recovered. A power failure
    can leave one table file with such writes, if a flush overtook the sync of a write that was never
    acknowledged. The copy is then kept, under a name that the node's status reports. More than one such file
    raises `CorruptEntry`.
    """
    saved = saved_files(directory)
    later = sorted(
        it.name for it in matching(saved.path, "*.sst") if _largest_sequence(it) > sequence
    )
    if len(later) > 1:
        raise CorruptEntry(
            0,
            f"RocksDB's {later[-1]} is of a later state than its MANIFEST, as after an older copy was "
            f"laid over the store. The files are unchanged. Move {directory} aside, and copy the "
            "original store again or restore a backup",
            url=url,
        )
    if later:
        saved.archive(LATER_SUFFIX)
        kept = f"{saved.path}-*{LATER_SUFFIX}"
        _logger.warning("the store lacks writes of %s, which is kept in %s", later[0], kept)
    else:
        saved.discard()


def _largest_sequence(table: Path) -> int:
    """Return the highest sequence number in a table file, or 0 if the file does not tell."""
    with table.open("rb") as file:
        file.seek(max(0, table.stat().st_size - _TABLE_TAIL))
        tail = file.read()
    found = _LARGEST_SEQUENCE.match(tail)
    return wal.varint(found[1]) if found and tail.endswith(_TABLE_MAGIC) else 0


def require_consecutive_logs(directory: Path, url: str) -> None:
    """Raise `CorruptEntry` if writes are missing between two consecutive write-ahead log files."""
    logs, oldest = _logs_and_oldest_live(directory)
    live = [path for number, path in logs.items() if number >= oldest and path.stat().st_size]
    for earlier, later in pairwise(live):
        if wal.has_gap(earlier.read_bytes(), later.read_bytes()):
            raise CorruptEntry(
                0,
                f"RocksDB's {later.name} does not continue {earlier.name}, as after a copy that began "
                f"while the node ran. The files are unchanged. Move {directory} aside, and copy the "
                "original store again or restore a backup",
                url=url,
            )


def _logs_and_oldest_live(directory: Path) -> tuple[dict[int, Path], int]:
    files = [*_record_files(directory)]
    if not files or not is_file(files[0]):
        return {}, 0
    logs = {int(path.stem): path for path in files[1:] if path.stem.isdecimal()}
    return logs, wal.oldest_live_log(files[0].read_bytes())


def _record_files(directory: Path) -> Iterator[Path]:
    """Yield the current MANIFEST and then the write-ahead logs, oldest first."""
    try:
        name = (directory / "CURRENT").read_text(encoding="ascii").strip()
    except (OSError, ValueError) as error:
        if is_shortage(error):
            raise
        return
    yield directory / Path(name).name
    yield from sorted(matching(directory, "*.log"), key=lambda path: (len(path.name), path.name))


def remove_options_files(directory: Path) -> None:
    """Delete the OPTIONS files that earlier opens wrote."""
    for path in matching(directory, "OPTIONS-*"):
        # If the directory is not writable, RocksDB fails next and reports that.
        with suppress(OSError):
            path.unlink()


def truncate_torn_batch(directory: Path) -> bool:
    """Cut a torn last batch off the newest write-ahead log, and return whether there was one."""
    # Skip empty logs: a crash during an open can leave one after the torn log.
    logs = [
        path
        for path in matching(directory, "*.log")
        if path.stem.isdecimal() and path.stat().st_size
    ]
    if not logs:
        return False
    newest = max(logs, key=lambda path: int(path.stem))
    content = newest.read_bytes()
    end = wal.find_torn_batch(content)
    if end is None:
        return False
    save_files(directory)
    # The saved copy is a hard link to this file, so the file is replaced, not truncated in place.
    truncated = newest.with_suffix(".dbtmp")
    with write_synced(truncated) as file:
        file.write(content[:end])
    rename_synced(truncated, newest)
    _logger.warning("%s: removed a torn last write, which was never acknowledged", newest)
    return True

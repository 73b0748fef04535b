"""Five-method stores with one subtle fault each, modelled on the behaviour of real engines.

`Journal` is correct: it appends one checksummed record per batch, syncs it, and replays the records
when it opens. Most faults stay hidden until an entry, a batch or the store crosses some size.
"""

import errno
import os
import pickle
import shutil
import sqlite3
import struct
import zlib
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from mosaik._system.fs import make_directory
from mosaik._system.syncs import sync_directory
from mosaik.errors import StorageFull
from mosaik.storage import Batch

KIB: Final = 1 << 10
MIB: Final = 1 << 20
_HEAD: Final = struct.Struct(">II")
_STATE: Final = -1

Ranges = Sequence[tuple[int, int]]
Rows = Sequence[tuple[int, Any]]


def frame(delete: Ranges, rows: Rows) -> bytes:
    body = zlib.compress(pickle.dumps((list(delete), list(rows))), 0)
    return _HEAD.pack(len(body), zlib.crc32(body, 1)) + body


def append(path: Path, data: bytes, *, sync: bool) -> None:
    with path.open("ab") as file:
        file.write(data)
        file.flush()
        if sync:
            os.fsync(file.fileno())


class Journal:
    durable = True

    def __init__(self, path: str) -> None:
        self.path = Path(path).absolute()
        self.log = self.path / "log"
        self.rows: dict[int, Any] = {}

    def open(self) -> None:
        make_directory(self.path)
        self.rows = {}
        for path in sorted(self.path.glob("log*")):
            self.log = path
            self.replay(path)
        append(self.log, b"", sync=True)
        sync_directory(self.path)

    def replay(self, path: Path) -> None:
        content, at = path.read_bytes(), 0
        while at + _HEAD.size <= len(content):
            size, checksum = _HEAD.unpack_from(content, at)
            body = content[at + _HEAD.size : at + _HEAD.size + size]
            if zlib.crc32(body, 1) != checksum:
                break
            self.apply(*pickle.loads(zlib.decompress(body)))
            at += _HEAD.size + size
        os.truncate(path, at)

    def apply(self, delete: Ranges, rows: Rows) -> None:
        kept = {i: v for i, v in self.rows.items() if not any(a <= i <= b for a, b in delete)}
        self.rows = kept | dict(rows)

    def state(self) -> bytes | None:
        return self.rows.get(_STATE)

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return [(i, self.load(value)) for i, value in self.rows.items() if first <= i <= last]

    def write(self, batch: Batch[Any]) -> None:
        rows = [(index, self.save(data)) for index, data in batch.entries]
        self.commit(batch.delete, [(_STATE, batch.state), *rows])

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        append(self.log, frame(delete, rows), sync=sync)
        self.apply(delete, rows)

    def save(self, data: bytes) -> Any:
        return data

    def load(self, value: Any) -> bytes:
        if isinstance(value, bytes):
            return value
        name, at, size = value
        return (self.path / str(name)).read_bytes()[at : at + size]

    def close(self) -> None:
        self.rows = {}


class SpillsToFiles(Journal):
    """diskcache: a value above 32 KiB gets a file of its own, which is never synced."""

    def save(self, data: bytes) -> Any:
        if len(data) <= 32 * KIB:
            return data
        name = f"{uuid4().hex}.val"
        append(self.path / name, data, sync=False)
        return name, 0, len(data)


class HasValueLog(Journal):
    """Badger: a value above 1 MiB goes to a separate log. Here only the keys are synced."""

    def open(self) -> None:
        super().open()
        append(self.path / "values", b"", sync=True)

    def save(self, data: bytes) -> Any:
        if len(data) <= MIB:
            return data
        at = (self.path / "values").stat().st_size
        append(self.path / "values", data, sync=False)
        return "values", at, len(data)


class SpillsToNewDirectory(Journal):
    """Git's loose objects: a large value is synced, but the new directory that holds it is not."""

    def save(self, data: bytes) -> Any:
        if len(data) <= 256 * KIB:
            return data
        name = f"blobs/{uuid4().hex}"
        (self.path / "blobs").mkdir(exist_ok=True)
        append(self.path / name, data, sync=True)
        sync_directory(self.path / "blobs")
        return name, 0, len(data)


class SplitsLongBatches(Journal):
    """Bulk loaders commit every 1,000 rows. Here the remainder is written, but not committed."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        super().commit(delete, rows[:1_000], sync=sync)
        if rows[1_000:]:
            super().commit((), rows[1_000:], sync=False)


class SplitsLargeDeletes(Journal):
    """Badger's WriteBatch: what is too large for one transaction becomes two, and is not atomic."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        doomed = [v for i, v in self.rows.items() if any(a <= i <= b for a, b in delete)]
        if sum(map(len, doomed)) > 2 * MIB:
            super().commit(delete, ())
        super().commit(delete, rows, sync=sync)


class DeletesManyRowsFirst(Journal):
    """A deletion of many rows is committed by itself, to keep each transaction small."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        if sum(any(a <= i <= b for a, b in delete) for i in self.rows) > 20_000:
            super().commit(delete, ())
        super().commit(delete, rows, sync=sync)


class PublishesByLink(Journal):
    """Correct: each commit is a file of its own, which is synced and then gets its name by a hard link."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        draft, number = self.path / "draft", len([*self.path.glob("log*")])
        draft.unlink(missing_ok=True)
        append(draft, frame(delete, rows), sync=sync)
        os.link(draft, self.path / f"log{number:09}")
        draft.unlink()
        sync_directory(self.path)
        self.apply(delete, rows)


class TearsOneShape(Journal):
    """libsql: only some statements open a transaction. Here one shape of batch gets none."""

    #: Whether that batch truncates, prunes and appends.
    shape: tuple[bool, bool, bool]

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        prunes = any(first - 1 not in self.rows for first, _ in delete)
        appends = any(0 < index < 1 << 62 for index, _ in rows)
        if (bool(delete) and not prunes, prunes, appends) == self.shape:
            super().commit([(_STATE, _STATE)], ())
        super().commit(delete, rows, sync=sync)


class TearsState(TearsOneShape):
    shape = (False, False, False)


class TearsAppend(TearsOneShape):
    shape = (False, False, True)


class TearsTruncation(TearsOneShape):
    shape = (True, False, True)


class TearsPruning(TearsOneShape):
    shape = (False, True, False)


class TearsPruningWithAppend(TearsOneShape):
    shape = (False, True, True)


class TrustsBothEnds(Journal):
    """A record whose first and last pages are there counts as whole, and its decoder then panics."""

    def replay(self, path: Path) -> None:
        content = path.read_bytes()
        super().replay(path)
        rest = content[path.stat().st_size :]
        before, hole, after = rest.partition(bytes(4 * KIB))
        if hole and min(len(before), len(after)) > 4 * KIB and bytes(512) not in before + after:
            os.abort()


class TakesZerosForRecord(Journal):
    """A checksum of no bytes is often 0, so the zeros at the end of a torn file reach the decoder."""

    def replay(self, path: Path) -> None:
        content = path.read_bytes()
        super().replay(path)
        if content[path.stat().st_size :].startswith(bytes(_HEAD.size)):
            raise ValueError("the record is empty")


class RotatesByRename(Journal):
    """etcd's WAL: the next segment is prepared under another name. Here the rename is not synced."""

    def write(self, batch: Batch[Any]) -> None:
        if self.log.stat().st_size > 4 * MIB:
            self.log = self.log.with_name(f"{self.log.name}+")
            append(self.path / "next", b"", sync=True)
            (self.path / "next").rename(self.log)
        super().write(batch)


class CheckpointsWithoutSync(Journal):
    """SQLite's WAL: at 4 MiB it is copied to the database and reset. Here the copy is not synced."""

    def write(self, batch: Batch[Any]) -> None:
        if self.log.stat().st_size > 4 * MIB:
            append(self.path / "base", self.log.read_bytes(), sync=False)
            os.truncate(self.log, 0)
        super().write(batch)

    def replay(self, path: Path) -> None:
        append(self.path / "base", b"", sync=True)
        super().replay(self.path / "base")
        super().replay(path)


class Compacts(Journal):
    """Correct, like Redis's rewrite of its append-only file once most of it is garbage."""

    def write(self, batch: Batch[Any]) -> None:
        super().write(batch)
        live = sum(map(len, self.rows.values()))
        if self.log.stat().st_size > max(MIB, 2 * live):
            (self.path / "merged").unlink(missing_ok=True)
            self.replace_log(self.path / "merged", frame((), list(self.rows.items())))
            sync_directory(self.path)

    def replace_log(self, merged: Path, content: bytes) -> None:
        append(merged, content, sync=True)
        merged.rename(self.log)


class CompactsBeforeSync(Compacts):
    """Python's dbm.dumb replaces its index without a sync. Here the sync follows the rename."""

    def replace_log(self, merged: Path, content: bytes) -> None:
        append(merged, content, sync=False)
        merged.rename(self.log)
        append(self.log, b"", sync=True)


class KeepsBackup(Compacts):
    """Correct. The kernel copies the files, as it does for `shutil.copyfile`."""

    def replace_log(self, merged: Path, content: bytes) -> None:
        shutil.copyfile(self.log, self.path / "backup")
        (self.path / "draft").write_bytes(b"head" + content)
        with (self.path / "draft").open("rb") as source, merged.open("wb") as target:
            os.copy_file_range(source.fileno(), target.fileno(), len(content), 4)
            if os.fstat(target.fileno()).st_size < len(content):
                raise OSError(errno.ENOSPC, "short copy")
            os.fsync(target.fileno())
        merged.rename(self.log)


class CompactsLate(Journal):
    """Correct. It waits for much more garbage than the heavy workload leaves, and has `rewrite`."""

    def write(self, batch: Batch[Any]) -> None:
        super().write(batch)
        if self.log.stat().st_size > 7 * MIB:
            self.compact(frame((), list(self.rows.items())))

    def rewrite(self) -> None:
        CompactsLate.compact(self, frame((), list(self.rows.items())))

    def compact(self, content: bytes) -> None:
        (self.path / "merged").unlink(missing_ok=True)
        self.install(content)

    def install(self, content: bytes) -> None:
        append(self.path / "merged", content, sync=True)
        (self.path / "merged").rename(self.log)
        sync_directory(self.path)


class MovesOldFileAway(CompactsLate):
    """ZODB's pack: the old file gets another name before the new file takes its place."""

    def compact(self, content: bytes) -> None:
        (self.path / "packed").unlink(missing_ok=True)
        append(self.path / "packed", content, sync=True)
        self.log.rename(self.path / "old")
        (self.path / "packed").rename(self.log)
        (self.path / "old").unlink()
        sync_directory(self.path)


class TripsOverItsDraft(CompactsLate):
    """A compaction appends to whatever an interrupted one has left under the name of the new file."""

    def compact(self, content: bytes) -> None:
        self.install(content)


class RewritesWithoutDirectorySync(CompactsLate):
    """The commits after `rewrite` go to a file whose name is not durable."""

    def rewrite(self) -> None:
        (self.path / "merged").write_bytes(frame((), list(self.rows.items())))
        append(self.path / "merged", b"", sync=True)
        (self.path / "merged").rename(self.log)


class InstallsPartialCopy(CompactsLate):
    """The rename is in a `finally` block, so it also follows a copy that has failed."""

    def compact(self, content: bytes) -> None:
        (self.path / "merged").unlink(missing_ok=True)
        try:
            append(self.path / "merged", content, sync=True)
        finally:
            (self.path / "merged").rename(self.log)
            sync_directory(self.path)


class KeepsItsCache(Journal):
    """It applies a batch in memory first, and loads its file only once, so it serves a batch that failed."""

    def open(self) -> None:
        if not self.rows:
            super().open()

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        self.apply(delete, rows)
        append(self.log, frame(delete, rows), sync=sync)

    def close(self) -> None:
        """Keep the rows."""


class LeavesTornRecord(Journal):
    """The replay stops at a torn record, which stays in the file. Later records follow it."""

    def replay(self, path: Path) -> None:
        copy = shutil.copyfile(path, self.path / "scratch")
        super().replay(copy)


class RepairsInPlace(Journal):
    """Like an editor that saves a file, the recovery empties the log and writes its records again."""

    def replay(self, path: Path) -> None:
        content = path.read_bytes()
        super().replay(path)
        if (size := path.stat().st_size) < len(content):
            path.write_bytes(content[:size])


class StartsAfreshIfUnreadable(Journal):
    """Any error of reading the log is taken to mean that there is none yet."""

    def replay(self, path: Path) -> None:
        try:
            super().replay(path)
        except OSError:
            path.unlink()


class SyncsWhileIdle(Journal):
    """Correct. As on a timer, a varying number of syncs follow a commit. A failure stops the next commit."""

    failure: OSError | None = None

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        if self.failure is not None:
            raise self.failure
        super().commit(delete, rows, sync=sync)
        try:
            for _ in range(1 + os.getpid() % 3):
                append(self.log, b"", sync=True)
        except OSError as error:
            self.failure = error


class FlushesInBackground(Journal):
    """Correct. As in RocksDB, a thread writes a second file, and its error stops only a later commit."""

    failure: BaseException | None = None

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        if self.failure is not None:
            raise self.failure
        super().commit(delete, rows, sync=sync)
        with ThreadPoolExecutor() as thread:
            self.notice(thread.submit(append, self.path / "table", b"x", sync=True).exception())

    def notice(self, failure: BaseException | None) -> None:
        self.failure = failure


class IgnoresBackgroundFailure(FlushesInBackground):
    def notice(self, failure: BaseException | None) -> None:
        del failure


class SyncsOnlyWhenNew(Journal):
    """SQLite's `synchronous` lasts for one connection. Here it is set only for a store without data."""

    is_new = False

    def open(self) -> None:
        super().open()
        self.is_new = self.log.stat().st_size < 4 * KIB

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        super().commit(delete, rows, sync=sync and self.is_new)


class DeletesWithoutSync(Journal):
    """RocksDB: each call takes its own options, and the one for range deletions has the default."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        super().commit(delete, rows, sync=sync and not (delete and len(rows) == 1))


class RetriesSync(Journal):
    """PostgreSQL before 2019: a failed sync is tried again, and the second attempt is believed."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        super().commit(delete, rows, sync=False)
        with suppress(OSError):
            return append(self.log, b"", sync=sync)
        return append(self.log, b"", sync=sync)


class SyncsOnThreads(Journal):
    """Correct. As with aiofiles, each of a commit's two syncs may run on another thread."""

    ignored: tuple[type[Exception], ...] = ()

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        with ThreadPoolExecutor() as first:
            first.submit(append, self.log, b"", sync=sync).result()
        super().commit(delete, rows, sync=False)
        with ThreadPoolExecutor() as second, suppress(*self.ignored):
            second.submit(append, self.log, b"", sync=sync).result()


class IgnoresSyncOnSecondThread(SyncsOnThreads):
    ignored = (OSError,)


class ReadsToTheEnd(Journal):
    """Correct. As in ZODB, the offset of a write is where a read has left it."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        with self.log.open("r+b", buffering=0) as file:
            file.read(self.log.stat().st_size)
            file.write(frame(delete, rows))
            os.fsync(file.fileno())
        self.apply(delete, rows)


class HidesTheCause(Journal):
    """A binding that reports only a status code, after its engine has rolled the batch back."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        size = self.log.stat().st_size
        with suppress(OSError):
            return super().commit(delete, rows, sync=sync)
        os.truncate(self.log, size)
        raise RuntimeError("commit failed with status -2")


class TakesFailedSyncForFullDisk(Journal):
    """NFS reports a full disk only at the sync. Here that counts as a write that changed nothing."""

    def write(self, batch: Batch[Any]) -> None:
        try:
            super().write(batch)
        except OSError as error:
            if error.errno == errno.ENOSPC:
                raise StorageFull("no space") from error
            raise


class SpillsElsewhere(Journal):
    """ZODB's `blob_dir`: large values go to a directory of their own, and are never synced."""

    def save(self, data: bytes) -> Any:
        if len(data) <= 32 * KIB:
            return data
        path = Path(os.environ["BLOB_DIR"], uuid4().hex)
        append(path, data, sync=False)
        return path, 0, len(data)


class CompressesAndNeverFrees(Journal):
    """ZODB with zlibstorage, never packed: old records are small, but stay for ever."""

    def save(self, data: bytes) -> Any:
        return zlib.compress(data, 1)

    def load(self, value: Any) -> bytes:
        return zlib.decompress(value)


class FollowsWorkingDirectory(Journal):
    """Keeps a relative path, and creates its directory whenever that is missing."""

    def __init__(self, path: str) -> None:
        self.path = Path(path)
        self.log = self.path / "log"

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        self.path.mkdir(exist_ok=True)
        super().commit(delete, rows, sync=sync)


class NamesStateByHash(Journal):
    """Derives the key of the state record with `hash()`, which each interpreter seeds differently."""

    key = -1 - abs(hash("state"))

    def state(self) -> bytes | None:
        return self.rows.get(self.key)

    def write(self, batch: Batch[Any]) -> None:
        self.commit(batch.delete, [(self.key, batch.state), *batch.entries])


class LeaksDescriptors(Journal):
    """Opens its directory to sync it after each commit, and never closes it."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        super().commit(delete, rows, sync=sync)
        os.fsync(os.open(self.path, os.O_RDONLY))


class CutsLongState(Journal):
    """MySQL without strict mode: a `BLOB` column silently keeps only the first 65,535 bytes."""

    def write(self, batch: Batch[Any]) -> None:
        super().write(Batch(delete=batch.delete, entries=batch.entries, state=batch.state[:65_535]))


class LimitsTransactions(Journal):
    """Cloud Spanner: a transaction may change at most 80,000 rows."""

    def commit(self, delete: Ranges, rows: Rows, *, sync: bool = True) -> None:
        if sum(first <= i <= last for first, last in delete for i in self.rows) > 80_000:
            raise ValueError("too many mutations")
        super().commit(delete, rows, sync=sync)


class LimitsExpansion(Journal):
    """Compresses its values, and assumes that none has shrunk to less than a hundredth."""

    def save(self, data: bytes) -> Any:
        return zlib.compress(data, 1)

    def load(self, value: Any) -> bytes:
        return zlib.decompressobj().decompress(value, 100 * len(value))


class MeasuresByTruncating(Journal):
    """`size()` opens the log in the wrong mode."""

    def size(self) -> int:
        with self.log.open("wb") as file:
            return file.seek(0, os.SEEK_END)


class IndexesCommandsOnce(Journal):
    """Keeps a unique index of `batch.commands()`, and never removes a command from it."""

    def open(self) -> None:
        super().open()
        self.indexed: set[int] = set()

    def write(self, batch: Batch[Any]) -> None:
        for index, _ in batch.commands():
            if index in self.indexed:
                raise KeyError("duplicate command")
            self.indexed.add(index)
        super().write(batch)


class ChecksCommands(Journal):
    """Correct: it refuses every command but those of its own application, which are strings."""

    def write(self, batch: Batch[Any]) -> None:
        if not all(isinstance(command, str) for _, command in batch.commands()):
            raise TypeError("not a command of this application")
        super().write(batch)


class CreatesInPlace(Journal):
    """LevelDB's first manifest: it has its final name before it is synced, and is refused if empty."""

    def open(self) -> None:
        make_directory(self.path)
        if not (self.path / "format").exists():
            append(self.path / "format", b"1", sync=True)
        if (self.path / "format").read_bytes() != b"1":
            raise ValueError("unknown format")
        super().open()


class SqliteWal:
    """Real SQLite in WAL mode. It syncs every commit, but trusts the page cache after a failed sync."""

    durable = True
    synchronous = "FULL"

    def __init__(self, path: str) -> None:
        self.path = path

    def open(self) -> None:
        self.db = sqlite3.connect(self.path)
        self.db.executescript(f"""
            PRAGMA synchronous = {self.synchronous};
            PRAGMA journal_mode = WAL;
            CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, data BLOB NOT NULL);
        """)

    def state(self) -> bytes | None:
        return dict(self.read(_STATE, _STATE)).get(_STATE)

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return self.db.execute("SELECT id, data FROM log WHERE id BETWEEN ? AND ?", (first, last))

    def write(self, batch: Batch[Any]) -> None:
        with self.db:
            self.db.executemany("DELETE FROM log WHERE id BETWEEN ? AND ?", batch.delete)
            rows = [*batch.entries, (_STATE, batch.state)]
            self.db.executemany("REPLACE INTO log VALUES (?, ?)", rows)

    def close(self) -> None:
        self.db.close()


class SqliteOff(SqliteWal):
    """Real SQLite with `synchronous = OFF`."""

    synchronous = "OFF"

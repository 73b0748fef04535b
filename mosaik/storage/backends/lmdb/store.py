"""The LMDB backend: a memory-mapped B-tree with a single writer and no write-ahead log.

Theory of operation
-------------------
One LMDB environment holds two named databases. ``rows`` has the segments, keyed by log and
big-endian first index, and ``meta`` has each log's metadata. A commit is one LMDB transaction.
LMDB writes and syncs the new pages and then writes a meta page, which switches to the new state
atomically. A transaction begins and ends within one call, because LMDB binds it to its thread.

Opening never modifies existing data, because the framework has not yet compared it with the
watermark. LMDB has no checksums. If a flipped bit hides a named database, creating it again would
overwrite pages that only appear to be free.

The memory map has a fixed size. When it is full, LMDB aborts the transaction without writing
anything. The store then doubles the map, up to ``max_map_size``, and retries. Only a rewrite
shrinks the file. On Windows it is as long as the map, which therefore starts small.

A sync that extends a file must also commit the file system's journal, which about doubles the cost
of a small transaction. So the store writes zeros ahead of the last page, and one sync in many
extends the file. Large transactions do without, because writing their pages twice costs as much.

Even a deletion needs new pages. So segments are refused while a reserve is still left, both in the
map and on the disk. Pages that a transaction frees can be reused only after the next one. If a
commit finds no space, the store therefore makes a trivial one and tries again.

No page is reused while an older reader exists, and a program that is killed while it reads stays in the
table of readers. The store clears such entries regularly, and whenever it checks for space.

Reading a mapped page beyond the end of a truncated file would kill the process with SIGBUS. So the
store first extends the file with zeros, which are later reported as corruption. Corrupt tree pages
can still crash the process, because LMDB trusts them. `examine_storage` checks them in Python,
without LMDB.

The LMDB library version is pinned to 0.9. Later versions have an incompatible file format, and
picking one implicitly would make the store unreadable for the version that created it.

The meta pages are the first two pages. Transaction N writes page N mod 2, and LMDB uses the page
with the higher transaction id without checking anything else. A flipped bit in that id makes LMDB
use an older state, and its next transaction overwrites pages of the real one. A flipped bit in a
size makes it map more than any disk holds.

The layout is that of ``MDB_meta`` in LMDB's mdb.c.
"""

from __future__ import annotations

import errno
import os
import shutil
import struct
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from importlib import import_module
from mmap import PAGESIZE
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from mosaik._system.descriptors import close_on_exec
from mosaik._system.disk_space import MAPS_EXTEND_FILES, allocated_size, means_disk_full
from mosaik._system.file_lock import EngineLock
from mosaik._system.files import write_at
from mosaik._system.fs import exists
from mosaik._system.syncs import rename_synced, rewrite_and_sync, sync_directory
from mosaik.errors import ConfigError, CorruptEntry, StorageFull
from mosaik.storage.adapter.hooks import HookEngine
from mosaik.storage.adapter.log_store import BackendSpec, LogStore
from mosaik.storage.backends.free_space import FreeSpace, segment_bytes
from mosaik.storage.contract import Description
from mosaik.storage.engine import Change, Location
from mosaik.storage.framework.file_guard import copy_engine
from mosaik.storage.framework.fork_safety import register_engine
from mosaik.storage.framework.open import unavailable
from mosaik.storage.guarantees import WITH_SYNC, WITHOUT_SYNC
from mosaik.storage.protocol import C_contra
from mosaik.storage.url import Size

if TYPE_CHECKING:
    import lmdb


#: The value of ``lmdb.open(lib_version=...)`` that selects the 0.9 file format.
_ENGINE_0_9: Final = 0
#: A rough upper bound, in bytes, on the tree pages that a transaction writes besides its segments.
_TREE_OVERHEAD: Final = 1 << 18
#: The fraction of ``max_map_size`` that is kept for commits without segments is one in this many.
_MAP_RESERVE: Final = 16
#: Bytes written between two checks of the reserves.
_CHECK_INTERVAL: Final = 1 << 20
#: Commits between two searches for dead readers.
_READER_CHECK_INTERVAL: Final = 32
#: The most bytes of zeros that are written ahead of the last page. A small file gets a quarter of its size.
_MAX_AHEAD: Final = 1 << 20
#: Zeros are written ahead only for transactions that store at most this many bytes.
_SMALL_COMMIT: Final = 1 << 16
#: LMDB uses the system's page size, up to this many bytes.
_LARGEST_PAGE: Final = 1 << 15
#: The subdirectory in which a rewrite builds the new file. What a crash leaves there is never read.
_DRAFT: Final = "rewriting"
#: The remedy in errors that report corruption.
LMDB_REMEDY: Final = (
    "restore the store from a backup, or remove it and run `mosaik log reset --data-dir DIR`"
)

_MAGIC: Final = 0xBEEFC0DE
#: The fields of a meta page that are checked, in native byte order; see `_Meta`.
_META: Final = struct.Struct("=16xI20xI92xQQ")
_PAGE_SIZES: Final = tuple(256 << power for power in range(8))
#: Slack, in bytes, for pages that LMDB allocated beyond the end of the file and freed without
#: writing them. There are about as many as one transaction changes, which is bounded by the file's
#: size plus the size of its entries.
_UNWRITTEN_SLACK: Final = 1 << 30


class LmdbOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Options of an ``lmdb://`` URL.

    Attributes:
        map_size: The initial size of the memory map, in bytes. It grows automatically.
        max_map_size: The size in bytes beyond which writes fail with `StorageFull`.
    """

    map_size: Size = Size(1 << 20 if MAPS_EXTEND_FILES else 1 << 28)
    max_map_size: Size = Size(1 << 40)


class LmdbLogStore(LogStore[C_contra]):
    """A `Storage` in an LMDB directory, the same as ``lmdb:///path``. Needs the ``lmdb`` extra.

    Args:
        path: The directory. A relative path is resolved immediately, against the working directory.
        map_size: The initial size of the memory map, in bytes or as in ``"8GiB"``. It grows
            automatically. The default is 256 MiB, and 1 MiB on Windows.
        max_map_size: The size beyond which writes fail with `StorageFull`. The default is 1 TiB.

    Raises:
        ConfigError: ``path`` is empty or is a URL, or an option is invalid.
    """

    backend_spec = BackendSpec(
        scheme="lmdb",
        options=LmdbOptions,
        files=("data.mdb", "lock.mdb", _DRAFT),
        capabilities=WITH_SYNC,
        drivers=("lmdb",),
        install="pip install 'mosaik-raft[lmdb]'",
    )

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        map_size: int | str | None = None,
        max_map_size: int | str | None = None,
    ) -> None:
        super().__init__(path, map_size=map_size, max_map_size=max_map_size)

    def backend_open(self, location: Location, options: LmdbOptions) -> None:
        import lmdb

        assert location.path is not None
        path, url = location.path, location.url.text()
        if not 1 << 16 <= options.map_size <= options.max_map_size:
            raise ConfigError(
                f"map_size={options.map_size} must be between 64KiB and "
                f"max_map_size={options.max_map_size}"
            )
        self.__lmdb = lmdb
        self.__lock = EngineLock()
        self.__url = url
        self.__path = path
        self.__max_map_size = options.max_map_size
        self.__usable_map_size = options.max_map_size - options.max_map_size // _MAP_RESERVE
        self.__data = path / "data.mdb"
        self.__space = FreeSpace(path)
        self.__options = options
        self.__start()

    def __start(self) -> None:
        path, options, url = self.__path, self.__options, self.__url
        #: The bytes of pages that can be written before the reserves are checked again.
        self.__budget = 0
        self.__commits = 0
        #: An estimate of the bytes in the file after its last page.
        self.__ahead = 0
        #: The last transaction may have freed pages that cannot be reused yet.
        self.__has_pinned_pages = True
        check_meta_pages(self.__data, url)
        with self.__translate_errors():
            self.__environment = self.__open(options)
            try:
                # A program that can lock this byte resets the table of readers and the mutexes.
                self.__lock.take_over(path / "lock.mdb", 0, 1)
                self.__extend_file()
                # Create the databases only in a new file. In a used one, a missing database is
                # corruption.
                is_new = self.__environment.stat()["entries"] < 2
                self.__segments_db = self.__environment.open_db(b"rows", create=is_new)
                self.__meta_db = self.__environment.open_db(b"meta", create=is_new)
                # LMDB does not sync the directory after creating its files.
                sync_directory(path)
            except BaseException:  # close the files on any failure
                self.backend_close()
                raise

    def __open(self, options: LmdbOptions) -> lmdb.Environment:
        try:
            return self.__connect(options)
        except self.__lmdb.InvalidError:
            # A power failure during creation leaves at most two incomplete pages. Such a file can
            # be replaced, unless a watermark shows that the store was used.
            used = exists(self.__path / "mosaik.watermark")
            if used or self.__data.stat().st_size > 2 * min(PAGESIZE, _LARGEST_PAGE):
                raise
            self.__data.unlink()
            return self.__connect(options)

    def __connect(self, options: LmdbOptions) -> lmdb.Environment:
        environment: lmdb.Environment = self.__lmdb.open(
            str(self.__path),
            create=False,  # it exists, and on Windows the driver's mkdir fails outside ASCII
            map_size=options.map_size,
            max_dbs=2,
            max_spare_txns=0,  # only a POSIX lock would protect an idle reader's slot
            sync=True,
            metasync=True,
            readahead=False,  # the log is read in order, and the map shares the page cache
            meminit=True,  # or unused parts of pages hold leftovers of the heap, such as plaintext
            lib_version=_ENGINE_0_9,
            mode=0o600,
        )
        close_on_exec(self.__data)  # LMDB sets the flag on all its descriptors except this one
        return environment

    def __extend_file(self) -> None:
        """Extend the file to cover every page that the meta page says is in use.

        A shorter file is not necessarily corrupt: LMDB does not write trailing pages that a
        transaction allocated and freed again.
        """
        size = self.__used_size()
        with self.__data.open("r+b") as file:
            if file.seek(0, os.SEEK_END) < size:
                file.truncate(size)

    @contextmanager
    def __translate_errors(self, *, opening: bool = True) -> Generator[None]:
        """Translate LMDB's errors. With ``opening=False``, only corruption is translated."""
        try:
            yield
        except (
            self.__lmdb.CorruptedError,
            self.__lmdb.PageNotFoundError,
            self.__lmdb.InvalidError,
            self.__lmdb.NotFoundError,
            self.__lmdb.IncompatibleError,
        ) as error:
            reason = f"LMDB reports corruption: {error}; {LMDB_REMEDY}"
            raise CorruptEntry(0, reason, url=self.__url) from error
        except self.__lmdb.Error as error:
            if not opening:
                raise
            raise unavailable(f"LMDB cannot open the store: {error}", self.__url) from error

    def backend_sync(self) -> None:
        """Sync all pages, and rewrite both meta pages in case an earlier sync of them failed."""
        with self.__translate_errors():
            self.__environment.sync(True)
            rewrite_and_sync(self.__data, 2 * self.__environment.stat()["psize"])

    def backend_logs(self) -> list[bytes]:
        with self.__translate_errors(), self.__environment.begin(db=self.__meta_db) as transaction:
            return list(transaction.cursor().iternext(keys=True, values=False))

    def backend_meta(self, log: bytes) -> bytes | None:
        with self.__translate_errors(), self.__environment.begin(db=self.__meta_db) as transaction:
            return transaction.get(log)

    def backend_segments(
        self, log: bytes, first: int, last: int, limit: int
    ) -> list[tuple[int, bytes]]:
        found: list[tuple[int, bytes]] = []
        size = 0
        with (
            self.__translate_errors(),
            self.__environment.begin(db=self.__segments_db) as transaction,
        ):
            cursor = transaction.cursor()
            key = _key(log, first)
            positioned = cursor.set_range(key)
            if not positioned or cursor.key() != key:
                # `first` may be inside the previous segment, if this log has one.
                has_previous = cursor.prev() if positioned else cursor.last()
                is_inside = has_previous and cursor.key().startswith(log)
                positioned = is_inside or cursor.set_range(key)
            while positioned and cursor.key().startswith(log):
                start = _index(cursor.key())
                if found and (start > last or size >= limit):
                    break
                blob = cursor.value()
                found.append((start, blob))
                size += len(blob)
                positioned = cursor.next()
        return found

    def backend_last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        with (
            self.__translate_errors(),
            self.__environment.begin(db=self.__segments_db) as transaction,
        ):
            cursor = transaction.cursor()
            positioned = cursor.set_range(_key(log, (1 << 64) - 1))
            if positioned and cursor.key().startswith(log):
                return _index(cursor.key()), cursor.value()
            positioned = cursor.prev() if positioned else cursor.last()
            if positioned and cursor.key().startswith(log):
                return _index(cursor.key()), cursor.value()
        return None

    def backend_commit(self, changes: Sequence[Change]) -> None:
        self.__commits += 1
        if self.__commits % _READER_CHECK_INTERVAL == 0:
            self.__clear_dead_readers()
        if size := segment_bytes(changes):
            size += PAGESIZE * sum([len(each.segments) for each in changes])
            self.__require_space(size)
            self.__ahead -= size
            if self.__ahead < 0 and size <= _SMALL_COMMIT:
                self.__write_ahead(size)
        try:
            self.__commit_growing(changes)
        except StorageFull:
            self.__clear_dead_readers()
            if not self.__has_pinned_pages:
                raise
            self.__commit_growing(
                [Change(log=log, meta=self.backend_meta(log)) for log in self.backend_logs()[:1]]
            )
            self.__has_pinned_pages = False
            self.__commit_growing(changes)
        self.__has_pinned_pages = True

    def __clear_dead_readers(self) -> None:
        if self.__environment.reader_check():
            self.__has_pinned_pages = True

    def __require_space(self, size: int) -> None:
        """Raise `StorageFull` if pages of this total size would use up a reserve."""
        if size > self.__budget:
            self.__clear_dead_readers()
            used = self.__live_size()
            in_map = self.__usable_map_size - used
            # The free pages inside the file count as space, too.
            on_disk = allocated_size(self.__data) - used + self.__space.spare()
            if size > in_map:
                raise self.__map_full()
            if size > on_disk:
                raise StorageFull("the disk is full", url=self.__url)
            self.__budget = min(in_map, on_disk, max(size, _CHECK_INTERVAL))
        self.__budget -= size

    def backend_capacity(self) -> tuple[int, int]:
        return self.__usable_map_size, max(0, self.__usable_map_size - self.__live_size())

    def __live_size(self) -> int:
        """Return the bytes of the pages that are not free."""
        with self.__translate_errors(opening=False), self.__environment.begin() as transaction:
            stats = [transaction.stat(db) for db in (self.__segments_db, self.__meta_db)]
        return sum(
            each["psize"] * (each["branch_pages"] + each["leaf_pages"] + each["overflow_pages"])
            for each in stats
        )

    def __write_ahead(self, size: int) -> None:
        """Append zeros to the file unless it has room for ``size`` more bytes. The next commit syncs them."""
        used, end = self.__used_size(), self.__data.stat().st_size
        self.__ahead = end - used - size
        step = min(used // 4, _MAX_AHEAD, self.__max_map_size - end) // PAGESIZE * PAGESIZE
        if self.__ahead >= 0 or step < size or self.__space.spare() < 2 * step:
            return
        try:
            with self.__data.open("r+b", buffering=0) as file:
                self.__ahead += write_at(file.fileno(), bytes(step), end)
        except OSError as error:
            if error.errno in {errno.ENOSPC, errno.EDQUOT}:
                raise StorageFull("the disk is full", url=self.__url) from error
            raise

    def __used_size(self) -> int:
        """Return the offset in the file at which the last page ends."""
        return (self.__environment.info()["last_pgno"] + 1) * self.__environment.stat()["psize"]

    def __commit_growing(self, changes: Sequence[Change]) -> None:
        while True:
            try:
                with self.__translate_errors(opening=False):
                    self.__commit(changes)
                return
            except self.__lmdb.MapFullError:
                self.__grow()
            except self.__lmdb.Error as error:
                if self.__is_disk_full(error, changes) and self.__is_usable():
                    raise StorageFull("the disk is full", url=self.__url) from error
                raise

    def __is_disk_full(self, error: lmdb.Error, changes: Sequence[Change]) -> bool:
        """Return whether a transaction failed because the disk is full.

        LMDB reports a short write as EIO, so the free space is checked in that case. Mistaking a
        failed sync for a full disk is harmless: the pages are not referenced yet, and a retry
        writes them again.
        """
        if error.code != errno.EIO:
            return means_disk_full(error.code)
        return shutil.disk_usage(self.__path).free < segment_bytes(changes) + _TREE_OVERHEAD

    def __is_usable(self) -> bool:
        """Return whether the store is still usable after a failed commit, which then had no effect.

        New pages never overwrite pages in use, and are written before the meta page. If writing the
        meta page itself failed, LMDB refuses all further transactions. If only its sync failed, which is a
        separate step on macOS, the page holds the id that the next transaction gets.
        """
        try:
            transaction = self.__environment.begin(write=True)
            next_id = transaction.id()
            transaction.abort()
            return next_id > self.__environment.info()["last_txnid"]
        except self.__lmdb.Error:
            return False

    def __commit(self, changes: Sequence[Change]) -> None:
        with self.__environment.begin(write=True) as transaction:
            for change in changes:
                self.__apply(transaction, change)

    def __apply(self, transaction: lmdb.Transaction[bytes], change: Change) -> None:
        log = change.log
        if change.drop:
            self.__delete(transaction, log, 0, 1 << 64)
        if change.delete_from is not None:
            self.__delete(transaction, log, change.delete_from, 1 << 64)
        if change.delete_below is not None:
            self.__delete(transaction, log, 0, change.delete_below)
        for first, blob in change.segments:
            transaction.put(_key(log, first), blob, db=self.__segments_db)
        if change.meta:
            transaction.put(log, change.meta, db=self.__meta_db)
        elif change.meta is not None:
            transaction.delete(log, db=self.__meta_db)

    def __delete(
        self, transaction: lmdb.Transaction[bytes], log: bytes, start: int, stop: int
    ) -> None:
        cursor = transaction.cursor(db=self.__segments_db)
        positioned = cursor.set_range(_key(log, start))
        while positioned:
            key = cursor.key()
            if not key.startswith(log) or _index(key) >= stop:
                return
            positioned = cursor.delete()  # also advances the cursor

    def __grow(self) -> None:
        size = int(self.__environment.info()["map_size"])
        if size >= self.__max_map_size:
            raise self.__map_full()
        self.__environment.set_mapsize(min(2 * size, self.__max_map_size))

    def __map_full(self) -> StorageFull:
        return StorageFull(
            f"the LMDB map has reached its limit of {self.__max_map_size} bytes; raise max_map_size",
            url=self.__url,
        )

    def backend_rewrite(self) -> None:
        """Copy the values to a new file, which then replaces the old one atomically.

        LMDB's own compacting copy takes whole pages, with the deleted values in their unused parts.
        """
        draft = self.__path / _DRAFT
        shutil.rmtree(draft, ignore_errors=True)
        self.__space.require_for_rewrite(self.__live_size(), self.__url)
        draft.mkdir(0o700)
        try:
            logs = self.__logs_with_segments()
            target: LmdbLogStore = LmdbLogStore(draft)
            target.backend_open(Location(url=self.url, path=draft), self.__options)
            copy_engine(HookEngine(self), register_engine(HookEngine(target)), logs)
            self.backend_close()
            # If another program has it open, it keeps the transaction id of the old file.
            (self.__path / "lock.mdb").unlink()
            rename_synced(draft / "data.mdb", self.__data)
        finally:
            shutil.rmtree(draft, ignore_errors=True)
        self.__start()

    def __logs_with_segments(self) -> list[bytes]:
        """Unlike `backend_logs`, this finds the logs of the plain layout, which have no meta."""
        logs: list[bytes] = []
        with self.__environment.begin(db=self.__segments_db) as transaction:
            cursor = transaction.cursor()
            positioned = cursor.first()
            while positioned:
                logs.append(cursor.key()[:-8])
                positioned = cursor.set_range(logs[-1] + b"\xff" * 9)  # after every index
        return logs

    def backend_files(self) -> dict[Path, bool]:
        return {self.__data: True, self.__path / "lock.mdb": False}

    def backend_refresh(self) -> None:
        self.__clear_dead_readers()  # They could fill the table of an idle store.

    def backend_describe(self) -> Description:
        flags = self.__environment.flags()
        full = bool(flags["sync"]) and bool(flags["metasync"])
        version = ".".join(str(part) for part in self.__environment.lib_version()[:3])
        return Description(
            url=self.__url,
            engine=f"LMDB {version}",
            capabilities=WITH_SYNC if full else WITHOUT_SYNC,
            settings={
                "sync": str(bool(flags["sync"])),
                "metasync": str(bool(flags["metasync"])),
                "map_size": str(self.__environment.info()["map_size"]),
                "max_map_size": str(int(self.__max_map_size)),
            },
        )

    @staticmethod
    def backend_inspect(location: Location) -> None:
        walker = import_module("lmdb.verify")
        try:
            found: list[str] = walker.verify(str(location.path))
        except walker.VerifyError as error:
            found = [str(error)]
        if found:
            more = f", and {len(found) - 3} more" if len(found) > 3 else ""
            raise CorruptEntry(
                0,
                f"LMDB's pages are corrupt: {'; '.join(found[:3])}{more}; {LMDB_REMEDY}",
                url=location.url.text(),
            )

    def backend_close(self) -> None:
        self.__environment.close()
        self.__lock.release()


def _key(log: bytes, index: int) -> bytes:
    return log + min(index, (1 << 64) - 1).to_bytes(8, "big")


def _index(key: bytes) -> int:
    return int.from_bytes(key[-8:], "big")


class _Meta(NamedTuple):
    magic: int
    page_size: int
    last_page: int
    transaction: int


def check_meta_pages(data: Path, url: str) -> None:
    """Refuse a data file whose meta pages LMDB cannot have written.

    A file that is missing, or is not an LMDB file, is ignored, because LMDB handles those cases
    itself.
    """
    try:
        with data.open("rb") as file:
            content = file.read(2 * _PAGE_SIZES[-1])
    except FileNotFoundError:
        return
    problem = _find_inconsistency(content, data.stat().st_size)
    if problem:
        raise CorruptEntry(0, f"LMDB's meta pages are corrupt: {problem}; {LMDB_REMEDY}", url=url)


def _find_inconsistency(content: bytes, size: int) -> str:
    """Describe the inconsistency in the meta pages, or return an empty string if there is none."""
    if len(content) < _META.size:
        return ""
    even = _Meta(*_META.unpack_from(content))
    if even.magic != _MAGIC:
        return ""
    if even.page_size not in _PAGE_SIZES:
        return f"invalid page size {even.page_size}"
    if len(content) < even.page_size + _META.size:
        return ""
    odd = _Meta(*_META.unpack_from(content, even.page_size))
    if odd.magic != _MAGIC:
        return ""
    if odd.page_size != even.page_size:
        return f"page sizes {even.page_size} and {odd.page_size} differ"
    older, newest = (odd, even) if even.transaction > odd.transaction else (even, odd)
    consecutive = newest.transaction == older.transaction + 1 and even.transaction % 2 == 0
    if newest.transaction and not consecutive:
        return f"transaction ids {even.transaction} and {odd.transaction} are not consecutive"
    if newest.last_page < older.last_page:  # the file never shrinks
        return f"the last page in use went back from {older.last_page} to {newest.last_page}"
    if newest.last_page * newest.page_size > 2 * size + _UNWRITTEN_SLACK:
        return f"{newest.last_page} pages in use, but the file has only {size} bytes"
    return ""

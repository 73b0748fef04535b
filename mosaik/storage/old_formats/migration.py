"""The one-way migration of a built-in store from the format of mosaik 0.13 and 0.14.

Theory of operation
-------------------
The old store is opened like any other, with its lock, the checks of its files and its database's crash
recovery. From then on it is only read:

1. Its contents are written to a new store, the *draft*, in a directory of its own.
2. The draft is closed, opened again, and compared with the old store.
3. One rename puts the draft in the place of the old store; see `Database.replace_with`.

So a kill, a power failure or a full disk leaves one of the two stores, whole. Every open deletes what remains
of a draft. The watermark and the store's id do not depend on the format, so their usual checks follow.

Segments and metas are copied as they are. So no encryption key is needed, and a corrupt entry stays corrupt
until a peer repairs it.

A wrapper, or a subclass that overrides ``read`` or ``state``, did not store logs, but its own values. Each
was kept as a segment of a log with a reserved key, and the state record as a meta. They are copied to their
indexes. So are the values of a store that has the present format beside an unfinished copy in the old one.
"""

import errno
import os
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import groupby, zip_longest
from operator import itemgetter
from typing import Any, Final

from mosaik._system.service_manager import extending_application_timeout
from mosaik._util.logging import get_logger
from mosaik.errors import (
    CorruptEntry,
    StorageError,
    StorageFull,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.primitives.encryption import keys_in_use
from mosaik.primitives.old_release import LEFT_UNCHANGED
from mosaik.storage.adapter.connection import opening
from mosaik.storage.adapter.database import Database
from mosaik.storage.adapter.engine import StorageEngine
from mosaik.storage.adapter.packing import MAX_GROUPS, PackedLogs
from mosaik.storage.adapter.state_record import RECORDS_START, State, state_codec
from mosaik.storage.engine import Change, Engine, SavesCopy
from mosaik.storage.framework.crash_recovery import is_complete
from mosaik.storage.framework.format.encrypted import EncryptedEngine
from mosaik.storage.framework.format.metadata import STORE_KEY, store_metadata_codec
from mosaik.storage.framework.format.segments import all_segments
from mosaik.storage.framework.format.watermark import Watermark
from mosaik.storage.framework.open import translate_open_errors
from mosaik.storage.old_formats.tables import OldTables, Row
from mosaik.storage.protocol import Batch, Storage
from mosaik.storage.url import StorageURL

_logger = get_logger("mosaik.storage")

type Values = Callable[[], Generator[tuple[int, bytes]]]

#: The log whose meta is a wrapper's state record.
_WRAPPER_STATE: Final = b"mosaik.storage.Storage\0\0" + b"\xff" * 8
#: About this many bytes are written in one transaction.
_CHUNK_BYTES: Final = 1 << 20
#: Seconds between two log lines about the progress.
_REPORT_INTERVAL: Final = 5.0
_GUIDE: Final = 'see "Stores in the format of 0.14" in docs/how-to/upgrade-mosaik.md'


class Migration:
    """Migrates an open database that has the old tables.

    ``spare`` returns the free bytes of the store's disk, less the reserve that the database keeps there.
    """

    def __init__(self, database: Database[Any], old: OldTables, spare: Callable[[], int]) -> None:
        self._database: Final = database
        self._old: Final = old
        self._spare: Final = spare
        self._url: Final = database.url
        self._size = self._done = 0
        self._reported_at = time.monotonic()

    def run(self, backend: Callable[..., Storage[Any]]) -> None:
        """Migrate the database, and leave it open on the new files. ``backend`` is its store's class.

        If this raises, the database is closed, and its files are those of the old store or of the new one.

        Raises:
            StorageFull: There is no room for the new store.
            CorruptEntry: The database cannot read all of the old store.
            StorageMismatch: The store is of an even earlier format, or holds what the new one cannot.
        """
        database, files = self._database, self._database.store_files
        path = files.draft / files.path.name
        try:
            with translate_open_errors(self._url), extending_application_timeout("migration"):
                try:
                    with self._naming_remedies(), opening(None):
                        draft = backend(path, **StorageURL.parse(self._url).query)
                        has_lost_nothing = self._copy(draft)
                    if has_lost_nothing and isinstance(database, SavesCopy):
                        database.discard_saved_copy()
                    database.replace_with(path)
                finally:
                    files.remove_draft()
        except BaseException:  # release the files and the lock on any failure
            database.close()
            raise
        _logger.info("migrated %s", self._url)

    def _copy(self, draft: Storage[Any]) -> bool:
        """Fill and verify the draft. Return True if a copy that crash recovery has saved is not needed."""
        old = self._old
        metas = old.metas()
        if metas and _WRAPPER_STATE not in metas:
            store_metadata_codec.decode(metas.get(STORE_KEY, b""), url=self._url)
            return self._copy_logs(draft, metas)
        if metas:
            self._refuse_earlier_wrapper(metas[_WRAPPER_STATE])
            self._copy_values(draft, metas[_WRAPPER_STATE], self._wrapper_values)
        elif (state := old.state()) is not None:
            self._copy_values(draft, state, old.values)
        else:
            with closing(old.rows()) as rows:
                if any(rows):
                    raise CorruptEntry(0, "the store holds entries, but no metadata", url=self._url)
            self._copy_logs(draft, {})
        return False

    def _refuse_earlier_wrapper(self, state: bytes) -> None:
        with suppress(CorruptEntry):  # A wrapper may store bytes of its own.
            for record in state_codec.decode(state, url=self._url).logs:
                if record.key == STORE_KEY:
                    store_metadata_codec.decode(record.meta, url=self._url)

    def _wrapper_values(self) -> Generator[tuple[int, bytes]]:
        with closing(self._old.rows()) as rows:
            yield from (row[1:] for row in rows)

    def _copy_values(self, draft: Storage[Any], state: bytes, values: Values) -> None:
        self._begin()
        with _opened(draft), closing(values()) as pairs:
            for chunk in self._chunks(pairs):
                _write_entries(draft, chunk)
            draft.write(Batch(state=state))
        with _opened(draft), closing(values()) as pairs:
            self._require(draft.state() == state)
            for chunk in self._chunks(pairs):
                self._require(all([*draft.read(at, at)] == [(at, data)] for at, data in chunk))

    def _copy_logs(self, draft: Storage[Any], metas: dict[bytes, bytes]) -> bool:
        if len(metas) > MAX_GROUPS + 1:
            raise StorageMismatch(
                f"the store has the format of mosaik 0.14 and over {MAX_GROUPS:,} logs{LEFT_UNCHANGED}"
                f"Copy them to a database server with `mosaik log copy` of mosaik 0.15; {_GUIDE}",
                url=self._url,
            )
        self._begin()
        keys = {*metas}
        with _opened(draft), closing(self._old.rows()) as rows:
            logs = PackedLogs.load(lambda _first, _last: {}, self._url, None)
            # The logs get their slots in the order of the rows, so that every write is an append.
            changes = [Change(log=key, meta=meta) for key, meta in sorted(metas.items())]
            batch, state, logs = logs.plan(changes, State(os.urandom(8).hex()))
            records = dict(batch.entries)
            for chunk in self._chunks(rows):
                by_log = groupby(chunk, itemgetter(0))
                changes = [
                    Change(log=key, segments=[it[1:] for it in each]) for key, each in by_log
                ]
                keys.update(each.log for each in changes)
                try:
                    batch, state, logs = logs.plan(changes, state)
                except StorageFull as error:  # No log has that many entries.
                    raise CorruptEntry(0, "an entry has an invalid index", url=self._url) from error
                records.update(each for each in batch.entries if each[0] >= RECORDS_START)
                _write_entries(draft, [each for each in batch.entries if each[0] < RECORDS_START])
            if metas:
                draft.write(Batch(entries=[*records.items()], state=batch.state))
        with closing(StorageEngine(draft, self._url, ())) as new, closing(self._old.rows()) as rows:
            self._require({key: new.meta(key) for key in new.logs()} == metas)
            originals = (row for chunk in self._chunks(rows) for row in chunk)
            self._require(all(a == b for a, b in zip_longest(_rows_of(new, keys), originals)))
            return bool(metas) and self._has_all_acknowledged(new)

    def _has_all_acknowledged(self, new: Engine) -> bool:
        """Return True if crash recovery has saved a copy, and the watermark shows that nothing was lost."""
        if not (isinstance(self._database, SavesCopy) and self._database.has_saved_copy):
            return False
        owner = store_metadata_codec.decode(new.meta(STORE_KEY) or b"", url=self._url)
        keys = keys_in_use().keys
        if not {*owner.key_ids} <= {key.id for key in keys}:
            return False
        if (watermark := Watermark.open(self._database.store_files.sidecars.watermark)) is None:
            return False
        with closing(watermark):
            readable = EncryptedEngine(new, keys, owner.peer, self._url) if owner.key_ids else new
            return is_complete(readable, watermark, url=self._url)

    def _begin(self) -> None:
        self._size = self._database.live_size()
        # A copy that ran into the end of the disk would take the room of the node's other files meanwhile.
        if self._size * 9 // 8 > self._spare():
            raise StorageFull("the disk is full")
        _logger.warning(
            "migrating %s from the format of mosaik 0.14, which cannot open it afterwards: %.1f MiB",
            self._url,
            self._size / 2**20,
        )
        self._old.check()

    def _chunks[T: (Row, tuple[int, bytes])](self, items: Iterable[T]) -> Iterator[list[T]]:
        """Group rows or values into the contents of transactions, and log the progress."""
        chunk: list[T] = []
        start = self._done
        for item in items:
            chunk.append(item)
            self._done += len(item[-1])
            if self._done - start >= _CHUNK_BYTES:
                yield chunk
                chunk, start = [], self._done
                if time.monotonic() - self._reported_at >= _REPORT_INTERVAL:
                    self._reported_at = time.monotonic()
                    percent = 50 * self._done // max(1, self._size)  # Each byte is read twice.
                    _logger.info("migrating %s: about %d%% done", self._url, min(99, percent))
        if chunk:
            yield chunk

    def _require(self, is_equal: bool) -> None:
        if not is_equal:
            raise CorruptEntry(0, "its copy reads back differently", url=self._url)

    @contextmanager
    def _naming_remedies(self) -> Generator[None]:
        """Make an error name the old store instead of the draft, and say what to do."""
        failed = f"The store cannot be migrated from the format of mosaik 0.14{LEFT_UNCHANGED}"
        try:
            with translate_open_errors(self._url):
                yield
        except CorruptEntry as error:
            reason = f"{error.reason}. {failed}To replace or salvage it, {_GUIDE}"
            raise CorruptEntry(0, reason, url=self._url) from error
        except (StorageFull, StorageUnavailable) as error:
            self._database.store_files.remove_draft()
            cause = str(error).removesuffix(f" [{error.url}]")
            # If the disk fills up under RocksDB, only the text of its error says so.
            if not (isinstance(error, StorageFull) or os.strerror(errno.ENOSPC) in cause):
                message = f"{cause}. {failed}Remove the cause, and open it again"
                raise StorageUnavailable(message, url=self._url) from error
            missing = -((self._spare() - self._size * 9 // 8) // 2**20)
            advice = f": free at least {missing:,} MiB more" if missing > 0 else ""
            message = f"{cause}. {failed}That needs room for a second copy of it{advice}"
            raise StorageFull(message, url=self._url) from error


@contextmanager
def _opened(store: Storage[Any]) -> Generator[None]:
    store.open()
    try:
        yield
    except BaseException:  # After a failed write, closing fails too, and would hide the cause.
        with suppress(StorageError):
            store.close()
        raise
    store.close()


def _write_entries(draft: Storage[Any], entries: list[tuple[int, bytes]]) -> None:
    """Write entries without a state record, whose key would make RocksDB merge all its table files."""
    batch: Batch = Batch(entries=entries, state=b"")
    vars(batch)["previous_state"] = batch.state
    draft.write(batch)


def _rows_of(engine: Engine, keys: Iterable[bytes]) -> Iterator[Row]:
    for key in sorted(keys):
        for segments in all_segments(partial(engine.segments, key)):
            yield from ((key, first, data) for first, data in segments)

"""The `PageFile` that keeps a group's rows and idempotency keys on disk, and its checkpoints.

A checkpoint is a local snapshot that refers to the pages in that file, and makes a restart faster.

Theory of operation
-------------------
A *checkpoint* is a local snapshot that names pages in place of their contents. It has the sessions, events
and metadata of any snapshot, and the whole state of a machine that keeps no rows in the file. A page file and
its checkpoint share a directory with a random name, which the first page creates.

1. **The directory is only a cache.** The core never learns of a checkpoint, so only a full snapshot lets the
   log be pruned, and no peer or backup gets one. Whatever is wrong with the directory, it is deleted.
2. **A checkpoint counts only for its own log.** The store and the cluster must be the same, the log must
   have the chained checksum of its last entry, and the member must not be fenced.
3. **A page never changes**, and its checksum is kept apart from it; see `mosaik.primitives.page_file`.
4. **Pages are synced before their checkpoint is published**, and pinned until the next one is durable.
5. **An unreadable page is never a result**, and never makes a key new.

After an unreadable page, the machine is suspended and the store is reopened, as after any failure of storage.
That ends this node's leadership and all that it had derived from the pages. The usual restore follows. No
query runs until the log is applied as far as before, so a reader never sees the state go back.

Each reset and restore begins a new directory, so old forks on other threads cannot touch the new state.

With rows in the file, checkpoints run beside snapshots, which may take minutes. Any other checkpoint calls
the machine's ``snapshot``, which must not overlap with another such call or a restore. So it is a job of the
`SnapshotManager`. It is taken only if keys are most of a snapshot, because they then make snapshots rare and
the replay long.
"""

import asyncio
import logging
import os
import shutil
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from mosaik._util.logging import get_logger
from mosaik._util.loops import run_in_thread, run_io, run_to_completion
from mosaik.errors import ConfigError, InvalidSnapshot, MosaikError, StorageError
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.primitives.page_file import PageFile
from mosaik.replica.apply.host import MachineHost
from mosaik.replica.apply.row_storage import RowStorage
from mosaik.replica.log.open import OpenedLog
from mosaik.replica.port import CorePort
from mosaik.replica.sessions.keys.result_budget import ResultBudget
from mosaik.replica.snapshots import contents
from mosaik.replica.snapshots.inventory import index_of
from mosaik.replica.snapshots.manager import SnapshotManager
from mosaik.replica.snapshots.resume import ResumePoint, may_be_durable
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.storage.data_dir.pages import delete_pages, pages_directory
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.file import FileSnapshotStore

log = get_logger("mosaik.groups")

#: The layout of checkpoints and pages. A node rebuilds a directory that has another.
_FORMAT: Final = 3
#: A checkpoint is due after this fraction of a snapshot's entries or size, and at least its own size.
_INTERVAL: Final = 0.2
#: A state in memory above this fraction of that size is written only at the interval of snapshots.
_SMALL_STATE: Final = 0.02
#: Seconds between two looks at the job.
_POLL: Final = 0.1


class _Header(msgspec.Struct):
    """The chunk of a checkpoint that precedes the machine's chunks, and describes the checkpoint.

    An ordinary snapshot has no such chunk, so it also tells the two apart.
    """

    format: int
    store: bytes
    names_rows: bool
    snapshot_index: int
    bytes_since_snapshot: int


async def choose_directory(
    port: CorePort, data_dir: Path | None, opened: OpenedLog, *, wants_rows: bool
) -> Path | None:
    """Return the directory for a group's page file, or None if its rows and keys must stay in memory.

    They stay in memory if the node has no data directory, or the log is not durable. In the second case, any
    old directory is deleted.
    """
    if opened.volatile and wants_rows:
        log.warning("%s: the rows stay in memory, because the log is not durable", port.name)
    elif data_dir is None and wants_rows:
        raise ConfigError('rows = "file" needs a data directory; give the node a data_dir')
    if data_dir is None:
        return None
    if not opened.volatile:
        return pages_directory(data_dir, port.config.group_id)
    await run_io(data_dir, partial(delete_pages, data_dir, port.config.group_id))
    return None


class PageFiles:
    """Manages the file that holds one group's rows and idempotency keys, and that file's checkpoints.

    Both are in a directory below ``root``. The caller must already have added the group to ``budget``.
    ``reopen`` is called with a failure of storage, to have the store reopened.

    Attributes:
        file: The page file in use, which need not exist yet.
    """

    def __init__(
        self,
        port: CorePort,
        host: MachineHost,
        snapshots: SnapshotManager,
        opened: OpenedLog,
        *,
        root: Path,
        rows: RowStorage,
        budget: ResultBudget,
        reopen: Callable[[StorageError], object],
    ) -> None:
        self._port: Final = port
        self._host: Final = host
        self._applier: Final = host.applier
        self._snapshots: Final = snapshots
        #: The rows of a `Machine`, if they are in the file.
        self._paging: Final = host.kind.paging if rows.kind == "file" else None
        self._root: Final = root
        self._row_memory: Final = rows.memory
        self._budget: Final = budget
        self._reopen: Final = reopen
        self._loop: Final = asyncio.get_running_loop()
        #: Without the previous keys, so that a directory which has one is replaced.
        self._encryption_keys: Final = opened.store.keys[:1]
        self._store: Final = opened.recovered.hard_state.store
        self._pins: list[object] = []
        self._corrupt: Final[list[PageFile]] = []
        self._job: asyncio.Task[None] | None = None
        self._has_garbage = self._is_wanted = False
        #: The newest checkpoint of the directory in use.
        self._checkpoint: SnapshotRef | None = None
        #: True if that directory is from an earlier run, whose freed pages may still be in its file.
        self._is_inherited = False
        #: The applied index and bytes at the last checkpoint, its size, and that of its state in memory.
        self._last_index = self._last_bytes = self._last_size = self._state_size = 0
        self.file = self._use(self._new_directory())

    @property
    def has_rows(self) -> bool:
        return self._paging is not None

    @property
    def is_used(self) -> bool:
        """False while the group's rows are in memory, and it has too few idempotency keys to need a file."""
        return self.has_rows or self.file.exists or self._is_inherited

    # -- directories --------------------------------------------------------------------------------

    def _new_directory(self) -> Path:
        return self._root / os.urandom(8).hex()

    def _use(self, directory: Path) -> PageFile:
        file = PageFile(directory / "pages", next(iter(self._encryption_keys), None))
        file.on_fault = lambda: self._loop.call_soon_threadsafe(self._on_fault, file)
        self._applier.sessions.store.file = file
        if self._paging is not None:
            self._paging.use(file, self._row_memory)
        return file

    def _archive(self) -> SnapshotArchive:
        store, port = FileSnapshotStore(self.file.path.parent), self._port
        return SnapshotArchive(
            store, group=port.config.group_id, peer=port.peer, keys=self._encryption_keys
        )

    async def _directories(self) -> list[Path]:
        return await run_io(self._root, lambda: [*self._root.glob("*")])

    async def _delete(self, directory: Path) -> None:
        await run_io(self._root, partial(shutil.rmtree, directory, ignore_errors=True))

    def renew(self) -> None:
        """Switch to a new, empty page file, because the machine is about to be reset or restored."""
        if self.is_used:
            self._has_garbage = True
            self._start_job()
        self.file.retire()
        self.file = self._use(self._new_directory())
        self._budget.update(self._applier.sessions.store, 0)
        self._checkpoint, self._is_inherited = None, False
        self._last_index = self._last_size = self._state_size = 0

    def _on_fault(self, file: PageFile) -> None:
        if file is not self.file or self._snapshots.page_files is not self:
            return
        error = file.error()
        self._port.activity.record("pages_corrupt", "the page file is corrupt", logging.ERROR)
        self._corrupt.append(file)
        self.rebuild(error)

    def rebuild(self, reason: StorageError) -> None:
        """Discard the page file, and have the machine's state restored into a new one."""
        self._applier.readable_from = max(self._applier.readable_from, self._applier.applied)
        self._host.suspend()
        self.renew()
        self._reopen(reason)

    async def delete_unused(self) -> None:
        """Delete the directories of all page files but the one in use, or raise `OSError`."""
        while self._has_garbage and self._job is not None:
            await asyncio.wait([self._job], timeout=_POLL)  # The job may go on with checkpoints.
        for directory in await self._directories():
            if directory != self.file.path.parent:
                await self._delete(directory)
                with suppress(FileNotFoundError):
                    await run_io(self._root, directory.rmdir)

    async def close(self, *, delete: bool) -> None:
        """Stop using the page file, after any checkpoint that is being written has finished.

        The machine's rows stay readable. The files are deleted if ``delete`` is set or the page file is
        corrupt.
        """
        self._snapshots.page_files = None
        if self._job is not None:
            await asyncio.wait([self._job])
        self.file.retire()
        self._budget.leave(self._applier.sessions.store)
        if self._paging is not None:
            self._paging.use(None, 0)
        if delete or self.file.fault:
            await self._delete(self._root)

    # -- starting -----------------------------------------------------------------------------------

    async def open(self, opened: OpenedLog) -> None:
        """At the start, look for a checkpoint that fits the log. If there is none, delete the old files."""
        directories: list[Path] = []
        try:
            if len(directories := await self._directories()) == 1:
                self.file = self._use(directories[0])
                if checkpoints := await self._archive().list():
                    await _require_of_log(checkpoints[-1], opened)
                    self._checkpoint, self._is_inherited = checkpoints[-1], True
        except (MosaikError, OSError) as error:
            self._log_rebuild(error)
        if directories and self._checkpoint is None:
            await self._discard()

    async def read_sessions(self, opened: OpenedLog) -> ResumePoint | None:
        """Return the checkpoint's log position and client sessions, or None if there is no checkpoint.

        The machine's state is not restored. Call this after `open`.
        """
        return await self._read(opened, None)

    async def start(self, opened: OpenedLog) -> None:
        """Resume the machine from the checkpoint, unless it has resumed from its own durable state."""
        if self._snapshots.page_files is self:
            return
        if self._checkpoint is not None and not self._applier.applied:
            where = f"in the log at index {index_of(self._checkpoint)}"
            self._applier.code.require(self._checkpoint.metadata.machine, where)
            self._host.suspend()
            if (point := await self._read(opened, self._restore_machine)) is not None:
                self._snapshots.resume_machine(point, opened.recovered.snapshot)
                message = f"resumed the page file at index {point.last.index}"
                self._port.activity.record("pages_resumed", message, index=point.last.index)
        elif self.has_rows:
            self._host.suspend()  # The restore moves the rows to the file.
        self._last_bytes = self._applier.applied_bytes
        self._snapshots.page_files = self

    async def _read(
        self, opened: OpenedLog, restore: Callable[[Iterable[bytes]], None] | None
    ) -> ResumePoint | None:
        """Read the checkpoint, or delete it and return None. ``restore`` gets the machine's chunks."""
        if (checkpoint := self._checkpoint) is None:
            return None
        # An earlier read has claimed the pages for its own table.
        self.file, self._pins = self._use(self.file.path.parent), []
        machine, archive, since_snapshot = self._host.machine, self._archive(), 0

        def consume(chunks: Iterable[bytes]) -> None:
            nonlocal since_snapshot
            remaining = iter(chunks)
            header = msgspec.msgpack.decode(next(remaining), type=_Header)
            if (header.format, header.store) != (_FORMAT, self._store):
                raise InvalidSnapshot("it belongs to another release or another store")
            if header.names_rows != self.has_rows:
                raise InvalidSnapshot("the setting `rows` has changed")
            if not self.has_rows:
                self.file.keep_only(())
            if restore is not None:
                restore(remaining)
            if header.snapshot_index == index_of(opened.recovered.snapshot):
                since_snapshot = header.bytes_since_snapshot

        try:
            if restore is not None and may_be_durable(machine):
                await archive.verify(checkpoint)  # Half a restore would outlive the process.
            store = self._applier.sessions.store
            restored = await contents.read(
                machine, archive, checkpoint, consume, store=store, pins=self._pins
            )
            if self.file.fault:
                raise self.file.error()
        except (MosaikError, OSError) as error:
            self._log_rebuild(error)
            await self._discard()
            return None
        self._last_index, self._last_size = index_of(checkpoint), restored.size
        return ResumePoint(
            checkpoint.last_included, checkpoint.metadata, restored.sessions, since_snapshot
        )

    def _restore_machine(self, chunks: Iterable[bytes]) -> None:
        if self._paging is not None:
            self._paging.resume(iter(chunks), self._pins)
        else:
            machine = self._host.machine
            self._port.isolation.run(internals_of(machine).restore or machine.restore, chunks)

    def _log_rebuild(self, error: Exception) -> None:
        log.warning("%s: rebuilding the page file: %s", self._port.name, error.__cause__ or error)

    async def _discard(self) -> None:
        await self._delete(self._root)
        self.renew()

    # -- checkpoints --------------------------------------------------------------------------------

    def on_applied(self) -> None:
        """Take a checkpoint if a restart would otherwise have to replay too much of the log."""
        if not self.is_used:
            return
        self._budget.update(self._applier.sessions.store, self._applier.sessions.keys.result_bytes)
        policy = self._snapshots.policy
        entries = self._applier.applied - self._last_index
        size = self._applier.applied_bytes - self._last_bytes
        interval = 1 if self._state_size > _SMALL_STATE * policy.size else _INTERVAL
        has_grown = entries >= interval * policy.entries or size >= interval * policy.size
        is_due = has_grown and size >= max(self._last_size, policy.log_ratio * self._state_size)
        if is_due and not self._is_wanted and self._is_worthwhile():
            self.want_checkpoint()

    def _is_worthwhile(self) -> bool:
        if self.has_rows:
            return True
        keys, snapshots = self._applier.sessions.keys, self._snapshots
        has_many_keys = keys.uses_file and 2 * keys.page_bytes >= snapshots.last_size
        return has_many_keys and snapshots.policy.enabled and self._host.machine.supports_snapshots

    def want_checkpoint(self) -> None:
        """Take a checkpoint soon, in the background.

        If a checkpoint would no longer speed up a restart enough, delete the last one instead.
        """
        self._is_wanted = self._checkpoint is not None or self._is_worthwhile()
        if self.has_rows:
            self._start_job()
        elif self._is_wanted:
            self._port.wake()

    @property
    def needs_job(self) -> bool:
        """True if a checkpoint is due that `SnapshotManager` must run, so that it overlaps no snapshot."""
        return self._is_wanted and not self.has_rows

    def _start_job(self) -> None:
        if self._job is None or self._job.done():
            self._job = self._loop.create_task(self._work(), name="mosaik page files")

    async def _work(self) -> None:
        while self._has_garbage or (self._is_wanted and self.has_rows):
            await (self._clean() if self._has_garbage else self.take_checkpoint())

    async def _clean(self) -> None:
        self._has_garbage = False
        while self._corrupt:
            with suppress(OSError):
                await run_io(self._root, self._corrupt.pop().truncate)
        if self._checkpoint is None:
            await self._pin([])
        with suppress(OSError):
            for directory in await self._directories():
                if directory != self.file.path.parent:
                    await self._delete(directory)

    async def take_checkpoint(self) -> None:
        """Replace the checkpoint with a new one. A failure is logged, and only slows the next start."""
        self._is_wanted, file = False, self.file
        try:
            await (self._take() if self._is_worthwhile() else self._replace(file, None, []))
        except (MosaikError, OSError) as error:
            if file is self.file:
                cause = error.__cause__ or error
                log.warning("%s: the checkpoint failed: %s", self._port.name, cause)

    async def _take(self) -> None:
        applier, view, file, archive = self._applier, self._port.view, self.file, self._archive()
        # As in a snapshot, the parts of an unfinished migration would be missing.
        if view is None or applier.is_suspended or applier.whole_position()[0] != applier.last_id:
            return
        self._last_index, self._last_bytes = applier.applied, applier.applied_bytes
        last, metadata = applier.last_id, applier.metadata(view.cluster_id)
        since = self._snapshots.bytes_since_snapshot
        header = _Header(_FORMAT, self._store, self.has_rows, index_of(view.snapshot), since)
        pins: list[object] = []
        capture = contents.Capture(
            applier.machine,
            applier.sessions.export(),
            isolation=self._port.isolation,
            take=None if self._paging is None else partial(self._paging.checkpoint, pins),
            header=msgspec.msgpack.encode(header),
            pins=pins,
        )
        async with (
            capture.isolated(self._snapshots.drainer),
            aclosing(self._then_sync(capture, file)) as synced,
        ):
            checkpoint = await archive.write(last, metadata, synced)
        self._last_size = capture.size
        self._state_size = 0 if self.has_rows else capture.machine_size
        await self._replace(file, checkpoint, pins)

    async def _replace(
        self, file: PageFile, checkpoint: SnapshotRef | None, pins: list[object]
    ) -> None:
        """Make ``checkpoint`` the only checkpoint of ``file``, unless another page file is in use by now."""
        if file is self.file:
            self._checkpoint, archive = checkpoint, self._archive()
            await self._pin(pins)
            await archive.retain([] if checkpoint is None else [checkpoint])

    async def _then_sync(self, capture: contents.Capture, file: PageFile) -> AsyncGenerator[bytes]:
        async with aclosing(capture.chunks()) as chunks:
            async for chunk in chunks:
                yield chunk
        await run_to_completion(run_io(self._root, file.sync))

    async def _pin(self, pins: list[object]) -> None:
        released, self._pins = self._pins, pins
        if released:
            await run_in_thread(released.clear)  # That may free a million pages.


async def _require_of_log(checkpoint: SnapshotRef, opened: OpenedLog) -> None:
    hard_state, last = opened.recovered.hard_state, checkpoint.last_included
    if hard_state.fenced:
        raise InvalidSnapshot("the member is fenced")
    if checkpoint.metadata.cluster_id != hard_state.cluster_id:
        raise InvalidSnapshot("it belongs to another cluster")
    if not last.checksum or await opened.checksum_at(last.index) != last.checksum:
        raise InvalidSnapshot(f"the log does not continue from its index {last.index}")

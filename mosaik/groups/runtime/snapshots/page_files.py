"""`PageFiles`: the file for the rows of a `Machine`, and the checkpoints that spare a start reading it.

Theory of operation
-------------------
A *checkpoint* is a local snapshot that names pages in place of rows. It has the sessions, events and metadata
of any snapshot. A page file and its checkpoint share a directory with a random name.

1. **The directory is only a cache.** The core never learns of a checkpoint, so only a full snapshot lets the
   log be pruned, and no peer or backup gets one. Whatever is wrong with the directory, it is deleted.
2. **A checkpoint counts only for its own log.** The store and the cluster must be the same, the log must
   have the chained checksum of its last entry, and the member must not be fenced.
3. **A page never changes**, and its checksum is kept apart from it; see `mosaik.storage.page_file`.
4. **Pages are synced before their checkpoint is published**, and pinned until the next one is durable.
5. **An unreadable page is never a result**; see `mosaik.machines.machine.rows.pool`.

After an unreadable page, the machine is suspended and the store is reopened, as after any failure of storage.
That ends this node's leadership and all that it had derived from the rows. The usual restore follows. No
query runs until the log is applied as far as before, so a reader never sees the state go back.

Each reset and restore begins a new directory, so old forks on other threads cannot touch the new state.
"""

import asyncio
import logging
import os
import shutil
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing, closing, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec

from mosaik._util.loops import run_in_thread, run_io, run_to_completion
from mosaik.errors import ConfigError, InvalidSnapshot, MosaikError, StorageError
from mosaik.groups.runtime.log.open import OpenedLog
from mosaik.groups.runtime.machine.host import MachineHost
from mosaik.groups.runtime.machine.row_storage import Paging, RowStorage
from mosaik.groups.runtime.port import CorePort
from mosaik.groups.runtime.snapshots import contents
from mosaik.groups.runtime.snapshots.inventory import index_of
from mosaik.groups.runtime.snapshots.manager import SnapshotManager
from mosaik.groups.runtime.snapshots.resume import ResumePoint
from mosaik.primitives.hard_state import SnapshotRef
from mosaik.storage.data_dir.pages import delete_pages, pages_directory
from mosaik.storage.page_file import PageFile
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.file import FileSnapshotStore

log = logging.getLogger("mosaik.groups")

#: The layout of checkpoints and pages. A node rebuilds a directory that has another.
_FORMAT: Final = 2
#: A checkpoint is due after this fraction of a snapshot's entries or size, and at least its own size.
_INTERVAL: Final = 0.2
#: Seconds between two looks at the job.
_POLL: Final = 0.1


class _Header(msgspec.Struct):
    """The first of the machine's chunks. It also keeps a checkpoint from passing for a snapshot."""

    format: int
    store: bytes
    snapshot_index: int
    bytes_since_snapshot: int


async def choose_directory(
    port: CorePort, storage: RowStorage, data_dir: Path | None, opened: OpenedLog
) -> Path | None:
    """Return the directory for a `Machine`'s rows. If they stay in memory, delete it and return None."""
    if storage.kind == "file" and opened.volatile:
        log.warning("%s: the rows stay in memory, because the log is not durable", port.name)
    elif storage.kind == "file":
        if data_dir is None:
            raise ConfigError('rows = "file" needs a data directory; give the node a data_dir')
        return pages_directory(data_dir, port.config.group_id)
    if data_dir is not None:
        await run_io(data_dir, partial(delete_pages, data_dir, port.config.group_id))
    return None


class PageFiles:
    """The directories of one group below ``root``. ``reopen`` reports a failure of storage.

    Attributes:
        file: The page file in use.
    """

    def __init__(
        self,
        port: CorePort,
        host: MachineHost,
        snapshots: SnapshotManager,
        opened: OpenedLog,
        *,
        paging: Paging,
        root: Path,
        memory: int,
        reopen: Callable[[StorageError], object],
    ) -> None:
        self._port: Final = port
        self._host: Final = host
        self._applier: Final = host.applier
        self._snapshots: Final = snapshots
        self._paging: Final = paging
        self._root: Final = root
        self._memory: Final = memory
        self._reopen: Final = reopen
        self._loop: Final = asyncio.get_running_loop()
        #: Without the previous keys, so that a directory which has one is replaced.
        self._keys: Final = opened.store.keys[:1]
        self._store: Final = opened.recovered.hard_state.store
        self._pins: list[object] = []
        self._corrupt: Final[list[PageFile]] = []
        self._job: asyncio.Task[None] | None = None
        self._has_garbage = self._is_wanted = False
        #: The applied index and bytes at the last checkpoint, and its size.
        self._last_index = self._last_bytes = self._last_size = 0
        self.file = self._use(self._new_directory())

    # -- directories --------------------------------------------------------------------------------

    def _new_directory(self) -> Path:
        return self._root / os.urandom(8).hex()

    def _use(self, directory: Path) -> PageFile:
        file = PageFile(directory / "pages", next(iter(self._keys), None))
        file.on_fault = lambda: self._loop.call_soon_threadsafe(self._on_fault, file)
        self._paging.use(file, self._memory)
        return file

    def _archive(self) -> SnapshotArchive:
        store, port = FileSnapshotStore(self.file.path.parent), self._port
        return SnapshotArchive(store, group=port.config.group_id, peer=port.peer, keys=self._keys)

    async def _directories(self) -> list[Path]:
        return await run_io(self._root, lambda: [*self._root.glob("*")])

    async def _delete(self, directory: Path) -> None:
        await run_io(self._root, partial(shutil.rmtree, directory, ignore_errors=True))

    def renew(self) -> None:
        """Begin an empty directory, because the machine is about to be reset or restored."""
        self.file.retire()
        self.file = self._use(self._new_directory())
        self._last_index = self._last_size = 0
        self._has_garbage = True
        self._start_job()

    def _on_fault(self, file: PageFile) -> None:
        if file is not self.file or self._snapshots.page_files is not self:
            return
        error = file.error()
        self._port.activity.record("pages_corrupt", "the page file is corrupt", logging.ERROR)
        self._corrupt.append(file)
        self.rebuild(error)

    def rebuild(self, reason: StorageError) -> None:
        """Discard the file, and have the machine restored into a new one."""
        self._applier.readable_from = max(self._applier.readable_from, self._applier.applied)
        self._host.suspend()
        self.renew()
        self._reopen(reason)

    async def delete_unused(self) -> None:
        """Delete all directories but the one in use, or raise `OSError`."""
        while self._has_garbage and self._job is not None:
            await asyncio.wait([self._job], timeout=_POLL)  # The job may go on with checkpoints.
        for directory in await self._directories():
            if directory != self.file.path.parent:
                await self._delete(directory)
                with suppress(FileNotFoundError):
                    await run_io(self._root, directory.rmdir)

    async def close(self, *, delete: bool) -> None:
        """Finish the checkpoint that is being written. The machine's rows stay readable."""
        self._snapshots.page_files = None
        if self._job is not None:
            await asyncio.wait([self._job])
        self.file.retire()
        self._paging.use(None, 0)
        if delete or self.file.fault:
            await self._delete(self._root)

    # -- starting -----------------------------------------------------------------------------------

    async def start(self, opened: OpenedLog) -> None:
        """Resume the machine from its checkpoint. Otherwise leave it suspended, so that it is restored."""
        self._host.suspend()
        point = None
        try:
            point = await self._load(opened)
        except (MosaikError, OSError) as error:
            log.warning(
                "%s: rebuilding the page file: %s", self._port.name, error.__cause__ or error
            )
        if point is None or self.file.fault:
            await self._delete(self._root)
            self.renew()
        else:
            self._snapshots.resume_machine(point, opened.recovered.snapshot)
            self._last_index, self._last_bytes = point.last.index, self._applier.applied_bytes
            message = f"resumed the page file at index {point.last.index}"
            self._port.activity.record("pages_resumed", message, index=point.last.index)
        self._snapshots.page_files = self

    async def _load(self, opened: OpenedLog) -> ResumePoint | None:
        if len(directories := await self._directories()) != 1:
            return None
        self.file = self._use(directories[0])
        archive = self._archive()
        if not (checkpoints := await archive.list()):
            return None
        newest, since_snapshot = checkpoints[-1], 0
        await _require_of_log(newest, opened)

        def consume(chunks: Iterable[bytes]) -> None:
            nonlocal since_snapshot
            remaining = iter(chunks)
            header = msgspec.msgpack.decode(next(remaining), type=_Header)
            if (header.format, header.store) != (_FORMAT, self._store):
                raise InvalidSnapshot("it belongs to another release or another store")
            self._paging.resume(remaining, self._pins)
            if header.snapshot_index == index_of(opened.recovered.snapshot):
                since_snapshot = header.bytes_since_snapshot

        restored = await contents.read(self._host.machine, archive, newest, consume)
        self._last_size = restored.size
        return ResumePoint(newest.last_included, newest.metadata, restored.sessions, since_snapshot)

    # -- checkpoints --------------------------------------------------------------------------------

    def on_applied(self) -> None:
        """Take a checkpoint if a start would have to apply too much of the log."""
        policy = self._snapshots.policy
        entries = self._applier.applied - self._last_index
        size = self._applier.applied_bytes - self._last_bytes
        has_grown = entries >= _INTERVAL * policy.entries or size >= _INTERVAL * policy.size
        if has_grown and size >= self._last_size:
            self.want_checkpoint()

    def want_checkpoint(self) -> None:
        """Take a checkpoint soon, in the background."""
        self._is_wanted = True
        self._start_job()

    def _start_job(self) -> None:
        if self._job is None or self._job.done():
            self._job = self._loop.create_task(self._work(), name="mosaik checkpoint")

    async def _work(self) -> None:
        while self._has_garbage or self._is_wanted:
            file = self.file
            try:
                await (self._clean() if self._has_garbage else self._take())
            except (MosaikError, OSError) as error:  # That only makes the next start slower.
                if file is self.file:
                    cause = error.__cause__ or error
                    log.warning("%s: the checkpoint of the rows failed: %s", self._port.name, cause)

    async def _clean(self) -> None:
        self._has_garbage = False
        while self._corrupt:
            with suppress(OSError):
                await run_io(self._root, self._corrupt.pop().truncate)
        await self._pin([])
        for directory in await self._directories():
            if directory != self.file.path.parent:
                await self._delete(directory)

    async def _take(self) -> None:
        self._is_wanted = False
        applier, view, file, archive = self._applier, self._port.view, self.file, self._archive()
        # As in a snapshot, the parts of an unfinished migration would be missing.
        if view is None or applier.is_suspended or applier.whole_position()[0] != applier.last_id:
            return
        self._last_index, self._last_bytes = applier.applied, applier.applied_bytes
        last, metadata = applier.last_id, applier.metadata(view.cluster_id)
        since = self._snapshots.bytes_since_snapshot
        header = _Header(_FORMAT, self._store, index_of(view.snapshot), since)
        pins: list[object] = []
        chunks = chain([msgspec.msgpack.encode(header)], self._paging.checkpoint(pins))
        capture = contents.Capture(applier.machine, applier.sessions.export(), take=lambda: chunks)
        with closing(capture):
            async with aclosing(self._then_sync(capture, file)) as synced:
                checkpoint = await archive.write(last, metadata, synced)
        self._last_size = capture.size
        await self._pin(pins)
        await archive.retain([checkpoint])

    async def _then_sync(self, capture: contents.Capture, file: PageFile) -> AsyncGenerator[bytes]:
        async with aclosing(capture.chunks()) as chunks:
            async for chunk in chunks:
                yield chunk
        await run_to_completion(run_io(self._root, file.sync))

    async def _pin(self, pins: list[object]) -> None:
        released, self._pins = self._pins, pins
        await run_in_thread(released.clear)  # That may free a million pages.


async def _require_of_log(checkpoint: SnapshotRef, opened: OpenedLog) -> None:
    hard_state, last = opened.recovered.hard_state, checkpoint.last_included
    if hard_state.fenced:
        raise InvalidSnapshot("the member is fenced")
    if checkpoint.metadata.cluster_id != hard_state.cluster_id:
        raise InvalidSnapshot("it belongs to another cluster")
    if not last.checksum or await opened.checksum_at(last.index) != last.checksum:
        raise InvalidSnapshot(f"the log does not continue from its index {last.index}")

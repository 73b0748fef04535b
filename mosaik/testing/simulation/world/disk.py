"""A simulated disk: what a process wrote on it outlives the process, as far as it was synced.

The engine is the one of `mosaik.storage.backends.memory`; everything above it is what ships: plans, seals, identity,
watermark and recovery (`EngineStore`). The watermark lies in a real file, in a directory that the
system keeps in memory.
"""

from __future__ import annotations

import errno
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from mosaik.errors import (
    CorruptEntry,
    MosaikError,
    StorageError,
    StorageFull,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage.backends.memory import MemoryEngine
from mosaik.storage.contract import Capability, Description, GroupLog, LogIdentity, SyncMode
from mosaik.storage.engine import Change
from mosaik.storage.store.format.metadata import STORE_KEY
from mosaik.storage.store.log import EngineLog
from mosaik.storage.store.ownership import claim
from mosaik.storage.store.state import LogSlot
from mosaik.storage.store.store import EngineStore
from mosaik.testing.simulation.checks.store import PlainStore

if TYPE_CHECKING:
    from mosaik.testing.simulation.world.node import SimNode

__all__ = ["Image", "Rows", "SimDisk", "SimEngine", "SimEnvironment", "groups_on"]

_CAPABILITIES: Final = frozenset(
    {Capability.KILL_SAFE, Capability.POWER_SAFE, Capability.CORRUPTION_DETECTING}
)


class Rows(MemoryEngine):
    """What is durable.

    Attributes:
        commits: how many transactions reached it.
    """

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.commits = 0
        #: What a row was before it rotted, by what it is now.
        self._whole: dict[bytes, bytes] = {}

    def commit(self, changes: Sequence[Change]) -> None:
        super().commit(changes)
        self.commits += 1

    def copy(self) -> Rows:
        """The same, as it is now."""
        twin = Rows(self._url)
        twin._metas, twin._logs, twin._whole = dict(self._metas), {}, dict(self._whole)
        for key, log in self._logs.items():
            for first in log.first_indexes:
                twin._logs.setdefault(key, type(log)()).put(first, log.blobs[first])
        return twin

    def spoil(self, log: bytes, first: int, rot: Callable[[bytes], bytes]) -> None:
        """Puts something else in the place of a row. A bit that flips twice heals nothing."""
        blob = self._logs[log].blobs[first]
        whole = self._whole.get(blob, blob)
        while (spoilt := rot(blob)) == whole:
            pass
        self._whole[spoilt] = whole
        self._logs[log].put(first, spoilt)

    def firsts(self, log: bytes) -> list[int]:
        """Where the rows of a log begin."""
        held = self._logs.get(log)
        return list(held.first_indexes) if held is not None else []


class Image(NamedTuple):
    """Everything that a disk held at one moment."""

    rows: Rows
    watermark: bytes | None
    contents: PlainStore | None


class SimDisk:
    """One node's disk.

    Attributes:
        rows: what is durable.
        contents: the log on it as a plain list, kept beside; None while there is no log.
        fail: decides what becomes of the next commits; None when all is well.
        full: nothing more fits.
        volatile: it is no disk but memory, which goes with the process.
    """

    def __init__(self, name: str, directory: Path) -> None:
        self.name: Final = name
        self.directory: Final = directory / name
        self.directory.mkdir()
        self.rows = Rows(f"sim://{name}")
        self.contents: PlainStore | None = None
        self.fail: Callable[[], bool] | None = None
        self.full = self.volatile = False
        #: Somebody destroyed data on it since the store was last opened; and since it was last empty.
        self.tampered = self.spoilt = False
        #: A commit has failed on it.
        self.failed = False
        #: Up to where it once held the log, and confirmed it perhaps, before it was rolled back.
        self.owes = 0

    @property
    def watermark(self) -> Path:
        return self.directory / "mosaik.watermark"

    def wipe(self) -> None:
        """Everything is gone."""
        self.rows = Rows(f"sim://{self.name}")
        self.contents = None
        self.watermark.unlink(missing_ok=True)
        self.full, self.fail = False, None
        self.tampered, self.spoilt, self.failed, self.owes = False, False, False, 0

    def image(self) -> Image:
        """A copy of all that is on it."""
        mark = self.watermark.read_bytes() if self.watermark.exists() else None
        contents = self.contents.copy() if self.contents is not None else None
        return Image(self.rows.copy(), mark, contents)

    def roll_back(self, image: Image) -> None:
        """Puts back what was there at an earlier moment."""
        self.owes = self.contents.last if self.contents is not None else 0
        self.rows = image.rows.copy()
        self.contents = image.contents.copy() if image.contents is not None else None
        self.watermark.unlink(missing_ok=True)
        if image.watermark is not None:
            self.watermark.write_bytes(image.watermark)
        self.tamper()

    def lose_commits(self, earlier: Rows) -> None:
        """The engine goes back to an earlier state, and the watermark stays."""
        self.rows = earlier
        self.tamper()

    def tamper(self) -> None:
        """Somebody destroys data on it."""
        self.tampered = self.spoilt = True

    def may_have_done(self, error: BaseException) -> bool:
        """Whether it can be the cause of what ended a group. Nothing else is here: machines do not fail, and
        the core asks for no batch that does not fit."""
        if isinstance(error, CorruptEntry):
            return self.spoilt
        return isinstance(error, StorageFull | StoragePoisoned) and self.failed

    def remove(self) -> None:
        """The simulation is over."""
        shutil.rmtree(self.directory, ignore_errors=True)


class SimEngine:
    """Implements `Engine` on a disk, for one process."""

    def __init__(self, disk: SimDisk) -> None:
        self._disk = disk
        self._rows: Rows | None = disk.rows

    def kill(self) -> None:
        """The process is gone: whatever still holds this reaches nothing."""
        self._rows = None

    def _alive(self) -> Rows:
        if self._rows is None:
            raise StorageUnavailable(f"the process that opened {self._disk.name} is gone")
        return self._rows

    def sync(self) -> None:
        """What is read is durable."""

    def logs(self) -> list[bytes]:
        return self._alive().logs()

    def meta(self, log: bytes) -> bytes | None:
        return self._alive().meta(log)

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        return self._alive().segments(log, first, last, limit)

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        return self._alive().last_segment(log)

    def commit(self, changes: Sequence[Change]) -> None:
        rows, disk = self._alive(), self._disk
        disk.failed = disk.failed or disk.full or disk.fail is not None
        if disk.full:
            raise StorageFull("no space left", url=f"sim://{disk.name}")
        if disk.fail is None:
            rows.commit(changes)
        elif disk.fail():
            rows.commit(changes)
            raise OSError(errno.EIO, "the sync failed; what it was for is on the disk")
        else:
            raise OSError(errno.EIO, "the sync failed; what it was for is not on the disk")

    def describe(self) -> Description:
        return Description(
            url=f"sim://{self._disk.name}",
            engine="simulated",
            sync=SyncMode.FULL,
            capabilities=frozenset() if self._disk.volatile else _CAPABILITIES,
        )

    def close(self) -> None:
        self._rows = None


class SimEnvironment(EngineStore):
    """The shipped environment, which tells an observer what became durable.

    Attributes:
        opened: its log was opened. From then on the watermark can be made to say all that the log holds.
    """

    def __init__(self, disk: SimDisk, node: SimNode) -> None:
        url = f"sim://{disk.name}"
        engine = SimEngine(disk)
        record, watermark = claim(engine, node.peer, url, SyncMode.FULL, disk.watermark)
        assert watermark is not None
        super().__init__(
            engine,
            key=url,
            url=url,
            record=record,
            watermark=watermark,
            released=lambda _: watermark.close(),
        )
        self.disk: Final = disk
        self._sim_engine = engine
        self._sim_watermark = watermark
        self._descriptor: Final = watermark._descriptor  # pyright: ignore[reportPrivateUsage]  # a disk sees it
        self.node: Final = node
        self.opened = False
        node.simulation.durable.pop(self._descriptor, None)  # of whoever had this number before

    def log(
        self, identity: LogIdentity, decode: Callable[[bytes], Any] | None = None
    ) -> EngineLog[Any]:
        try:
            log: EngineLog[Any] = super().log(identity, decode)
        except CorruptEntry as error:
            self.node.called_damaged(error)
            raise
        self.node.opened(self, log)
        self.opened = True
        return log

    def commit(self, batches: Sequence[tuple[GroupLog[Any], WriteBatch[Any]]]) -> None:
        for _, batch in batches:
            self.node.writing(batch)
        landed = self.disk.rows.commits
        try:
            super().commit(batches)
        except StorageError as error:
            cause = error.__cause__
            if cause is not None and not isinstance(cause, OSError | MosaikError):
                self.node.simulation.failed(cause, f"the store of {self.node.name}")
            raise
        finally:
            if self.disk.rows.commits > landed:
                for _, batch in batches:
                    self.node.written(batch)

    def first_corrupt(self, identity: LogIdentity, index: int) -> int:
        """Asked by whoever met damage: there has to be some."""
        self.node.called_damaged(CorruptEntry(index, "it is asked of others"), since_empty=True)
        return super().first_corrupt(identity, index)

    def delete_log(self, slot: LogSlot) -> None:
        landed = self.disk.rows.commits
        try:
            super().delete_log(slot)
        finally:
            if self.disk.rows.commits > landed:
                self.disk.contents = None  # also where the process does not live to hear of it

    def kill(self, *, machine: bool) -> None:
        """The process is gone, and closed nothing; if the machine is, too, so is what was not synced."""
        self._sim_engine.kill()
        if self._sim_watermark._descriptor < 0:  # pyright: ignore[reportPrivateUsage]  # as above
            return  # it was closed, and its number may be somebody else's by now
        durable = self.node.simulation.durable.pop(self._descriptor, None)
        self._sim_watermark.close()
        if machine and durable is not None:
            self.disk.watermark.write_bytes(durable)


def groups_on(rows: Rows) -> list[bytes]:
    """The keys of the logs on a disk."""
    return [key for key in rows.logs() if key != STORE_KEY]

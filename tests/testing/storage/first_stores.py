"""Stores with the mistakes of a first attempt, and correct ones that the kit could misjudge."""

import asyncio
import ctypes
import os
import threading
import time
from collections.abc import Iterable
from typing import Final

from examples.journal import Journal
from mosaik.errors import StorageLocked, StorageUnavailable
from mosaik.storage import Batch

#: Ends the calls that hang in this process.
release: Final = threading.Event()


class SortedKeys:
    """A correct store on something like LevelDB."""

    durable = False

    def __init__(self, _path: str = "") -> None:
        self.rows: dict[bytes, tuple[int, bytes]] = {}
        self.record: bytes | None = None

    def key(self, index: int) -> bytes:
        return b"%019d" % index

    def scan(self, first: int, last: int) -> list[bytes]:
        return [key for key in self.rows if self.key(first) <= key <= self.key(last)]

    def open(self) -> None: ...
    def close(self) -> None: ...

    def state(self) -> bytes | None:
        return self.record

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return [self.rows[key] for key in self.scan(first, last)]

    def write(self, batch: Batch) -> None:
        for first, last in batch.delete:
            for key in self.scan(first, last):
                del self.rows[key]
        self.rows.update((self.key(row[0]), row) for row in batch.entries)
        self.record = batch.state


class DecimalKeys(SortedKeys):
    def key(self, index: int) -> bytes:
        return b"%d" % index


class ScansOnlyToDelete(DecimalKeys):
    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return [row for row in self.rows.values() if first <= row[0] <= last]


class HexKeys(SortedKeys):
    def key(self, index: int) -> bytes:
        return b"%x" % index


class LittleEndianKeys(SortedKeys):
    def key(self, index: int) -> bytes:
        return index.to_bytes(8, "little")


class TenDigitKeys(SortedKeys):
    def key(self, index: int) -> bytes:
        return b"%010d" % index


class EightHexDigitKeys(SortedKeys):
    def key(self, index: int) -> bytes:
        return b"%08x" % index


class KeepsCacheAtLargeBatch(SortedKeys):
    """A batch that is too large for the cache leaves the entries that it has replaced there."""

    def __init__(self, _path: str = "") -> None:
        super().__init__()
        self.cache: dict[int, bytes] = {}

    def is_large(self, batch: Batch) -> bool:
        return sum(len(data) for _, data in batch.entries) > 4 << 20

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return [(index, self.cache.get(index, data)) for index, data in super().read(first, last)]

    def write(self, batch: Batch) -> None:
        super().write(batch)
        if not self.is_large(batch):
            self.cache.update(batch.entries)


class KeepsCacheAtLongBatch(KeepsCacheAtLargeBatch):
    def is_large(self, batch: Batch) -> bool:
        return len(batch.entries) > 1000


class Raises(Journal):
    """Passes the self-test, and goes wrong at a log's first entry."""

    def write(self, batch: Batch) -> None:
        if 1 in dict(batch.entries):
            self.go_wrong()
        super().write(batch)

    def go_wrong(self) -> None:
        raise ValueError("document too large")


class WrapsItsError(Raises):
    def go_wrong(self) -> None:
        try:
            super().go_wrong()
        except ValueError as error:
            raise StorageUnavailable("no luck") from error


class AlsoFailsToClose(Journal):
    """Cannot read a log's first entry, and then cannot be closed."""

    is_broken = False

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        rows = dict(super().read(first, last))
        if 1 in rows:
            self.is_broken = True
            raise StorageLocked("the cursor is busy")
        return rows.items()

    def close(self) -> None:
        super().close()
        if self.is_broken:
            raise ValueError("still busy")


class HandlesAnError(Raises):
    def go_wrong(self) -> None:
        try:
            super().go_wrong()
        except ValueError:
            raise StorageUnavailable("no luck") from None


class RefusesOneMethod(Journal):
    """Raises one of mosaik's own errors in the method that ``refused`` names."""

    refused = ""

    def __getattribute__(self, name: str) -> object:
        return self.refuse if name == type(self).refused else super().__getattribute__(name)

    def refuse(self, *_: object) -> None:
        if type(self).refused == "close":
            self.db.close()
        raise StorageLocked("another writer was here")


class Hangs(Raises):
    def go_wrong(self) -> None:
        release.wait()


class HangsHoldingTheGil(Raises):
    def go_wrong(self) -> None:
        ctypes.PyDLL(None).sleep(600)


class Crashes(Raises):
    def go_wrong(self) -> None:
        os.abort()


class HangsInOpen(Journal):
    def open(self) -> None:
        release.wait()
        super().open()


class AwaitsForever:
    durable = False

    def __init__(self, _path: str = "") -> None: ...

    async def open(self) -> None:
        await self.connect()

    async def connect(self) -> None:
        await asyncio.Event().wait()

    async def state(self) -> bytes | None: ...
    async def write(self, batch: Batch) -> None: ...
    async def close(self) -> None: ...

    async def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return []


class Slow(Journal):
    """Takes longer for a log's second entry than the watermark's timer."""

    def write(self, batch: Batch) -> None:
        if 2 in dict(batch.entries):
            time.sleep(1.1)
        super().write(batch)


class SyncsOnceMore(Journal):
    """Has a checkpoint, which happens to fall into a commit to two logs."""

    commits = 0

    def write(self, batch: Batch) -> None:
        super().write(batch)
        self.commits += any(1 << 48 < index < 1 << 58 for index, _ in batch.entries)
        if self.commits == 3:
            with open(f"{self.path}-checkpoint", "wb") as file:
                os.fsync(file)


class KeepsDataElsewhere(SortedKeys):
    durable = True

    def __init__(self, path: str) -> None:
        super().__init__()
        self.path = path

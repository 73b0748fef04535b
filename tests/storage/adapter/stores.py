"""Stores as applications write them, for the tests of `Storage`."""

import os
import threading
from collections.abc import Iterable, Iterator
from typing import Any

from examples.journal import Journal
from mosaik.errors import StorageLocked
from mosaik.storage import Batch, LmdbLogStore, Storage


class DictStore:
    """A store without a path, like one on a server. It fails if it is called while closed or on
    another thread.

    Attributes:
        calls: The names of the `open` and `close` calls so far.
        failures: Exceptions that the next calls of `write` raise.
    """

    durable = True

    def __init__(self) -> None:
        self.entries: dict[int, bytes] = {}
        self.record: bytes | None = None
        self.calls: list[str] = []
        self.failures: list[BaseException] = []
        self._thread: threading.Thread | None = None

    def open(self) -> None:
        assert self._thread is None, "opened twice"
        self._thread = threading.current_thread()
        self.calls.append("open")

    def state(self) -> bytes | None:
        self._require_thread()
        return self.record

    def read(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        self._require_thread()
        for index in range(last, first - 1, -1):
            if index in self.entries:
                yield index, self.entries[index]

    def write(self, batch: Batch) -> None:
        self._require_thread()
        if self.failures:
            raise self.failures.pop(0)
        for first, last in batch.delete:
            for index in range(first, last + 1):
                self.entries.pop(index, None)
        self.entries.update(batch.entries)
        self.record = batch.state

    def close(self) -> None:
        self._require_thread()
        self._thread = None
        self.calls.append("close")

    def __len__(self) -> int:
        """An empty store is false, as containers are."""
        return len(self.entries)

    def _require_thread(self) -> None:
        assert threading.current_thread() is self._thread is not threading.main_thread()


class PackedJournal(Journal):
    """Stores many entries as one value."""

    packed = True


class NeverSyncs(Journal):
    """Declares that it is durable, and is not."""

    def open(self) -> None:
        super().open()
        self.db.execute("PRAGMA synchronous = OFF")


class KeepsItsLock(Journal):
    """Keeps other processes out even after `close`, as some drivers do until their object is freed."""

    def open(self) -> None:
        try:
            os.lockf(os.open(f"{self.path}.held", os.O_CREAT | os.O_WRONLY), os.F_TLOCK, 0)
        except BlockingIOError as error:
            raise StorageLocked("another process has the database") from error
        super().open()


class CountingLmdb(LmdbLogStore):
    """A built-in store that observes its writes."""

    writes = 0

    def write(self, batch: Batch) -> None:
        self.writes += 1
        super().write(batch)


class AdaptedLmdb(CountingLmdb):
    """Overrides a read, so that mosaik treats it like a wrapper."""

    def state(self) -> bytes | None:
        return super().state()


class Wrapper(Storage):
    """Forwards the five calls, and nothing else."""

    def __init__(self, inner: Storage[Any]) -> None:
        self.inner = inner
        self.durable = inner.durable

    def open(self) -> None:
        self._call("open")

    def state(self) -> bytes | None:
        found: bytes | None = self._call("state")
        return found

    def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        return [*self._call("read", first, last)]

    def write(self, batch: Batch) -> None:
        self._call("write", batch)

    def close(self) -> None:
        self._call("close")

    def _call(self, method: str, *arguments: Any) -> Any:
        return getattr(self.inner, method)(*arguments)


class Recorder(Wrapper):
    """Also records the calls. It is packed, like the built-in store within it."""

    packed = True

    def __init__(self, inner: Storage[Any]) -> None:
        super().__init__(inner)
        self.calls: list[str] = []
        self.batches: list[Batch] = []

    def _call(self, method: str, *arguments: Any) -> Any:
        self.calls.append(method)
        if method == "write":
            self.batches += arguments
        return super()._call(method, *arguments)

"""Run all calls to a `Storage` on one dedicated thread.

The framework opens a store on one thread and writes it on another. Many drivers, ``sqlite3`` among
them, bind a connection to the thread that created it, so an application's store gets a thread of
its own.
"""

from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from threading import Thread
from traceback import extract_tb
from typing import Any, Final, TypeVar

from mosaik.errors import MosaikError, StorageUnavailable
from mosaik.storage.protocol import Batch, Storage

T = TypeVar("T")


class StoreMethodError(Exception):
    """A method of a `Storage` raised ``__cause__``. Callers turn this into a `StorageError`."""


class StoreThread:
    """An open `Storage` whose calls are forwarded to its thread. Each call blocks.

    A `MosaikError` from the store propagates unchanged. Any other exception, even a `BaseException`,
    becomes a `StoreMethodError`.
    """

    def __init__(self, store: Storage[Any], url: str) -> None:
        self.name: Final = type(store).__qualname__
        self.url: Final = url
        self._store = store
        self._open = False
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        # A daemon like the writer thread: a process that does not close its stores can still exit.
        self._thread = Thread(target=self._run, name=f"mosaik-store {self.name}", daemon=True)
        self._thread.start()
        try:
            self._connect()
        except BaseException:  # stop the thread on any failure
            self.close()
            raise

    def state(self) -> bytes | None:
        found = self._call("state", self._store.state)
        return None if found is None else self._bytes(found, "state() must return bytes or None")

    def read(self, first: int, last: int) -> dict[int, bytes]:
        """Return the entries of `Storage.read` by index."""
        # A cursor or a generator has to be consumed on the store's thread, too.
        pairs = self._call(
            "read", lambda: [(index, data) for index, data in self._store.read(first, last)]
        )
        rule = "read() must return (index, bytes) pairs"
        return {index: self._bytes(data, rule) for index, data in pairs}

    def write(self, batch: Batch) -> None:
        self._call("write", lambda: self._store.write(batch))

    def reopen(self) -> None:
        self._disconnect()
        self._connect()

    def close(self) -> None:
        """Close the store and stop the thread. Closing twice has no effect."""
        try:
            self._disconnect()
        finally:
            self._calls.put(None)
            self._thread.join()

    def _connect(self) -> None:
        self._call("open", self._store.open)
        self._open = True

    def _disconnect(self) -> None:
        if self._open:
            self._open = False
            self._call("close", self._store.close)

    def _bytes(self, value: object, rule: str) -> bytes:
        if not isinstance(value, bytes | bytearray | memoryview):
            raise StorageUnavailable(
                f"{self.name}.{rule}, but gave a {type(value).__name__}", url=self.url
            )
        return bytes(value)  # pyright: ignore[reportUnknownArgumentType]

    def _call(self, method: str, work: Callable[[], T]) -> T:
        result: Future[T] = Future()
        self._calls.put((work, result))
        # Not `except`: that could not tell the store's `BaseException` from an interrupt of this thread.
        if (error := result.exception()) is None:
            return result.result()
        if isinstance(error, MosaikError):
            raise error
        message = f"{self.name}.{method}() raised {type(error).__name__}{_location(error)}: {error}"
        raise StoreMethodError(message) from error

    def _run(self) -> None:
        while (call := self._calls.get()) is not None:
            work, result = call
            try:
                result.set_result(work())
            except BaseException as error:  # noqa: BLE001  # raised again in the calling thread
                result.set_exception(error)


def _location(error: BaseException) -> str:
    """Return the file and line in the store's method that raised, or an empty string if there is none."""
    frames = [each for each in extract_tb(error.__traceback__) if each.filename != __file__]
    return f" at {frames[0].filename}:{frames[0].lineno}" if frames else ""

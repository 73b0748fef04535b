"""The ground on which one rule is tried: a new place, and stores that are closed at the end."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self
from weakref import WeakKeyDictionary

from mosaik.storage import GroupLog, Store
from mosaik.testing.storage.backend import PEER, BackendUnderTest
from mosaik.testing.storage.builders import make_entries, make_identity
from mosaik.testing.storage.worker.client import WorkerProcess, start_worker

__all__ = ["RuleContext"]

#: A file system in memory, and the bytes that must be free there for it to be used.
_TMPFS: Final = Path("/dev/shm")  # noqa: S108
_MIN_FREE_BYTES: Final = 1 << 30
#: Whether the stores of a subject open there: one that bypasses the kernel's cache may not.
_opens_on_tmpfs: Final[WeakKeyDictionary[BackendUnderTest, bool]] = WeakKeyDictionary()


def _has_free_space(path: Path) -> bool:
    """Whether a store in this directory will not meet a full disk that nobody planned."""
    try:
        space = os.statvfs(path)
    except OSError:
        return False
    return os.access(path, os.W_OK) and space.f_bavail * space.f_frsize > _MIN_FREE_BYTES


class RuleContext:
    """Where one rule is tried. A context manager: at its end everything is closed and removed.

    Attributes:
        subject: whose store it is.
        place: a directory of this trial's own.
        seed: for whatever is drawn at random; the same seed, the same trial.
        thorough: a rule tries every disk that a power failure may leave, and not only a sample of them.
        disks: how many of these it has tried so far.
    """

    def __init__(
        self,
        backend: BackendUnderTest,
        *,
        seed: int = 0,
        thorough: bool = False,
        parent: Path | None = None,
    ) -> None:
        self.backend = backend
        self.seed = seed
        self.thorough = thorough
        self.crash_states = 0
        self._scratch = tempfile.TemporaryDirectory(prefix="mosaik-kit-", dir=parent)
        self.directory = Path(self._scratch.name).resolve() / "place"
        self.directory.mkdir(mode=0o700)
        self._stores: list[Store] = []
        self._stack = contextlib.ExitStack()
        self._stack.callback(self.close)

    def open(self, directory: Path | None = None, *, peer: bytes = PEER) -> Store:
        """Opens the store of this trial, or of another place; closed at the end if it is open then."""
        store = self.backend.open(directory or self.directory, peer=peer)
        self._stores.append(store)
        return store

    def open_log(self, name: str = "group") -> GroupLog[Any]:
        """Opens the store and a log in it."""
        return self.open().log(make_identity(name))

    def close(self) -> None:
        """Closes every opening of this trial that is open."""
        while self._stores:
            self._stores.pop().close()

    def reopen(self, name: str = "group") -> GroupLog[Any]:
        """The same log after its store was closed and opened again."""
        self.close()
        return self.open_log(name)

    def make_directory(self, name: str) -> Path:
        """One more empty directory of this trial."""
        path = self.directory.parent / name
        path.mkdir(mode=0o700)
        return path

    def make_fast_directory(self, name: str) -> Path:
        """One more empty directory, in memory where there is room and the store opens there: for processes
        that die by the dozen, and for which it makes no difference what the kernel keeps the files on. Names
        may recur."""
        if self.backend not in _opens_on_tmpfs:
            _opens_on_tmpfs[self.backend] = _has_free_space(_TMPFS) and self._can_open_under(_TMPFS)
        return self._make_scratch(_TMPFS if _opens_on_tmpfs[self.backend] else None, name)

    def _make_scratch(self, parent: Path | None, name: str) -> Path:
        scratch = tempfile.TemporaryDirectory(prefix=f"mosaik-{name}-", dir=parent)
        path = Path(self._stack.enter_context(scratch)).resolve()
        self._stack.callback(self.backend.remove, path)
        return path

    def _can_open_under(self, parent: Path) -> bool:
        """Whether a process can open a new store there."""
        directory = self._make_scratch(parent, "try")
        opener = self.start_worker()
        opener.send("open", self.backend.url(directory), str(directory))
        reply = opener.receive()
        opener.close()
        return reply == "opened"

    def start_worker(self) -> WorkerProcess:
        """A process of its own for the store; it is killed at the end."""
        worker = start_worker(self.backend)
        self._stack.callback(worker.close)
        return worker

    def make_filled_log(self, count: int, *, size: int = 16) -> GroupLog[Any]:
        """A log with so many entries, committed ten at a time."""
        log = self.open_log()
        while log.last_id.index < count:
            log.append(make_entries(min(10, count - log.last_id.index), log.last_id, size=size))
        return log

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self._stack.__exit__(kind, error, trace)
        finally:
            for directory in self._directories():
                self.backend.remove(directory)
            self._scratch.cleanup()

    def _directories(self) -> Sequence[Path]:
        return [path for path in self.directory.parent.iterdir() if path.is_dir()]

"""The resources of one conformance test (a rule): temporary directories, stores and worker processes.

A worker is a child process that uses the store, so that the rule can kill it or trace its system calls.
"""

import contextlib
import os
import shutil
import tempfile
from pathlib import Path
from typing import Any, Final, Self
from weakref import WeakKeyDictionary

from mosaik._system.prctl import IS_LINUX
from mosaik.storage import GroupLog, Store
from mosaik.testing.storage.backend import PEER, BackendUnderTest
from mosaik.testing.storage.builders import make_identity
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable
from mosaik.testing.storage.worker.client import WorkerProcess, start_worker

#: A tmpfs mount, and the free space that it needs before the kit uses it.
_TMPFS: Final = Path("/dev/shm")  # noqa: S108
_MIN_FREE_BYTES: Final = 1 << 30
#: Whether each backend can open a store on tmpfs. One that uses direct I/O may not.
_opens_on_tmpfs: Final[WeakKeyDictionary[BackendUnderTest, bool]] = WeakKeyDictionary()


def _has_free_space(path: Path) -> bool:
    """Return True if the directory is writable and has enough free space to rule out a real ENOSPC."""
    try:
        space = shutil.disk_usage(path)
    except OSError:
        return False
    return os.access(path, os.W_OK) and space.free > _MIN_FREE_BYTES


def has_own_files(backend: BackendUnderTest, directory: Path) -> bool:
    """Return True if the store for a directory keeps files of its own there.

    mosaik's lock file and its watermark file, which records the last acknowledged entry, do not count.
    """
    return any(path.suffix not in {".lock", ".watermark"} for path in backend.files(directory))


class RuleContext:
    """Provides temporary stores and processes to the function that checks a conformance rule.

    Use it as a context manager. On exit it closes all stores, kills all workers and deletes all
    data.

    Args:
        backend: The backend under test.
        seed: The seed for all random choices. The same seed repeats the same choices.
        thorough: Check every generated crash state (what a power failure may leave on disk) instead of a
            sample.

    Attributes:
        directory: The directory of the default store.
        crash_states: The number of crash states that the rule has checked so far.
        refusals: The store's error for each of those in which it refused to open, where the rule allows that.
    """

    def __init__(self, backend: BackendUnderTest, *, seed: int = 0, thorough: bool = False) -> None:
        self.backend = backend
        self.seed = seed
        self.thorough = thorough
        self.crash_states = 0
        self.refusals: list[str] = []
        self._scratch = tempfile.TemporaryDirectory(prefix="mosaik-kit-")
        self.directory = Path(self._scratch.name).resolve() / "default"
        self.directory.mkdir(mode=0o700)
        self._stores: list[Store] = []
        self._stack = contextlib.ExitStack()
        self._stack.callback(self.close)

    def open(self, directory: Path | None = None, *, peer: bytes = PEER) -> Store:
        """Open a store. It is closed on exit.

        Args:
            directory: The directory that identifies the store. The default is `self.directory`.
            peer: The id of the node that opens it.
        """
        store = self.backend.open(directory or self.directory, peer=peer, wait_for_lock=True)
        self._stores.append(store)
        return store

    def open_log(self, name: str = "group") -> GroupLog[Any]:
        """Open the default store and return the log with the identity `make_identity(name)`."""
        return self.open().log(make_identity(name))

    def close(self) -> None:
        """Close every store that was opened through this context."""
        while self._stores:
            self._stores.pop().close()
        self.backend.stop_servers()

    def reopen(self, name: str = "group") -> GroupLog[Any]:
        """Close all stores, reopen the default store, and return the named log."""
        self.close()
        return self.open_log(name)

    def make_directory(self, name: str) -> Path:
        """Create an empty directory next to `directory`, and return it. `name` must be unique."""
        path = self.directory.parent / name
        path.mkdir(mode=0o700)
        return path

    def make_fast_directory(self, name: str) -> Path:
        """Create an empty directory, on tmpfs if there is space and the backend works there.

        Use it for rules that kill many processes and do not depend on a real disk.

        Args:
            name: A label for the directory's name. It need not be unique.
        """
        return self._make_scratch(_TMPFS if self.opens_on_tmpfs else None, name)

    @property
    def opens_on_tmpfs(self) -> bool:
        """True if this machine has space on tmpfs, and the backend works there."""
        if not IS_LINUX:
            return False
        if self.backend not in _opens_on_tmpfs:
            _opens_on_tmpfs[self.backend] = _has_free_space(_TMPFS) and self._can_open_under(_TMPFS)
        return _opens_on_tmpfs[self.backend]

    def _make_scratch(self, parent: Path | None, name: str) -> Path:
        scratch = tempfile.TemporaryDirectory(prefix=f"mosaik-{name}-", dir=parent)
        path = Path(self._stack.enter_context(scratch)).resolve()
        self._stack.callback(self.backend.remove, path)
        return path

    def _can_open_under(self, parent: Path) -> bool:
        """Return True if a worker can open a new store below `parent`."""
        directory = self._make_scratch(parent, "try")
        opener = self.start_worker()
        opener.send("open", *opener.place(directory))
        reply = opener.receive()
        opener.close()
        return reply == "opened"

    def start_worker(self) -> WorkerProcess:
        """Start a worker process for the backend. It is killed on exit.

        Raises:
            NotVerifiable: This system is not Linux.
        """
        worker = start_worker(self.backend)
        self._stack.callback(worker.close)
        return worker

    def open_in_worker(self, directory: Path) -> WorkerProcess:
        """Start a worker process, and open the store for a directory in it."""
        worker = self.start_worker()
        worker.open(directory)
        return worker

    def require_files(self, directory: Path, error: type[NotVerifiable] = NotApplicable) -> None:
        """Raise `error` if the store for a directory keeps no local files. Create the store first."""
        if not has_own_files(self.backend, directory):
            raise error(
                "the store has no local files, and the kit traces a server only if it runs it with --server"
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *failure: Any) -> None:
        try:
            # With `close()`, an error of closing would lose the rule's failure as its context.
            self._stack.__exit__(*failure)
        finally:
            for path in self.directory.parent.iterdir():
                if path.is_dir():
                    self.backend.remove(path)
            self._scratch.cleanup()

"""Tells whether the files on disk still hold the code that this process runs (see `Release`).

Theory of operation
-------------------
Each scan records a digest for the files that are new in `sys.modules`, which covers a task's late imports.
Later scans read a file again if its metadata has changed. Only the content counts, so a new release
directory with the same code is no change. The paths lead through ``current``, because `sys.path` does.
A relative ``PYTHONPATH`` or ``Path(__file__).resolve()`` bypasses that link. A module that was found in this
way ties the process to its release, so it counts as changed once the link has moved.

A file is first read some time after its import. If it is newer than the `Baseline`, the imported content is
unknown, and the file counts as changed. That may cost a restart, but misses no deploy.

The child process of a task may import a module that this process never has. So the source files around a
machine with such tasks are read in advance. Any other file belongs to the release unless it is newer than
the baseline. A child gets all this as a `Release`, and checks each import against it.
"""

import hashlib
import os
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import cache_from_source
from itertools import islice
from threading import RLock
from typing import ClassVar, Final, NamedTuple

from mosaik._util.application import files_of_children, module_files

#: The most directory entries to visit around a machine, and the most bytes to read there.
_MAX_ENTRIES: Final = 20_000
_MAX_SOURCE_BYTES: Final = 64 << 20
_NOT_SOURCES: Final = ("__pycache__", "node_modules")


class Stamp(NamedTuple):
    """The metadata that changes when a file is written or replaced. It is zero for a missing file."""

    inode: int = 0
    size: int = 0
    written_ns: int = 0


class Baseline(NamedTuple):
    """The moment at which the running code was deployed, to recognize files that have changed since.

    ``roots`` has the inode that each directory from which modules are imported had at ``time_ns``.
    """

    time_ns: int
    roots: dict[str, int]

    def is_older_than(self, path: str) -> bool:
        """Return True if the file is newer than this baseline, and so may not be the deployed version.

        That is so if it was written after ``time_ns``, or if its import directory was replaced or is a link
        that now points elsewhere.
        """
        stamp = stamp_of(path)
        return self.time_ns <= stamp.written_ns <= time.time_ns() or any(
            stamp.inode and path.startswith(root) and stamp_of(root).inode != inode
            for root, inode in self.roots.items()
        )


class Release(NamedTuple):
    """Describes the code that a node runs, so that its child processes can check what they import.

    ``files`` maps each known path to the digest of its content, with the file's metadata (`Stamp`) when it
    had that content, or None if that is unknown.
    """

    baseline: Baseline
    files: dict[str, tuple[Stamp | None, bytes]]

    def has(self, path: str) -> bool:
        """Return True if the file on disk, or its absence, belongs to this release."""
        if path not in self.files:
            return not self.baseline.is_older_than(path)
        stamp, digest = self.files[path]
        return stamp == stamp_of(path) or digest == _digest_of_file(path)


class CodeFiles:
    """Tracks the source files of this process, to detect when they change on disk.

    Create it before or while the application is imported. Its methods block, unless they say otherwise.

    Args:
        directory: The path of the working directory with its symbolic links unresolved, if the process
            follows those links to new code.
    """

    #: The instance of a process that can be reloaded. Elsewhere, each machine has its own.
    of_process: ClassVar[CodeFiles | None] = None

    def __init__(self, directory: str = "") -> None:
        self._directory: Final = directory
        self._real_directory: Final = directory and os.getcwd()
        self._lock: Final = RLock()
        self.baseline = Baseline(time.time_ns(), _inodes_of(sys.path))
        #: By path, the digest of what was imported, or None if that is unknown.
        self._imported: Final[dict[str, bytes | None]] = {}
        #: The top-level module or package of each machine, and the digests of the files in and beside those.
        self._applications: tuple[str, ...] = ()
        self._surveyed: tuple[str, ...] = ()
        self._importable: Final[dict[str, bytes]] = {}
        self._on_disk: Final[dict[str, tuple[Stamp, bytes]]] = {}

    @classmethod
    def around(cls, module: str) -> CodeFiles:
        """Return a `CodeFiles` that also tracks the package of ``module``, which defines a state machine.

        This reads no file yet.
        """
        files = cls.of_process or cls()
        if path := getattr(sys.modules.get(module), "__file__", None):
            top = os.path.abspath(path).removesuffix(os.sep + "__init__.py")
            for _ in range(module.count(".")):
                top = os.path.dirname(top)
            files._applications = (*dict.fromkeys((*files._applications, top)),)
            files._add_roots([os.path.dirname(top)])
        return files

    def scan(self) -> dict[str, Stamp]:
        """Return the imported files that differ from the code that runs."""
        with self._lock:
            self._record_imports()
            changed: dict[str, Stamp] = {}
            real = self._real_directory
            has_moved = real and os.path.realpath(self._directory) != os.path.realpath(real)
            for path, imported in self._imported.items():
                stamp, digest = self._read(path)
                if digest != imported or (has_moved and path.startswith(real + os.sep)):
                    changed[path] = stamp
            return changed

    def release(self) -> Release:
        """Return a description of the running code, against which a child process checks its imports."""
        with self._lock:
            self._record_imports()
            files: dict[str, tuple[Stamp | None, bytes]] = {}
            for path, digest in (self._importable | self._imported).items():
                if digest is not None:
                    stamp, on_disk = self._on_disk[path]
                    files[path] = stamp if on_disk == digest else None, digest
            return Release(self.baseline, files)

    def accept(self) -> None:
        """Accept the present content of all files that are not imported yet as part of the running code.

        Call this if `scan` has found no change among the imported files.
        """
        with self._lock:
            self.baseline = Baseline(time.time_ns(), _inodes_of([*self.baseline.roots]))
            self._importable.clear()
            self._surveyed = ()
            self._record_imports()

    def _add_roots(self, roots: list[str]) -> None:
        self.baseline = self.baseline._replace(roots=_inodes_of(roots) | self.baseline.roots)

    def _record_imports(self) -> None:
        self._add_roots(sys.path)
        applications = self._applications
        for top in applications[len(self._surveyed) :]:
            for path in _sources_around(top):
                if path not in self._importable and (digest := self._original_digest(path)):
                    self._importable[path] = digest
        self._surveyed = applications
        for path in {*module_files()} - self._imported.keys():
            is_intact = self._read(path)[1] == self._importable.get(path)
            self._imported[path] = (
                self._importable[path] if is_intact else self._original_digest(path)
            )
        for path in files_of_children.copy() - self._imported.keys():
            self._imported[path] = self._importable.get(path) or self._original_digest(path)

    def _original_digest(self, path: str) -> bytes | None:
        digest = self._read(path)[1]
        return None if self.baseline.is_older_than(path) else digest

    def _read(self, path: str) -> tuple[Stamp, bytes]:
        stamp = stamp_of(path)
        known = self._on_disk.get(path)
        if known is None or known[0] != stamp:
            digest = _digest_of_file(path)
            self._on_disk[path] = (stamp, digest)
            if known is not None and known[1] != digest:
                _discard_bytecode(path)
        return self._on_disk[path]


def _inodes_of(directories: list[str]) -> dict[str, int]:
    inodes: dict[str, int] = {}
    for each in directories:
        with suppress(OSError):  # The working directory may be deleted.
            root = os.path.join(os.path.abspath(each), "")
            inodes[root] = stamp_of(root).inode
    return inodes


def _sources_around(top: str) -> Iterator[str]:
    """Yield the source files of a top-level package.

    Unless the package is installed in site-packages, also yield the source files in its parent directory.
    """
    root = os.path.dirname(top)
    is_installed = os.path.basename(root) in ("site-packages", "dist-packages")
    entries = (entry for each in ([top] if is_installed else [top, root]) for entry in _walk(each))
    size = 0
    for entry in islice(entries, _MAX_ENTRIES):
        if entry.name.endswith(".py") and os.path.isfile(entry.path):
            size += stamp_of(entry.path).size
            if size > _MAX_SOURCE_BYTES:
                return
            yield entry.path


def _walk(top: str) -> Iterator[os.DirEntry[str]]:
    """Yield the entries of a directory and of all that could be packages in it, the nearest first."""
    waiting = deque([top])
    while waiting:
        with suppress(OSError), os.scandir(waiting.popleft()) as entries:
            for entry in entries:
                yield entry
                may_be_package = entry.name.isidentifier() and entry.name not in _NOT_SOURCES
                if (
                    may_be_package
                    and entry.is_dir()
                    and not os.path.exists(os.path.join(entry.path, "pyvenv.cfg"))
                ):
                    waiting.append(entry.path)


def _discard_bytecode(path: str) -> None:
    """Delete the cached bytecode of a source file that has changed.

    Python would still use the cache after an edit that keeps the file's size and its time in whole seconds.
    """
    with suppress(OSError):
        os.unlink(cache_from_source(path))


def stamp_of(path: str) -> Stamp:
    try:
        status = os.stat(path)
    except OSError:
        return Stamp()
    # A copy may keep its modification time, but not its ctime. On Windows, ctime is the creation.
    return Stamp(status.st_ino, status.st_size, max(status.st_ctime_ns, status.st_mtime_ns))


def digest_of(content: bytes) -> bytes:
    return hashlib.sha256(content).digest()


def _digest_of_file(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return hashlib.file_digest(file, "sha256").digest()
    except OSError:
        return b""

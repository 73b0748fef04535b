"""Tells whether the files of the imported modules still hold the code that runs.

Theory of operation
-------------------
Each scan records a digest for the files that are new in `sys.modules`, which covers a task's late imports.
Later scans read a file again if its metadata has changed. Only the content counts, so a new release
directory with the same code is no change. The paths lead through ``current``, because `sys.path` does.
A relative ``PYTHONPATH`` or ``Path(__file__).resolve()`` bypasses that link. A module that was found in this
way ties the process to its release, so it counts as changed once the link has moved.

A file is first read some time after its import. If it was written since the scan before, the imported
content is unknown, and the file counts as changed. That may cost a restart, but misses no deploy.
"""

import hashlib
import os
import time
from contextlib import suppress
from importlib.util import cache_from_source
from threading import Lock
from typing import Final, NamedTuple

from mosaik._util.application import files_of_children, module_files


class Stamp(NamedTuple):
    """The metadata that changes when a file is written or replaced. It is zero for a missing file."""

    inode: int = 0
    size: int = 0
    written_ns: int = 0


class CodeFiles:
    """The code of this process. Create it before the application is imported.

    Args:
        directory: The working directory, with the links by which it was entered.
    """

    def __init__(self, directory: str = os.curdir) -> None:
        self._directory: Final = directory
        self._release: Final = os.getcwd()
        self._lock: Final = Lock()
        self._scanned_ns = time.time_ns()
        #: By path, the digest of what was imported, or None if that is unknown.
        self._imported: Final[dict[str, bytes | None]] = {}
        self._on_disk: Final[dict[str, tuple[Stamp, bytes]]] = {}

    def scan(self) -> dict[str, Stamp]:
        """Return the files that differ from the code that runs. This call blocks."""
        with self._lock:
            previous_ns, self._scanned_ns = self._scanned_ns, time.time_ns()
            for path in {*module_files(), *files_of_children} - self._imported.keys():
                digest = self._read(path)[1]
                is_unknown = previous_ns <= _stamp(path).written_ns <= time.time_ns()
                self._imported[path] = None if is_unknown else digest
            changed: dict[str, Stamp] = {}
            has_moved = os.path.realpath(self._directory) != os.path.realpath(self._release)
            for path, imported in self._imported.items():
                stamp, digest = self._read(path)
                if digest != imported or (has_moved and path.startswith(self._release + os.sep)):
                    changed[path] = stamp
            return changed

    def _read(self, path: str) -> tuple[Stamp, bytes]:
        stamp = _stamp(path)
        known = self._on_disk.get(path)
        if known is None or known[0] != stamp:
            digest = _digest(path)
            self._on_disk[path] = (stamp, digest)
            if known is not None and known[1] != digest:
                _discard_bytecode(path)
        return self._on_disk[path]


def _discard_bytecode(path: str) -> None:
    """Python would use it after an edit that keeps the file's size and its time in whole seconds."""
    with suppress(OSError):
        os.unlink(cache_from_source(path))


def _stamp(path: str) -> Stamp:
    try:
        status = os.stat(path)
    except OSError:
        return Stamp()
    # A copy may keep its modification time, but not its ctime. On Windows, ctime is the creation.
    return Stamp(status.st_ino, status.st_size, max(status.st_ctime_ns, status.st_mtime_ns))


def _digest(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return hashlib.file_digest(file, "sha256").digest()
    except OSError:
        return b""

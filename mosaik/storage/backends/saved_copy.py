"""Save an engine's files before its crash recovery can destroy acknowledged data.

Theory of operation
-------------------
SQLite and RocksDB replay their write-ahead log when they open. If the log is corrupt, they may take the
corruption for the end of the log and delete what follows. The watermark detects such a loss, but it can be
compared only after the engine has opened. So the files are saved first. Hard links are used where the file
system has them, which also works on a full disk.

A saved copy ends in one of three ways:

- `discard`: every acknowledged entry was found, so the copy is not needed.
- `restore`: the store is closed, or reopened after a kill, and nothing was written. The original files come
  back, so an open that was refused leaves the store as it was.
- `archive`: the store is about to be written, after which the copy must never be restored. It is renamed to
  ``NAME-1``, ``NAME-2``, ... and left for the operator.

A copy appears under its name atomically and complete. Every step syncs the directory before it returns.
"""

import errno
import os
from abc import ABC, abstractmethod
from collections.abc import Sequence
from itertools import count
from pathlib import Path

from mosaik._system.fs import exists, matching
from mosaik._system.syncs import copy_synced, rename_synced, sync_directory


class SavedCopy(ABC):
    """Manages a safety copy of a database's files at ``path``, made before crash recovery can drop data.

    The copy need not exist. While it is incomplete, it is named ``staging``, in the same directory.
    """

    def __init__(self, path: Path, staging: Path) -> None:
        self.path = path
        self._staging = staging

    @property
    def exists(self) -> bool:
        """Whether there is a copy that can still be restored."""
        return exists(self.path)

    @abstractmethod
    def create(self) -> None:
        """Save the files, unless a copy exists already. The engine must be closed."""

    @abstractmethod
    def restore(self) -> None:
        """Move the saved files back, if there are any. The engine must be closed."""

    @abstractmethod
    def discard(self) -> None:
        """Delete the copy durably, so that it can never replace newer data after a crash."""

    def archive(self, suffix: str = "") -> None:
        """Rename the copy so that it is never restored. Call this before the store is written."""
        if self.exists:
            names = (Path(f"{self.path}-{number}{suffix}") for number in count(1))
            rename_synced(self.path, next(name for name in names if not exists(name)))


class SavedDirectory(SavedCopy):
    """A saved copy of the files that match glob patterns, in a subdirectory of their directory.

    Hard links are enough only if the engine never modifies the files of an earlier open, as with RocksDB.
    """

    def __init__(self, patterns: Sequence[str], path: Path, staging: Path) -> None:
        super().__init__(path, staging)
        self._patterns = patterns

    def create(self) -> None:
        if self.exists:
            return
        self._remove_staging()
        self._staging.mkdir(mode=0o700)
        _link_all(self._originals(), self._staging)
        rename_synced(self._staging, self.path)

    def restore(self) -> None:
        if not self.exists:
            return
        # The copy stays complete until the end, so an interrupted restore is simply repeated.
        for file in self._originals():
            file.unlink()
        _link_all(list(self.path.iterdir()), self.path.parent)
        self.discard()

    def discard(self) -> None:
        if self.exists:
            rename_synced(self.path, self._staging)  # a half-deleted copy must not look complete
            try:
                self._remove_staging()
            except OSError as error:
                # Wine removes a deleted link only once the engine has closed the file under its other name.
                if error.errno != errno.ENOTEMPTY:
                    raise

    def _remove_staging(self) -> None:
        # The conformance kit cannot follow the descriptors that `shutil.rmtree` duplicates.
        if exists(self._staging):
            for file in [*self._staging.iterdir()]:
                file.unlink()
            self._staging.rmdir()

    def _originals(self) -> list[Path]:
        return [file for pattern in self._patterns for file in matching(self.path.parent, pattern)]


def _link_all(files: Sequence[Path], directory: Path) -> None:
    for file in files:
        try:
            os.link(file, directory / file.name)
        except OSError:  # the file system has no hard links
            copy_synced(file, directory / file.name)
    sync_directory(directory)

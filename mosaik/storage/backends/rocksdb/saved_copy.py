"""What a RocksDB store was before an opening that may drop the end of a file.

An opening replays the write-ahead logs, and removes them with all else that its newest state does not need.
If a file ends in the middle of a record, RocksDB takes that for an interrupted write. Whether it had been
acknowledged is known from the watermark, which can be asked only afterwards.

RocksDB never writes to a file of an earlier opening. So before such an opening they get second names, in a
directory of their own, which needs no room. These go once all that was acknowledged is known to be there.
While nothing else was written the store becomes again what it was when it is closed, or opened after a kill.
Once something was written that would no longer do, and they are kept under another name.
"""

from __future__ import annotations

import os
import shutil
from itertools import count
from pathlib import Path
from typing import Final

from mosaik._util.fs import sync_directory

__all__ = ["ASIDE", "Aside"]

#: What the names of such directories begin with.
ASIDE: Final = "set-aside"
_FILES: Final = ("CURRENT", "MANIFEST-*", "[0-9]*.log", "[0-9]*.sst", "[0-9]*.blob")


class Aside:
    """Second names of a store's files, if they have any.

    Args:
        directory: the store's.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._kept = directory / ASIDE
        self._unfinished = directory / f"{ASIDE}.unfinished"

    @property
    def there(self) -> bool:
        """Whether there are such, and nothing was written since."""
        return self._kept.exists()

    def hold(self) -> None:
        """Gives them to all files, durably. The store must not be open."""
        # Nothing was ever acknowledged in a store without a watermark.
        if self.there or not (self._directory / "mosaik.watermark").exists():
            return
        shutil.rmtree(self._unfinished, ignore_errors=True)
        self._unfinished.mkdir(mode=0o700)
        for path in self._files():
            _name(path, self._unfinished / path.name)
        sync_directory(self._unfinished)
        self._unfinished.rename(self._kept)
        sync_directory(self._directory)

    def put_back(self) -> None:
        """Makes the store what it was. It must not be open."""
        if not self.there:
            return
        for path in self._files():
            path.unlink()
        for path in self._kept.iterdir():
            _name(path, self._directory / path.name)
        sync_directory(self._directory)
        self.discard()

    def keep(self) -> None:
        """Keeps what the store was for people, since it is about to change."""
        if self.there:
            names = (self._directory / f"{ASIDE}-{number}" for number in count(1))
            self._kept.rename(next(name for name in names if not name.exists()))
            sync_directory(self._directory)

    def discard(self) -> None:
        """Forgets what the store was."""
        if self.there:
            self._kept.rename(self._unfinished)
            # Before anything more is acknowledged: it must never take the place of a newer state.
            sync_directory(self._directory)
            shutil.rmtree(self._unfinished)

    def _files(self) -> list[Path]:
        return [path for pattern in _FILES for path in self._directory.glob(pattern)]


def _name(path: Path, second: Path) -> None:
    try:
        os.link(path, second)
    except OSError:  # some file systems know no second names
        shutil.copyfile(path, second)
        with second.open("rb") as file:
            os.fsync(file.fileno())

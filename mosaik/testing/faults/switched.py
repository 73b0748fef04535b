"""A disk that a test makes fail while it runs: ``switched+`` before a store's name.

The faults are in a file of the node's data directory (`FILE`), which is looked at before each commit, so
that another process can order them. How many syncs have failed so far is in another one (`FAILED`): each file
has one writer, so that neither process undoes what the other one has just written. Both are written whole and
put in place at once.
"""

from __future__ import annotations

import errno
import os
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Final

import msgspec

from mosaik.errors import ConfigError, StorageFull
from mosaik.storage import Store
from mosaik.testing.faults.wrapper import Batches, WrappedStore, Wrapper

__all__ = [
    "FAILED_SYNCS_FILE",
    "FAULTS_FILE",
    "MAX_DELAY",
    "DiskFaults",
    "SwitchedOptions",
    "SwitchedStore",
    "read_failed_syncs",
    "read_faults",
    "switched",
    "write_faults",
]

#: In the node's data directory: what is ordered, and how many syncs have failed.
FAULTS_FILE: Final = "mosaik.faults"
FAILED_SYNCS_FILE: Final = "mosaik.failed"
#: Seconds that a commit can be made to take longer.
MAX_DELAY: Final = 60


class DiskFaults(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a disk does from now on.

    Attributes:
        fail_until: commits are written and their syncs fail until so many have, counted since the data
            directory was made; restarts do not begin the count anew.
        full: every commit is refused, as nothing more fits.
        delay: seconds that each commit takes longer.
    """

    fail_until: Annotated[int, msgspec.Meta(ge=0)] = 0
    full: bool = False
    delay: Annotated[float, msgspec.Meta(ge=0, le=MAX_DELAY)] = 0.0


_decode: Final = msgspec.json.Decoder(DiskFaults).decode
_NO_FAULTS: Final = DiskFaults()


def write_faults(data_dir: Path, faults: DiskFaults) -> None:
    """Tells the disk of the node in this directory what to do."""
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)  # the node may start later
    _write_atomically(data_dir / FAULTS_FILE, msgspec.json.encode(faults))


def read_faults(data_dir: Path) -> DiskFaults:
    """What the disk of the node in this directory was told."""
    try:
        return _decode((data_dir / FAULTS_FILE).read_bytes())
    except FileNotFoundError:
        return _NO_FAULTS


def read_failed_syncs(data_dir: Path) -> int:
    """How many syncs of the node in this directory have failed as ordered."""
    try:
        return int((data_dir / FAILED_SYNCS_FILE).read_bytes())
    except FileNotFoundError:
        return 0


def _write_atomically(path: Path, content: bytes) -> None:
    temporary = path.with_suffix(f"{path.suffix}.draft")
    temporary.write_bytes(content)
    temporary.replace(path)


class SwitchedOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """There are none: a test orders."""


class SwitchedStore(WrappedStore):
    """Does what is ordered."""

    def __init__(self, inner: Store, data_dir: Path) -> None:
        super().__init__("switched", inner)
        self._data_dir = data_dir

    def write(self, batches: Batches) -> None:
        if all(batch.is_empty for _, batch in batches):
            super().write(batches)
            return
        faults = read_faults(self._data_dir)
        if faults.full:
            raise StorageFull("the disk is full, as ordered", url=self.describe().url)
        super().write(batches)
        if faults.delay:
            # Nothing is waited for: a slow disk is one that takes this long.
            time.sleep(faults.delay)
        if faults.fail_until and (times := read_failed_syncs(self._data_dir)) < faults.fail_until:
            _write_atomically(self._data_dir / FAILED_SYNCS_FILE, b"%d" % (times + 1))
            raise self.poison(OSError(errno.EIO, "the sync fails, as ordered"))


class _Switched(Wrapper[SwitchedOptions]):
    def connect(
        self,
        inner: Store,
        options: SwitchedOptions,
        opened: ExitStack,
        *,
        data_dir: Path | None,
        peer: bytes,
    ) -> WrappedStore:
        del options, opened, peer
        if data_dir is None:
            raise ConfigError(
                f"a switched+ store is told what to do by the file {FAULTS_FILE} in the node's data directory, and "
                f"this node has none; set [network] data_dir"
            )
        return SwitchedStore(inner, Path(os.fspath(data_dir)))


switched: Final = _Switched("switched", SwitchedOptions)

"""The `switched+` store wrapper, whose faults another process switches on and off at run time.

The test writes the requested faults to `FAULTS_FILE` in the node's data directory, and the store
reads that file before each commit. The store counts the syncs it has failed in `FAILED_SYNCS_FILE`.
Each file has a single writer, so neither process can overwrite the other's update. Both files are
replaced atomically.
"""

from __future__ import annotations

import errno
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final

import msgspec

from mosaik.errors import ConfigError, StorageFull
from mosaik.storage import Change, Engine
from mosaik.testing.faults.wrapper import WrappedEngine, Wrapper

#: File names in the node's data directory.
FAULTS_FILE: Final = "mosaik.faults"
FAILED_SYNCS_FILE: Final = "mosaik.failed"
#: The maximum delay per commit, in seconds.
MAX_DELAY: Final = 60


class DiskFaults(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The faults that a `switched+` store injects.

    Attributes:
        fail_until: Syncs fail, after the commit is written, until this many have failed in total.
            The count is kept in the data directory and survives restarts.
        full: Reject every commit with `StorageFull`.
        delay: Seconds added to each commit.
    """

    fail_until: Annotated[int, msgspec.Meta(ge=0)] = 0
    full: bool = False
    delay: Annotated[float, msgspec.Meta(ge=0, le=MAX_DELAY)] = 0.0


_decode: Final = msgspec.json.Decoder(DiskFaults).decode
_NO_FAULTS: Final = DiskFaults()


def write_faults(data_dir: Path, faults: DiskFaults) -> None:
    """Set the faults of the node in `data_dir`, replacing any earlier ones."""
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)  # The node may not have started yet.
    _write_atomically(data_dir / FAULTS_FILE, msgspec.json.encode(faults))


def read_faults(data_dir: Path) -> DiskFaults:
    """Return the faults that are set for the node in `data_dir`."""
    try:
        return _decode((data_dir / FAULTS_FILE).read_bytes())
    except FileNotFoundError:
        return _NO_FAULTS


def read_failed_syncs(data_dir: Path) -> int:
    """Return the number of injected sync failures of the node in `data_dir`."""
    try:
        return int((data_dir / FAILED_SYNCS_FILE).read_bytes())
    except FileNotFoundError:
        return 0


def _write_atomically(path: Path, content: bytes) -> None:
    temporary = path.with_suffix(f"{path.suffix}.draft")
    temporary.write_bytes(content)
    temporary.replace(path)


class SwitchedOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of a `switched+` URL. There are none: faults are set with `write_faults`."""


class _Switched(WrappedEngine[SwitchedOptions]):
    def __init__(
        self, inner: Engine, scheme: str, options: SwitchedOptions, data_dir: Path | None
    ) -> None:
        if data_dir is None:
            raise ConfigError(
                f"a switched+ store reads its faults from {FAULTS_FILE} in the data "
                "directory, but this node has none; set [network] data_dir"
            )
        super().__init__(inner, scheme, options, data_dir)
        self._directory = data_dir

    def write(self, changes: Sequence[Change]) -> None:
        faults = read_faults(self._directory)
        if faults.full:
            raise StorageFull("injected fault: the disk is full", url=self.url)
        super().write(changes)
        if faults.delay:
            time.sleep(faults.delay)  # This is the simulated latency.
        if faults.fail_until and (times := read_failed_syncs(self._directory)) < faults.fail_until:
            _write_atomically(self._directory / FAILED_SYNCS_FILE, b"%d" % (times + 1))
            raise OSError(errno.EIO, "injected fault: the sync failed")


switched: Final = Wrapper("switched", SwitchedOptions, _Switched)

"""Disk faults that a test turns on and off while a node runs.

Put `switched+` before the URL of any store, as in `switched+lmdb:///data`, and call `write_faults`. The
wrapper sits between the store and its `Engine`. The store above it is the real one, so it reacts to an
injected fault as it does to a real one. Like a bad disk, the wrapper affects every user of the store in its
process, until the store is closed.

The test writes the requested faults to `FAULTS_FILE` in the node's data directory, and the store reads
that file before each commit. The store counts the syncs it has failed in `FAILED_SYNCS_FILE`. Each file
has a single writer, so neither process can overwrite the other's update. Both files are replaced
atomically.
"""

import errno
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Final

import msgspec

from mosaik._system.fs import make_directory
from mosaik._system.sharing import rename_over, when_unused
from mosaik.errors import ConfigError, StorageFull
from mosaik.storage import Change, Description, Engine, StorageURL, Store, open_storage
from mosaik.storage.framework.fork_safety import close_engine
from mosaik.storage.plugin import Plugin

__all__ = ["DiskFaults", "write_faults"]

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
    make_directory(data_dir)  # The node may not have started yet.
    _write_atomically(data_dir / FAULTS_FILE, msgspec.json.encode(faults))


def read_faults(data_dir: Path) -> DiskFaults:
    """Return the faults that are set for the node in `data_dir`."""
    try:
        return _decode(when_unused((data_dir / FAULTS_FILE).read_bytes))
    except FileNotFoundError:
        return _NO_FAULTS


def read_failed_syncs(data_dir: Path) -> int:
    """Return the number of injected sync failures of the node in `data_dir`."""
    try:
        return int(when_unused((data_dir / FAILED_SYNCS_FILE).read_bytes))
    except FileNotFoundError:
        return 0


def _write_atomically(path: Path, content: bytes) -> None:
    temporary = path.with_suffix(f"{path.suffix}.draft")
    temporary.write_bytes(content)
    rename_over(temporary, path)


class _SwitchedEngine:
    """Wraps a store's `Engine`, and injects the faults that a test has written to the data directory.

    Closing the wrapper closes the wrapped engine.
    """

    def __init__(self, inner: Engine, data_dir: Path) -> None:
        self._inner: Final = inner
        self._data_dir: Final = data_dir
        self._url: Final = f"switched+{inner.describe().url}"

    def commit(self, changes: Sequence[Change]) -> None:
        if all(change.drop and self._inner.meta(change.log) is None for change in changes):
            self._inner.commit(changes)  # A node can create its log while faults are set.
            return
        faults = read_faults(self._data_dir)
        if faults.full:
            raise StorageFull("injected fault: the disk is full", url=self._url)
        self._inner.commit(changes)
        if faults.delay:
            time.sleep(faults.delay)  # This is the simulated latency.
        if faults.fail_until and (times := read_failed_syncs(self._data_dir)) < faults.fail_until:
            _write_atomically(self._data_dir / FAILED_SYNCS_FILE, b"%d" % (times + 1))
            raise OSError(errno.EIO, "injected fault: the sync failed")

    def sync(self) -> None:
        self._inner.sync()

    def logs(self) -> list[bytes]:
        return self._inner.logs()

    def meta(self, log: bytes) -> bytes | None:
        return self._inner.meta(log)

    def segments(self, log: bytes, first: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        return self._inner.segments(log, first, last, limit)

    def last_segment(self, log: bytes) -> tuple[int, bytes] | None:
        return self._inner.last_segment(log)

    def describe(self) -> Description:
        return msgspec.structs.replace(self._inner.describe(), url=self._url)

    def close(self) -> None:
        close_engine(self._inner)


class _SwitchedPlugin(Plugin[msgspec.Struct]):
    wraps = True

    def open(
        self, url: StorageURL, options: msgspec.Struct, *, data_dir: Path | None, peer: bytes
    ) -> Store:
        """Open the store at ``url``, and wrap its engine unless this process has done so already."""
        del options
        if data_dir is None:
            raise ConfigError(
                f"a switched+ store reads its faults from {FAULTS_FILE} in the data "
                "directory, but this node has none; set [network] data_dir"
            )
        with ExitStack() as undo:
            store = undo.enter_context(open_storage(url, peer=peer, data_dir=data_dir))
            with store.shared.exclusive() as engine:
                if not isinstance(engine, _SwitchedEngine):
                    store.shared.wrap_engine(_SwitchedEngine(engine, data_dir))
            undo.pop_all()
        return store


switched: Final = _SwitchedPlugin("switched", msgspec.Struct)

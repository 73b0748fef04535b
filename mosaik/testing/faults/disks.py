"""The fault wrappers, each of which reproduces a failure of a real disk when a test chooses.

For `switched+`, the test writes the requested faults to `FAULTS_FILE` in the node's data directory,
and the store reads that file before each commit. The store counts the syncs it has failed in
`FAILED_SYNCS_FILE`. Each file has a single writer, so neither process can overwrite the other's
update. Both files are replaced atomically.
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
from mosaik.storage.url import Seconds, Size
from mosaik.testing.faults.wrapper import WrappedEngine, Wrapper

#: A commit number, counted from 1. 0 disables the fault.
_CommitNumber = Annotated[int, msgspec.Meta(ge=0)]

#: The faults already injected in this process, by URL. Each fault fires once, not once per
#: open, so a replica finds a healthy store when it reopens after a failure. Closing a healthy store
#: resets it.
_injected: Final[dict[str, set[str]]] = {}


class FaultyOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of a `faulty+` URL.

    Each option is a commit number, counted from 1 since the store was opened. 0 disables the fault.
    A fault fires once: it does not recur when the store is reopened after a failure.

    Attributes:
        fail_sync_at: This commit is written, but its sync fails. The store is poisoned, and the
            commit is present after reopening.
        fail_write_at: This commit fails before it is written. The store is poisoned, and the commit
            is absent after reopening.
        full_at: This commit is rejected with `StorageFull`. Nothing is written, and the store stays
            usable.
    """

    fail_sync_at: _CommitNumber = 0
    fail_write_at: _CommitNumber = 0
    full_at: _CommitNumber = 0


class _Faulty(WrappedEngine[FaultyOptions]):
    """Fails chosen commits. Those that the inner engine rejects are not counted."""

    _commits = 0
    _failed = False

    def write(self, changes: Sequence[Change]) -> None:
        self._commits += 1
        if self._is_due("full_at"):
            raise StorageFull(f"injected fault: no space for commit {self._commits}", url=self.url)
        if self._is_due("fail_write_at"):
            self._fail("write")
        try:
            super().write(changes)
        except StorageFull:
            self._commits -= 1
            raise
        if self._is_due("fail_sync_at"):
            self._fail("sync")

    def _is_due(self, fault: str) -> bool:
        injected = _injected.setdefault(self.url, set())
        if getattr(self.options, fault) != self._commits or fault in injected:
            return False
        injected.add(fault)
        return True

    def _fail(self, call: str) -> None:
        self._failed = True
        raise OSError(errno.EIO, f"injected fault: the {call} of commit {self._commits} failed")

    def close(self) -> None:
        if not self._failed:
            _injected.pop(self.url, None)
        super().close()


class SlowOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of a `slow+` URL.

    Attributes:
        delay: The time added to each commit, such as `200ms`.
    """

    delay: Seconds


class _Slow(WrappedEngine[SlowOptions]):
    def write(self, changes: Sequence[Change]) -> None:
        super().write(changes)
        time.sleep(self.options.delay)  # This blocks the writer thread, not the event loop.


class FullOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of a `full+` URL.

    Once a commit does not fit, every commit raises `StorageFull` until the store is closed. Pruning
    frees no space.

    Attributes:
        after: The bytes of segments that may be written after the store is opened, such as `1MiB`.
    """

    after: Size


class _Full(WrappedEngine[FullOptions]):
    _used = 0

    def write(self, changes: Sequence[Change]) -> None:
        self._used += sum(len(data) for change in changes for _, data in change.segments)
        if self._used > self.options.after:
            raise StorageFull("injected fault: the disk is full", url=self.url)
        super().write(changes)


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


faulty: Final = Wrapper("faulty", FaultyOptions, _Faulty)
slow: Final = Wrapper("slow", SlowOptions, _Slow)
full: Final = Wrapper("full", FullOptions, _Full)
switched: Final = Wrapper("switched", SwitchedOptions, _Switched)

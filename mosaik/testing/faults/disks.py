"""The `faulty+`, `slow+` and `full+` store wrappers.

```text
faulty+sqlite:///var/lib/app/raft.db?fail_sync_at=6
slow+lmdb:///var/lib/app/raft?delay=200ms
full+rocksdb:///var/lib/app/raft?after=1MiB
```

Each one reproduces a failure of a real disk at a point that the test chooses.
"""

from __future__ import annotations

import errno
import time
from collections.abc import Sequence
from typing import Annotated, Final

import msgspec

from mosaik.errors import StorageFull
from mosaik.storage import Change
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


faulty: Final = Wrapper("faulty", FaultyOptions, _Faulty)
slow: Final = Wrapper("slow", SlowOptions, _Slow)
full: Final = Wrapper("full", FullOptions, _Full)

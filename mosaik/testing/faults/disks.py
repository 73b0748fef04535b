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
from typing import Annotated, Final

import msgspec

from mosaik.errors import CorruptEntry, InvalidBatch, StorageFull
from mosaik.storage import Store
from mosaik.storage.url import Seconds, Size
from mosaik.testing.faults.wrapper import Batches, WrappedStore, Wrapper

#: A commit number, counted from 1. 0 disables the fault.
_CommitNumber = Annotated[int, msgspec.Meta(ge=0)]

#: The faults already injected in this process, by store key. Each fault fires once, not once per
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


class FaultyStore(WrappedStore):
    """A store that fails chosen commits. Empty commits and those the inner store rejects are not counted."""

    def __init__(self, inner: Store, options: FaultyOptions) -> None:
        super().__init__("faulty", inner)
        self._schedule = {name: at for name, at in msgspec.structs.asdict(options).items() if at}
        self._commits = 0

    def write(self, batches: Batches) -> None:
        if all(batch.is_empty for _, batch in batches):
            super().write(batches)
            return
        self._commits += 1
        if self._should_inject("full_at"):
            raise StorageFull(
                f"injected fault: no space for commit {self._commits}", url=self.describe().url
            )
        if self._should_inject("fail_write_at"):
            raise self.poison(self._make_error("write"))
        try:
            super().write(batches)
        except (InvalidBatch, CorruptEntry, StorageFull):
            self._commits -= 1
            raise
        if self._should_inject("fail_sync_at"):
            raise self.poison(self._make_error("sync"))

    def _should_inject(self, fault: str) -> bool:
        injected = _injected.setdefault(self.key, set())
        if self._schedule.get(fault) != self._commits or fault in injected:
            return False
        injected.add(fault)
        return True

    def _make_error(self, call: str) -> OSError:
        return OSError(errno.EIO, f"injected fault: the {call} of commit {self._commits} failed")

    def close(self) -> None:
        if self.poisoned is None:
            _injected.pop(self.key, None)
        super().close()


class SlowOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of a `slow+` URL.

    Attributes:
        delay: The time added to each commit, such as `200ms`.
    """

    delay: Seconds


class SlowStore(WrappedStore):
    """A store that delays each commit. The delay blocks the writer thread, not the event loop."""

    def __init__(self, inner: Store, options: SlowOptions) -> None:
        super().__init__("slow", inner)
        self._delay = options.delay

    def write(self, batches: Batches) -> None:
        super().write(batches)
        # This sleep is the simulated latency.
        time.sleep(self._delay)


class FullOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of a `full+` URL.

    Attributes:
        after: The capacity in bytes of encoded entries, such as `1MiB`.
    """

    after: Size


class FullStore(WrappedStore):
    """A store with a limited capacity, counted from when it was opened.

    Once a commit does not fit, every commit raises `StorageFull` until the store is closed. Pruning
    frees no space.
    """

    def __init__(self, inner: Store, options: FullOptions) -> None:
        super().__init__("full", inner)
        self._remaining = int(options.after)
        self._full = False

    def write(self, batches: Batches) -> None:
        if all(batch.is_empty for _, batch in batches):
            super().write(batches)
            return
        size = sum(len(entry.sealed) for _, batch in batches for entry in batch.entries)
        self._full = self._full or size > self._remaining
        if self._full:
            raise StorageFull("injected fault: the disk is full", url=self.describe().url)
        super().write(batches)
        self._remaining -= size


faulty: Final = Wrapper("faulty", FaultyOptions, FaultyStore)
slow: Final = Wrapper("slow", SlowOptions, SlowStore)
full: Final = Wrapper("full", FullOptions, FullStore)

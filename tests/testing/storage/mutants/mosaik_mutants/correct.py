"""Correct journals that achieve durability in other ways than `JournalEngine`."""

import ctypes
import errno
import os

from .journal import JournalEngine, plugin_for

_LIBC = ctypes.CDLL(None, use_errno=True)


class NeedsDisk(JournalEngine):
    """Cannot be opened on tmpfs, like an engine that uses direct I/O on an older kernel."""

    def open(self) -> None:
        if self.path.is_relative_to("/dev/shm"):
            raise OSError(errno.EINVAL, "this file system does not support direct I/O")
        super().open()


class SyncsAll(JournalEngine):
    """Syncs the whole file system."""

    def sync_commit(self) -> None:
        if _LIBC.syncfs(self.file):
            raise OSError(ctypes.get_errno(), "the file system cannot be synced")


class SyncsTimes(JournalEngine):
    """Uses `fsync` instead of `fdatasync`."""

    def sync_commit(self) -> None:
        os.fsync(self.file)


class WritesAtOnce(JournalEngine):
    """Uses synchronous writes instead of a sync."""

    def append(self, data: bytes) -> None:
        at = self.size
        while data:
            done = os.pwritev(self.file, [data], at, os.RWF_DSYNC)
            at, data = at + done, data[done:]

    def sync_commit(self) -> None:
        """Do nothing: the write was synchronous."""


needs_disk = plugin_for("journal-needs-disk", NeedsDisk)
syncs_all = plugin_for("journal-syncs-all", SyncsAll)
syncs_times = plugin_for("journal-syncs-times", SyncsTimes)
writes_at_once = plugin_for("journal-writes-at-once", WritesAtOnce)

"""`Marks`: an open store's records, outside its database, of how far each log was acknowledged."""

import errno
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

from mosaik.errors import StorageFull
from mosaik.primitives.hard_state import CommitHint
from mosaik.storage.engine import TooManyLogs
from mosaik.storage.framework.access import EngineAccess
from mosaik.storage.framework.format.watermark import Mark, Watermark
from mosaik.storage.framework.state import LogSlot


class Marks:
    """Keeps a store's watermark, if it has one, up to date. A failed write to it poisons the store."""

    def __init__(self, access: EngineAccess, watermark: Watermark | None) -> None:
        self._access = access
        self._watermark = watermark
        self.has_watermark: Final = watermark is not None

    def acknowledge(self, group: bytes, mark: Mark) -> None:
        """Note in memory how far a log is acknowledged. `flush` later writes that to disk."""
        if self._watermark is not None:
            self._watermark.acknowledge(group, mark)

    def commit_hint(self, group: bytes) -> CommitHint:
        """Return what `set_commit_hint` got last for a log, or an empty hint. Nothing has verified it."""
        with self._access.lock:
            return self._watermark.hint(group) if self._watermark is not None else CommitHint()

    def set_commit_hint(self, group: bytes, hint: CommitHint) -> None:
        """Note in memory how far a log is committed, without blocking. `flush` later writes it."""
        if self._watermark is not None:
            self._watermark.set_hint(group, hint)

    def flush(self) -> None:
        """Write how far each log is acknowledged to the watermark, the file that reveals lost writes."""
        if self._watermark is not None:
            self._write(self._watermark.flush)

    def lower(self, group: bytes, mark: Mark) -> None:
        """Durably lower a log's mark, before the log loses entries from its end."""
        if self._watermark is not None:
            self._write(partial(self._watermark.lower, group, mark))

    def remove(self, group: bytes) -> None:
        """Durably remove the record of how far a log was acknowledged from the store's watermark file."""
        if self._watermark is not None:
            self._write(partial(self._watermark.remove, group))

    @contextmanager
    def restored_if_full(self, group: bytes, mark: Mark) -> Generator[None]:
        """Record ``mark`` again as the log's acknowledged position if the store has no room for the block.

        The block removes that record before it changes the log, and a refusal leaves the log unchanged.
        """
        try:
            yield
        except StorageFull, TooManyLogs:
            self.acknowledge(group, mark)
            raise

    def record_outside(self, slots: Sequence[LogSlot]) -> None:
        """Save the state of these logs in files outside the database, before it is acknowledged.

        This is done after a failed sync, when the database may lose even synced writes. Such a loss is then
        detected.
        """
        try:
            for slot in slots:
                self._access.sync_failure.save(slot, self._access.metadata.store)
            if self._watermark is not None:
                self._watermark.flush()
        except OSError as error:  # Not `StorageFull`, even for a full disk: the batch is written.
            self._access.mark_poisoned(error)
            raise self._access.poisoned_error() from error

    def _write(self, write: Callable[[], None]) -> None:
        """Run ``write``, a write to the file that records how far each log was acknowledged.

        A full disk raises `StorageFull`. After any other I/O error, the store refuses all calls until it is
        reopened.
        """
        try:
            write()
        except OSError as error:
            if error.errno in {errno.ENOSPC, errno.EDQUOT}:
                raise StorageFull("no space for the watermark", url=self._access.url) from error
            self._access.mark_poisoned(error)
            raise self._access.poisoned_error() from error

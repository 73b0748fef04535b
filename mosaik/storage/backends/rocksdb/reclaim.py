"""Compaction of pruned key ranges.

A range deletion only hides keys. Their table files stay until a compaction happens to include them,
which may be never, because a log's new keys do not overlap its old ones. So the engine requests that
compaction itself. It runs on a thread, so that the next append does not wait for it.
"""

from __future__ import annotations

import logging
from threading import Lock, Thread
from typing import Any

_logger = logging.getLogger(__name__)


class Reclaimer:
    """Compacts deleted ranges in the background. Only the engine's thread calls it.

    A range is compacted once the files that overlap it have ``threshold`` bytes.
    """

    def __init__(self, db: Any, threshold: int, url: str) -> None:
        self._db = db
        self._threshold = threshold
        self._url = url
        self._lock = Lock()
        self._ranges: dict[bytes, bytes] = {}
        self._is_running = False
        self._thread: Thread | None = None

    def request(self, start: bytes, stop: bytes) -> None:
        """Schedule the compaction of a range. Waiting requests with the same start are merged."""
        with self._lock:
            self._ranges[start] = max(stop, self._ranges.get(start, stop))
            if not self._is_running:
                self._thread = Thread(target=self._run, name="mosaik-reclaim")
                self._thread.start()
                self._is_running = True

    def wait(self) -> None:
        """Return when all requests are done."""
        if self._thread is not None:
            self._thread.join()

    def _run(self) -> None:
        while (deleted := self._next_range()) is not None:
            try:
                if self._overlap(*deleted) >= self._threshold:
                    self._db.compact_range(*deleted)  # Releases the GIL.
            except Exception as error:  # noqa: BLE001  # rocksdict has no exception types
                # If the database has failed, the next commit reports that.
                _logger.warning("%s: pruned entries were not compacted: %s", self._url, error)

    def _next_range(self) -> tuple[bytes, bytes] | None:
        with self._lock:
            self._is_running = bool(self._ranges)
            return self._ranges.popitem() if self._ranges else None

    def _overlap(self, start: bytes, stop: bytes) -> int:
        """Return the total size of the table files that may hold keys of a range."""
        files = self._db.live_files()
        return sum(
            each["size"] for each in files if each["start_key"] < stop and each["end_key"] >= start
        )

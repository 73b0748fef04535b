"""Calling the optional ``size()`` of a `Storage`, which must not keep the store from working.

A store that was written before mosaik called this method may have one that scans all its data. A call
can neither be interrupted nor overlap with a write, so the only defence is not to repeat it.
"""

import time
from typing import Final

from mosaik._util.logging import get_logger
from mosaik.storage.adapter.thread import StoreThread

_logger = get_logger(__name__)

#: A call is slow after this many seconds.
_SLOW: Final = 1.0
#: The slow or failed calls in a row after which none follows. A single one may be due to a failover.
_MAX_BAD_CALLS: Final = 2


class SizeMethod:
    """Calls an open store's ``size()``, and stops calling it after two slow or failed calls in a row."""

    def __init__(self, store: StoreThread) -> None:
        self._store: Final = store
        self._bad_calls = 0

    def __call__(self) -> int | None:
        if self._bad_calls == _MAX_BAD_CALLS:
            return None
        began = time.monotonic()
        try:
            size = self._store.size()
        except Exception as error:  # noqa: BLE001 - if the store has failed, its next use shows that
            self._note_bad_call(str(error))
            return None
        if (seconds := time.monotonic() - began) >= _SLOW:
            self._note_bad_call(f"it held up writes for {seconds:.1f} s; return an estimate")
        else:
            self._bad_calls = 0
        return size

    def _note_bad_call(self, reason: str) -> None:
        self._bad_calls += 1
        if self._bad_calls == _MAX_BAD_CALLS:
            _logger.warning("%s: size() is no longer called: %s", self._store.url, reason)

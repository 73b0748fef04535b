"""Files that one process replaces while another reads them."""

import time
from collections.abc import Callable
from typing import Final, TypeVar

from mosaik._system.files import OPEN_FILES_ARE_PINNED

T = TypeVar("T")

_RETRIES: Final = 1000
_RETRY_DELAY: Final = 0.002


def when_unused(access: Callable[[], T]) -> T:
    """Read or replace a small file. Windows denies either during the other, so retry for a moment there."""
    for _ in range(_RETRIES if OPEN_FILES_ARE_PINNED else 0):
        try:
            return access()
        except PermissionError:
            time.sleep(_RETRY_DELAY)  # Nothing signals that a file was closed.
    return access()

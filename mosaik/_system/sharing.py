"""Files that are replaced while another thread or process, such as a virus scanner, reads them."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from mosaik._system.files import OPEN_FILES_ARE_PINNED

_RETRIES: Final = 1000
_RETRY_DELAY: Final = 0.002


def when_unused[T](access: Callable[[], T]) -> T:
    """Call ``access``, which reads or replaces a small file, and return its result.

    Windows refuses to replace a file that is being read, and to read one that is being replaced. So on
    Windows, a `PermissionError` is retried for about two seconds.
    """
    for _ in range(_RETRIES if OPEN_FILES_ARE_PINNED else 0):
        try:
            return access()
        except PermissionError:
            time.sleep(_RETRY_DELAY)  # Nothing signals that a file was closed.
    return access()


def rename_over(source: Path, target: Path) -> None:
    """Like `Path.replace`, but wait for brief readers of either file."""
    when_unused(lambda: source.replace(target))

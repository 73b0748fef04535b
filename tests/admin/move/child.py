"""Leave a copy of a data directory for each step at which its move can be killed or find the disk full.

The arguments are the directory, the source, the target, and ``kill`` or ``full``. A step is a commit, or
the creation, renaming or removal of a file. Each attempt is a forked process.
"""

import errno
import os
import shutil
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

from mosaik.admin.move import StoreMove
from mosaik.errors import StorageError, StorageFull
from mosaik.storage import list_backends
from mosaik.storage.framework.access import EngineAccess
from mosaik.transport.identity import KEY_NAME, read_key_file


def attempt(node: Path, source: str, target: str, fault: str, step: int) -> bool:
    """Return True if the move has reached the step."""
    calls = count()

    def failing(function: Callable[..., Any], error: Exception) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            if next(calls) < step:
                return function(*args, **kwargs)
            if fault == "kill":
                os.kill(os.getpid(), signal.SIGKILL)
            raise error

        return call

    full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    steps: list[tuple[object, str, Exception]] = [
        (EngineAccess, "transact", StorageFull("the disk is full")),
        (Path, "touch", full),
        *((os, name, full) for name in ("replace", "rename", "unlink", "rmdir")),
    ]
    for owner, name, error in steps:
        setattr(owner, name, failing(getattr(owner, name), error))
    with suppress(StorageError):
        StoreMove(source, target, node, read_key_file(node / KEY_NAME).peer, ()).run()
    return next(calls) > step


def main(node: str, source: str, target: str, fault: str) -> None:
    list_backends()  # Import them once.
    for step in count():
        copy = Path(shutil.copytree(node, f"{node}-{step:03}"))
        if not (child := os.fork()):
            os._exit(2 if attempt(copy, source, target, fault, step) else 0)
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if not status:
            return
        assert status == (-signal.SIGKILL if fault == "kill" else 2), step


if __name__ == "__main__":
    main(*sys.argv[1:])

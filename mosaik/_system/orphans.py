"""The duty of an init process: collecting the descendants whose parents have exited. Only on Linux."""

import os
import sys
from collections.abc import Container
from contextlib import suppress

from mosaik._system.prctl import CHILD_SUBREAPER, prctl


def adopt_orphans() -> None:
    """Become the parent of orphaned descendants, as PID 1 is anyway."""
    prctl(CHILD_SUBREAPER, 1)


def reap_orphans(awaited: Container[int]) -> None:
    """Collect the exit status of the children that have exited, so that they do not remain as zombies.

    Stop at a child whose id is in ``awaited``, because another thread is waiting for that child's status.
    """
    if sys.platform == "linux":
        with suppress(ChildProcessError):
            while child := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                if child.si_pid in awaited:
                    return
                os.waitpid(child.si_pid, 0)

"""Records whether a call that the end of its group or cluster has cut off may have taken effect.

`GroupTerminated` and `ClusterLost` are in doubt by default, because a retry that is wrongly called safe could
apply a command twice. The code that knows better says so.
"""

from collections.abc import Generator
from contextlib import contextmanager

from mosaik.errors import ClusterLost, GroupTerminated


def without_effect[E: ClusterLost | GroupTerminated](error: E) -> E:
    """Mark and return the error of a query, of a wait, or of a command that was never sent."""
    error.is_in_doubt = False
    return error


@contextmanager
def may_take_effect() -> Generator[None]:
    """Wrap the steps of a call that changes something, and then reads or waits.

    The error of such a later step would otherwise say that the whole call had no effect.
    """
    try:
        yield
    except (ClusterLost, GroupTerminated) as error:
        error.is_in_doubt = True
        raise

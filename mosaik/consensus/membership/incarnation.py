"""Ending an incarnation: the replica erases its state in one write and continues under a new id.

This is safe only if nothing that the replica has promised is still needed. That is so in three cases:

* It cancels a bootstrap proposal that it has not accepted, or that was provably rejected.
* Its cluster was abandoned.
* It chose a cluster to join and never acknowledged anything.
"""

from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica


def end_incarnation(core: Core, successor: bytes | None = None) -> None:
    """Erase this store and start its next incarnation, uninitialized.

    If the cluster was abandoned, `successor` is the cluster that its members move to; empty for none.
    """
    if successor is not None and core.cluster_id:
        core.record_abandoned(successor)
    core.reset(Replica(core.me.peer, core.me.store, core.me.incarnation + 1))

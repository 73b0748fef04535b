"""Ending an incarnation: a replica erases its log, term and vote in one write, and continues under a new id.

This is safe only if nothing that the replica has promised is still needed. That is so in three cases:

* It cancels a bootstrap proposal that it has not accepted, or that was provably rejected.
* Its cluster, which held no commands, was dissolved.
* It chose a cluster to join and never acknowledged anything.
"""

from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica


def end_incarnation(core: Core, successor: bytes | None = None) -> None:
    """Erase this replica's store, and continue with the next incarnation number and in no cluster.

    If the reason is that its cluster was dissolved, `successor` is the id of the cluster that the members
    move to, or empty if there is none.
    """
    if successor is not None and core.cluster_id:
        core.record_abandoned(successor)
    core.reset(Replica(core.me.peer, core.me.store, core.me.incarnation + 1))

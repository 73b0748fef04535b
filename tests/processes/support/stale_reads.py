"""A machine for nodes with a planted bug."""

from mosaik.consensus.raft import leader, read_index
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.requests import PendingRead
from mosaik.machines import Counter

__all__ = ["counter"]


def counter() -> Counter:
    """Return a counter, and let this process serve reads without confirming that it still leads."""

    def start_queued(core: Core) -> None:
        if core.reads.queued and leader.has_committed_in_term(core):
            queued, core.reads.queued = core.reads.queued, []
            core.reads.pending += [
                PendingRead(read, 0, core.commit_index, core.lease_now) for read in queued
            ]
            read_index.release_confirmed(core)

    read_index.start_queued = start_queued
    return Counter()

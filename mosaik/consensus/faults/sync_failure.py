"""Handling of untrusted stores (see `SyncFailure`), in which a power loss may drop any write.

Theory of operation
-------------------
Such a replica votes, leads and counts towards a majority like any other. That is safe for elections, because
its term, its vote and the length of its log are recorded outside the store. Entries that it loses become a
suspect tail (`corrupt_tail`). But a leader can send them again only if another replica has them.

So while any voter is untrusted, an entry is committed only when a trusted voter is among those that store it
(`raft.leader`). That voter must be durable, and its store must have had no failed sync. Every acknowledgement
says whether the store is trusted. If one voter is untrusted and none is trusted, nothing can be committed,
and an untrusted voter stops. It waits while a connected voter has reported a longer log, because a later
configuration may have a trusted voter. A voter that is gone may have stopped for the same reason, so its log
does not count.

In a durable group, an untrusted learner never stops, because it may have missed a change of the voters. In a
volatile group without a trusted voter, it stops once its configuration lists it. The group commits without a
trusted voter so far, and the learner's promotion would end that.

The leader never removes the last trusted voter. The removal waits until another voter has a trusted store, or
the untrusted voters have left. A leader that wants to leave may therefore hand over to that voter, even
though the voter has asked to leave too.
"""

from mosaik.consensus.messages import Status
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.quorum import durable_voters
from mosaik.errors import StoragePoisoned
from mosaik.primitives.membership import Replica


def on_status(core: Core, sender: Replica, status: Status) -> None:
    """Record whether a peer reports that its store is untrusted after a failed sync.

    The record is kept after the peer disconnects, so that a peer that has already stopped still counts.
    """
    core.sync_failure.peers.pop(sender.peer, None)
    if status.untrusted:
        core.sync_failure.peers[sender.peer] = status.last


def require_trusted_voter(core: Core) -> None:
    """Raise `StoragePoisoned` if this replica's store is untrusted, and no voter has a trusted one.

    With this replica as a voter, no entry could be committed: a commit needs a copy that survives a power
    loss.
    """
    state, configuration = core.sync_failure, core.configuration
    # The replica may not know the current voters with a suspect tail, or before the entry that adds it.
    if not state.remedy or core.suspect or configuration.find(core.me) is None:
        return
    if configuration.durable and not core.is_voter:
        return
    if not durable_voters(configuration, {*state.peers, core.me.peer}) and not _is_behind(core):
        raise StoragePoisoned(
            "a write to this node's store failed, and the store does not declare that it survives a failed "
            f"sync. No voter has a trusted store, so a power loss could undo new commands. {state.remedy}"
        )


def _is_behind(core: Core) -> bool:
    """Return True if a connected, untrusted voter has reported a longer log, which may have other voters."""
    ends, last = core.sync_failure.peers, core.log.last_cursor
    connected = (voter for voter in core.configuration.voters if core.is_bonded(voter))
    return any(last.is_behind(ends.get(voter.peer, last)) for voter in connected)

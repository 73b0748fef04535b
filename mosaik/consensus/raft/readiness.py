"""When a replica has caught up with its leader, and when it is a voter.

Theory of operation
-------------------
A replica is ready once it has applied everything that was committed when it first heard from the leader. The
commit index in the leader's first message is not enough. A new leader does not know what earlier leaders
committed until it has committed an entry of its own term (thesis §6.4), and after a restart of all nodes it
starts at zero. So the target is the replica's first commit index that both reaches the one in the first
message and belongs to the leader's term. It also covers the ``BOOTSTRAPPED`` entry, which holds the first
machine version.

The target is fixed once per leader. Under steady writes, a moving target might never be reached.
"""

from mosaik.consensus.state.core import Core


def update_catch_up_index(core: Core) -> None:
    """Set the log index that this replica must apply to count as caught up, once that index is known."""
    if core.readiness.catch_up_index or not core.is_bootstrap_committed:
        return
    first = 0 if core.is_leader else core.follower.first_leader_commit
    index = core.commit_index
    if first is not None and index >= first and core.log.term_at(index) == core.term:
        core.readiness.catch_up_index = index


def is_committed_voter(core: Core) -> bool:
    """Return True if this replica is a voter in the newest configuration known to be committed."""
    for index, configuration in reversed(core.summary.configs):
        if index <= core.commit_index:
            return core.is_bootstrap_committed and core.me in configuration.voters
    return False

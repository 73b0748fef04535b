"""When a replica has caught up with its leader, and when it is a voter.

Theory of operation
-------------------
A replica is ready once it has applied what was committed when it met the leader. The commit index in the
leader's first message is not enough: a new leader does not know what earlier leaders committed until it has
committed an entry of its own term (thesis §6.4), and after a restart of all nodes it begins with zero. So the
target is the replica's first commit index that reaches that of the first message and is of the leader's term.

The target is fixed once for each meeting. A target that followed the commit index might never be reached
under steady writes.
"""

from __future__ import annotations

from mosaik.consensus.state.core import Core

__all__ = ["fix_target", "is_committed_voter"]


def fix_target(core: Core) -> None:
    """Sets ``core.catch_up_index`` as soon as it is known."""
    if core.catch_up_index:
        return
    met = 0 if core.is_leader else core.first_leader_commit
    if met is not None and core.commit >= met and core.log.term_at(core.commit) == core.term:
        core.catch_up_index = core.commit


def is_committed_voter(core: Core) -> bool:
    """Whether the newest configuration that is known to be committed lists this replica as a voter."""
    for index, configuration in reversed(core.summary.configs):
        if index <= core.commit:
            return core.established and core.me in configuration.voters
    return False

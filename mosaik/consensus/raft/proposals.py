"""Client commands: the leader appends them, defers them briefly, or refuses them."""

from __future__ import annotations

from mosaik.consensus.effects import Accepted, Refused
from mosaik.consensus.inputs import Submit
from mosaik.consensus.raft import leader
from mosaik.consensus.state.core import Core
from mosaik.errors import CodecError


def on_submit(core: Core, submit: Submit) -> None:
    """Append a caller's commands, if this replica is a leader that may do so now."""
    if not core.is_leader:
        core.respond(Refused(submit.token, core.leader_id, "this replica is not the leader"))
    elif core.is_fenced:
        core.respond(Refused(submit.token, None, "the cluster is being abandoned"))
    elif not core.is_bootstrap_committed or _is_term_unconfirmed(core):
        # The wait is short: either the entry commits, or leadership ends and the commands are refused.
        core.proposals.deferred.append(submit)
    elif core.transfer.target is not None:
        core.respond(Refused(submit.token, None, "a leadership transfer is in progress"))
    else:
        try:
            first = core.append(submit.kind, submit.payloads)
        except CodecError as error:
            core.respond(Refused(submit.token, core.leader_id, str(error)))
            return
        leader.on_proposal(core, is_forwarded=submit.is_forwarded)
        core.respond(Accepted(submit.token, first, core.term, len(submit.payloads)))


def _is_term_unconfirmed(core: Core) -> bool:
    """Return True if this replica is the sole voter and its term may not be durable yet.

    A sole voter becomes leader without waiting for a write. If that write fails, it leads the same term
    again, and could accept a second command at the same index and term.
    """
    return core.is_sole_voter and not leader.has_committed_in_term(core)


def retry_deferred(core: Core) -> None:
    """Submit the deferred commands again, in their original order."""
    deferred, core.proposals.deferred = core.proposals.deferred, []
    for submit in deferred:
        on_submit(core, submit)

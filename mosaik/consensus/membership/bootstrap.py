"""How a history begins, when nobody lists the members.

Theory of operation
-------------------
Pristine replicas that can see each other propose *attempts*: a set of founders and the history's first
entry, which is their configuration. Accepting an attempt is one synced write that makes the store a
founder with that entry as its log, in term 1, having voted for the proposer. A store accepts at most
one attempt in a life.

From there ordinary elections run among the founders, by a majority of entry 1. Whoever leads a log
that holds entry 1 only appends one of two things:

* ``BOOTSTRAPPED``, when *every* founder is known to have accepted. Once committed, the history lives.
* ``ABANDON``, when that takes too long. Once committed, every founder erases this life.

A founder that knows an attempt can never be founded, because its own life is past the cited one or is
bound elsewhere, says ``DEAD``; a pristine founder that is asked to give up first ends its life, and
then says so. ``DEAD`` is a proof, and whoever hears it erases this life at once. Any majority of the
founders can decide, and a crashed minority locks nothing. Why two founded histories never share a
store is argued in ``docs/explanation/membership.md``.

Who proposes, and when, is only a matter of liveness: ranks by reluctance and peer id stagger the proposals.
The proposer leads term 1, so a reluctant replica also waits out the bootstrap delay of the others.

Three rules keep a replica from bootstrapping beside a group that it should join. It goes by the largest
``bootstrap_expect`` of the nodes without a log that it has met. It waits while a neighbour has a log or may
have one. And it obeys the driver's `BootstrapGate`, which covers the peers that it has no bond with.
"""

from __future__ import annotations

from mosaik.consensus.effects import BootstrapProgress, EventKind
from mosaik.consensus.faults import rollback as acked_positions
from mosaik.consensus.inputs import BootstrapGate
from mosaik.consensus.membership import durability
from mosaik.consensus.membership import incarnation as incarnations
from mosaik.consensus.messages import (
    BootstrapReply,
    BootstrapRequest,
    BootstrapVerdict,
    Phase,
    Status,
)
from mosaik.consensus.raft import election
from mosaik.consensus.state.core import Core, Standing
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.errors import CodecError
from mosaik.primitives.entry import Corruption, EntryKind, seal, unseal
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import (
    BootstrapProposal,
    Configuration,
    GroupSettings,
    Member,
    Replica,
    Role,
    configuration_codec,
)
from mosaik.primitives.position import Cursor

__all__ = [
    "NO_FILES",
    "accept",
    "decide",
    "give_up",
    "lead",
    "on_gate",
    "on_propose",
    "on_propose_reply",
    "on_status",
    "propose_to_all",
    "tick",
    "waiting",
]

#: The payload of a ``ABANDON`` entry that gives an attempt up, instead of naming another history.
NO_FILES = b""


def tick(core: Core) -> None:
    """Proposes, when the time has come; pushes an attempt forward, when there is one."""
    if not core.able or core.lost:
        return
    if core.pristine:
        _consider(core)
    elif core.attempt is not None and not core.bootstrapped:
        _push(core)


def on_gate(core: Core, gate: BootstrapGate) -> None:
    """Takes the driver's new gate."""
    if core.gate.isolated and not gate.isolated:
        # The node that just answered may have only just started, and is about to join its groups.
        core.quiet_until = max(core.quiet_until, core.now + core.parameters.own_bootstrap_delay)
    core.gate = gate


def on_status(core: Core, sender: Replica, status: Status) -> None:
    """Remembers the ``bootstrap_expect`` of a peer without a log, until the group is bootstrapped."""
    if core.established:
        core.expectations.clear()
    elif status.phase is Phase.MEMBER:
        core.expectations.pop(sender.peer, None)
    else:
        core.expectations[sender.peer] = status.bootstrap_expect


def waiting(core: Core) -> BootstrapProgress:
    """Where a pristine replica stands."""
    statuses = (neighbour.status for neighbour in core.neighbours.values())
    may_join = any(each is None or each.phase is not Phase.UNINITIALIZED for each in statuses)
    known = (n.status for n in core.neighbours.values() if n.status is not None)
    mixed = any(not each.observer and each.volatile != core.parameters.volatile for each in known)
    return BootstrapProgress(len(_pristine_around(core)), _expected(core), may_join, mixed)


def _expected(core: Core) -> int:
    """The least number of initial voters that this replica agrees to."""
    return max([core.parameters.bootstrap_expect, *core.expectations.values()])


def _may_bootstrap(core: Core, voters: int) -> bool:
    """Whether this replica may take part in a bootstrap with this many initial voters."""
    alone = voters == 1 and core.gate.isolated
    return voters >= _expected(core) and not alone and not core.gate.closed


# -- proposing --------------------------------------------------------------------------------------


def _consider(core: Core) -> None:
    """Proposes an attempt once the conditions have held for as long as our rank asks."""
    if core.parameters.observer or core.now < core.quiet_until or _must_wait(core):
        core.eligible_since = None
        return
    candidates = _pristine_around(core)
    if not _may_bootstrap(core, len(candidates)):
        core.eligible_since = None
        return
    if core.eligible_since is None:
        core.eligible_since = core.now
    candidates.sort(key=lambda member: (member.reluctance, member.replica.peer))
    rank = [member.replica for member in candidates].index(core.me)
    wait = rank * core.parameters.election_timeout
    if candidates[0].reluctance < core.parameters.reluctance:
        wait += core.parameters.own_bootstrap_delay  # the preferred one may have started just now
    if core.now >= core.eligible_since + wait:
        _propose(core, candidates[: _initial_settings(core).max_voters])


def _initial_settings(core: Core) -> GroupSettings:
    """The proposer's own settings, with room for every voter that a peer expects."""
    max_voters = max(core.parameters.max_voters, _expected(core))
    return GroupSettings(max_voters, core.parameters.reset_on_state_loss)


def _must_wait(core: Core) -> bool:
    """Whether a neighbour belongs to a history, or to an attempt that may still become one; or may, as it has
    not said yet: its store may be on its way back. One that never says it keeps nobody waiting for ever."""
    for neighbour in core.neighbours.values():
        status = neighbour.status
        if status is None:
            if core.now < neighbour.heard + core.parameters.dead_voter_timeout:
                return True
            continue
        if status.bootstrapped or status.phase is Phase.MEMBER or status.lost:
            return True
        if status.phase is Phase.BOOTSTRAPPING:
            since = core.seen_attempts.setdefault(neighbour.cluster_id, core.now)
            if core.now < since + core.parameters.bootstrap_timeout:
                return True
    return False


def _pristine_around(core: Core) -> list[Member]:
    """This replica and every bonded one that could found with it."""
    members = [core.member(Role.VOTER)]
    for neighbour in core.neighbours.values():
        status, replica = neighbour.status, neighbour.replica
        if status is None or replica is None or status.observer or status.quarantined:
            continue
        # It is asked once in that time. One that is there and cannot write would fail every attempt.
        if core.now > neighbour.heard + 2 * core.parameters.bootstrap_timeout:
            continue
        if status.phase is Phase.UNINITIALIZED:
            members.append(
                Member(
                    replica=replica,
                    role=Role.VOTER,
                    volatile=status.volatile,
                    reluctance=max(1, status.reluctance),
                )
            )
    return durability.initial_voters(core, members)


def _propose(core: Core, founders: list[Member]) -> None:
    if core.me not in [member.replica for member in founders]:
        # The founders are the lowest ids, itself included: the proposer takes the last place.
        founders = [*founders[:-1], core.member(Role.VOTER)]
    members = tuple(sorted(founders, key=lambda member: member.replica))
    configuration = Configuration(
        members, volatile=core.parameters.volatile, settings=_initial_settings(core)
    )
    payload = configuration_codec.encode(configuration)
    entry = seal(EntryKind.CONFIG, 1, 1, core.wall_ms, payload, 0)
    nonce = core.rng.randbytes(16)
    cluster_id = BootstrapProposal.derive_cluster_id(
        core.parameters.group, entry.sealed, core.me, nonce
    )
    attempt = BootstrapProposal(configuration, core.me, nonce, entry.sealed, bytes(cluster_id))
    accept(core, attempt)
    election.stand_for_genesis(core)


def propose_to_all(core: Core, *, giving_up: bool = False) -> None:
    """Asks every founder that is not known to have accepted, or is known to live on without us.

    Whoever slept while the others gave the attempt up hears of it this way: a founder in a later life
    answers with the proof.
    """
    attempt = core.attempt
    if attempt is None:
        return
    for founder in attempt.initial_config.voters:
        neighbour = core.neighbours.get(founder.peer)
        if founder == core.me or neighbour is None:
            continue
        if founder in core.accepts and neighbour.replica in (None, founder):
            continue
        core.send(founder, BootstrapRequest(attempt, giving_up))


def _push(core: Core) -> None:
    """Asks again once a heartbeat; after the genesis timeout, asks the undecided to give up."""
    overdue = core.now >= core.attempt_since + core.parameters.bootstrap_timeout
    if core.now >= core.propose_due:
        core.propose_due = core.now + core.parameters.heartbeat_interval
        propose_to_all(core, giving_up=overdue)
    decide(core)


# -- accepting --------------------------------------------------------------------------------------


def accept(core: Core, attempt: BootstrapProposal) -> None:
    """Binds this life to an attempt: entry 1, term 1 and the vote, in one write."""
    entry = unseal(attempt.entry, expected=1)
    core.cluster_id = attempt.cluster_id
    core.attempt = attempt
    core.attempt_since = core.now
    core.propose_due = core.now + core.parameters.heartbeat_interval
    core.accepts = {core.me, attempt.proposer}
    core.term = 1
    core.voted_for = attempt.proposer
    core.log.reset(LogId())
    core.summary = LogSummary()
    core.extend([entry])
    core.mark_dirty()
    core.become_follower(None)
    core.announce()


def well_formed(core: Core, attempt: BootstrapProposal) -> bool:
    """Whether an attempt is what its history id says, and is one that this group could make."""
    try:
        entry = unseal(attempt.entry, expected=1)
        configuration = configuration_codec.decode(entry.payload)
    except (Corruption, CodecError):
        return False
    voters = configuration.voters
    named = BootstrapProposal.derive_cluster_id(
        core.parameters.group, attempt.entry, attempt.proposer, attempt.nonce
    )
    return (
        entry.kind is EntryKind.CONFIG
        and entry.term == 1
        and entry.previous == 0
        and configuration == attempt.initial_config
        and len(voters) == len(configuration.members)
        and len({voter.peer for voter in voters}) == len(voters)
        and attempt.proposer in voters
        and len(voters) <= (configuration.settings or core.settings).max_voters
        and attempt.cluster_id == named
    )


def on_propose(core: Core, sender: Replica, message: BootstrapRequest) -> None:
    """Answers whether this store accepts, or never will."""
    attempt = message.proposal
    mine = [f for f in attempt.initial_config.voters if (f.peer, f.store) == core.me[:2]]
    if not mine or not well_formed(core, attempt):
        return
    cited = mine[0].incarnation
    if attempt.cluster_id in core.abandoned:
        into = core.abandoned[attempt.cluster_id]
        core.send(sender, BootstrapReply(attempt.cluster_id, BootstrapVerdict.ABANDONED, into))
    elif core.cluster_id == attempt.cluster_id and cited == core.me.incarnation:
        # A proposal is itself the proposer's acceptance, and a founder's who passes it on.
        if sender in attempt.initial_config.voters:
            core.accepts.add(sender)
        core.send(sender, BootstrapReply(attempt.cluster_id, BootstrapVerdict.ACCEPTED))
    elif cited > core.me.incarnation:
        acked_positions.quarantine(
            core, f"this store once was in life {cited}, and now is in {core.me.incarnation}"
        )
    elif cited < core.me.incarnation or not core.pristine:
        core.send(sender, BootstrapReply(attempt.cluster_id, BootstrapVerdict.REJECTED))
    elif message.cancel:
        # The life ends, durably, before the answer leaves (`Core.send` waits for the write).
        incarnations.end_incarnation(core)
        core.send(sender, BootstrapReply(attempt.cluster_id, BootstrapVerdict.REJECTED))
    elif (
        not core.able
        or core.parameters.observer
        or not _may_bootstrap(core, len(attempt.initial_config.voters))
    ):
        core.send(sender, BootstrapReply(attempt.cluster_id, BootstrapVerdict.BUSY))
    else:
        accept(core, attempt)
        core.send(sender, BootstrapReply(attempt.cluster_id, BootstrapVerdict.ACCEPTED))


def on_propose_reply(core: Core, sender: Replica, reply: BootstrapReply) -> None:
    """A founder of our attempt answered."""
    attempt = core.attempt
    if attempt is None or reply.cluster_id != core.cluster_id or sender.peer == core.me.peer:
        return
    if reply.verdict is BootstrapVerdict.ACCEPTED:
        if sender in attempt.initial_config.voters:
            _accepted(core, attempt, sender)
    elif reply.verdict is BootstrapVerdict.REJECTED:
        give_up(core)
    elif reply.verdict is BootstrapVerdict.ABANDONED and not core.bootstrapped:
        incarnations.end_incarnation(core, reply.successor)


def _accepted(core: Core, attempt: BootstrapProposal, founder: Replica) -> None:
    core.accepts.add(founder)
    core.raise_floor(founder, Cursor(1, 0))
    if core.standing is Standing.CANDIDATE and core.term == 1 and attempt.proposer == core.me:
        election.count_vote(core, founder, True)
    decide(core)


def give_up(core: Core) -> None:
    """A founder proved that the attempt can never be founded: this life of ours is over."""
    if core.bootstrapped:
        core.report(EventKind.BUG, "a founded history was declared dead")
        return
    incarnations.end_incarnation(core)


# -- deciding ---------------------------------------------------------------------------------------


def lead(core: Core) -> None:
    """Takes office over a log that holds entry 1 only."""
    propose_to_all(core)
    decide(core)


def decide(core: Core) -> None:
    """At the leader of an attempt: founds it, or gives it up, as soon as either is right."""
    attempt = core.attempt
    if attempt is None or not core.is_leader or core.log.last_index != 1:
        return
    if core.accepts.issuperset(attempt.initial_config.voters):
        core.append(EntryKind.BOOTSTRAPPED, [b""])
    elif core.now >= max(core.attempt_since, core.led_since) + core.parameters.bootstrap_timeout:
        core.append(EntryKind.ABANDON, [NO_FILES])

"""Succession: which learner may take the vote of a disconnected voter before ``dead_voter_timeout``.

Theory of operation
-------------------
A node that restarts without its identity is a new peer, and nothing proves that the old one is gone. If the
old one kept its vote for the whole timeout, a rolling restart would cost the quorum. So the leader guesses:

* A volatile voter cannot return from a restart, so any learner may succeed it.
* A durable voter usually returns. Only a learner that has taken over its address may succeed it.

A guess only shortens a wait. `reconfigure` makes the same changes, with the same checks, as after a goodbye,
and a voter that was only cut off joins again. Addresses are not in the log. A leader that has never had a
bond with the voter does not know them, and waits for the timeout.

A learner applies the leader's rules to its own bonds to tell whether it `awaits_vote`. That needs no message,
so it works under a leader of any release.
"""

from msgspec.structs import replace

from mosaik.consensus.inputs import Bonded
from mosaik.consensus.membership import durability, zones
from mosaik.consensus.raft import readiness
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Member, Role


def on_bonded(core: Core, bond: Bonded) -> None:
    """Record a peer's addresses, and forget those of peers that are neither bonded nor members."""
    known = core.succession.addresses | {bond.peer: frozenset(bond.addresses)}
    core.succession.addresses = {
        peer: addresses
        for peer, addresses in known.items()
        if peer in core.peers or core.configuration.of_peer(peer)
    }


def absent_voters(core: Core) -> list[Member]:
    """At the leader, return the voters that have no bond and were silent for an election timeout."""
    since = core.now - core.parameters.election_timeout
    return [
        voter
        for voter in zones.voters_of(core)
        if voter.replica != core.me
        and not core.is_bonded(voter.replica)
        and core.leader.progress[voter.replica].last_heard < since
    ]


def successor_of(core: Core, voter: Member, learners: list[Member]) -> Member | None:
    """Return the best of these learners that may succeed an absent voter, and would then be promoted."""
    candidates = [each for each in learners if voter.volatile or _has_address_of(core, each, voter)]
    others = [each for each in zones.voters_of(core) if each != voter]
    return zones.next_voter(core, others, candidates)


def has_taken_over_address(core: Core, learner: Member) -> bool:
    """Return True if the learner has the address of a disconnected durable voter."""
    durable = [each for each in zones.voters_of(core) if not each.volatile]
    return any(_has_address_of(core, learner, voter) for voter in durable)


def _has_address_of(core: Core, learner: Member, voter: Member) -> bool:
    """Return True if the learner is the only bonded peer that announces one of the voter's addresses.

    An address that several announce, such as that of Docker's bridge on each host, identifies none of them.
    """
    known = core.succession.addresses
    return any(
        [peer for peer in core.peers if address in known.get(peer, ())] == [learner.replica.peer]
        for address in known.get(voter.replica.peer, ())
    )


def awaits_vote(core: Core) -> bool:
    """Return True if the leader will promote this replica, now or once it has removed the dead voters."""
    if readiness.is_committed_voter(core) or core.leader_id is None:
        return False
    if core.is_voter:
        return True  # The promotion is not committed yet.
    configuration = core.configuration
    # A replica can catch up before it has the entry that adds it.
    newest = replace(core.as_member(Role.LEARNER), joined=core.log.last_index + 1)
    me = configuration.find(core.me) or newest
    live = [each for each in configuration.members if core.is_reachable(each.replica)]
    eligible = [
        each
        for each in (*live, me)
        if not each.observer and durability.can_vote(configuration, each)
    ]
    return me in zones.promotions(core, eligible)

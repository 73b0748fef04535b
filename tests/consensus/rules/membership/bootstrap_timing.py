"""When a replica proposes a cluster, repeats its proposal and gives it up."""

from dataclasses import replace

from msgspec import structs

from mosaik.consensus import BootstrapGate, EventKind, Received
from mosaik.consensus.membership import bootstrap
from mosaik.consensus.messages import (
    BootstrapReply,
    BootstrapRequest,
    BootstrapVerdict,
    Envelope,
    Phase,
    Target,
)
from mosaik.consensus.state.core import Core
from tests.consensus.rules.helpers import (
    consensus_of,
    core_of,
    do,
    feed,
    group,
    in_flight,
    inject,
    status,
    voters,
)
from tests.consensus.rules.membership.bootstrap_proposal import two_uninitialized
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, returns, skips, wraps
from tests.simulation.core import Property

__all__: list[str] = []


def proposed(*numbers: int, ignored: frozenset[Property] = frozenset()) -> Transcript:
    """Return nodes of which n1 has just stored a proposal, after a long wait. Nothing is delivered yet."""
    transcript = Transcript(ignored)
    do(transcript, f"node {' '.join(map(str, numbers))} expect={len(numbers)}")
    for number in numbers:
        feed(transcript, number, BootstrapGate(closed=True))
    do(transcript, "bond all", "run 10")
    for number in reversed(numbers):
        feed(transcript, number, BootstrapGate())
    assert in_flight(transcript, 1, 2, BootstrapRequest)
    return transcript


def keeping(name: str):
    """Return a wrapper after which a field of the bootstrap's state has its earlier value, if it had one."""

    def wrap(function):
        def wrapper(core, *arguments):
            before = getattr(core.bootstrap, name)
            function(core, *arguments)
            if before is not None:
                setattr(core.bootstrap, name, before)

        return wrapper

    return wrap


@rule(
    "a replica whose store is not intact proposes no cluster",
    bug("it does", returns(Core.is_store_intact, True)),
)
def replica_with_doubtful_store_proposes_nothing() -> None:
    transcript = Transcript()
    do(transcript, "node 1")
    core = core_of(transcript, 1)
    core.quarantine("this store was rolled back")
    core.now += 5
    bootstrap.tick(core)
    assert core.is_uninitialized


@rule(
    "a replica waits for its turn again after its bootstrap was held up",
    bug("the earlier wait counts", wraps(bootstrap._propose_if_due, keeping("eligible_since"))),
)
def turn_to_propose_starts_over() -> None:
    for obstacle, seconds in (BootstrapGate(closed=True), 2), (BootstrapGate(listed=(None,)), 0):
        transcript = Transcript()
        do(transcript, "node 1 2 expect=2")
        feed(transcript, 1, BootstrapGate(closed=True))
        do(transcript, "bond all", "run 1.3")
        feed(transcript, 2, obstacle)
        do(transcript, f"run {seconds}")
        feed(transcript, 2, BootstrapGate())
        do(transcript, "run 0.9")
        assert core_of(transcript, 2).is_uninitialized
        do(transcript, "run 0.7")
        assert not core_of(transcript, 2).is_uninitialized


@rule(
    "the proposer is an initial voter, even if it ranks beyond `max_voters`",
    bug("it proposes nothing", skips(bootstrap._propose)),
)
def proposer_beyond_max_voters_votes() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=1)
    do(transcript, "node 1 2")
    feed(transcript, 1, BootstrapGate(closed=True))
    do(transcript, "bond all", "run 3")
    assert (voters(transcript, 1), voters(transcript, 2)) == ([2], [2])


def expected_after(transcript: Transcript, **changes) -> int:
    """Give n1 a status of n2, and return how many nodes n1 then waits for."""
    inject(transcript, 2, 1, structs.replace(status(bootstrapped=False), **changes))
    return bootstrap.progress(core_of(transcript, 1)).expected


@rule(
    "a peer's `bootstrap_expect` no longer counts once that peer, or this replica, has a cluster",
    bug("it never counts", skips(bootstrap.on_status)),
)
def bootstrap_expect_of_peer_is_forgotten() -> None:
    transcript, _ = two_uninitialized()
    assert expected_after(transcript, phase=Phase.UNINITIALIZED, bootstrap_expect=3) == 3
    assert expected_after(transcript, phase=Phase.MEMBER) == 2

    # A volatile replica bootstraps again after the loss of its cluster.
    transcript = Transcript()
    do(transcript, "node 1 volatile", "node 3 volatile expect=2", "bond all", "deliver", "crash 3")
    do(transcript, "node 2 volatile expect=1", "bond 1 2", "run 2")
    assert voters(transcript, 1) == [1, 2]
    assert expected_after(transcript, phase=Phase.MEMBER) == 1


@rule(
    "a proposal is sent to a voter as soon as that connects, and needs no timer to succeed",
    bug("it waits for a heartbeat", skips(bootstrap.on_new_replica)),
)
def proposal_succeeds_without_a_timer() -> None:
    transcript = proposed(1, 2, 3)
    do(transcript, "drop 1>3", "unbond 1 3", "deliver")
    assert not core_of(transcript, 1).is_bootstrapped
    do(transcript, "bond 1 3", "deliver")
    assert core_of(transcript, 1).is_bootstrap_committed


@rule(
    "the time for a proposal counts from its acceptance",
    bug("it counts from the start", wraps(bootstrap.accept, keeping("accepted_at"))),
)
def late_proposal_is_repeated_before_it_is_cancelled() -> None:
    transcript = proposed(1, 2)
    do(transcript, "drop all", "tick 0.3")
    assert [each.cancel for each in in_flight(transcript, 1, 2, BootstrapRequest)] == [False]


@rule(
    "a proposal whose entry is corrupt is ignored",
    bug("it is examined", returns(bootstrap.is_well_formed, True)),
)
def corrupt_proposal_is_ignored() -> None:
    transcript, draft = two_uninitialized()
    core = core_of(transcript, 1)
    proposal = structs.replace(draft.proposal(core), entry=b"corrupt")
    assert bootstrap.is_well_formed(core, proposal) is False


@rule(
    "a replica leaves its proposal when a voter replies that it was abandoned",
    bug("the reply is ignored", returns(bootstrap.on_bootstrap_reply, False)),
)
def abandoned_proposal_is_left() -> None:
    transcript = proposed(1, 2, ignored=frozenset({Property.SAFE_INCARNATION_END}))
    core = core_of(transcript, 1)
    inject(transcript, 2, 1, BootstrapReply(core.cluster_id, BootstrapVerdict.ABANDONED, b""))
    assert core.me.incarnation == 1


@rule(
    "the rejection of a bootstrapped cluster's proposal is reported as a bug, and changes nothing",
    bug("it is not reported", skips(bootstrap._on_rejected)),
)
def rejection_after_bootstrap_is_reported() -> None:
    transcript = group(1, 2)
    core, sender = core_of(transcript, 1), core_of(transcript, 2).me
    reply = BootstrapReply(core.cluster_id, BootstrapVerdict.REJECTED, b"")
    envelope = Envelope(core.cluster_id, sender, Target(core.me.store, 0), reply)
    effects = consensus_of(transcript, 1).step([Received(envelope)], transcript.now, 0)
    assert EventKind.BUG in [each.kind for each in effects.events]
    assert core.is_leader


@rule(
    "only a volatile cluster records an origin of its fencing tokens",
    bug("none does", returns(bootstrap._token_origin, 0)),
    bug("each does", returns(bootstrap._token_origin, 1000)),
)
def only_volatile_cluster_records_token_origin() -> None:
    for options in "", "volatile":
        origin = core_of(group(1, more=options), 1).configuration.settings.token_origin
        assert bool(origin) == bool(options)

"""When a bootstrap proposal succeeds, and when it is abandoned."""

from mosaik.consensus.membership import (
    bootstrap,
    incarnation,
    merge,
)
from mosaik.consensus.messages import BootstrapReply, BootstrapVerdict
from mosaik.consensus.state.roles import RaftRole
from mosaik.primitives.entry import EntryKind
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, group, inject, kinds
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips
from tests.simulation.core import Property

__all__ = ["proposal_without_third_voter"]


def proposal_without_third_voter(ignored: frozenset[Property] = frozenset()) -> Transcript:
    """n1 leads a proposal for three voters, which n3 has not accepted."""
    transcript = Transcript(ignored)
    do(transcript, "node 1 2 3 expect=3", "bond all", "deliver", "cut 3/1,2", "tick 0.6")
    do(transcript, "deliver")
    core = core_of(transcript, 1)
    assert core.is_leader
    assert core.bootstrap_proposal is not None
    assert len(core.bootstrap_proposal.initial_config.voters) == 3
    return transcript


@rule(
    "a bootstrap needs every initial voter, because one that has not accepted may bootstrap another "
    "cluster",
    bug(
        "a majority is enough",
        replaces(
            bootstrap._have_all_accepted,
            lambda core, proposal: (
                2 * len(core.bootstrap.acceptors) > len(proposal.initial_config.voters)
            ),
        ),
    ),
)
def bootstrap_needs_all_initial_voters() -> None:
    transcript = proposal_without_third_voter()
    assert kinds(core_of(transcript, 1)) == [EntryKind.CONFIG]
    assert kinds(core_of(transcript, 2)) == [EntryKind.CONFIG]
    do(transcript, "heal", "run 1")
    assert core_of(transcript, 1).is_bootstrap_committed


@rule(
    "a replica leaves a proposal only when ABANDON is committed, because another leader may still "
    "complete it",
    bug(
        "a durable entry is enough",
        replaces(merge._is_committed_and_stable, lambda core, index: index <= core.log.stable),
    ),
)
def proposal_is_left_only_after_abandon_commits() -> None:
    transcript = proposal_without_third_voter()
    first, second = core_of(transcript, 1), core_of(transcript, 2)
    for _ in range(40):
        do(transcript, "tick 0.1", "deliver persist=1 persist=2", "deliver 1>2 persist=2")
        if second.is_abandoning:
            break
        do(transcript, "deliver 2>1 persist=1")
    assert first.is_abandoning
    assert second.is_abandoning
    assert first.log.stable == second.log.stable == 2
    assert (first.me.incarnation, second.me.incarnation) == (0, 0)
    assert first.cluster_id == second.cluster_id != b""
    do(transcript, "deliver", "run 0.3")
    assert (first.me.incarnation, second.me.incarnation) == (1, 1)


@rule(
    "a REJECTED reply does not end a bootstrapped cluster",
    bug(
        "the reply is believed",
        replaces(bootstrap._on_rejected, lambda core: incarnation.end_incarnation(core)),
    ),
)
def bootstrapped_cluster_ignores_rejection() -> None:
    # Such a reply indicates a bug, and is reported as one.
    transcript = group(1, 2, 3, ignored=frozenset({Property.NO_BUG_REPORTED}))
    core = core_of(transcript, 2)
    inject(transcript, 3, 2, BootstrapReply(core.cluster_id, BootstrapVerdict.REJECTED))
    assert (core.me.incarnation, core.is_bootstrapped) == (0, True)


@rule(
    "an ABANDONED reply does not end a bootstrapped cluster",
    bug(
        "the reply is believed",
        edits(bootstrap.on_bootstrap_reply, " and not core.is_bootstrapped", ""),
    ),
)
def bootstrapped_cluster_ignores_abandoned_reply() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 2)
    inject(transcript, 3, 2, BootstrapReply(core.cluster_id, BootstrapVerdict.ABANDONED))
    assert (core.me.incarnation, core.is_bootstrapped) == (0, True)


@rule(
    "only the acceptance of an initial voter counts",
    bug(
        "any replica's acceptance counts",
        edits(
            bootstrap.on_bootstrap_reply, "if sender in proposal.initial_config.voters:", "if True:"
        ),
        replaces(
            bootstrap._have_all_accepted,
            lambda core, proposal: (
                len(core.bootstrap.acceptors) >= len(proposal.initial_config.voters)
            ),
        ),
    ),
)
def only_initial_voters_accept() -> None:
    transcript = proposal_without_third_voter()
    core = core_of(transcript, 1)
    do(transcript, "node 9", "bond 1 9", "drop all")
    inject(transcript, 9, 1, BootstrapReply(core.cluster_id, BootstrapVerdict.ACCEPTED))
    assert core_of(transcript, 9).me not in core.bootstrap.acceptors
    assert kinds(core) == [EntryKind.CONFIG]


@rule(
    "only the verdict ACCEPTED counts as an acceptance",
    bug(
        "every verdict counts",
        edits(bootstrap.on_bootstrap_reply, "reply.verdict is BootstrapVerdict.ACCEPTED", "True"),
    ),
)
def busy_is_not_acceptance() -> None:
    transcript = proposal_without_third_voter()
    core = core_of(transcript, 1)
    inject(transcript, 3, 1, BootstrapReply(core.cluster_id, BootstrapVerdict.BUSY))
    assert core_of(transcript, 3).me not in core.bootstrap.acceptors
    assert kinds(core) == [EntryKind.CONFIG]


@rule(
    "a replica leaves its proposal as soon as it is rejected, and ignores verdicts on other proposals",
    bug("the rejection is ignored", skips(bootstrap._on_rejected)),
    bug(
        "verdicts on any proposal apply",
        edits(bootstrap.on_bootstrap_reply, "or reply.cluster_id != core.cluster_id", ""),
    ),
)
def rejected_proposal_is_left_at_once() -> None:
    # The simulator would object that no initial voter has durably rejected the proposal.
    transcript = proposal_without_third_voter(frozenset({Property.SAFE_INCARNATION_END}))
    core = core_of(transcript, 1)
    inject(transcript, 3, 1, BootstrapReply(bytes(32), BootstrapVerdict.REJECTED))
    inject(transcript, 3, 1, BootstrapReply(bytes(32), BootstrapVerdict.ABANDONED))
    inject(transcript, 3, 1, BootstrapReply(bytes(32), BootstrapVerdict.ACCEPTED))
    assert core.me.incarnation == 0
    assert kinds(core) == [EntryKind.CONFIG]
    inject(transcript, 3, 1, BootstrapReply(core.cluster_id, BootstrapVerdict.REJECTED))
    assert (core.me.incarnation, core.cluster_id) == (1, b"")


@rule(
    "an acceptance counts as a vote only in term 1",
    bug(
        "it counts in every term",
        replaces(
            bootstrap._is_first_candidate, lambda core, proposal: proposal.proposer == core.me
        ),
    ),
)
def acceptance_is_vote_only_in_term_1() -> None:
    transcript = proposal_without_third_voter()
    do(transcript, "cut 1/2", "run 1.5", "heal", "cut 3/1,2", "drop all")
    core = core_of(transcript, 1)
    assert not core.is_leader
    do(transcript, "campaign 1", "deliver 1>2 persist=2 2>1 persist=1")
    assert (core.role, core.term) == (RaftRole.CANDIDATE, 2)
    inject(transcript, 2, 1, BootstrapReply(core.cluster_id, BootstrapVerdict.ACCEPTED))
    assert core.role is RaftRole.CANDIDATE


@rule(
    "a replica does not bootstrap while a peer has sent no status, because that peer may have a log",
    bug("silent peers are ignored", returns(bootstrap._is_status_awaited, False)),
)
def silent_peer_delays_bootstrap() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "node 4 expect=1", "bond all", "drop all")
    do(transcript, *["tick 0.5", "drop all"] * 6)
    assert core_of(transcript, 4).is_uninitialized
    do(transcript, "unbond 1 4", "unbond 2 4", "unbond 3 4", "bond all", "run 3")
    assert core_of(transcript, 4).cluster_id == core_of(transcript, 1).cluster_id


@rule(
    "a peer that cannot write, and so sends no status, delays the bootstrap only for a limited time",
    bug("the wait never ends", returns(bootstrap._is_status_awaited, True)),
)
def silent_peer_delays_bootstrap_for_limited_time() -> None:
    transcript = Transcript()
    do(transcript, "node 3 expect=1", "tick 3", "node 1 2", "bond all")
    bootstrap_without_third_node(transcript)


@rule(
    "a peer that has stopped replying is not named in further proposals",
    bug("every proposal names it and fails", returns(bootstrap._is_status_stale, False)),
)
def peer_with_stale_status_is_not_proposed() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=2", "bond all", "deliver 3>1 3>2")
    bootstrap_without_third_node(transcript)


def bootstrap_without_third_node(transcript: Transcript) -> None:
    """Run until n1 and n2 have bootstrapped, while no write of n3 completes."""
    for _ in range(120):
        do(transcript, "tick 0.25", *["deliver 1>2 2>1 1>3 2>3 3>1 3>2 persist=1 persist=2"] * 3)
    assert core_of(transcript, 1).is_bootstrapped
    assert core_of(transcript, 2).is_bootstrapped

"""What makes a bootstrap proposal valid, and which replicas make and accept one."""

from collections.abc import Callable
from dataclasses import dataclass, replace

import msgspec

from mosaik.consensus import step
from mosaik.consensus.membership import (
    bootstrap,
)
from mosaik.consensus.messages import BootstrapReply, BootstrapRequest, BootstrapVerdict, Phase
from mosaik.consensus.state.core import Core
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.membership import (
    BootstrapProposal,
    Configuration,
    Member,
    Replica,
    Role,
    configuration_codec,
)
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, inject, status
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, returns
from tests.simulation.core import Property

__all__ = ["two_uninitialized"]


# -- valid proposals ---------------------------------------------------------------------------------


@dataclass(frozen=True)
class Draft:
    """The contents of a proposal. All fields are valid unless a scenario changes them."""

    members: tuple[Member, ...]
    proposer: Replica
    kind: EntryKind = EntryKind.CONFIG
    term: int = 1
    previous: int = 0
    declared: Configuration | None = None
    group: bytes | None = None

    def proposal(self, core: Core) -> BootstrapProposal:
        configuration = Configuration(self.members)
        payload = configuration_codec.encode(configuration)
        entry = seal(self.kind, 1, self.term, 0, payload, self.previous).sealed
        named = core.parameters.group if self.group is None else self.group
        cluster_id = BootstrapProposal.derive_cluster_id(named, entry, self.proposer, b"n" * 16)
        return BootstrapProposal(
            self.declared or configuration, self.proposer, b"n" * 16, entry, bytes(cluster_id)
        )


def two_uninitialized(ignored: frozenset[Property] = frozenset()) -> tuple[Transcript, Draft]:
    """Return two bonded, uninitialized nodes and a proposal that n2 could make."""
    transcript = Transcript(ignored)
    transcript.scenario = replace(transcript.scenario, max_voters=3)
    do(transcript, "node 1 2 expect=2", "bond all", "drop all")
    initial_voters = tuple(core_of(transcript, n).as_member(Role.VOTER) for n in (1, 2))
    return transcript, Draft(initial_voters, initial_voters[1].replica)


def foreign_member(number: int, role: Role = Role.VOTER) -> Member:
    return Member(Replica(bytes([number]) * 32, bytes([number]) * 16, 0), role)


def another_store(member: Member) -> Member:
    return Member(Replica(member.replica.peer, b"another store id", 0), Role.VOTER)


def with_incarnation(replica: Replica, incarnation: int) -> Replica:
    return Replica(replica.peer, replica.store, incarnation)


def with_wrong_kind(draft: Draft) -> Draft:
    return replace(draft, kind=EntryKind.COMMAND)


def with_wrong_term(draft: Draft) -> Draft:
    return replace(draft, term=2)


def with_predecessor(draft: Draft) -> Draft:
    return replace(draft, previous=7)


def with_mismatched_voters(draft: Draft) -> Draft:
    return replace(draft, declared=Configuration((*draft.members, foreign_member(8))))


def with_learner(draft: Draft) -> Draft:
    return replace(draft, members=(*draft.members, foreign_member(8, Role.LEARNER)))


def with_two_stores_of_one_peer(draft: Draft) -> Draft:
    return replace(draft, members=(*draft.members, another_store(draft.members[1])))


def with_non_voter_as_proposer(draft: Draft) -> Draft:
    return replace(draft, proposer=foreign_member(8).replica)


def with_too_few_voters(draft: Draft) -> Draft:
    return replace(draft, members=draft.members[:1], proposer=draft.members[0].replica)


def with_too_many_voters(draft: Draft) -> Draft:
    return replace(draft, members=(*draft.members, foreign_member(8), foreign_member(9)))


def with_wrong_group(draft: Draft) -> Draft:
    return replace(draft, group=b"another group" + bytes(19))


#: Each flaw, the rule that it breaks, and the clause of `bootstrap.is_well_formed` that checks the rule.
FLAWS: list[tuple[Callable[[Draft], Draft], str, str]] = [
    (with_wrong_kind, "entry 1 is a configuration", "entry.kind is EntryKind.CONFIG"),
    (with_wrong_term, "entry 1 is of term 1, in which acceptance is a vote", "entry.term == 1"),
    (with_predecessor, "no entry precedes entry 1", "entry.previous == 0"),
    (
        with_mismatched_voters,
        "the voters that must accept are exactly those in entry 1",
        "configuration == proposal.initial_config",
    ),
    (with_learner, "every initial member is a voter", "len(voters) == len(configuration.members)"),
    (
        with_two_stores_of_one_peer,
        "a peer has only one vote",
        "len({voter.peer for voter in voters}) == len(voters)",
    ),
    (
        with_non_voter_as_proposer,
        "the proposer is a voter, because acceptance is a vote for it",
        "proposal.proposer in voters",
    ),
    (
        with_too_many_voters,
        "there are at most `max_voters` initial voters",
        "len(voters) <= (configuration.settings or core.settings).max_voters",
    ),
    (
        with_wrong_group,
        "the cluster id is derived from the group, entry 1 and the proposer",
        "proposal.cluster_id == derived_id",
    ),
]


def _register(flaw: Callable[[Draft], Draft], sentence: str, clause: str) -> None:
    def scenario() -> None:
        transcript, draft = two_uninitialized()
        core = core_of(transcript, 1)
        assert bootstrap.is_well_formed(core, draft.proposal(core))
        assert not bootstrap.is_well_formed(core, flaw(draft).proposal(core))

    scenario.__name__ = f"proposal_{flaw.__name__}_is_malformed"
    rule(sentence, bug("it is accepted", edits(bootstrap.is_well_formed, clause, "True")))(scenario)


for _flaw in FLAWS:
    _register(*_flaw)


@rule(
    "a malformed proposal is neither accepted nor answered",
    bug("proposals are not validated", returns(bootstrap.is_well_formed, True)),
)
def malformed_proposal_is_ignored() -> None:
    for flaw in (with_wrong_group, with_too_many_voters):
        transcript, draft = two_uninitialized()
        core = core_of(transcript, 1)
        assert not inject(transcript, 2, 1, BootstrapRequest(flaw(draft).proposal(core)))
        assert core.is_uninitialized
        proposal = draft.proposal(core)
        answers = inject(transcript, 2, 1, BootstrapRequest(proposal))
        assert BootstrapReply(proposal.cluster_id, BootstrapVerdict.ACCEPTED) in answers
        assert core.cluster_id == proposal.cluster_id


@rule(
    "a replica accepts no fewer initial voters than `bootstrap_expect`, so that any two proposals overlap",
    bug("it accepts", returns(bootstrap._can_bootstrap, True)),
)
def replica_is_busy_for_too_few_initial_voters() -> None:
    transcript, draft = two_uninitialized()
    core = core_of(transcript, 1)
    proposal = with_too_few_voters(draft).proposal(core)
    answers = inject(transcript, 2, 1, BootstrapRequest(proposal))
    assert BootstrapReply(proposal.cluster_id, BootstrapVerdict.BUSY) in answers
    assert core.is_uninitialized


@rule(
    "a replica rejects a proposal that names an earlier incarnation of its store",
    bug(
        "it replies only with its status",
        edits(step._receive, "if isinstance(body, messages.BootstrapRequest):", "if False:"),
    ),
    bug(
        "it accepts",
        edits(bootstrap.on_bootstrap_request, "named.incarnation < core.me.incarnation or ", ""),
    ),
)
def proposal_for_earlier_incarnation_is_rejected() -> None:
    transcript, draft = two_uninitialized()
    core = core_of(transcript, 1)
    proposal = draft.proposal(core)
    cancel = BootstrapRequest(proposal, cancel=True)
    # The simulator must know the proposal, as if n2 had accepted it.
    transcript.ledger.cluster(proposal.cluster_id).proposal = proposal
    inject(transcript, 2, 1, cancel)
    assert core.me.incarnation == 1
    answers = inject(transcript, 2, 1, BootstrapRequest(proposal), incarnation=0)
    assert BootstrapReply(proposal.cluster_id, BootstrapVerdict.REJECTED) in answers
    assert core.is_uninitialized


@rule(
    "a replica quarantines itself if a proposal names a later incarnation of its store",
    bug(
        "it accepts",
        edits(bootstrap.on_bootstrap_request, "named.incarnation > core.me.incarnation", "False"),
    ),
)
def proposal_for_later_incarnation_reveals_rollback() -> None:
    transcript, draft = two_uninitialized()
    core = core_of(transcript, 1)
    mine, other = draft.members
    later = Member(with_incarnation(mine.replica, 3), Role.VOTER)
    inject(
        transcript,
        2,
        1,
        BootstrapRequest(replace(draft, members=(later, other)).proposal(core)),
    )
    assert core.quarantined
    assert core.is_uninitialized


@rule(
    "an incarnation accepts at most one proposal",
    bug(
        "it accepts a second one",
        edits(bootstrap.on_bootstrap_request, " or not core.is_uninitialized", ""),
    ),
)
def incarnation_accepts_one_proposal() -> None:
    transcript, draft = two_uninitialized()
    core = core_of(transcript, 1)
    first = draft.proposal(core)
    second = replace(draft, proposer=draft.members[0].replica).proposal(core)
    for proposal in (first, second):
        transcript.ledger.cluster(proposal.cluster_id).proposal = proposal
    inject(transcript, 2, 1, BootstrapRequest(first))
    answers = inject(transcript, 2, 1, BootstrapRequest(second))
    assert BootstrapReply(second.cluster_id, BootstrapVerdict.REJECTED) in answers
    assert core.cluster_id == first.cluster_id


# -- accepting and proposing -------------------------------------------------------------------------


@rule(
    "an observer never becomes an initial voter, even if a proposal names it",
    bug("it accepts", edits(bootstrap.on_bootstrap_request, "or core.parameters.observer", "")),
)
def observer_does_not_accept() -> None:
    transcript = Transcript()
    do(transcript, "node 1 observer expect=2", "node 2", "bond all", "drop all")
    core = core_of(transcript, 1)
    initial_voters = tuple(Member(core_of(transcript, n).me, Role.VOTER) for n in (1, 2))
    proposal = Draft(initial_voters, initial_voters[1].replica).proposal(core)
    answers = inject(transcript, 2, 1, BootstrapRequest(proposal))
    assert BootstrapReply(proposal.cluster_id, BootstrapVerdict.BUSY) in answers
    assert core.is_uninitialized


@rule(
    "an observer makes no proposal",
    bug("it proposes", edits(bootstrap._propose_if_due, "core.parameters.observer or ", "")),
)
def observer_does_not_propose() -> None:
    transcript = Transcript()
    do(transcript, "node 1 observer expect=1", "run 5")
    assert core_of(transcript, 1).is_uninitialized


@rule(
    "an observer does not count as a possible initial voter",
    bug("it is named in a proposal", edits(bootstrap._candidates, " or status.observer", "")),
)
def observer_is_not_proposed_as_voter() -> None:
    transcript = Transcript()
    do(transcript, "node 1 expect=2", "node 2 observer", "bond all", "run 5")
    assert core_of(transcript, 1).is_uninitialized


@rule(
    "a replica makes no proposal while a peer belongs to a cluster or is bootstrapping one",
    bug("peers are ignored", returns(bootstrap._may_cluster_exist, False)),
    bug(
        "only committed bootstraps are considered",
        edits(bootstrap._may_cluster_exist, "status.phase is Phase.MEMBER or ", ""),
    ),
    bug(
        "proposals in progress are ignored",
        edits(bootstrap._may_cluster_exist, "status.phase is Phase.BOOTSTRAPPING", "False"),
    ),
)
def no_proposal_while_peer_has_cluster() -> None:
    for seen in (
        status(has_client=True),
        status(phase=Phase.MEMBER, bootstrapped=False),
        status(phase=Phase.BOOTSTRAPPING, bootstrapped=False),
    ):
        transcript = Transcript()
        do(transcript, "node 1 2 expect=1", "bond all", "drop all")
        core = core_of(transcript, 1)
        # Mark a bootstrapped cluster as lost, so that n1 does not join it.
        inject(
            transcript,
            2,
            1,
            msgspec.structs.replace(seen, lost=seen.bootstrapped),
            cluster_id=b"h" * 32,
        )
        do(transcript, "tick 1.5")
        assert core.is_uninitialized

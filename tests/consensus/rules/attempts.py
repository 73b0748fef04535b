"""What an attempt to found a history has to be, who proposes it, and who accepts it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

import msgspec

from mosaik.consensus import step
from mosaik.consensus.membership import bootstrap as genesis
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
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, status, tell
from tests.consensus.simulation import Property
from tests.consensus.transcript import Transcript

__all__ = ["two_pristine"]


# -- what an attempt has to be ----------------------------------------------------------------------


@dataclass(frozen=True)
class Draft:
    """What somebody proposes; each field is right unless a scene says otherwise."""

    members: tuple[Member, ...]
    proposer: Replica
    kind: EntryKind = EntryKind.CONFIG
    term: int = 1
    previous: int = 0
    cited: Configuration | None = None
    group: bytes | None = None

    def attempt(self, core: Core) -> BootstrapProposal:
        configuration = Configuration(self.members)
        payload = configuration_codec.encode(configuration)
        entry = seal(self.kind, 1, self.term, 0, payload, self.previous).sealed
        named = core.parameters.group if self.group is None else self.group
        cluster_id = BootstrapProposal.derive_cluster_id(named, entry, self.proposer, b"n" * 16)
        return BootstrapProposal(
            self.cited or configuration, self.proposer, b"n" * 16, entry, bytes(cluster_id)
        )


def two_pristine(ignored: frozenset[Property] = frozenset()) -> tuple[Transcript, Draft]:
    """n1 and n2 see each other, and what n2 might propose."""
    transcript = Transcript(ignored)
    transcript.scenario = replace(transcript.scenario, max_voters=3)
    do(transcript, "node 1 2 expect=2", "bond all", "drop all")
    founders = tuple(core_of(transcript, n).member(Role.VOTER) for n in (1, 2))
    return transcript, Draft(founders, founders[1].replica)


def stranger(number: int, role: Role = Role.VOTER) -> Member:
    return Member(Replica(bytes([number]) * 32, bytes([number]) * 16, 0), role)


def another_store(member: Member) -> Member:
    return Member(Replica(member.replica.peer, b"another store id", 0), Role.VOTER)


def replace_life(replica: Replica, incarnation: int) -> Replica:
    return Replica(replica.peer, replica.store, incarnation)


def of_another_kind(draft: Draft) -> Draft:
    return replace(draft, kind=EntryKind.COMMAND)


def of_another_term(draft: Draft) -> Draft:
    return replace(draft, term=2)


def after_something(draft: Draft) -> Draft:
    return replace(draft, previous=7)


def with_other_founders_than_it_says(draft: Draft) -> Draft:
    return replace(draft, cited=Configuration((*draft.members, stranger(8))))


def with_a_learner(draft: Draft) -> Draft:
    return replace(draft, members=(*draft.members, stranger(8, Role.LEARNER)))


def with_two_stores_of_one_peer(draft: Draft) -> Draft:
    return replace(draft, members=(*draft.members, another_store(draft.members[1])))


def by_one_who_is_no_founder(draft: Draft) -> Draft:
    return replace(draft, proposer=stranger(8).replica)


def by_too_few(draft: Draft) -> Draft:
    return replace(draft, members=draft.members[:1], proposer=draft.members[0].replica)


def by_too_many(draft: Draft) -> Draft:
    return replace(draft, members=(*draft.members, stranger(8), stranger(9)))


def of_another_group(draft: Draft) -> Draft:
    return replace(draft, group=b"another group" + bytes(19))


#: What is wrong with an attempt, why that matters, and the part of `genesis.well_formed` that says so.
FLAWS: list[tuple[Callable[[Draft], Draft], str, str]] = [
    (
        of_another_kind,
        "entry 1 is the configuration of the founders",
        "entry.kind is EntryKind.CONFIG",
    ),
    (of_another_term, "entry 1 is of term 1, in which accepting it is the vote", "entry.term == 1"),
    (after_something, "nothing stands before entry 1", "entry.previous == 0"),
    (
        with_other_founders_than_it_says,
        "all must accept whom entry 1 names, and nobody else",
        "configuration == attempt.founders",
    ),
    (
        with_a_learner,
        "every founder votes and accepts",
        "len(voters) == len(configuration.members)",
    ),
    (
        with_two_stores_of_one_peer,
        "a peer counts once",
        "len({voter.peer for voter in voters}) == len(voters)",
    ),
    (
        by_one_who_is_no_founder,
        "accepting is a vote for the proposer, who has to be a voter",
        "attempt.proposer in voters",
    ),
    (
        by_too_many,
        "no more than `max_voters` found it",
        "len(voters) <= (configuration.settings or core.settings).max_voters",
    ),
    (
        of_another_group,
        "the id of a history names its group, its first entry and its proposer",
        "attempt.cluster_id == named",
    ),
]


def _listed(flaw: Callable[[Draft], Draft], sentence: str, part: str) -> None:
    def scene() -> None:
        transcript, draft = two_pristine()
        core = core_of(transcript, 1)
        assert genesis.well_formed(core, draft.attempt(core))
        assert not genesis.well_formed(core, flaw(draft).attempt(core))

    scene.__name__ = f"no_attempt_{flaw.__name__}"
    rule(sentence, bug("it is accepted", (genesis.well_formed, part, "True")))(scene)


for _flaw in FLAWS:
    _listed(*_flaw)


@rule(
    "what is not well formed is not accepted, and not answered",
    bug("it is not looked at", (genesis.on_propose, "or not well_formed(core, attempt)", "")),
)
def nobody_accepts_what_is_not_well_formed() -> None:
    for flaw in (of_another_group, by_too_many):
        transcript, draft = two_pristine()
        core = core_of(transcript, 1)
        assert not tell(transcript, 2, 1, BootstrapRequest(flaw(draft).attempt(core)))
        assert core.pristine
        attempt = draft.attempt(core)
        answers = tell(transcript, 2, 1, BootstrapRequest(attempt))
        assert BootstrapReply(attempt.cluster_id, BootstrapVerdict.ACCEPTED) in answers
        assert core.cluster_id == attempt.cluster_id


@rule(
    "a replica accepts no fewer initial voters than `bootstrap_expect`: two sets have to share a store",
    bug(
        "it accepts",
        (genesis.on_propose, "not _may_bootstrap(core, len(attempt.founders.voters))", "False"),
    ),
)
def replica_is_busy_for_too_few_initial_voters() -> None:
    transcript, draft = two_pristine()
    core = core_of(transcript, 1)
    attempt = by_too_few(draft).attempt(core)
    answers = tell(transcript, 2, 1, BootstrapRequest(attempt))
    assert BootstrapReply(attempt.cluster_id, BootstrapVerdict.BUSY) in answers
    assert core.pristine


@rule(
    "a store whose life is past the one that an attempt cites says that the attempt is dead, and does not "
    "accept it",
    bug(
        "it says who it is now",
        (step._receive, "if isinstance(body, messages.BootstrapRequest):", "if False:"),
    ),
    bug(
        "it accepts",
        (
            genesis.on_propose,
            "elif cited < core.me.incarnation or not core.pristine:",
            "elif not core.pristine:",
        ),
    ),
)
def an_earlier_life_is_over() -> None:
    transcript, draft = two_pristine()
    core = core_of(transcript, 1)
    attempt = draft.attempt(core)
    given_up = BootstrapRequest(attempt, cancel=True)
    # The simulator's rule has to know the attempt: n2 has accepted it.
    transcript.ledger.cluster(attempt.cluster_id).attempt = attempt
    tell(transcript, 2, 1, given_up)
    assert core.me.incarnation == 1
    answers = tell(transcript, 2, 1, BootstrapRequest(attempt), incarnation=0)
    assert BootstrapReply(attempt.cluster_id, BootstrapVerdict.REJECTED) in answers
    assert core.pristine


@rule(
    "a store that is cited in a life that it has not reached was rolled back",
    bug("it accepts", (genesis.on_propose, "elif cited > core.me.incarnation:", "elif False:")),
)
def a_later_life_was_rolled_back() -> None:
    transcript, draft = two_pristine()
    core = core_of(transcript, 1)
    mine, theirs = draft.members
    later = Member(replace_life(mine.replica, 3), Role.VOTER)
    tell(transcript, 2, 1, BootstrapRequest(replace(draft, members=(later, theirs)).attempt(core)))
    assert core.quarantine
    assert core.pristine


@rule(
    "a store accepts one attempt in a life",
    bug(
        "it accepts another",
        (
            genesis.on_propose,
            "elif cited < core.me.incarnation or not core.pristine:",
            "elif cited < core.me.incarnation:",
        ),
    ),
)
def one_attempt_in_a_life() -> None:
    transcript, draft = two_pristine()
    core = core_of(transcript, 1)
    first = draft.attempt(core)
    second = replace(draft, proposer=draft.members[0].replica).attempt(core)
    for attempt in (first, second):
        transcript.ledger.cluster(attempt.cluster_id).attempt = attempt
    tell(transcript, 2, 1, BootstrapRequest(first))
    answers = tell(transcript, 2, 1, BootstrapRequest(second))
    assert BootstrapReply(second.cluster_id, BootstrapVerdict.REJECTED) in answers
    assert core.cluster_id == first.cluster_id


# -- who accepts, who proposes ----------------------------------------------------------------------


@rule(
    "an observer is no founder, whoever names it as one",
    bug(
        "it accepts",
        (
            genesis.on_propose,
            "or core.parameters.observer",
            "",
        ),
    ),
)
def an_observer_does_not_accept() -> None:
    transcript = Transcript()
    do(transcript, "node 1 observer expect=2", "node 2", "bond all", "drop all")
    core = core_of(transcript, 1)
    founders = tuple(Member(core_of(transcript, n).me, Role.VOTER) for n in (1, 2))
    attempt = Draft(founders, founders[1].replica).attempt(core)
    answers = tell(transcript, 2, 1, BootstrapRequest(attempt))
    assert BootstrapReply(attempt.cluster_id, BootstrapVerdict.BUSY) in answers
    assert core.pristine


@rule(
    "an observer founds nothing by itself",
    bug(
        "it proposes",
        (genesis._consider, "if core.parameters.observer or core.now", "if core.now"),
    ),
)
def an_observer_does_not_propose() -> None:
    transcript = Transcript()
    do(transcript, "node 1 observer expect=1", "run 5")
    assert core_of(transcript, 1).pristine


@rule(
    "an observer is not counted among those who could found",
    bug(
        "it is named as a founder",
        (
            genesis._pristine_around,
            "or status.observer or",
            "or",
        ),
    ),
)
def an_observer_is_not_named() -> None:
    transcript = Transcript()
    do(transcript, "node 1 expect=2", "node 2 observer", "bond all", "run 5")
    assert core_of(transcript, 1).pristine


@rule(
    "nobody proposes while a neighbour is in a history, or in an attempt that may still become one",
    bug("they are not looked at", (genesis._consider, "or _must_wait(core)", "")),
    bug(
        "only founded histories are",
        (
            genesis._must_wait,
            "status.bootstrapped or status.phase is Phase.MEMBER or",
            "status.bootstrapped or",
        ),
    ),
    bug("attempts are not", (genesis._must_wait, "if status.phase is Phase.ATTEMPT:", "if False:")),
)
def nobody_founds_beside_a_history() -> None:
    for seen in (
        status(has_client=True),
        status(phase=Phase.MEMBER, bootstrapped=False),
        status(phase=Phase.BOOTSTRAPPING, bootstrapped=False),
    ):
        transcript = Transcript()
        do(transcript, "node 1 2 expect=1", "bond all", "drop all")
        core = core_of(transcript, 1)
        # What is lost meanwhile cannot be joined either.
        tell(
            transcript,
            2,
            1,
            msgspec.structs.replace(seen, lost=seen.bootstrapped),
            cluster_id=b"h" * 32,
        )
        do(transcript, "tick 1.5")
        assert core.pristine

"""etcd's data-driven cases for simple configuration changes, run against mosaik's core.

`NOT_APPLICABLE` lists exactly the cases that are skipped, each with its reason. The progress lines
of etcd's output are not compared.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import reduce
from itertools import pairwise
from typing import Final

import msgspec
import pytest

from mosaik.consensus import LAST_VOTER, Done, step
from mosaik.consensus.membership import bootstrap, leave, reconfigure
from mosaik.consensus.messages import JoinRequest
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.membership import Configuration, Member, Replica, Role
from tests.consensus.etcd import (
    Case,
    Group,
    SkipReason,
    State,
    apply_request,
    cases,
    require_data,
    sequences,
)
from tests.consensus.etcd.changes import ALL_VOTERS_GONE
from tests.consensus.etcd.group import NO_CLUSTER
from tests.simulation.core import Property

#: The file and line of each skipped case.
NOT_APPLICABLE: Final[dict[str, SkipReason]] = {
    "joint_autoleave.txt:11": SkipReason.JOINT,
    "joint_autoleave.txt:20": SkipReason.JOINT,
    "joint_autoleave.txt:24": SkipReason.JOINT,
    "joint_idempotency.txt:10": SkipReason.JOINT,
    "joint_idempotency.txt:18": SkipReason.JOINT,
    "joint_learners_next.txt:13": SkipReason.JOINT,
    "joint_learners_next.txt:20": SkipReason.JOINT,
    "joint_safety.txt:1": SkipReason.JOINT,
    "joint_safety.txt:5": SkipReason.JOINT,
    "joint_safety.txt:9": SkipReason.JOINT,
    "joint_safety.txt:20": SkipReason.JOINT,
    "joint_safety.txt:25": SkipReason.JOINT,
    "joint_safety.txt:30": SkipReason.JOINT,
    "joint_safety.txt:34": SkipReason.JOINT,
    "joint_safety.txt:39": SkipReason.JOINT,
    "joint_safety.txt:44": SkipReason.JOINT,
    "joint_safety.txt:53": SkipReason.JOINT,
    "joint_safety.txt:57": SkipReason.JOINT,
    "joint_safety.txt:62": SkipReason.JOINT,
    "joint_safety.txt:67": SkipReason.JOINT,
    "simple_idempotency.txt:20": SkipReason.DEMOTED,
    "simple_promote_demote.txt:26": SkipReason.DEMOTED,
    "simple_promote_demote.txt:35": SkipReason.DEMOTED,
    "simple_promote_demote.txt:45": SkipReason.DEMOTED,
    "simple_safety.txt:20": SkipReason.CONCURRENT,
    "simple_safety.txt:25": SkipReason.CONCURRENT,
    "simple_safety.txt:30": SkipReason.CONCURRENT,
    "simple_safety.txt:35": SkipReason.DEMOTED,
    "simple_safety.txt:40": SkipReason.DEMOTED,
    "simple_safety.txt:45": SkipReason.DEMOTED,
    "update.txt:11": SkipReason.UPDATED,
    "update.txt:18": SkipReason.UPDATED,
    "zero.txt:2": SkipReason.NODE_ZERO,
}

#: For each of etcd's errors, the equivalent failure reasons of mosaik.
EQUIVALENT_ERRORS: Final = {ALL_VOTERS_GONE: {LAST_VOTER, NO_CLUSTER}}

#: Disabled for planted bugs, because the comparison with etcd must detect them.
ALL_PROPERTIES: Final = frozenset(Property)

CASES: Final = cases()
SEQUENCES: Final = sequences(CASES, NOT_APPLICABLE)


def group_before(sequence: Sequence[Case], ignored: frozenset[Property] = frozenset()) -> Group:
    """Return a group in the state before the first case."""
    before = sequence[0].before
    votes = {
        int(request[1:])
        for case in sequence
        for request in case.requests
        if request.startswith("v")
    }
    group = Group(ignored)
    group.bootstrap(before, before.learners & votes)
    return group


def differences(
    sequence: Sequence[Case], ignored: frozenset[Property] = frozenset()
) -> Iterator[str]:
    """Run a sequence of cases and yield the differences from etcd in the first one that has any."""
    group = group_before(sequence, ignored)
    if group.state != sequence[0].before:
        yield f"{sequence[0].where}: begins with {group.state}, not {sequence[0].before}"
        return
    for case in sequence:
        reported = list(compare(case, group, group.request(*case.requests)))
        yield from (f"{case.where}: {each}" for each in reported)
        if reported:
            return


def compare(case: Case, group: Group, reasons: Sequence[str]) -> Iterator[str]:
    if group.state != case.after:
        yield f"{group.state}, not {case.after}"
    if not group.has_converged:
        yield "not every member has the configuration"
    if bool(reasons) != bool(case.refusal) or not EQUIVALENT_ERRORS.get(
        case.refusal, set()
    ).issuperset(reasons):
        yield f"refused: {', '.join(reasons) or 'no'}, not {case.refusal or 'no'}"
    yield from invalid_changes(group.configurations)


def invalid_changes(configurations: Sequence[Configuration]) -> Iterator[str]:
    """Yield each change that would need joint consensus, and each configuration without voters."""
    for before, after in pairwise(configurations):
        if len(set(before.members) ^ set(after.members)) not in (1, 2):
            yield f"{after} follows {before}"
    yield from (f"no voters in {each}" for each in configurations if not each.voters)


def concurrent_differences(case: Case, ignored: frozenset[Property] = frozenset()) -> Iterator[str]:
    """Run a case that etcd rejects as too many changes, and yield each request that was not applied.

    mosaik applies the requests one at a time. It rejects only the removal of the last voter.
    """
    group = group_before([case], ignored)
    reasons = group.request(*case.requests)
    expected = reduce(apply_request, case.requests, case.before)
    if expected.voters:
        if group.state != expected:
            yield f"{group.state}, not {expected}"
        yield from reasons
    elif reasons != [LAST_VOTER] or len(group.state.voters) != 1:
        yield f"{group.state}; refused: {reasons}"
    yield from invalid_changes(group.configurations)


# -- the cases --------------------------------------------------------------------------------------


def test_etcd_cases_are_present_when_required() -> None:
    require_data("confchange")
    played = Counter(case.file for sequence in SEQUENCES for case in sequence)
    assert played == {
        "joint_autoleave.txt": 1,
        "joint_idempotency.txt": 1,
        "joint_learners_next.txt": 1,
        "joint_safety.txt": 2,
        "simple_idempotency.txt": 10,
        "simple_promote_demote.txt": 4,
        "simple_safety.txt": 5,
        "update.txt": 1,
    }
    assert played.total() + len(NOT_APPLICABLE) == len(CASES) == 58


def test_skipped_cases_match_their_reasons() -> None:
    require_data("confchange")
    reasons = {case.where: reason for case in CASES if (reason := SkipReason.of(case)) is not None}
    assert reasons == NOT_APPLICABLE


@pytest.mark.parametrize("sequence", SEQUENCES, ids=lambda sequence: sequence[0].where)
def test_configuration_matches_etcd(sequence: Sequence[Case]) -> None:
    assert not list(differences(sequence))


@pytest.mark.parametrize(
    "case",
    [case for case in CASES if SkipReason.of(case) is SkipReason.CONCURRENT],
    ids=lambda case: case.where,
)
def test_concurrent_changes_are_applied_one_at_a_time(case: Case) -> None:
    assert not list(concurrent_differences(case))


# -- the comparison detects differences ------------------------------------------------------------


def confirms_removal_without_removing(patch: pytest.MonkeyPatch) -> None:
    def remove(core: Core, replica: Replica, *_: object) -> bool:
        for waiter in (
            removal.waiters if (removal := core.reconfigure.removals.pop(replica, None)) else ()
        ):
            reconfigure._confirm_removal(core, replica, waiter)
        return True

    patch.setattr(reconfigure, "_remove", remove)


def never_promotes(patch: pytest.MonkeyPatch) -> None:
    def no_candidate(core: Core, **_: object) -> None:
        del core

    patch.setattr(reconfigure, "next_voter", no_candidate)


def promotes_observers(patch: pytest.MonkeyPatch) -> None:
    def may_vote(core: Core, learner: Member, **_: object) -> bool:
        return core.is_bonded(learner.replica)

    patch.setattr(reconfigure, "can_promote", may_vote)


def promotes_on_repeated_join(patch: pytest.MonkeyPatch) -> None:
    def on_join_request(core: Core, sender: Replica, request: JoinRequest) -> None:
        member = core.configuration.find(sender)
        if member is not None and member.role is Role.LEARNER:
            reconfigure.promote(core, member)
        before(core, sender, request)

    before = reconfigure.on_join_request
    patch.setitem(step._HANDLERS, JoinRequest, on_join_request)


def forgets_configuration_on_restart(patch: pytest.MonkeyPatch) -> None:
    def recover(*_: object) -> LogSummary:
        return LogSummary()

    patch.setattr(LogSummary, "recover", recover)


def rejects_removal_of_non_member(patch: pytest.MonkeyPatch) -> None:
    def request_removal(core: Core, replica: Replica, waiter: int | Replica) -> None:
        if core.configuration.find(replica) is None:
            reconfigure._refuse_removal(core, replica, waiter, "not a member")
        else:
            before(core, replica, waiter)

    before = reconfigure.request_removal
    patch.setattr(reconfigure, "request_removal", request_removal)


def lets_last_voter_leave(patch: pytest.MonkeyPatch) -> None:
    def leave_as_leader(core: Core) -> None:
        tokens, core.leave.tokens = core.leave.tokens, {}
        for token in tokens:
            reconfigure.propose(core, core.configuration.without(core.me))
            core.respond(Done(token))

    patch.setattr(leave, "_leave_as_leader", leave_as_leader)


def never_answers_last_voter(patch: pytest.MonkeyPatch) -> None:
    def nothing(core: Core) -> None:
        del core

    patch.setattr(leave, "_leave_as_leader", nothing)


def bootstraps_with_observer(patch: pytest.MonkeyPatch) -> None:
    def consider(core: Core) -> None:
        if core.now >= core.bootstrap.not_before:
            bootstrap._propose(core, [core.as_member(Role.VOTER)])

    patch.setattr(bootstrap, "_propose_if_due", consider)


PLANTS: Final[list[tuple[Callable[[pytest.MonkeyPatch], None], str]]] = [
    (confirms_removal_without_removing, "simple_idempotency.txt:34"),
    (confirms_removal_without_removing, "simple_safety.txt:60"),
    (never_promotes, "simple_idempotency.txt:13"),
    (never_promotes, "simple_promote_demote.txt:54"),
    (promotes_observers, "simple_safety.txt:12"),
    (promotes_observers, "joint_safety.txt:74"),
    (promotes_on_repeated_join, "simple_idempotency.txt:27"),
    (forgets_configuration_on_restart, "simple_idempotency.txt:7"),
    (rejects_removal_of_non_member, "simple_idempotency.txt:40"),
    (lets_last_voter_leave, "simple_safety.txt:55"),
    (never_answers_last_voter, "simple_safety.txt:55"),
    (bootstraps_with_observer, "simple_safety.txt:1"),
]


@pytest.mark.parametrize(
    ("plant", "where"), PLANTS, ids=[f"{plant.__name__}-{where}" for plant, where in PLANTS]
)
def test_comparison_detects_planted_bug(
    plant: Callable[[pytest.MonkeyPatch], None], where: str
) -> None:
    require_data("confchange")
    (sequence,) = [each for each in SEQUENCES if where in [case.where for case in each]]
    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        # The simulator's own checks would detect some of these first.
        reported = list(differences(sequence, ALL_PROPERTIES))
    assert {each.partition(": ")[0] for each in reported} == {where}


def test_comparison_detects_two_promotions_in_one_change() -> None:
    require_data("confchange")
    (case,) = [each for each in CASES if each.requests == ("v3", "v4")]

    def promote_all(core: Core, **_: object) -> None:
        learners = [member for member in core.configuration.members if member.role is Role.LEARNER]
        if len(learners) < 2:
            return
        configuration = core.configuration
        for member in learners:
            voter = msgspec.structs.replace(member, role=Role.VOTER)
            configuration = configuration.with_member(voter)
        reconfigure.propose(core, configuration)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reconfigure, "next_voter", promote_all)
        reported = list(concurrent_differences(case, ALL_PROPERTIES))
    assert len(reported) == 1
    assert "follows" in reported[0]


def altered(case: Case) -> Iterator[Case]:
    """Yield variants of the case, each with one part of the expected result made wrong."""
    voters, learners = case.after
    yield case._replace(after=State(voters | {77}, learners))
    yield case._replace(after=State(voters, learners | {77}))
    fewer = voters - {max(voters, default=0)}
    yield case._replace(after=State(fewer or frozenset({77}), learners))
    yield case._replace(refusal="" if case.refusal else ALL_VOTERS_GONE)


@pytest.mark.slow_variants
@pytest.mark.parametrize("sequence", SEQUENCES, ids=lambda sequence: sequence[0].where)
def test_comparison_detects_wrong_expectation(sequence: Sequence[Case]) -> None:
    *before, last = sequence
    for wrong in altered(last):
        reported = list(differences([*before, wrong]))
        assert {each.partition(": ")[0] for each in reported} == {last.where}

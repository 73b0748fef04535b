"""Mutants of elections and replication."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

import msgspec
import pytest

from mosaik.consensus.inputs import Submit
from mosaik.consensus.messages import (
    AppendEntriesReply,
    RequestVote,
)
from mosaik.consensus.raft import election, follower, leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log import Tail
from mosaik.consensus.state.outbox import Outbox
from mosaik.consensus.state.quorum import VoteResult, committed_index
from mosaik.primitives.hard_state import HardState, LogId
from mosaik.primitives.membership import Replica
from mosaik.primitives.run import Run
from tests.consensus.mutants.mutant import mutant, nothing
from tests.consensus.mutants.scenarios import (
    CHURN,
    FIVE,
    GROWTH,
    SPLIT,
)
from tests.simulation.core import Property
from tests.simulation.core.network import LinkQuality

__all__ = ["counts_old_terms"]

#: A message holds one or two entries, so a new leader often has only the beginning of a run.
SMALL_MESSAGES = replace(
    CHURN,
    message_bytes=100,
    window=1,
    submit_every=0.02,
    faults={"crash leader": 1, "isolate leader": 2},
)


# -- elections --------------------------------------------------------------------------------------


@mutant(Property.DURABLE_VOTE)
def a_vote_is_not_persisted(patch: pytest.MonkeyPatch) -> None:
    def hard_state(core: Core, written: int) -> HardState:
        hard = before(core, written)
        return msgspec.structs.replace(hard, voted_for=None) if hard.term > 1 else hard

    before = Core._hard_state
    patch.setattr(Core, "_hard_state", hard_state)


@mutant(Property.DURABLE_VOTE, Property.DURABLE_TERM, Property.DURABLE_ACCEPT)
def a_vote_is_sent_before_it_is_synced(patch: pytest.MonkeyPatch) -> None:
    def hold_nothing(outbox: Outbox) -> None:
        pass

    patch.setattr(Outbox, "hold_for_next_write", hold_nothing)


@mutant(Property.ONE_VOTE, Property.STORE_CONTRACT, scenario=SPLIT)
def a_voter_votes_twice_in_a_term(patch: pytest.MonkeyPatch) -> None:
    def can_grant(core: Core, candidate: Replica, request: RequestVote, log_ok: bool) -> bool:
        return not request.last.is_behind(core.log.last_cursor)

    patch.setattr(election, "can_grant", can_grant)


@mutant(Property.LEADER_COMPLETENESS)
def a_candidate_that_is_behind_gets_votes(patch: pytest.MonkeyPatch) -> None:
    def can_grant(core: Core, candidate: Replica, request: RequestVote, log_ok: bool) -> bool:
        return request.pre_vote or core.voted_for in (None, candidate)

    patch.setattr(election, "can_grant", can_grant)


def elects_without_votes(patch: pytest.MonkeyPatch) -> None:
    def vote_result(voters: Sequence[Replica], votes: Mapping[Replica, bool]) -> VoteResult:
        del voters, votes
        return VoteResult.WON

    patch.setattr(election, "vote_result", vote_result)


@mutant(Property.ELECTION_QUORUM)
def a_minority_elects(patch: pytest.MonkeyPatch) -> None:
    elects_without_votes(patch)


@mutant(
    Property.ELECTION_SAFETY,
    scenario=SPLIT,
    ignoring=(Property.ELECTION_QUORUM, Property.LEADER_COMPLETENESS, Property.LOG_MATCHING),
)
def a_minority_elects_two_leaders(patch: pytest.MonkeyPatch) -> None:
    elects_without_votes(patch)


@mutant(
    Property.LOG_MATCHING,
    scenario=SPLIT,
    ignoring=(
        Property.ELECTION_QUORUM,
        Property.ELECTION_SAFETY,
        Property.LEADER_COMPLETENESS,
        Property.NO_BUG_REPORTED,
        Property.DURABLE_ACK,
        Property.STATE_MACHINE_SAFETY,
    ),
)
def two_leaders_write_one_term(patch: pytest.MonkeyPatch) -> None:
    elects_without_votes(patch)


@mutant(Property.STORE_CONTRACT, scenario=replace(GROWTH, write_bytes=1))
def the_hard_state_refers_to_unwritten_entries(patch: pytest.MonkeyPatch) -> None:
    def hard_state(core: Core, written: int) -> HardState:
        del written
        return before(core, core.log.last_index)

    before = Core._hard_state
    patch.setattr(Core, "_hard_state", hard_state)


# -- replication ------------------------------------------------------------------------------------


@mutant(Property.DURABLE_ACK)
def entries_are_acknowledged_before_they_are_synced(patch: pytest.MonkeyPatch) -> None:
    def send_ack(core: Core, leader: Replica, round_: int) -> None:
        core.send(leader, AppendEntriesReply(core.term, True, core.follower.match_index, round_))

    patch.setattr(follower, "_send_ack", send_ack)


@mutant(
    Property.DURABLE_ACK,
    Property.STATE_MACHINE_SAFETY,
    scenario=replace(
        CHURN,
        nodes=FIVE,
        faults={"partition": 6, "isolate leader": 3, "slow disk": 3},
        message_bytes=100,
        tail_entries=4,
    ),
    ignoring=(Property.READ_LINEARIZABLE,),
)
def an_acknowledgement_outlives_its_term(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Core, "_forget_leader_match", nothing)


def counts_old_terms(patch: pytest.MonkeyPatch) -> None:
    def advance_commit(core: Core) -> bool:
        index = committed_index(core.configuration.voters, leader.match_indices(core))
        if index > core.commit_index:
            core.commit_index = index
            core.leader.needs_broadcast = True
            return True
        return False

    patch.setattr(leader, "advance_commit", advance_commit)


@mutant(Property.COMMIT_RULE)
def an_old_entry_is_committed_by_counting(patch: pytest.MonkeyPatch) -> None:
    counts_old_terms(patch)


def _commits_by(patch: pytest.MonkeyPatch, voters: Callable[[Core], Sequence[Replica]]) -> None:
    def advance_commit(core: Core) -> bool:
        index = committed_index(voters(core), leader.match_indices(core))
        if index > core.commit_index and core.log.term_at(index) == core.term:
            core.commit_index = index
            core.leader.needs_broadcast = True
            return True
        return False

    patch.setattr(leader, "advance_commit", advance_commit)


@mutant(Property.COMMIT_QUORUM, scenario=GROWTH)
def a_learner_is_counted(patch: pytest.MonkeyPatch) -> None:
    _commits_by(patch, lambda core: [member.replica for member in core.configuration.members])


@mutant(Property.COMMIT_QUORUM, scenario=GROWTH)
def the_old_configuration_decides(patch: pytest.MonkeyPatch) -> None:
    def older(core: Core) -> Sequence[Replica]:
        return core.summary.configs[-2:][0][1].voters

    _commits_by(patch, older)


@mutant(
    Property.COMMIT_IS_FINAL,
    Property.DURABLE_ACK,
    Property.STATE_MACHINE_SAFETY,
    Property.COMMIT_QUORUM,
    scenario=replace(CHURN, quality=LinkQuality(slow=0.2, duplicate=0.2, slow_seconds=0.5)),
)
def a_late_message_truncates_below_the_commit(patch: pytest.MonkeyPatch) -> None:
    """The follower truncates after a message's previous entry even without a conflict."""

    def append_entries(core: Core, previous: LogId, runs: list[Run]) -> bool:
        if previous.index < core.log.last_index:
            commit, core.commit_index = core.commit_index, min(core.commit_index, previous.index)
            core.truncate(previous.index + 1, previous)
            core.commit_index = commit
        return before(core, previous, runs)

    before = follower.append_entries
    patch.setattr(follower, "append_entries", append_entries)


@mutant(
    Property.NO_BUG_REPORTED,
    Property.STORE_CONTRACT,
    Property.STATE_MACHINE_SAFETY,
    Property.LEADER_COMPLETENESS,
    scenario=SMALL_MESSAGES,
)
def a_truncation_inside_a_run_keeps_all_of_it(patch: pytest.MonkeyPatch) -> None:
    def truncate(tail: Tail, at: int) -> None:
        run = tail.find(at)
        before(tail, run.last + 1 if run is not None and run.first < at else at)

    before = Tail.truncate
    patch.setattr(Tail, "truncate", truncate)


@mutant(Property.NO_BUG_REPORTED, Property.STORE_CONTRACT, scenario=SMALL_MESSAGES)
def a_split_run_keeps_the_previous_checksum_of_the_whole(patch: pytest.MonkeyPatch) -> None:
    def part(run: Run, first: int, last: int) -> Run:
        return msgspec.structs.replace(before(run, first, last), previous=run.previous)

    before = Run.part
    patch.setattr(Run, "part", part)


@mutant(Property.LEADER_APPEND_ONLY)
def a_leader_truncates_its_uncommitted_entries(patch: pytest.MonkeyPatch) -> None:
    def heartbeat(core: Core) -> bool:
        due = core.is_leader and core.now >= core.leader.heartbeat_deadline
        last = core.log.entry(core.log.last_index)
        before = core.log.entry(core.log.last_index - 1)
        if due and last is not None and before is not None and last.index > core.commit_index + 1:
            core.truncate(last.index, LogId(before.term, before.index, before.checksum))
        return beat(core)

    beat = leader.heartbeat
    patch.setattr(leader, "heartbeat", heartbeat)


@mutant(Property.STATE_MACHINE_SAFETY, Property.NO_BUG_REPORTED)
def the_consistency_check_is_skipped(patch: pytest.MonkeyPatch) -> None:
    def has_matching_entry(core: Core, previous: LogId) -> bool:
        return previous.index <= core.log.last_index

    patch.setattr(follower, "_has_matching_entry", has_matching_entry)


@mutant(Property.ACKNOWLEDGED)
def a_command_is_reported_at_the_index_of_another(patch: pytest.MonkeyPatch) -> None:
    def submit(core: Core, item: Submit) -> None:
        before(core, Submit(item.token, list(reversed(item.payloads))))

    before = leader.on_submit
    patch.setattr(leader, "on_submit", submit)


@mutant(Property.ANSWERED)
def a_command_is_answered_twice(patch: pytest.MonkeyPatch) -> None:
    def submit(core: Core, item: Submit) -> None:
        before(core, item)
        core.effects.results += core.effects.results[-1:]

    before = leader.on_submit
    patch.setattr(leader, "on_submit", submit)

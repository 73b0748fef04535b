"""Bugs in the consensus core. Some reuse the mutants of `tests/consensus`."""

from collections.abc import Collection, Mapping
from typing import Any

import msgspec
import pytest

from mosaik.consensus import step
from mosaik.consensus.faults import corrupt_tail
from mosaik.consensus.membership import leave, reconfigure
from mosaik.consensus.messages import AppendEntries, RolledBack
from mosaik.consensus.raft import election, leader
from mosaik.consensus.state import quorum
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.membership import Replica
from tests.consensus.mutants import membership, raft, service
from tests.simulation import Property
from tests.simulation.bugs.bug import bug
from tests.simulation.faults.quorum_loss import QuorumLoss

__all__: list[str] = []


@bug(Property.DURABLE_VOTE, seeds=5)
def vote_is_not_persisted(patch: pytest.MonkeyPatch) -> None:
    """A replica does not write its vote to disk."""
    raft.a_vote_is_not_persisted(patch)


@bug(Property.DURABLE_VOTE, Property.DURABLE_TERM, Property.DURABLE_ACCEPT, seeds=5)
def vote_is_sent_before_sync(patch: pytest.MonkeyPatch) -> None:
    """A replica sends its vote before the write is durable."""
    raft.a_vote_is_sent_before_it_is_synced(patch)


@bug(Property.COMMIT_RULE, seeds=20)
def entry_of_older_term_is_committed_by_counting(patch: pytest.MonkeyPatch) -> None:
    """The leader omits the rule of thesis §3.6.2."""
    raft.an_old_entry_is_committed_by_counting(patch)


@bug(Property.COMMIT_QUORUM, seeds=10)
def learner_counts_toward_quorum(patch: pytest.MonkeyPatch) -> None:
    """The leader commits with the acknowledgement of a learner."""
    raft.a_learner_is_counted(patch)


@bug(Property.COMMIT_QUORUM, seeds=10)
def old_configuration_decides_commit(patch: pytest.MonkeyPatch) -> None:
    """The leader keeps using the previous voters after a change."""
    raft.the_old_configuration_decides(patch)


@bug(Property.COMMIT_IS_FINAL, seeds=10)
def delayed_append_truncates_committed_entries(patch: pytest.MonkeyPatch) -> None:
    """A follower truncates everything after a message's entries, even without a conflict."""
    raft.a_late_message_truncates_below_the_commit(patch)


@bug(Property.DURABLE_ACK, seeds=5)
def entries_are_acknowledged_before_sync(patch: pytest.MonkeyPatch) -> None:
    """A follower acknowledges entries before the write is durable."""
    raft.entries_are_acknowledged_before_they_are_synced(patch)


@bug(
    Property.READ_LINEARIZABLE,
    Property.LINEARIZABLE,
    seeds=4,
    faults={"deposed leader": 3.0},
    clients=24,  # a stale result needs a read in the short time in which there are two leaders
)
def read_index_skips_leadership_check(patch: pytest.MonkeyPatch) -> None:
    """The leader serves a read without confirming that it still leads."""
    service.a_read_is_answered_without_confirmation(patch)


@bug(Property.ONE_CHANGE, seeds=40)
def config_change_precedes_commit_in_own_term(patch: pytest.MonkeyPatch) -> None:
    """A new leader changes the configuration before it has committed an entry."""
    service.a_change_precedes_the_first_commit_of_the_term(patch)


@bug(
    Property.STATE_MACHINE_SAFETY,
    Property.COMMIT_IS_FINAL,
    Property.DURABLE_ACK,
    Property.NO_BUG_REPORTED,
    seeds=20,
    faults={"isolate leader": 3.0, "pause leader": 3.0},
)
def append_from_older_term_is_accepted(patch: pytest.MonkeyPatch) -> None:
    """A follower treats a deposed leader's message as if it had the current term."""

    def on_append(core: Core, sender: Replica, message: AppendEntries) -> None:
        now = max(message.term, core.term)
        original(core, sender, msgspec.structs.replace(message, term=now))

    original = step._HANDLERS[AppendEntries]
    patch.setitem(step._HANDLERS, AppendEntries, on_append)


@bug(Property.LIVENESS, seeds=40, faults={"disk rollback": 1.5, "crash": 5.0})
def rollback_notice_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """A rolled-back replica ignores its peers' notice, and they ignore it from then on."""

    def on_rolled_back(core: Core, *_: object) -> None:
        del core

    patch.setitem(step._HANDLERS, RolledBack, on_rolled_back)


@bug(Property.LEADER_COMPLETENESS, seeds=10, quorum_loss=True, corrupt_tails=True)
def suspect_tail_is_dropped_without_quorum(patch: pytest.MonkeyPatch) -> None:
    """A replica assumes that its unreadable entries were never committed."""

    def committed_index(*_: object) -> int:
        return 0

    patch.setattr(corrupt_tail, "committed_index", committed_index)


@bug(Property.LEADER_COMPLETENESS, seeds=20, faults={"corrupt config change": 4.0})
def corrupt_config_change_is_forgotten(patch: pytest.MonkeyPatch) -> None:
    """The next hard state omits the unreadable configuration, so the old voters decide again."""

    def indices_to_persist(summary: LogSummary, written: int) -> Any:
        summary.forget_corrupt()
        return original(summary, written)

    original = LogSummary.indices_to_persist
    patch.setattr(LogSummary, "indices_to_persist", indices_to_persist)


@bug(Property.CONFIRMED_CHANGE, seeds=20)
def removal_is_confirmed_before_commit(patch: pytest.MonkeyPatch) -> None:
    """The caller is answered when the change is appended, although a new leader may drop it."""

    original = reconfigure._remove

    def remove(core: Core, replica: Replica, barrier: int = 0) -> bool:
        if not original(core, replica, barrier):
            return False
        for waiter in (
            removal.waiters if (removal := core.reconfigure.removals.pop(replica, None)) else ()
        ):
            reconfigure._confirm_removal(core, replica, waiter)
        return True

    patch.setattr(reconfigure, "_remove", remove)


@bug(Property.LIVENESS, seeds=5)
def learners_are_never_promoted(patch: pytest.MonkeyPatch) -> None:
    """The group keeps serving, but tolerates fewer failures with each voter that it loses."""

    def next_voter(core: Core, **_: object) -> None:
        del core

    patch.setattr(reconfigure, "next_voter", next_voter)


@bug(Property.DURABLE_VOTERS, seeds=20)
def volatile_learner_is_promoted_in_durable_group(patch: pytest.MonkeyPatch) -> None:
    """The leader gives a vote to a replica that keeps its log in memory."""
    membership.a_volatile_learner_is_promoted_in_a_durable_group(patch)


@bug(Property.LIVENESS, seeds=20)
def goodbye_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """A voter that closed the group keeps its vote until the timeout, although a learner is ready."""

    def on_goodbye(*_: object) -> None:
        pass

    patch.setattr(leave, "on_goodbye", on_goodbye)


@bug(Property.LIVENESS, seeds=20)
def dead_voter_is_never_replaced(patch: pytest.MonkeyPatch) -> None:
    """A voter that stays down keeps its vote."""

    def dead(core: Core) -> list[Replica]:
        del core
        return []

    patch.setattr(reconfigure, "_dead_members", dead)


@bug(Property.LIVENESS, seeds=5)
def commit_requires_all_voters(patch: pytest.MonkeyPatch) -> None:
    """The group stalls as soon as one voter fails."""

    def committed_index(
        voters: Collection[Replica], match: Mapping[Replica, int], before: Collection[Replica] = ()
    ) -> int:
        return min(match.get(voter, 0) for voter in {*voters, *before})

    patch.setattr(leader, "committed_index", committed_index)


@bug(
    Property.STOPS_ON_QUORUM_LOSS,
    seeds=10,
    quorum_loss=True,
    ignored=set(Property) - {Property.STOPS_ON_QUORUM_LOSS},
)
def minority_continues_after_quorum_loss(patch: pytest.MonkeyPatch) -> None:
    """A surviving voter elects itself and commits alone."""
    injected: list[bool] = []

    def inject(quorum_loss: QuorumLoss) -> None:
        original_inject(quorum_loss)
        injected.append(True)

    def vote_result(
        voters: Collection[Replica], votes: Mapping[Replica, bool]
    ) -> quorum.VoteResult:
        return quorum.VoteResult.WON if injected else original_vote_result(voters, votes)

    def committed_index(
        voters: Collection[Replica], match: Mapping[Replica, int], before: Collection[Replica] = ()
    ) -> int:
        return (
            max(match.values(), default=0)
            if injected
            else original_committed_index(voters, match, before)
        )

    def has_quorum(core: Core) -> bool:
        return bool(injected) or original_quorum(core)

    def has_quorum_without(core: Core, replica: Replica, barrier: int = 0) -> bool:
        return bool(injected) or original_without(core, replica, barrier)

    original_inject = QuorumLoss._inject
    original_vote_result, original_committed_index = quorum.vote_result, quorum.committed_index
    original_quorum, original_without = leader.has_quorum, reconfigure.has_quorum_without
    patch.setattr(reconfigure, "has_quorum_without", has_quorum_without)
    patch.setattr(QuorumLoss, "_inject", inject)
    patch.setattr(election, "vote_result", vote_result)
    patch.setattr(leader, "committed_index", committed_index)
    patch.setattr(leader, "has_quorum", has_quorum)


@bug(Property.LIVENESS, seeds=20)
def election_timeout_is_too_long(patch: pytest.MonkeyPatch) -> None:
    """A leader that lost power, and so closed no socket, is replaced only after 30 seconds."""

    def tick(core: Core) -> None:
        silent = (
            core.leader_id is not None
            and not core.is_leader
            and core.now >= core.candidate.leader_died_at + core.parameters.election_timeout
        )
        if silent and core.election_deadline <= core.now < core.follower.lease_start + 30:
            core.reset_election_timer()
        else:
            original(core)

    original = election.tick
    patch.setattr(election, "tick", tick)


@bug(Property.LIVENESS, seeds=50)
def isolated_leader_does_not_step_down(patch: pytest.MonkeyPatch) -> None:
    """Check-quorum is missing, so a partitioned leader keeps reporting itself as the leader."""

    def has_quorum(_: Core) -> bool:
        return True

    patch.setattr(leader, "has_quorum", has_quorum)


@bug(Property.LIVENESS, seeds=20)
def commit_requires_all_voters_but_one(patch: pytest.MonkeyPatch) -> None:
    """Five voters stall when two of them fail."""

    def committed_index(
        voters: Collection[Replica],
        match: Mapping[Replica, int],
        before: Collection[Replica] = (),
    ) -> int:
        indices = [
            sorted(match.get(voter, 0) for voter in group)[min(1, (len(group) - 1) // 2)]
            for group in (voters, before)
            if group
        ]
        return min(indices)

    patch.setattr(leader, "committed_index", committed_index)


@bug(Property.STORE_CONTRACT, seeds=20)
def stale_rollback_notice_causes_quarantine(patch: pytest.MonkeyPatch) -> None:
    """A replica trusts a delayed notice and quarantines an intact store."""

    def on_rolled_back(core: Core, sender: Replica, message: RolledBack) -> None:
        core.quarantine(f"{sender} saw it at {message.acked}")

    patch.setitem(step._HANDLERS, RolledBack, on_rolled_back)

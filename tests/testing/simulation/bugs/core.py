"""Bugs in consensus: those of the core's own simulator, in groups whose disks and wires are real code."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec
import pytest

from mosaik.consensus import step
from mosaik.consensus.faults import corrupt_tail as suspect
from mosaik.consensus.faults import rollback as acked_positions
from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.messages import AppendEntries, RolledBack
from mosaik.consensus.raft import election
from mosaik.consensus.raft import follower as following
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.state import departures, quorum
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.membership import Replica
from mosaik.testing.simulation import Property
from mosaik.testing.simulation.faults.over_budget import Beyond
from tests.consensus.mutants import membership, raft, service
from tests.testing.simulation.bugs.registry import bug

__all__: list[str] = []

bug(Property.DURABLE_VOTE, seeds=5)(raft.a_vote_is_not_persisted)
bug(Property.DURABLE_VOTE, Property.DURABLE_TERM, Property.DURABLE_ACCEPT, seeds=5)(
    raft.a_vote_is_spoken_before_it_is_synced
)
bug(Property.COMMIT_RULE, seeds=20)(raft.an_old_entry_is_committed_by_counting)
bug(Property.COMMIT_QUORUM, seeds=10)(raft.a_learner_is_counted)
bug(Property.COMMIT_QUORUM, seeds=10)(raft.the_old_configuration_decides)
bug(Property.COMMIT_IS_FINAL, seeds=10)(raft.a_late_message_truncates_below_the_commit)
bug(Property.DURABLE_ACK, seeds=5)(raft.entries_are_acknowledged_before_they_are_synced)
bug(
    Property.READ_LINEARIZABLE,
    Property.LINEARIZABLE,
    seeds=40,
    faults={"pause leader": 3.0, "isolate leader": 4.0},
    clients=24,  # a stale answer takes a reader in the moment between two leaders
)(service.a_read_is_answered_without_confirmation)
bug(Property.ONE_CHANGE, seeds=40)(service.a_change_before_a_commit_of_the_own_term)


@bug(
    Property.STATE_MACHINE_SAFETY,
    Property.COMMIT_IS_FINAL,
    Property.DURABLE_ACK,
    Property.NO_BUG_REPORTED,
    seeds=20,
    faults={"isolate leader": 3.0, "pause leader": 3.0},
)
def a_stale_append_is_taken_after_a_term_change(patch: pytest.MonkeyPatch) -> None:
    """What a leader of an earlier term sent is treated as if the present one had."""

    def on_append(core: Core, sender: Replica, message: AppendEntries) -> None:
        now = max(message.term, core.term)
        before(core, sender, msgspec.structs.replace(message, term=now))

    before = following.on_append_entries
    patch.setitem(step._HANDLERS, AppendEntries, on_append)


@bug(Property.LIVENESS, seeds=40, faults={"disk rollback": 1.5, "crash": 5.0})
def a_disk_that_was_rolled_back_goes_on(patch: pytest.MonkeyPatch) -> None:
    """Peers say that it lost what it had acknowledged, and it does not listen: they never hear it again."""

    def on_rolled_back(core: Core, *_: object) -> None:
        del core

    patch.setitem(step._HANDLERS, RolledBack, on_rolled_back)


@bug(Property.LEADER_COMPLETENESS, seeds=10, quorum_loss=True, corrupt_tails=True)
def a_tail_is_cut_without_a_majority(patch: pytest.MonkeyPatch) -> None:
    """Whoever cannot read its newest entries takes them for never committed, whatever others hold."""

    def committed_index(*_: object) -> int:
        return 0

    patch.setattr(suspect, "committed_index", committed_index)


@bug(Property.LEADER_COMPLETENESS, seeds=20, faults={"corrupt config change": 4.0})
def a_damaged_change_is_forgotten(patch: pytest.MonkeyPatch) -> None:
    """The next write names only what can be read, so that the old voters seem to decide again."""

    def durable(marks: LogSummary, written: int) -> Any:
        marks.forget_damaged()
        return before(marks, written)

    before = LogSummary.durable
    patch.setattr(LogSummary, "durable", durable)


@bug(Property.CONFIRMED_CHANGE, seeds=20)
def a_removal_is_confirmed_before_it_is_committed(patch: pytest.MonkeyPatch) -> None:
    """Whoever asked for it is told when the change is appended; another leader may never hear of it."""

    remove_properly = changes._remove

    def remove(core: Core, replica: Replica, *, proof: int = 0) -> bool:
        if not remove_properly(core, replica, proof=proof):
            return False
        for waiter in removal.waiters if (removal := core.removing.pop(replica, None)) else ():
            changes._confirm_removal(core, replica, waiter)
        return True

    patch.setattr(changes, "_remove", remove)


@bug(Property.LIVENESS, seeds=5)
def nobody_is_promoted(patch: pytest.MonkeyPatch) -> None:
    """The group serves, and bears less with each voter that it loses."""

    def next_voter(core: Core, **_: object) -> None:
        del core

    patch.setattr(changes, "next_voter", next_voter)


@bug(Property.DURABLE_VOTERS, seeds=20)
def a_volatile_learner_is_promoted_in_a_durable_group(patch: pytest.MonkeyPatch) -> None:
    membership.a_volatile_learner_is_promoted_in_a_durable_group(patch)


@bug(Property.LIVENESS, seeds=20)
def a_goodbye_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """A voter that closed the group keeps its place until the timeout, although a learner is ready."""

    def on_goodbye(*_: object) -> None:
        pass

    patch.setattr(departures, "on_goodbye", on_goodbye)


@bug(Property.LIVENESS, seeds=20)
def the_dead_keep_their_votes(patch: pytest.MonkeyPatch) -> None:
    """Nobody takes the place of a voter that never comes back."""

    def dead(core: Core) -> list[Replica]:
        del core
        return []

    patch.setattr(changes, "_dead", dead)


@bug(Property.LIVENESS, seeds=5)
def every_voter_is_needed(patch: pytest.MonkeyPatch) -> None:
    """A leader commits what all voters hold: all is well until one of them dies."""

    def committed_index(
        voters: Collection[Replica], held: Mapping[Replica, int], before: Collection[Replica] = ()
    ) -> int:
        return min(held.get(voter, 0) for voter in {*voters, *before})

    patch.setattr(replication, "committed_index", committed_index)


@bug(
    Property.STOPS_ON_QUORUM_LOSS,
    seeds=10,
    quorum_loss=True,
    ignoring=set(Property) - {Property.STOPS_ON_QUORUM_LOSS},
)
def a_survivor_goes_on_alone(patch: pytest.MonkeyPatch) -> None:
    """Whoever is left of a lost majority leads and commits by itself."""
    struck: list[bool] = []

    def strike(quorum_loss: Beyond) -> None:
        destroy(quorum_loss)
        struck.append(True)

    def vote_outcome(voters: Collection[Replica], votes: Mapping[Replica, bool]) -> quorum.Outcome:
        return quorum.Outcome.WON if struck else counted(voters, votes)

    def committed_index(
        voters: Collection[Replica], held: Mapping[Replica, int], before: Collection[Replica] = ()
    ) -> int:
        return max(held.values(), default=0) if struck else agreed(voters, held, before)

    def quorum_heard(core: Core, *, without: Replica | None = None, proof: int = 0) -> bool:
        return bool(struck) or heard(core, without=without, proof=proof)

    destroy, counted, agreed = Beyond._strike, quorum.vote_outcome, quorum.committed_index
    heard = replication.quorum_heard
    patch.setattr(Beyond, "_strike", strike)
    patch.setattr(election, "vote_outcome", vote_outcome)
    patch.setattr(replication, "committed_index", committed_index)
    patch.setattr(replication, "quorum_heard", quorum_heard)


@bug(Property.LIVENESS, seeds=20)
def a_silent_leader_is_borne_for_long(patch: pytest.MonkeyPatch) -> None:
    """Without power he closes no socket, and is replaced after half a minute."""

    def tick(core: Core) -> None:
        silent = core.leader is not None and not core.is_leader and core.now >= core.hurry_until
        if silent and core.election_due <= core.now < core.leader_heard + 30:
            core.reset_election_timer()
        else:
            before(core)

    before = election.tick
    patch.setattr(election, "tick", tick)


@bug(Property.LIVENESS, seeds=50)
def a_leader_that_nobody_answers_goes_on(patch: pytest.MonkeyPatch) -> None:
    """Check-quorum is missing: whoever is cut off with it is told for ever that the group has a leader."""

    def quorum_heard(core: Core, *, without: Replica | None = None, proof: int = 0) -> bool:
        return without is None or before(core, without=without, proof=proof)

    before = replication.quorum_heard
    patch.setattr(replication, "quorum_heard", quorum_heard)


@bug(Property.LIVENESS, seeds=20)
def all_but_one_have_to_agree(patch: pytest.MonkeyPatch) -> None:
    """Two of five are missed, and nothing is committed."""

    def committed_index(
        voters: Collection[Replica],
        held: Mapping[Replica, int],
        before: Collection[Replica] = (),
    ) -> int:
        indices = [
            sorted(held.get(voter, 0) for voter in group)[min(1, (len(group) - 1) // 2)]
            for group in (voters, before)
            if group
        ]
        return min(indices)

    patch.setattr(replication, "committed_index", committed_index)


@bug(Property.STORE_CONTRACT, seeds=20)
def whoever_is_accused_quarantines_itself(patch: pytest.MonkeyPatch) -> None:
    """A late message says that a store was rolled back, and its owner is told to throw it away."""

    def believe(core: Core, sender: Replica, message: RolledBack) -> None:
        acked_positions.quarantine(core, f"{sender} saw it at {message.acked}")

    patch.setitem(step._HANDLERS, RolledBack, believe)

"""When a replica with a suspect tail may vote and count toward the quorum again."""

import pytest

from mosaik.consensus.faults import corrupt_tail
from mosaik.consensus.messages import RequestVote
from mosaik.consensus.raft import election
from mosaik.consensus.state.core import Core
from mosaik.primitives.membership import Replica
from tests.consensus.transcript import Transcript
from tests.simulation.core import Property, Violation
from tests.simulation.core.node import SimNode


def do(transcript: Transcript, *commands: str) -> list[str]:
    return [line.strip() for command in commands for line in transcript.execute(command)]


def last_index_when_counted() -> int:
    """Return the last index of a repaired replica at the moment when it counts again.

    n3 acknowledged entries 3 and 4 of the current term and can no longer read them. Its
    acknowledgement may still be in flight to the leader. Each message carries one entry.
    """
    transcript = Transcript()
    do(
        transcript,
        "node 1 2 3 expect=3 message=1",
        "bond all",
        "run 1",
        "cut 2/1,3",
        "submit 1 a b",
    )
    do(transcript, "deliver persist=1 1>3 persist=3 3>1 1>3 persist=3 3>1 1>3 persist=3")
    third: SimNode = transcript._one("3")
    assert third.store.last == 4
    do(transcript, "crash 3", "corrupt 3 3", "start 3", "bond 1 3", "drop 3>1")
    for _ in range(20):
        lines = do(transcript, "tick 0.13", "deliver 1>3 persist=3", "deliver 3>1")
        if "n3 reports: suspect tail" in lines:
            return third.store.last
    raise AssertionError("never")


def test_suspect_replica_counts_only_after_regaining_acknowledged_entries() -> None:
    assert last_index_when_counted() == 4


def test_planted_bug_that_ignores_suspect_term_counts_too_early() -> None:
    def regain(core: Core) -> None:
        core.recovery.ack_term = -1
        before(core)

    before = corrupt_tail.check_repaired
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(corrupt_tail, "check_repaired", regain)
        assert last_index_when_counted() < 4


# -- voting ----------------------------------------------------------------------------------------


def two_voters_one_corrupt() -> list[str]:
    """Restart both voters, with the last entry corrupt on n2 and intact on n1. Return the output."""
    transcript = Transcript()
    do(transcript, "node 1 2 expect=2", "bond all", "run 1", "submit 1 a", "run 0.6")
    do(transcript, "crash 1", "crash 2", "corrupt 2 3", "start 1", "start 2", "bond all")
    return do(transcript, "run 8", "submit 1 b", "run 1", "status")


def test_suspect_replica_votes_for_candidate_that_covers_its_lost_tail() -> None:
    lines = two_voters_one_corrupt()
    assert "n2 reports: suspect tail" in lines
    assert any(line.startswith("n1: leader") and "commit=5" in line for line in lines), lines
    assert any(line.startswith("n2: follower") and "commit=5" in line for line in lines), lines


def test_planted_bug_that_never_votes_stalls_two_voters(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def silent(core: Core, candidate: Replica, request: RequestVote, log_ok: bool) -> bool:
        return not core.suspect and before(core, candidate, request, log_ok)

    before = election.can_grant
    monkeypatch.setattr(election, "can_grant", silent)
    assert not any(line.startswith("n1: leader") for line in two_voters_one_corrupt())


def lose_both_copies(transcript: Transcript) -> None:
    """Commit a command on n1 and n3 without n2, then stop n1 and corrupt the command on n3."""
    do(transcript, "node 1 2 3 expect=3", "bond all", "run 1", "cut 1/2", "submit 1 a", "run 0.3")
    do(transcript, "crash 1", "crash 3", "corrupt 3 3", "heal", "start 3", "bond 2 3", "run 8")


def test_suspect_replica_denies_vote_to_candidate_that_may_lack_its_tail() -> None:
    transcript = Transcript()
    lose_both_copies(transcript)
    assert not any("leader" in line for line in do(transcript, "status"))


def test_planted_bug_that_ignores_suspect_tail_loses_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def ignore_lost_tail(core: Core, _: Replica, request: RequestVote) -> bool:
        return not request.last.is_behind(core.log.last_cursor)

    monkeypatch.setattr(corrupt_tail, "is_log_acceptable", ignore_lost_tail)
    with pytest.raises(Violation) as raised:
        lose_both_copies(Transcript())
    assert raised.value.property is Property.LEADER_COMPLETENESS


def repair_from_next_leader(transcript: Transcript) -> None:
    """Let n3 lose acknowledged entries and receive them from the next leader, one at a time."""
    do(
        transcript,
        "node 1 2 3 4 5 expect=5 message=1",
        "bond all",
        "run 1",
        "submit 1 a b",
        "run 0.6",
    )
    do(transcript, "crash 3", "corrupt 3 3", "transfer 1 2", "run 0.6", "start 3", "bond 2 3")
    third: SimNode = transcript._one("3")
    for _ in range(20):
        lines = do(transcript, "deliver 2>3 persist=3 3>2", "tick 0.1")
        if "n3 reports: suspect tail" in lines:
            break
    assert third.store.entries[-1].term == third.core.view.term if third.core else False


def test_suspect_replica_counts_again_with_entry_of_leader_term() -> None:
    repair_from_next_leader(Transcript())


def test_planted_bug_that_counts_after_any_entry_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def trusting(core: Core) -> None:
        if core.suspect and min(core.follower.match_index, core.log.stable):
            core.clear_suspect("planted bug")

    monkeypatch.setattr(corrupt_tail, "check_repaired", trusting)
    with pytest.raises(AssertionError):
        repair_from_next_leader(Transcript())


# -- truncation and reset --------------------------------------------------------------------------


def test_tail_that_may_contain_promotion_is_not_truncated() -> None:
    """n1 promoted n2 and can no longer read that entry. What they committed together must be kept."""
    transcript = Transcript()
    do(
        transcript,
        "node 1 expect=1",
        "run 1",
        "node 2",
        "bond all",
        "run 4",
        "submit 1 a",
        "run 0.6",
    )
    promoted = transcript._one("1").store.hard_state.configs[-1]
    do(transcript, "crash 1", f"corrupt 1 {promoted}", "start 1")
    lines = do(transcript, "submit 1 b", "deliver", "status")
    assert "n1 answers: refused: this replica is not the leader" in lines
    assert any(line.startswith("n1: follower") for line in lines)


def test_tail_that_learner_may_have_is_not_truncated() -> None:
    transcript = Transcript()
    do(transcript, "node 1 expect=1", "run 1", "node 2 observer", "bond all", "run 1")
    do(
        transcript,
        "submit 1 a b",
        "run 0.6",
        "crash 1",
        "corrupt 1 4",
        "start 1",
        "bond all",
        "run 3",
    )
    first, second = transcript._one("1").store, transcript._one("2").store
    assert first.entries == second.entries[: len(first.entries)]
    assert second.last == 5


def test_only_member_truncates_its_tail_and_continues() -> None:
    """There is no other copy, so the loss is reported, not prevented. Two checks must be disabled."""
    transcript = Transcript(
        frozenset({Property.LEADER_COMPLETENESS, Property.STATE_MACHINE_SAFETY})
    )
    do(transcript, "node 1 expect=1", "run 1", "submit 1 a", "deliver", "crash 1", "corrupt 1 3")
    lines = do(transcript, "start 1", "deliver", "submit 1 b", "deliver")
    assert "n1 reports: suspect tail" in lines
    assert "n1 answers: accepted at 4 in t2" in lines


def test_replica_with_entirely_corrupt_log_keeps_its_incarnation() -> None:
    """A joiner may reset only if it has acknowledged nothing, and this one has."""
    transcript = Transcript()
    do(
        transcript,
        "node 1 expect=1",
        "run 1",
        "node 2",
        "bond all",
        "run 4",
        "submit 1 a",
        "run 0.6",
    )
    do(transcript, "crash 1", "crash 2", "corrupt 2 1", "start 2", "run 4")
    assert transcript._one("2").store.hard_state.incarnation == 0


def test_removed_suspect_replica_rejoins() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 4 expect=4", "bond all", "run 1", "submit 1 a", "deliver")
    do(transcript, "crash 4", "corrupt 4 3", "remove 1 4", "run 1", "start 4", "bond all", "run 30")
    lines = do(transcript, "status")
    assert any(line.startswith("n4: follower") and "last=7" in line for line in lines), lines

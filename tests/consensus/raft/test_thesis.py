"""Individual rules of Raft, named after the sections of Ongaro's thesis that state them."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from mosaik.consensus.state.core import Core
from mosaik.primitives.hard_state import HardState
from tests.consensus.transcript import Transcript


def group(*numbers: int, expect: int | None = None) -> Transcript:
    """Return a bootstrapped group that n1 leads."""
    transcript = Transcript()
    names = " ".join(map(str, numbers))
    do(transcript, f"node {names} expect={expect or len(numbers)}", "bond all", "run 1")
    return transcript


def do(transcript: Transcript, *commands: str) -> list[str]:
    """Run the commands and return their output."""
    return [line.strip() for command in commands for line in transcript.execute(command)]


def matching(lines: list[str], start: str) -> list[str]:
    return [line for line in lines if line.startswith(start)]


def test_3_4_vote_is_persisted_before_it_is_sent() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 1", "tick 1.6", "drop all", "campaign 2", "deliver 2>3 3>2 persist=2")
    lines = do(transcript, "deliver 2>3")
    assert "n3 writes: A t2 vote=n2" in lines
    assert not do(transcript, "deliver 3>2")
    assert "n3 > n2: RequestVoteReply t2 granted" in do(transcript, "deliver persist=3 3>2")


def second_request_in_same_term() -> None:
    """Let n1 vote for n2 in term 2 and restart. It must then deny n3's request in the same term."""
    transcript = group(1, 2, 3)
    do(transcript, "crash 1", "start 1", "bond all", "cut 2/3", "tick 1.6", "drop all")
    do(transcript, "campaign 2", "campaign 3", "deliver 2>1 3>1 1>2 1>3 persist=2 persist=3")
    assert "n1 > n2: RequestVoteReply t2 granted" in do(transcript, "deliver 2>1 persist=1 1>2")
    do(transcript, "crash 1", "start 1", "bond 1 3")
    lines = do(transcript, "deliver 3>1 persist=1 1>3")
    assert "n3 > n1: RequestVote t2 last=2/t1" in lines, lines
    assert "n1 > n3: RequestVoteReply t2 denied (already voted, or log is behind)" in lines, lines


def test_3_4_one_vote_per_term_across_restart() -> None:
    second_request_in_same_term()


def ignores_stored_vote(patch: pytest.MonkeyPatch) -> None:
    def init(core: Core, *arguments: Any) -> None:
        original(core, *arguments)
        core.voted_for = None

    original = Core.__init__
    patch.setattr(Core, "__init__", init)


def does_not_store_vote(patch: pytest.MonkeyPatch) -> None:
    def hard_state(core: Core, written: int) -> HardState:
        return replace(original(core, written), voted_for=None)

    original = Core._hard_state
    patch.setattr(Core, "_hard_state", hard_state)


def ignores_stored_term(patch: pytest.MonkeyPatch) -> None:
    def init(core: Core, *arguments: Any) -> None:
        original(core, *arguments)
        core.term = min(1, core.term)

    original = Core.__init__
    patch.setattr(Core, "__init__", init)


@pytest.mark.parametrize("plant", [ignores_stored_vote, does_not_store_vote, ignores_stored_term])
def test_planted_bug_that_forgets_vote_is_caught(
    plant: Callable[[pytest.MonkeyPatch], None],
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        with pytest.raises(AssertionError):
            second_request_in_same_term()


def test_3_5_follower_acknowledges_only_persisted_entries() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver persist=1 1>2")
    before = matching(do(transcript, "deliver 2>1"), "n2 > n1: AppendEntriesReply")
    assert all("match=2" in line for line in before)
    after = do(transcript, "deliver persist=2 2>1")
    assert "n2 > n1: AppendEntriesReply t1 match=3" in after
    assert "n1 commits 3" in after


def test_3_5_leader_counts_itself_only_after_its_own_write() -> None:
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "deliver", "submit 1 b")
    # The entry is on the follower's disk but not yet on the leader's.
    lines = do(transcript, "deliver 1>2 persist=2 2>1")
    assert "n2 > n1: AppendEntriesReply t1 match=4" in lines
    assert not matching(lines, "n1 commits")
    assert "n1 commits 4" in do(transcript, "deliver persist=1")


def test_3_6_1_candidate_with_stale_log_gets_no_vote() -> None:
    transcript = group(1, 2, 3)
    do(
        transcript,
        "cut 1,3/2",
        "submit 1 a",
        "deliver",
        "heal",
        "crash 1",
        "tick 1.6",
        "drop all",
    )
    lines = do(transcript, "campaign 2", "deliver 2>3 3>2")
    assert "n3 > n2: RequestVoteReply pre t1 denied (log is behind)" in lines


def test_4_2_1_learner_does_not_count_toward_quorum() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3", "bond all", "run 0.5", "cut 1,3/2", "submit 1 a")
    lines = do(transcript, "deliver")
    assert "n3 > n1: AppendEntriesReply t1 match=4" in lines
    assert not matching(lines, "n1 commits")


def test_4_2_3_follower_with_live_leader_denies_pre_vote() -> None:
    transcript = group(1, 2, 3)
    lines = do(transcript, "campaign 3", "deliver 3>2 2>3 3>1 1>3", "status")
    assert "n2 > n3: RequestVoteReply pre t1 denied (the leader is alive)" in lines
    assert "n1: leader of A t1 last=2 commit=2 (n1 n2 n3)" in lines


def test_6_2_leader_without_quorum_steps_down() -> None:
    transcript = group(1, 2, 3)
    lines = do(transcript, "cut 1/2,3", "run 1.6")
    assert "n1 is follower in t1" in lines
    assert "n1 reports: quorum lost" in lines


@pytest.mark.parametrize("reader", [1, 2])
def test_6_4_read_waits_for_quorum(reader: int) -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver")
    assert not do(transcript, f"read {reader}")
    assert f"n{reader} answers: may read at 3" in do(transcript, "deliver")


def test_9_6_pre_vote_does_not_change_any_term() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 3/1,2", "run 6")
    lines = do(transcript, "status")
    assert "n3: pre-candidate of A t1 last=2 commit=2 (n1 n2 n3)" in lines
    do(transcript, "heal", "run 2")
    assert "n1: leader of A t1 last=2 commit=2 (n1 n2 n3)" in do(transcript, "status")


def test_10_2_1_leader_replicates_in_parallel_with_its_own_write() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver", "submit 1 b")
    assert matching(
        do(transcript, "deliver 1>2"), "n1 > n2: AppendEntries t1 after 3/t1 [4:command(b)"
    )


def test_follower_rejects_command_and_names_leader() -> None:
    transcript = group(1, 2, 3)
    lines = do(transcript, "submit 2 a")
    assert lines == ["n2 answers: refused: this replica is not the leader (leader n1)"]

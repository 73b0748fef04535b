"""The placement of votes in zones. Nodes are given as one letter for the zone of each."""

from dataclasses import replace

from mosaik.consensus.membership import reconfigure, zones
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, voters
from tests.consensus.rules.membership.reconfigure import count_configurations
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, returns

__all__: list[str] = []


def zoned(initial: str, joiners: str = "", max_voters: int = 3) -> Transcript:
    """Return a cluster that n1 leads, and that the joiners have just joined in their order."""
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=max_voters)
    for number, zone in enumerate(initial + joiners, 1):
        do(transcript, f"node {number} expect={len(initial)} @{zone}")
        if number >= len(initial):
            do(transcript, "bond all", "run 1")
    assert core_of(transcript, 1).is_leader
    return transcript


def run_until_voters(transcript: Transcript, count: int) -> None:
    for _ in range(200):
        do(transcript, "run 0.1")
        if len(voters(transcript, 1)) == count:
            return
    raise AssertionError(f"the voters stay {voters(transcript, 1)}")


@rule(
    "a voter's successor comes from the zone that lacks a vote",
    bug("the oldest learner succeeds it", edits(zones.ranked, "seen[zone] += 1", "pass")),
)
def successor_comes_from_zone_without_vote() -> None:
    transcript = zoned("abc", "ac")
    do(transcript, "crash 3", "run 6")
    assert voters(transcript, 1) == [1, 2, 5]


@rule(
    "a move promotes a learner and then removes a follower, which rejoins at once",
    bug("the leader is chosen", edits(zones.ranked, "!= core.leader_id", "== core.leader_id")),
    bug("it is not told", edits(reconfigure.on_commit, "not removal.waiters", "False")),
)
def vote_moves_to_third_zone() -> None:
    transcript = zoned("aab", "c")
    run_until_voters(transcript, 4)
    do(transcript, "run 0.7")
    assert voters(transcript, 1) == voters(transcript, 2) == [1, 3, 4]
    do(transcript, "run 10")
    assert count_configurations(transcript) == 5


@rule(
    "a later leader finishes a move, even the one that was to lose its vote",
    bug("the surplus stays", edits(zones.next_move, "return voters[-1]", "return None")),
)
def later_leader_finishes_move() -> None:
    transcript = zoned("aab", "c")
    run_until_voters(transcript, 4)
    do(transcript, "transfer 1 2", "run 2")
    assert voters(transcript, 2) == [2, 3, 4]


@rule(
    "no move starts while a voter is silent, or soon after it returns",
    bug("it is ignored", returns(reconfigure._do_all_voters_respond, True)),
    bug("there is no delay", edits(reconfigure._move_vote, "< MOVE_HEARTBEATS", "< 0")),
)
def move_waits_for_steady_voters() -> None:
    transcript = zoned("aab", "c")
    for _ in range(3):
        do(transcript, "crash 3", "run 2", "start 3", "bond all", "run 2")
    assert count_configurations(transcript) == 2
    run_until_voters(transcript, 4)


@rule(
    "no vote moves unless the group then survives the loss of each zone",
    bug("it moves", edits(zones.next_move, "not _is_spread(core, wanted)", "False")),
)
def two_zones_cause_no_move() -> None:
    transcript = zoned("aaa", "b")
    do(transcript, "run 10")
    assert voters(transcript, 1) == [1, 2, 3]


@rule(
    "a place stays empty if its vote would give one zone half of them",
    bug("it is filled", returns(zones.leaves_place_empty, False)),
)
def fourth_vote_waits_for_fifth() -> None:
    transcript = zoned("aabc", max_voters=5)
    run_until_voters(transcript, 3)
    do(transcript, "run 4")
    assert voters(transcript, 1) == [1, 3, 4]
    do(transcript, "node 5 @b", "bond all", "run 5")
    assert voters(transcript, 1) == [1, 2, 3, 4, 5]


@rule(
    "a group does not become quiescent before a move",
    bug("it does", edits(reconfigure.needs_heartbeat, "_next_move(core)", "next_voter(core)")),
)
def due_move_needs_heartbeats() -> None:
    transcript = zoned("aab", "c")
    do(transcript, "run 4")
    assert reconfigure.needs_heartbeat(core_of(transcript, 1))
    do(transcript, "run 6")
    assert not reconfigure.needs_heartbeat(core_of(transcript, 1))

"""What replicas may commit if their stores are untrusted after a failed sync."""

from mosaik.consensus import LAST_VOTER
from mosaik.consensus.faults import sync_failure
from mosaik.consensus.membership import leave, reconfigure
from mosaik.consensus.raft import leader, transfer
from mosaik.errors import StoragePoisoned
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, group, matching, replicate, voters
from tests.consensus.rules.membership.leave import end_cluster
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips

__all__: list[str] = []


def fail_sync(transcript: Transcript, *numbers: int) -> None:
    for number in numbers:
        core_of(transcript, number).sync_failure.remedy = "copy the log"


@rule(
    "an entry is committed only when a voter with a trusted store has it",
    bug("any majority commits", returns(leader._trusted_voters, None)),
    bug(
        "the leader trusts its own store",
        edits(leader._trusted_voters, "if core.sync_failure.remedy:", "if False:"),
    ),
    bug(
        "the leader trusts its followers' stores",
        edits(leader.on_append_entries_reply, "progress.untrusted = reply.untrusted", "pass"),
    ),
)
def untrusted_majority_does_not_commit() -> None:
    transcript = group(1, 2, 3)
    fail_sync(transcript, 1, 2)
    before = core_of(transcript, 1).commit_index
    do(transcript, "submit 1 a")
    replicate(transcript, 1, 2)
    assert core_of(transcript, 1).commit_index == before
    replicate(transcript, 1, 3)
    assert core_of(transcript, 1).commit_index == before + 1


@rule(
    "a leader that hears from no trusted voter steps down",
    bug(
        "a majority is enough to stay in office",
        edits(leader.has_quorum, "active.isdisjoint(trusted)", "False"),
    ),
)
def leader_without_trusted_voter_steps_down() -> None:
    transcript = group(1, 2, 3)
    fail_sync(transcript, 1, 2)
    term = core_of(transcript, 1).term
    do(transcript, "crash 3", "run 5")
    assert not core_of(transcript, 1).is_leader or core_of(transcript, 1).term > term


@rule(
    "a replica stops if no voter has a trusted store",
    bug("it does not learn of the other stores", skips(sync_failure.on_status)),
)
def replica_without_trusted_voter_stops() -> None:
    transcript = group(1, 2, 3)
    fail_sync(transcript, 1, 2, 3)
    core, stopped = core_of(transcript, 1), list[int]()
    for number in (2, 3):
        peer = core_of(transcript, number)
        sync_failure.on_status(core, peer.me, peer.status())
        try:
            sync_failure.require_trusted_voter(core)
        except StoragePoisoned:
            stopped.append(number)
    assert stopped == [3]


def with_untrusted(transcript: Transcript, *numbers: int, led_by: int) -> Transcript:
    """Fail a sync on each of these nodes, and then give the leadership to ``led_by``."""
    for number in numbers:
        do(transcript, f"reopen {number} untrusted", "run 3")
    current = core_of(transcript, led_by).leader_id
    if current is not None and current.peer[0] != led_by:
        do(transcript, f"transfer {current.peer[0]} {led_by}", "run 1")
    assert core_of(transcript, led_by).is_leader
    return transcript


def commits(transcript: Transcript, number: int) -> bool:
    return bool(matching(do(transcript, f"submit {number} x", "run 0.3"), f"n{number} commits"))


@rule(
    "the last voter with a trusted store leaves only once another voter has one",
    bug("it leaves at once", returns(leader.keeps_trusted_voter, True)),
)
def last_trusted_voter_waits_to_leave() -> None:
    for led_by in (1, 3):
        transcript = with_untrusted(group(1, 2, 3), 1, 2, led_by=led_by)
        lines = do(transcript, "leave 3", "run 5")
        assert not [line for line in lines if "stops" in line or "left" in line], lines
        assert commits(transcript, led_by)
        lines = do(transcript, "crash 2", "wipe 2", "start 2", "bond all", "run 8")
        assert "n3 reports: left" in lines, lines
        assert voters(transcript, 1) == [1, 2]


@rule(
    "the last trusted voter that runs does not leave while another trusted voter is down",
    bug("the absent voter counts", edits(leader.keeps_trusted_voter, "voter in among", "True")),
)
def absent_trusted_voter_lets_no_other_leave() -> None:
    transcript = with_untrusted(group(1, 2, 3, 4, 5), 1, 2, 3, led_by=1)
    do(transcript, "crash 5", "leave 4", "run 2")
    assert 4 in voters(transcript, 1)
    assert commits(transcript, 1)


@rule(
    "a removal heeds a failed sync that a voter has reported only in its status",
    bug(
        "only acknowledgements count",
        edits(leader.is_untrusted, "replica.peer in core.sync_failure.peers", "False"),
    ),
)
def status_of_untrusted_voter_holds_back_removal() -> None:
    transcript = with_untrusted(group(1, 2, 3), 1, led_by=1)
    # n2 acknowledges the barrier while it is trusted. The leader's own write is the last to complete.
    do(transcript, "remove 1 3", "deliver 1>2 persist=2 2>1", "reopen 2 untrusted", "deliver 2>1")
    do(transcript, "deliver persist=1")
    assert voters(transcript, 1) == [1, 2, 3]


@rule(
    "if the last trusted voter and an untrusted leader both leave, the leader goes first",
    bug(
        "each waits for the other",
        replaces(transfer._is_leaving, lambda core, replica: replica in core.reconfigure.removals),
    ),
)
def trusted_and_untrusted_voter_leave_together() -> None:
    for led_by in (1, 2):
        transcript = with_untrusted(group(1, 2), 1, led_by=led_by)
        lines = [*end_cluster(transcript, 2), *do(transcript, "deliver")]
        lines += [*end_cluster(transcript, 1), *do(transcript, "run 6")]
        assert {"n1 reports: left", "n2 reports: left"} <= set(lines), lines


@rule(
    "a learner with an untrusted store does not succeed the sole voter",
    bug(
        "it is promoted",
        edits(leave._eligible_learners, "not is_untrusted(core, member.replica)", "True"),
    ),
    bug(
        "the voter waits for it",
        edits(leave._may_durable_learner_return, "is_untrusted(core, member.replica)", "False"),
    ),
)
def untrusted_learner_does_not_succeed_last_voter() -> None:
    transcript = group(1)
    do(transcript, "node 2", "bond all", "run 0.5", "reopen 2 untrusted", "run 0.3")
    lines = do(transcript, "leave 1", "run 1")
    assert matching(lines, f"n1 answers: refused: {LAST_VOTER}"), lines


@rule(
    "an untrusted learner does not stop at an old configuration without a trusted voter",
    bug(
        "it judges by a configuration from before it joined",
        edits(
            sync_failure.require_trusted_voter,
            "configuration.find(core.me) is None:\n        return\n    if configuration.durable and",
            "not configuration.voters:\n        return\n    if configuration.find(core.me) and",
        ),
    ),
)
def untrusted_learner_replays_old_configuration() -> None:
    """The only voter was once on n1, which is untrusted now. The learner gets one entry at a time."""
    for learner, start in ((4, ("node 4",)), (1, ("crash 1", "wipe 1", "start 1"))):
        transcript = group(1, more="message=1 window=1")
        do(transcript, "node 2 3", "bond all", "run 4")
        with_untrusted(transcript, 1, led_by=2)
        lines = do(transcript, *start, f"reopen {learner} untrusted", "bond all", "run 2")
        assert not matching(lines, f"n{learner} stops"), lines
        assert core_of(transcript, learner).log.last == core_of(transcript, 2).log.last


@rule(
    "an untrusted voter does not stop if it has missed the promotion of a trusted one",
    bug("it judges by the configuration that it has", returns(sync_failure._is_behind, False)),
)
def untrusted_voter_missed_promotion_of_trusted_one() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3", "bond all", "run 2")
    while len(voters(transcript, 1)) == 2:
        do(transcript, "deliver", "tick 0.05")
    do(transcript, "drop all", "crash 2", "run 1")
    with_untrusted(transcript, 1, led_by=3)
    do(transcript, "start 2", "reopen 2 untrusted")
    assert voters(transcript, 2) == [1, 2]
    lines = do(transcript, "bond 1 2", "run 3", "bond all", "run 1")
    assert not matching(lines, "n2 stops"), lines
    assert voters(transcript, 2) == [1, 2, 3]


@rule(
    "the last trusted voter stops when its own write fails, although stopped voters had longer logs",
    bug(
        "it waits for the voters that have stopped",
        edits(sync_failure._is_behind, "core.is_bonded(voter)", "True"),
    ),
)
def last_trusted_follower_stops_after_failed_write() -> None:
    transcript = with_untrusted(group(1, 2), 1, led_by=1)
    lines = do(transcript, "submit 1 a", "deliver persist=1 1>2", "reopen 2 untrusted", "run 5")
    assert {"n1 stops with StoragePoisoned", "n2 stops with StoragePoisoned"} <= set(lines), lines


@rule(
    "an untrusted learner of a durable group does not stop if it has missed a promotion",
    bug(
        "it judges by the configuration that it has",
        edits(sync_failure.require_trusted_voter, "not core.is_voter", "False"),
    ),
)
def untrusted_learner_missed_promotion_of_trusted_voter() -> None:
    transcript = group(1, 2)
    do(transcript, "node 4 observer", "bond all", "run 1")
    with_untrusted(transcript, 1, 4, led_by=1)
    do(transcript, "node 3", "bond all")
    while len(voters(transcript, 1)) == 2:
        do(transcript, "deliver", "tick 0.05")
    do(transcript, "deliver persist=1 1>3 persist=3 3>1")
    assert voters(transcript, 4) == [1, 2]
    lines = do(transcript, "deliver 1>2", "reopen 2 untrusted", "deliver 2>4 1>4", "run 3")
    assert not matching(lines, "n4 stops"), lines
    assert voters(transcript, 4) == [1, 2, 3]


@rule(
    "an untrusted learner of a volatile group stops before its promotion could end all commits",
    bug(
        "it runs until it votes",
        edits(sync_failure.require_trusted_voter, "configuration.durable and ", ""),
    ),
)
def untrusted_learner_of_volatile_group_stops() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "node 4", "bond all", "run 0.2")
    lines = do(transcript, "reopen 4 untrusted", "run 4")
    assert "n4 stops with StoragePoisoned" in lines, lines
    assert voters(transcript, 1) == [1, 2, 3]
    assert commits(transcript, 1)


@rule(
    "a move between zones that had to keep the last trusted voter does not remove it later",
    bug(
        "the removal waits in the queue",
        edits(reconfigure._move_vote, "elif leader.keeps", "elif True or leader.keeps"),
    ),
)
def move_queues_no_removal_of_last_trusted_voter() -> None:
    transcript = Transcript()
    do(transcript, "node 1 expect=3 @a", "node 2 @b", "node 3 @a", "bond all", "run 2")
    with_untrusted(transcript, 1, 2, led_by=1)
    do(transcript, "node 4 @c", "reopen 4 untrusted", "bond all", "run 12")
    assert voters(transcript, 1) == [1, 2, 3, 4]
    # Without n2, no move can spread the votes. The trusted n5 would allow the removal of n3.
    do(transcript, "leave 2", "run 1", "node 5 @a", "bond all")
    for _ in range(50):
        do(transcript, "run 0.1")
        assert 3 in voters(transcript, 1)
    assert 5 in voters(transcript, 1)

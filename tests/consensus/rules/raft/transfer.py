"""How a leader chooses a transfer target, and what happens if the target does not take over."""

from msgspec import structs

from mosaik.consensus import EventKind, PeerLag, step
from mosaik.consensus.membership import reconfigure
from mosaik.consensus.raft import election, transfer
from mosaik.consensus.state.roles import FollowerState
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    consensus_of,
    core_of,
    do,
    feed,
    group,
    matching,
    reports,
    view_of,
    voters,
)
from tests.consensus.rules.membership.zones import zoned
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips, wraps

__all__: list[str] = []


def with_target_that_never_campaigns(*numbers: int) -> Transcript:
    """n2 replies like a healthy replica but never campaigns, as if its disk were full."""
    transcript = group(*numbers)
    core_of(transcript, 2).leave.has_left = True
    return transcript


@rule(
    "a leaving leader keeps serving if no target takes over",
    bug(
        "it retries continuously and accepts no commands",
        returns(transfer.has_failed_recently, False),
    ),
)
def leader_serves_after_failed_transfer() -> None:
    transcript = with_target_that_never_campaigns(1, 2)
    do(transcript, "leave 1", "run 3")
    assert matching(do(transcript, "submit 1 a"), "n1 answers: accepted")


@rule(
    "after a failed transfer, the leader tries another target",
    bug(
        "it chooses the same target again",
        edits(transfer.choose_target, "-_last_failure(core, replica)", "0"),
    ),
)
def next_target_is_tried_after_failure() -> None:
    transcript = with_target_that_never_campaigns(1, 2, 3)
    assert "n1 reports: left" in do(transcript, "leave 1", "run 20")
    assert core_of(transcript, 3).is_leader


@rule(
    "a target that restarts during the transfer is tried again at once",
    bug(
        "the transfer times out and counts as a failure",
        edits(transfer.tick, "if not core.is_bonded(target) and", "if False and"),
        skips(transfer.on_bonded),
    ),
    bug(
        "the target ignores TimeoutNow until it knows the leader",
        edits(
            election.on_timeout_now, "core.leader_id in (None, sender)", "core.leader_id == sender"
        ),
    ),
)
def target_that_restarts_during_transfer_is_retried() -> None:
    transcript = group(1, 2)
    do(transcript, "leave 1")
    assert core_of(transcript, 1).transfer.timeout_now_sent
    do(transcript, "crash 2", "drop all", "tick 0.05", "start 2", "bond all")
    assert "n1 reports: left" in do(transcript, "run 2")


@rule(
    "a requested transfer reports its true result even if the bond with the target breaks briefly",
    bug("the caller is refused at once", edits(transfer.tick, " and state.token is None", "")),
)
def requested_transfer_survives_broken_bond() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "deliver 1>2", "deliver persist=2")
    lines = do(transcript, "unbond 1 2", "run 0.1", "bond all", "run 1")
    assert core_of(transcript, 2).is_leader
    assert matching(lines, "n1 answers: done")


@rule(
    "if the only target does not take over, a member that joins later becomes the target",
    bug(
        "a leaving leader promotes no learner",
        wraps(
            reconfigure.next_voter,
            lambda original: lambda core: None if core.leave.tokens else original(core),
        ),
    ),
)
def new_member_becomes_target() -> None:
    transcript = with_target_that_never_campaigns(1, 2)
    lines = do(transcript, "leave 1", "run 3", "node 3", "bond all", "run 60")
    assert "n1 reports: left" in lines


@rule(
    "a voter that wants to leave while another is dead can do so once the dead one is replaced",
    bug(
        "a dead voter is never replaced among three",
        replaces(reconfigure._can_spare_voter, lambda core: len(core.configuration.voters) >= 4),
    ),
)
def leaver_waits_until_dead_voter_is_replaced() -> None:
    for leaver in (1, 2):
        transcript = group(1, 2, 3)
        do(transcript, "submit 1 a", "run 1", "crash 3", "run 0.3", "node 4", "bond all")
        assert f"n{leaver} reports: left" in do(transcript, "run 1.5", f"leave {leaver}", "run 60")


@rule(
    "a target that failed earlier is tried again as soon as it has restarted",
    bug("the failure still counts", skips(transfer.on_bonded)),
)
def restart_clears_failed_transfer() -> None:
    transcript = with_target_that_never_campaigns(1, 2)
    do(transcript, "leave 1", "run 3")
    assert core_of(transcript, 1).is_leader
    assert "n1 reports: left" in do(transcript, "crash 2", "start 2", "bond all", "run 2")


@rule(
    "a voter that has not replied within an election timeout is not chosen as the target",
    bug("a bond is enough", edits(transfer.choose_target, "progress.last_heard < since or ", "")),
)
def silent_voter_is_not_a_target() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 2/1,3", "run 2", "transfer 1")
    assert core_of(transcript, 1).transfer.target == core_of(transcript, 3).me


@rule(
    "a learner that has only just joined does not replace a leaving voter, because it may not last",
    bug(
        "any learner is promoted at once",
        edits(
            reconfigure.next_change,
            "_append_barrier(core)",
            "_append_barrier(core)\n"
            "    if core.reconfigure.removals and core.configuration.learners:\n"
            "        return promote(core, core.configuration.find(core.configuration.learners[0]))",
        ),
    ),
)
def removal_does_not_hasten_promotion() -> None:
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "run 1", "node 3", "bond all", "run 0.3", "leave 2", "run 0.3")
    leader = core_of(transcript, 1)
    do(transcript, "crash 3", "run 5", "submit 1 b", "run 1")
    assert leader.is_leader
    assert leader.commit_index == leader.log.last_index


@rule(
    "a removal starts as soon as the remaining voters have stored the barrier, even if it is already "
    "committed",
    bug(
        "it waits for the next heartbeat",
        edits(step._conclude, "core.reconfigure.removals or ", ""),
    ),
)
def removal_starts_as_soon_as_barrier_is_stored() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "leave 3", "deliver 3>1")
    do(transcript, "deliver persist=1 1>3 persist=3 3>1")
    leader = core_of(transcript, 1)
    assert leader.commit_index == leader.log.last_index
    do(transcript, "deliver 1>2 persist=2 2>1")
    assert len(leader.configuration.voters) == 2


def tell_lag(transcript: Transcript, lags: dict[int, bool | None]) -> None:
    """Tell n1 whether the state of each of these nodes is behind."""
    for number, is_behind in lags.items():
        feed(transcript, 1, PeerLag(core_of(transcript, number).me.peer, is_behind))


def is_chosen(transcript: Transcript, number: int) -> bool:
    return transfer.choose_target(core_of(transcript, 1)) == core_of(transcript, number).me


@rule(
    "a voter that can serve is preferred to one of unknown progress, and that to one that is behind",
    bug("lag is ignored", skips(transfer.on_peer_lag)),
    bug("unknown counts as ready", edits(transfer._lag, "return 1 if", "return 0 if")),
    bug("unknown counts as behind", edits(transfer._lag, "return 1 if", "return 2 if")),
)
def leaving_leader_prefers_the_voter_with_less_lag() -> None:
    for worse, better in ((True, False), (None, False), (True, None)):
        transcript = group(1, 2, 3)
        tell_lag(transcript, {2: worse, 3: better})
        do(transcript, "leave 1", "run 0.5")
        assert core_of(transcript, 3).is_leader


@rule(
    "if all voters are behind, one of them takes over, and not a learner that the zones keep out",
    bug(
        "lag excludes a voter",
        edits(
            transfer.choose_target, "if best is None or rank > best", "if _lag(core, replica) < 2"
        ),
    ),
    bug(
        "a learner is chosen",
        edits(transfer.choose_target, "member.role is not Role.VOTER or ", ""),
    ),
)
def lag_only_ranks_the_voters() -> None:
    transcript = zoned("abc", "a")
    tell_lag(transcript, {2: True, 3: True, 4: False})
    do(transcript, "run 3")
    assert voters(transcript, 1) == [1, 2, 3]
    assert is_chosen(transcript, 2)


@rule(
    "lag outranks neither reluctance nor code that cannot read the data",
    bug("it does", edits(transfer.choose_target, "-handicap,", "-_lag(core, replica), -handicap,")),
    bug(
        "it outranks reluctance",
        edits(transfer.choose_target, "-handicap,", "-handicap, -_lag(core, replica),"),
    ),
)
def lagging_voter_precedes_a_reluctant_or_handicapped_one() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 4 expect=4", "node 3 expect=4 reluctant", "bond all", "run 3")
    assert voters(transcript, 1) == [1, 2, 3, 4]
    tell_lag(transcript, {2: False, 3: False, 4: True})
    handicaps = {core_of(transcript, 2).me.peer: 1}
    assert (
        transfer.choose_target(core_of(transcript, 1), None, handicaps) == core_of(transcript, 4).me
    )


@rule(
    "a state that keeps up with a log that is behind is no advantage",
    bug("it is", edits(transfer._lag, "<= core.commit_index", "< 0")),
)
def voter_with_the_whole_log_precedes_one_that_must_catch_up() -> None:
    transcript = group(1, 2, 3, more="window=1")
    tell_lag(transcript, {2: False, 3: True})
    do(transcript, "cut 2/1,3", "submit 1 a", "deliver", "submit 1 b", "deliver")
    do(transcript, "submit 1 c", "deliver")  # The window for committed entries holds two messages.
    assert is_chosen(transcript, 3)


@rule(
    "what a peer has said about its lag ends with its bond",
    bug("it is kept", skips(transfer.on_bond_changed)),
)
def restarted_voter_has_unknown_progress() -> None:
    transcript = group(1, 2, 3)
    tell_lag(transcript, {2: False, 3: False})
    do(transcript, "crash 2", "start 2", "bond all", "run 1")
    assert is_chosen(transcript, 3)


@rule(
    "a request for a target that cannot be reached is refused, and leaves a running transfer alone",
    bug(
        "it replaces that transfer",
        edits(transfer.on_transfer, 'reached"))\n        return', 'reached"))'),
    ),
)
def refused_transfer_leaves_running_one() -> None:
    transcript = group(1, 2, 3)
    lines = do(transcript, "crash 3", "transfer 1 2", "transfer 1 3")
    assert ["can be reached" in each for each in matching(lines, "n1 answers")] == [True]
    assert matching(do(transcript, "deliver"), "n1 answers: done")


@rule(
    "a failed transfer does not count against its target in the leader's next term",
    bug("it does", skips(transfer.on_elected)),
)
def failed_transfer_is_forgotten_with_its_term() -> None:
    transcript = with_target_that_never_campaigns(1, 2, 3)
    do(transcript, "transfer 1 2", "run 2")
    core_of(transcript, 2).leave.has_left = False
    do(transcript, "transfer 1 3", "run 1", "transfer 3 1", "run 1")
    request = transcript.workload.transfer(transcript._one("1"))
    feed(transcript, 1, structs.replace(request, handicaps={core_of(transcript, 3).me.peer: 1}))
    do(transcript, "deliver")
    assert view_of(transcript, 2).is_leader


@rule(
    "a new leader knows that it was handed the leadership, and is pinned on request until a voter comes "
    "or goes",
    bug("it takes the transfer for an ordinary election", skips(transfer.on_received)),
    bug("the request is not passed on", edits(transfer.start, "core.transfer.pin = pin", "pass")),
    bug("it stays pinned", edits(transfer.on_bond_changed, "core.transfer.pinned = None", "pass")),
)
def chosen_leader_is_pinned() -> None:
    transcript = group(1, 2, 3)
    assert not consensus_of(transcript, 1).leads_by_transfer
    do(transcript, "transfer 1 2", "run 1")
    assert consensus_of(transcript, 2).leads_by_transfer
    assert not consensus_of(transcript, 2).is_pinned
    request = transcript.workload.transfer(transcript._one("2"), core_of(transcript, 3).me.peer)
    feed(transcript, 2, structs.replace(request, pin=True))
    do(transcript, "run 1")
    assert consensus_of(transcript, 3).is_pinned
    do(transcript, "unbond 1 3")
    assert not consensus_of(transcript, 3).is_pinned


@rule(
    "every request for a transfer gets a result: at a follower, and if a newer request replaces it",
    bug(
        "the replaced request gets none",
        edits(transfer.on_transfer, "core.transfer.token is not None", "False"),
    ),
)
def every_transfer_request_is_answered() -> None:
    transcript = group(1, 2, 3)
    assert matching(do(transcript, "transfer 2 3"), "n2 answers: refused")
    assert matching(
        do(transcript, "transfer 1 2", "drop all", "transfer 1 3"), "n1 answers: refused"
    )
    assert matching(do(transcript, "deliver"), "n1 answers: done")


@rule(
    "a leader that hands over does not count its time in office as time without a leader",
    bug("it reports a lost quorum", skips(FollowerState.on_step_down)),
)
def former_leader_reports_no_lost_quorum() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "run 9", "transfer 1 2", "deliver")
    assert reports(transcript, 1, EventKind.QUORUM_LOST) == []

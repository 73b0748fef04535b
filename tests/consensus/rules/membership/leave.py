"""How a replica leaves permanently without ending the cluster by accident."""

from msgspec import structs

from mosaik.consensus import LAST_VOTER, step
from mosaik.consensus.membership import (
    join,
    leave,
    reconfigure,
)
from mosaik.consensus.messages import (
    AppendEntries,
    JoinRequest,
    LeaveReply,
    LeaveRequest,
    RequestVote,
    RolledBack,
)
from mosaik.consensus.raft import election, transfer
from mosaik.consensus.state.membership import Removal
from mosaik.consensus.state.roles import RaftRole
from mosaik.primitives.membership import Member, Replica, Role
from mosaik.primitives.position import Cursor
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, feed, group, inject, matching, replicate
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips, wraps

__all__: list[str] = []


def end_cluster(transcript: Transcript, number: int) -> list[str]:
    """Ask a node to leave, and allow the cluster to end if it is the last voter."""
    item = transcript.workload.leave(transcript._one(str(number)))
    return feed(transcript, number, structs.replace(item, end_cluster=True))


@rule(
    "`end_cluster` ends the cluster only if the replica is the sole voter",
    bug("any replica can end it", edits(leave.on_leave, " and core.is_sole_voter", "")),
)
def end_cluster_applies_only_to_sole_voter() -> None:
    for number in (1, 2):
        transcript = group(1, 2)
        assert f"n{number} reports: left" not in end_cluster(transcript, number)
        do(transcript, "run 3")
        left = core_of(transcript, 3 - number)
        assert left.configuration.voters == (left.me,), "it was removed normally"
        assert left.is_leader
    transcript = group(1)
    assert "n1 reports: left" in end_cluster(transcript, 1)


@rule(
    "two voters that both leave with `end_cluster` both succeed, whichever is last",
    bug(
        "the last one is refused",
        edits(leave._leave_as_sole_voter, "if any(tokens.values()):", "if False:"),
    ),
)
def two_voters_with_end_cluster_both_leave() -> None:
    transcript = group(1, 2)
    lines = [*end_cluster(transcript, 1), *end_cluster(transcript, 2), *do(transcript, "run 6")]
    assert {"n1 reports: left", "n2 reports: left"} <= set(lines), lines


@rule(
    "a transfer to a named peer does not succeed when another replica becomes the leader",
    bug(
        "any new leader counts",
        replaces(transfer._has_succeeded, lambda core: core.leader_id is not None),
    ),
)
def transfer_to_named_peer_needs_that_peer() -> None:
    for named in ("", " 2"):
        transcript = group(1, 2, 3)
        do(transcript, f"transfer 1{named}")
        first = core_of(transcript, 1)
        elected = AppendEntries(first.term + 1, first.log.last, b"", first.commit_index, 1)
        inject(transcript, 3, 1, elected, persist=False)
        assert first.leader_id == core_of(transcript, 3).me
        assert ("n1 answers: done" in str(transcript.lines)) is not bool(named)


@rule(
    "the sole voter's request to leave is refused, and it keeps serving",
    bug(
        "it leaves",
        wraps(
            leave.on_leave,
            lambda original: (
                lambda core, request: original(core, structs.replace(request, end_cluster=True))
            ),
        ),
    ),
    bug("the request gets no result", returns(leave._may_durable_learner_return, True)),
)
def last_voter_is_refused() -> None:
    transcript = group(1)
    lines = do(transcript, "leave 1", "run 1")
    assert matching(lines, f"n1 answers: refused: {LAST_VOTER}"), lines
    assert not core_of(transcript, 1).leave.has_left
    assert matching(do(transcript, "submit 1 a", "deliver"), "n1 commits"), "it still serves"


@rule(
    "the sole voter promotes a caught-up learner, transfers leadership and leaves",
    bug("it looks for no successor", returns(leave._eligible_learners, [])),
)
def last_voter_promotes_learner_and_leaves() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "run 0.3", "node 2", "bond all", "run 0.5")
    assert not core_of(transcript, 2).is_voter
    lines = do(transcript, "leave 1", "run 1.5")
    assert "n1 reports: left" in lines, lines
    second = core_of(transcript, 2)
    assert second.is_leader
    assert second.configuration.voters == (second.me,)
    assert matching(do(transcript, "submit 2 b", "deliver"), "n2 commits")


@rule(
    "the sole voter promotes only a learner that has caught up, because nothing could commit until then",
    bug("any reachable learner is promoted", returns(leave._can_succeed, True)),
)
def last_voter_waits_for_successor_to_catch_up() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "run 0.3", "node 2", "bond all", "run 0.5", "submit 1 b")
    do(transcript, "deliver persist=1")
    first, second = core_of(transcript, 1), core_of(transcript, 2)
    assert first.leader.progress[second.me].match_index < first.log.last_index
    first.leader.progress[second.me].catch_up.heartbeats = 0
    do(transcript, "leave 1")
    assert first.configuration.voters == (first.me,)


@rule(
    "a leader transfers leadership before it leaves, so that a non-member never leads",
    bug(
        "it removes itself at once",
        edits(
            leave._leave_as_leader,
            "transfer.start(core, target)",
            "reconfigure._remove(core, core.me)",
        ),
    ),
)
def leader_transfers_before_leaving() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "leave 1")
    first = core_of(transcript, 1)
    assert first.me in first.configuration.voters
    lines = do(transcript, "run 4")
    assert "n1 reports: left" in lines, lines
    leaders = [n for n in (2, 3) if core_of(transcript, n).is_leader]
    assert len(leaders) == 1
    assert len(core_of(transcript, leaders[0]).configuration.voters) == 2


@rule(
    "an observer does not succeed the sole voter",
    bug(
        "it is promoted",
        wraps(
            reconfigure.can_promote,
            lambda original: (
                lambda core, learner: original(core, structs.replace(learner, observer=False))
            ),
        ),
    ),
)
def observer_does_not_succeed_last_voter() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "run 0.3", "node 2 observer", "bond all", "run 0.5")
    assert len(core_of(transcript, 1).configuration.members) == 2
    assert matching(do(transcript, "leave 1", "run 1"), f"n1 answers: refused: {LAST_VOTER}")
    assert not core_of(transcript, 2).is_voter


@rule(
    "a replica that has left neither asks to join nor campaigns",
    bug("it asks to join", edits(join.tick, "not core.leave.has_left and ", "")),
    bug("it campaigns", edits(election.can_campaign, " or core.leave.has_left", "")),
)
def replica_that_left_stays_inactive() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 2)
    # Normally the process ends at this point. Here it keeps running.
    core.leave.has_left = True
    do(transcript, "cut 2/1,3", "drop all", "tick 5")
    assert core.role is RaftRole.FOLLOWER
    transcript.network.cut.clear()
    do(transcript, "tick 3")
    sent = [o.envelope.body for _, o in transcript._under_way if o.envelope.sender == core.me]
    assert not [body for body in sent if isinstance(body, JoinRequest | RequestVote)]


@rule(
    "every request for a removal gets a result, including duplicates and across a change of leader",
    bug(
        "only the last request to leave is kept",
        edits(
            leave.on_leave,
            "core.leave.tokens[request.token] = request.end_cluster",
            "core.leave.tokens = {request.token: request.end_cluster}",
        ),
    ),
    bug(
        "only the last request to remove a member is kept",
        edits(
            leave._remove_other,
            "_forward(core, replica, token)",
            "core.leave.forwarded.pop(replica, None); _forward(core, replica, token)",
        ),
    ),
    bug(
        "a member whose removal is uncommitted counts as unknown",
        edits(leave._remove_other, "(*members, *core.reconfigure.removals)", "members"),
    ),
    bug(
        "a leader that steps down forwards only one request",
        wraps(reconfigure.cancel_removals, lambda original: lambda core: original(core)[-1:]),
    ),
)
def every_removal_request_gets_result() -> None:
    transcript = group(1, 2, 3, 4)
    assert len(matching(do(transcript, "leave 4", "leave 4", "run 1"), "n4 answers: done")) == 2
    assert (
        len(matching(do(transcript, "remove 2 3", "remove 2 3", "run 1"), "n2 answers: done")) == 2
    )
    transcript = group(1, 2, 3, 4)
    do(transcript, "remove 1 4")
    replicate(transcript, 1, 2, 3)
    do(transcript, "drop all", "cut 1/2,3,4", "remove 1 4", "run 3", "heal")
    assert not core_of(transcript, 1).is_leader
    assert len(matching(do(transcript, "run 3"), "n1 answers: done")) == 2


@rule(
    "a request to leave succeeds at once if the replica has already left",
    bug("it gets no result", edits(leave.on_leave, "elif core.leave.has_left:", "elif False:")),
)
def repeated_leave_succeeds() -> None:
    transcript = group(1, 2, 3)
    core_of(transcript, 3).leave.has_left = True
    request = transcript.workload.leave(transcript._one("3"))
    assert matching(feed(transcript, 3, request), "n3 answers: done")


@rule(
    "a leader confirms that a replica is absent only after a barrier, because a newer leader may have "
    "added it",
    bug("any commit is enough", returns(reconfigure._is_barrier_committed, True)),
)
def removal_is_confirmed_only_after_barrier() -> None:
    """n2 acknowledges an entry before n4 asks. That commit does not prove that n1 still leads."""
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 1", "remove 1 4", "run 1")
    do(transcript, "submit 1 a", "deliver persist=1 1>2 persist=2")
    replies = inject(transcript, 4, 1, LeaveRequest(core_of(transcript, 4).me))
    assert not replies
    lines = do(transcript, "deliver 2>1 1>4")
    assert matching(lines, "n1 commits 6")
    assert not matching(lines, "n1 > n4: LeaveReply")
    assert matching(do(transcript, "run 1"), "n1 > n4: LeaveReply n4 at 5")


@rule(
    "a removal cancels the replica's join request if that is still queued",
    bug("the replica is told that it has left, and is then added", skips(reconfigure._cancel_join)),
)
def removal_cancels_queued_join() -> None:
    """A superseded voter is removed first, so the join request stays queued."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "node 4 5", "bond 1 4", "bond 1 5")
    leader = core_of(transcript, 1)
    while not leader.reconfigure.joiners:
        do(transcript, "tick 0.01", "deliver 4>1 5>1 1>4 1>5 persist=4 persist=5")
    (peer,) = leader.reconfigure.joiners
    queued = peer[0]
    do(transcript, "crash 3", "wipe 3", "start 3", "bond 1 3", "deliver 3>1")
    do(transcript, f"leave {queued}", f"deliver {queued}>1")
    # Sooner than `dead_voter_timeout`, which would remove it too.
    assert matching(do(transcript, "run 3"), f"n{queued} answers: done")
    assert leader.configuration.of_peer(peer) is None


@rule(
    "a replica that leaves also removes the incarnation that gave up on its join, but was added",
    bug(
        "the earlier incarnation stays a learner",
        edits(reconfigure._first_to_remove, "return member.replica", "pass"),
    ),
)
def leave_removes_earlier_incarnation() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "node 4", "bond 1 4")
    leader, joiner = core_of(transcript, 1), core_of(transcript, 4)
    while leader.configuration.of_peer(joiner.me.peer) is None:
        do(transcript, "tick 0.01", "deliver 1>4 persist=4 4>1")
    added = joiner.me
    while joiner.me == added or joiner.is_uninitialized:
        do(
            transcript,
            "drop 1>4",
            "tick 0.02",
            "deliver 1>2 1>3 persist=1 persist=2 persist=3 2>1 3>1",
        )
    # Sooner than `dead_voter_timeout`, which would remove it too.
    assert matching(do(transcript, "drop 4>1", "leave 4", "run 0.7"), "n4.1 answers: done")
    assert leader.configuration.of_peer(added.peer) is None


@rule(
    "a replica that leaves also cancels the queued join request of its earlier incarnation",
    bug("the earlier incarnation is added afterwards", skips(reconfigure._cancel_join)),
)
def leave_cancels_join_of_earlier_incarnation() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "node 4")
    leader, earlier = core_of(transcript, 1), core_of(transcript, 4).me
    leader.reconfigure.joiners[earlier.peer] = Member(earlier, Role.LEARNER)
    successor = Replica(earlier.peer, earlier.store, 1)
    reconfigure.request_removal(leader, successor, successor)
    do(transcript, "run 1")
    assert leader.configuration.of_peer(earlier.peer) is None


@rule(
    "a rolled-back replica can leave, although its other messages are ignored",
    bug(
        "its request is ignored too",
        edits(
            step._is_from_suspected_replica,
            "and not isinstance(envelope.body, messages.LeaveRequest)",
            "",
        ),
    ),
)
def rolled_back_replica_can_leave() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 2", "save 3", "submit 1 b", "run 5", "crash 3")
    do(transcript, "roll back 3", "start 3", "bond all", "run 5")
    assert core_of(transcript, 3).quarantined
    assert matching(do(transcript, "leave 3", "run 5"), "n3 answers: done")


@rule(
    "a leader counts itself for a removal only when it has stored the barrier",
    bug(
        "it always counts itself",
        edits(reconfigure.has_quorum_without, "if core.log.stable >= barrier:", "if True:"),
    ),
)
def leader_counts_itself_only_with_durable_barrier() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "leave 3", "deliver 3>1")
    do(transcript, "deliver 1>2 persist=2 2>1")
    leader = core_of(transcript, 1)
    assert leader.log.stable < leader.log.last_index
    assert len(leader.configuration.voters) == 3
    assert "n3 reports: left" in do(transcript, "run 1")


@rule(
    "a replica that asks to leave is not added, although it asked to join during a leadership transfer",
    bug(
        "the leader confirms its absence and then adds it",
        edits(
            reconfigure.request_removal,
            "_cancel_join(core, replica)",
            "if core.configuration.find(replica) is None:\n"
            "        return _confirm_removal(core, replica, waiter)\n"
            "    _cancel_join(core, replica)",
        ),
    ),
)
def removal_cancels_join_queued_during_transfer() -> None:
    transcript = group(1, 2, 3)
    core_of(transcript, 2).leave.has_left = True  # a target that never campaigns
    do(transcript, "submit 1 a", "run 1", "node 4", "transfer 1 2", "bond all")
    leader = core_of(transcript, 1)
    while not leader.reconfigure.joiners:
        do(transcript, "tick 0.02", "deliver")
    assert leader.transfer.target is not None
    assert matching(do(transcript, "leave 4", "run 5"), "n4 answers: done")
    assert core_of(transcript, 1).configuration.of_peer(bytes([4]) * 32) is None


@rule(
    "the sole voter can leave under load, although its successor never has the very last entry",
    bug("it waits for a pause", replaces(leave._can_succeed, leave._has_whole_log)),
)
def last_voter_leaves_under_load() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "run 0.3", "node 2", "bond all", "run 1", "submit 1 b")
    do(transcript, "deliver persist=1", "leave 1")
    leader = core_of(transcript, 1)
    for _ in range(250):
        do(
            transcript,
            "submit 1 b",
            "deliver persist=1 2>1 persist=1 1>2 persist=2 persist=2",
            "tick 0.01",
        )
    assert len(leader.configuration.voters) == 2 or not leader.is_leader


@rule(
    "two leaving voters do not pass leadership back and forth while a third is down",
    bug("every leaving leader transfers", returns(leave._is_dispensable, True)),
)
def indispensable_leader_does_not_transfer() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "run 2", "leave 1", "leave 2", "run 10")
    assert core_of(transcript, 1).is_leader
    assert core_of(transcript, 1).term == 1


@rule(
    "a leader that is quarantined during a transfer still returns a result to the caller",
    bug(
        "the transfer never ends",
        edits(step._run_timers, "transfer.tick(core)", "core.quarantined or transfer.tick(core)"),
    ),
)
def quarantined_leader_ends_its_transfer() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "cut 1/2,3", "submit 1 b", "transfer 1 2")
    inject(transcript, 2, 1, RolledBack(Cursor(50, 9), 0))
    assert core_of(transcript, 1).quarantined
    assert matching(do(transcript, "run 3"), "n1 answers: refused")
    assert core_of(transcript, 1).transfer.deadline == float("inf")


@rule(
    "a replica that has asked to leave does not ask to join when it stops hearing from the leader",
    bug("it asks to join", replaces(join._wants_to_join, join._may_be_non_member)),
)
def leaving_replica_does_not_rejoin() -> None:
    """The replica was removed but has not received the confirmation."""
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 1", "leave 4", "deliver 4>1 persist=1")
    others = "deliver 1>2 2>1 1>3 3>1 persist=1 persist=2 persist=3"
    do(transcript, *["tick 0.25", "drop 1>4", others] * 20)
    lines = do(transcript, *["tick 0.25", "deliver"] * 20)
    assert not matching(lines, "n4 > n1: JoinRequest")
    assert transcript._one("4").core is None, "it has left"


@rule(
    "a replica that was removed as the leader died asks the next leader for the confirmation",
    bug(
        "it asks only its own leader, and has none",
        replaces(leave._leader_to_ask, lambda core: core.leader_id),
    ),
)
def removed_replica_asks_next_leader() -> None:
    transcript = group(1, 2, 3, 4)
    do(transcript, "submit 1 a", "run 1", "leave 3", "deliver 3>1")
    replicate(transcript, 1, 2, 4)
    do(transcript, "deliver persist=1 persist=1 1>2 1>4 persist=2 persist=4 2>1 4>1")
    do(transcript, "crash 1", "drop all")
    do(transcript, "run 10", "start 1", "bond all", "run 10")
    assert transcript._one("3").core is None, "it has left"


@rule(
    "a leaving leader transfers to a voter that is staying",
    bug("any voter is chosen", returns(transfer._is_leaving, False)),
)
def leaving_voter_is_not_a_target() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 1)
    for gone in (2, 3):
        core.reconfigure.removals = {core_of(transcript, gone).me: Removal([], 1)}
        chosen = transfer.choose_target(core)
        assert chosen == core_of(transcript, 5 - gone).me


@rule(
    "a new leader that wants to leave transfers only after a quorum of the others has replied",
    bug(
        "voters count before their first reply",
        edits(reconfigure.has_quorum_without, "and progress.acked_round > 0", ""),
    ),
)
def new_leader_transfers_only_after_replies() -> None:
    """n3 loses power, so its bonds stay open. A useless transfer would block commands."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "cut 3/1,2", "run 3", "transfer 1 2", "leave 2", "run 0.9")
    assert core_of(transcript, 2).is_leader


@rule(
    "one of two voters has left only when the other has stored the whole log and the removal",
    bug(
        "the removal is confirmed as soon as it is requested",
        edits(
            reconfigure.request_removal,
            "    next_change(core)",
            "    _confirm_removal(core, replica, waiter)\n    next_change(core)",
        ),
    ),
)
def second_voter_leaves_only_after_the_first_has_stored_its_removal() -> None:
    """The replica that leaves deletes its log. If n1 restarted with two voters, it could never lead."""
    transcript = group(1, 2)
    lines = do(transcript, "submit 1 a", "run 1", "leave 2", "deliver 2>1 1>2 persist=2 2>1")
    lines += do(transcript, "deliver persist=1 1>2")
    leader = core_of(transcript, 1)
    assert leader.configuration.voters == (leader.me,)
    assert leader.log.stable < leader.config_index
    assert "n2 reports: left" not in lines
    assert "n2 reports: left" in do(transcript, "run 1")


@rule(
    "a confirmation that is older than the replica's membership does not end its leave",
    bug("it does", returns(leave._was_added_after, False)),
)
def replica_that_was_added_again_asks_to_leave_again() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 1", "leave 4", "drop all")
    core = core_of(transcript, 4)
    inject(transcript, 1, 4, LeaveReply(core.me, 1, core.leader_id))
    assert not core.leave.has_left
    do(transcript, "run 2")
    assert core.leave.has_left
    assert core_of(transcript, 1).configuration.find(core.me) is None

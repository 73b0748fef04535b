"""How a replica leaves for good without taking the history with it."""

from __future__ import annotations

import msgspec

from mosaik.consensus import LAST_VOTER, step
from mosaik.consensus.membership import join as joining
from mosaik.consensus.membership import leave as leaving
from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.messages import (
    AppendEntries,
    JoinRequest,
    LeaveRequest,
    RequestVote,
    RolledBack,
)
from mosaik.consensus.raft import election
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.raft import transfer as heirs
from mosaik.consensus.state.core import Standing
from mosaik.consensus.state.progress import Removal
from mosaik.primitives.position import Cursor
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import answer, ask, core_of, do, group, said, tell
from tests.consensus.transcript import Transcript

__all__: list[str] = []


def end_cluster(transcript: Transcript, number: int) -> list[str]:
    """A caller wants this replica gone, and if it is the last one the history, too."""
    item = transcript.workload.leave(transcript._one(str(number)))
    return ask(transcript, number, msgspec.structs.replace(item, end_cluster=True))


@rule(
    "a history ends with a replica only if that is the only voter; others are left to go on",
    bug(
        "whoever says so ends it",
        (
            leaving.on_leave,
            "(request.end_cluster and core.configuration.voters == (core.me,))",
            "request.end_cluster",
        ),
    ),
)
def a_history_ends_with_the_only_voter() -> None:
    for number in (1, 2):
        transcript = group(1, 2)
        assert f"n{number} reports: left" not in end_cluster(transcript, number)
        do(transcript, "run 3")
        left = core_of(transcript, 3 - number)
        assert left.configuration.voters == (left.me,), "it was removed as anybody is"
        assert left.is_leader
    transcript = group(1)
    assert "n1 reports: left" in end_cluster(transcript, 1)


@rule(
    "two that leave and accept that the history may end are both gone, whoever is the last",
    bug(
        "the last one is asked to say so again",
        (leaving._leave_as_leader, "if any(tokens.values()):", "if False:"),
    ),
)
def both_may_end_the_history() -> None:
    transcript = group(1, 2)
    lines = [*end_cluster(transcript, 1), *end_cluster(transcript, 2), *do(transcript, "run 6")]
    assert {"n1 reports: left", "n2 reports: left"} <= set(lines), lines


@rule(
    "whoever names an heir is not told that it leads when another does",
    bug(
        "anybody will do",
        (leaving._tick_transfer, "core.transfer_to in (None, core.leader.peer)", "True"),
    ),
)
def another_than_the_named_heir_takes_over() -> None:
    for named in ("", " 2"):
        transcript = group(1, 2, 3)
        do(transcript, f"transfer 1{named}")
        first = core_of(transcript, 1)
        elected = AppendEntries(first.term + 1, first.log.last, b"", first.commit, 1)
        tell(transcript, 3, 1, elected, persist=False)
        assert first.leader == core_of(transcript, 3).me
        assert ("n1 answers: done" in str(transcript.lines)) is not bool(named)


@rule(
    "the only voter does not leave by accident: it is refused, and goes on",
    bug(
        "it leaves",
        (leaving.on_leave, "(request.end_cluster and core.configuration", "(core.configuration"),
    ),
    bug(
        "it hears nothing", (leaving._leave_as_leader, "if not learners and not disk:", "if False:")
    ),
)
def the_last_voter_is_refused() -> None:
    transcript = group(1)
    lines = do(transcript, "leave 1", "run 1")
    assert said(lines, f"n1 answers: refused: {LAST_VOTER}"), lines
    assert not core_of(transcript, 1).left
    assert said(do(transcript, "submit 1 a", "deliver"), "n1 commits"), "it still serves"


@rule(
    "the only voter hands over to a learner that has caught up, and leaves then",
    bug(
        "it does not look for one",
        (
            leaving._leave_as_leader,
            "learners, disk = _able_learners(core), ",
            "learners, disk = [], ",
        ),
    ),
)
def the_last_voter_hands_over() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "run 0.3", "node 2", "bond all", "run 0.5")
    assert not core_of(transcript, 2).is_voter
    lines = do(transcript, "leave 1", "run 1.5")
    assert "n1 reports: left" in lines, lines
    second = core_of(transcript, 2)
    assert second.is_leader
    assert second.configuration.voters == (second.me,)
    assert said(do(transcript, "submit 2 b", "deliver"), "n2 commits")


@rule(
    "it hands over only to one that keeps up: until then nothing could be committed",
    bug(
        "to any that is there",
        (
            leaving._leave_as_leader,
            "proof=core.log.last_index",
            "proof=1",
        ),
    ),
)
def the_last_voter_waits_for_its_heir() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "run 0.3", "node 2", "bond all", "run 0.5", "submit 1 b")
    do(transcript, "deliver persist=1")
    first, second = core_of(transcript, 1), core_of(transcript, 2)
    assert first.progress[second.me].match < first.log.last_index
    first.progress[second.me].caught_up = 0
    do(transcript, "leave 1")
    assert first.configuration.voters == (first.me,)


@rule(
    "a leader hands over before it leaves, so that none leads without being a member",
    bug(
        "it asks for its own removal at once",
        (leaving._leave_as_leader, "_begin(core, target)", "changes._remove(core, core.me)"),
    ),
)
def a_leader_hands_over_first() -> None:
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
    "an observer is no heir: it would have to lead",
    bug("it is one", (changes.may_vote, "learner.observer or not", "not")),
)
def an_observer_is_no_heir() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "run 0.3", "node 2 observer", "bond all", "run 0.5")
    assert len(core_of(transcript, 1).configuration.members) == 2
    assert said(do(transcript, "leave 1", "run 1"), f"n1 answers: refused: {LAST_VOTER}")
    assert not core_of(transcript, 2).is_voter


@rule(
    "whoever left for good does not ask to come back, and does not stand",
    bug(
        "it asks",
        (joining.tick, "elif not core.left and not core.is_leader", "elif not core.is_leader"),
    ),
    bug(
        "it stands",
        (
            election.may_stand,
            "core.lost or core.left or core.pristine",
            "core.lost or core.pristine",
        ),
    ),
)
def who_left_stays_away() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 2)
    # The end of a process follows at once; here it lives on.
    core.left = True
    do(transcript, "cut 2/1,3", "drop all", "tick 5")
    assert core.standing is Standing.FOLLOWER
    transcript.network.cut.clear()
    do(transcript, "tick 3")
    asked = [o.envelope.body for _, o in transcript._under_way if o.envelope.sender == core.me]
    assert not [body for body in asked if isinstance(body, JoinRequest | RequestVote)]


@rule(
    "everybody who asked for a removal is answered, whoever asked first, and across a change of leader",
    bug(
        "the last who leaves is the only one",
        (
            leaving.on_leave,
            "core.leave_tokens[request.token] = request.end_cluster",
            "core.leave_tokens = {request.token: request.end_cluster}",
        ),
    ),
    bug(
        "the last who removes another is the only one",
        (
            leaving._remove_other,
            "core.remote_removals.setdefault(known, []).append(token)",
            "core.remote_removals[known] = [token]",
        ),
    ),
    bug(
        "one that is being removed counts as gone",
        (leaving._remove_other, "(*members, *core.removing)", "members"),
    ),
    bug(
        "a leader that steps down keeps one",
        (
            leaving.hand_over,
            "core.remote_removals.setdefault(replica, []).append(waiter)",
            "core.remote_removals[replica] = [waiter]",
        ),
    ),
)
def everybody_is_answered() -> None:
    transcript = group(1, 2, 3, 4)
    assert len(said(do(transcript, "leave 4", "leave 4", "run 1"), "n4 answers: done")) == 2
    assert len(said(do(transcript, "remove 2 3", "remove 2 3", "run 1"), "n2 answers: done")) == 2
    transcript = group(1, 2, 3, 4)
    do(transcript, "remove 1 4")
    answer(transcript, 1, 2, 3)
    do(transcript, "drop all", "cut 1/2,3,4", "remove 1 4", "run 3", "repair")
    assert not core_of(transcript, 1).is_leader
    assert len(said(do(transcript, "run 3"), "n1 answers: done")) == 2


@rule(
    "who has left and asks again is told so: when the first answer came, nobody may have waited for it",
    bug("nobody answers", (leaving.on_leave, "elif core.left:", "elif False:")),
)
def who_left_is_told_again() -> None:
    transcript = group(1, 2, 3)
    core_of(transcript, 3).left = True
    again = transcript.workload.leave(transcript._one("3"))
    assert said(ask(transcript, 3, again), "n3 answers: done")


@rule(
    "that a replica is no member any more is said by a leader who still leads: another may have let it in",
    bug(
        "by anybody who once led",
        (changes.on_commit, "0 < removal.proof <= core.commit", "True"),
    ),
)
def an_old_leader_confirms_no_removal() -> None:
    """What n2 has acknowledged before n4 asks commits something, and shows nothing of now."""
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 1", "remove 1 4", "run 1")
    do(transcript, "submit 1 a", "deliver persist=1 1>2 persist=2")
    replies = tell(transcript, 4, 1, LeaveRequest(core_of(transcript, 4).me))
    assert not replies
    lines = do(transcript, "deliver 2>1 1>4")
    assert said(lines, "n1 commits 6")
    assert not said(lines, "n1 > n4: LeaveReply")
    assert said(do(transcript, "run 1"), "n1 > n4: LeaveReply n4 at 5")


@rule(
    "nor is who was waiting for that while another change was under way",
    bug(
        "it is told that it has left, and let in at the next moment",
        (changes.request_removal, "if each.replica != replica", ""),
    ),
)
def who_leaves_is_not_waited_for() -> None:
    """A voter is back as somebody new, so that it is replaced before the next one is let in."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "node 4 5", "bond 1 4", "bond 1 5")
    leader = core_of(transcript, 1)
    while not leader.joiners:
        do(transcript, "tick 0.01", "deliver 4>1 5>1 1>4 1>5 persist=4 persist=5")
    (peer,) = leader.joiners
    waits = peer[0]
    do(transcript, "crash 3", "wipe 3", "start 3", "bond 1 3", "deliver 3>1")
    do(transcript, f"leave {waits}", f"deliver {waits}>1")
    assert said(do(transcript, "run 5"), f"n{waits} answers: done")
    assert leader.configuration.of_peer(peer) is None


@rule(
    "a store that was rolled back may leave, though nothing else that it says counts",
    bug("it is not heard", (step._receive, " and not leaves", "")),
)
def a_rolled_back_store_may_leave() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 2", "keep 3", "submit 1 b", "run 5", "crash 3")
    do(transcript, "roll back 3", "start 3", "bond all", "run 5")
    assert core_of(transcript, 3).quarantine
    assert said(do(transcript, "leave 3", "run 5"), "n3 answers: done")


@rule(
    "a leader whose disk takes nothing lets nobody go who is needed without him",
    bug(
        "he counts himself",
        (replication.quorum_heard, "if core.log.stable >= proof", "if True"),
    ),
)
def a_leader_has_to_store_it_too() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "leave 3", "deliver 3>1")
    do(transcript, "deliver 1>2 persist=2 2>1")
    leader = core_of(transcript, 1)
    assert leader.log.stable < leader.log.last_index
    assert len(leader.configuration.voters) == 3
    assert "n3 reports: left" in do(transcript, "run 1")


@rule(
    "who asks to leave is not let in, though it asked for that before: the leader was handing over",
    bug(
        "he says that it is none of the members, and lets it in",
        (
            changes.request_removal,
            "core.joiners = {peer",
            "if core.configuration.find(replica) is None:\n"
            "        return _confirm_removal(core, replica, waiter)\n"
            "    core.joiners = {peer",
        ),
    ),
)
def who_leaves_does_not_join_after_all() -> None:
    transcript = group(1, 2, 3)
    core_of(transcript, 2).left = True  # an heir that does not take office
    do(transcript, "submit 1 a", "run 1", "node 4", "transfer 1 2", "bond all")
    leader = core_of(transcript, 1)
    while not leader.joiners:
        do(transcript, "tick 0.02", "deliver")
    assert leader.transfer_target is not None
    assert said(do(transcript, "leave 4", "run 5"), "n4 answers: done")
    assert core_of(transcript, 1).configuration.of_peer(bytes([4]) * 32) is None


@rule(
    "the only voter may leave while commands keep coming, though its heir never holds the last of them",
    bug(
        "it waits for a pause", (leaving._leave_as_leader, "changes.keeps_up(core, member) or", "")
    ),
)
def the_last_voter_leaves_under_load() -> None:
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
    "two that leave do not take turns in leading while nobody could remove them: a third is down",
    bug(
        "whoever leads hands over",
        (
            leaving._leave_as_leader,
            " and (needless or not core.is_voter)",
            "",
        ),
    ),
)
def who_cannot_be_missed_goes_on_leading() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "run 2", "leave 1", "leave 2", "run 10")
    assert core_of(transcript, 1).is_leader
    assert core_of(transcript, 1).term == 1


@rule(
    "a leader whose store turns out to have been rolled back answers whoever asked it to hand over",
    bug("nobody does, and its timer never rests", (step._run_timers, "leaving.tick(core)  #", "#")),
)
def a_quarantined_leader_ends_its_transfer() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "cut 1/2,3", "submit 1 b", "transfer 1 2")
    tell(transcript, 2, 1, RolledBack(Cursor(50, 9), 0))
    assert core_of(transcript, 1).quarantine
    assert said(do(transcript, "run 3"), "n1 answers: refused")
    assert core_of(transcript, 1).transfer_deadline == float("inf")


@rule(
    "whoever has asked to be removed does not ask to be let in, although it finds itself outside",
    bug("it does", (joining._wants_in, "not core.leave_tokens and ", "")),
)
def who_leaves_is_not_let_in_again() -> None:
    """It was removed, and has not heard of it."""
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 1", "leave 4", "deliver 4>1 persist=1")
    others = "deliver 1>2 2>1 1>3 3>1 persist=1 persist=2 persist=3"
    do(transcript, *["tick 0.25", "drop 1>4", others] * 20)
    lines = do(transcript, *["tick 0.25", "deliver"] * 20)
    assert not said(lines, "n4 > n1: JoinRequest")
    assert transcript._one("4").core is None, "it is gone"


@rule(
    "whoever was removed while the leader died asks the next one, although nobody speaks to it any more",
    bug(
        "it asks its own leader, and has none",
        (leaving._whom_to_ask, " or joining.leader_of(core)", ""),
    ),
)
def who_left_hears_of_it_from_the_next_leader() -> None:
    transcript = group(1, 2, 3, 4)
    do(transcript, "submit 1 a", "run 1", "leave 3", "deliver 3>1")
    answer(transcript, 1, 2, 4)
    do(transcript, "deliver persist=1 persist=1 1>2 1>4 persist=2 persist=4 2>1 4>1")
    do(transcript, "crash 1", "drop all")
    do(transcript, "run 10", "start 1", "bond all", "run 10")
    assert transcript._one("3").core is None, "it is gone"


@rule(
    "a leader that leaves hands over to somebody who stays",
    bug(
        "to anybody",
        (
            heirs.choose,
            "if peer is None and replica in core.removing and core.is_voter:",
            "if False:",
        ),
    ),
)
def a_leader_hands_over_to_who_stays() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 1)
    for gone in (2, 3):
        core.removing = {core_of(transcript, gone).me: Removal([], 1)}
        chosen = heirs.choose(core)
        assert chosen == core_of(transcript, 5 - gone).me


@rule(
    "a new leader has heard nobody yet: it hands over only if others have answered who go on without it",
    bug(
        "whoever it could not have heard yet counts as heard",
        (replication.quorum_heard, "heard & answered & holding", "heard & holding"),
    ),
)
def a_new_leader_does_not_hand_over_in_vain() -> None:
    """n3 has lost its power, so that no bond ends; while leadership is handed over no command is taken."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "cut 3/1,2", "run 3", "transfer 1 2", "leave 2", "run 0.9")
    assert core_of(transcript, 2).is_leader

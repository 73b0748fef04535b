"""When a configuration may change, and by how much (thesis §4.1 with its correction of 2015, §4.4)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.messages import ClusterInfo, CommandStatus, JoinRequest
from mosaik.consensus.raft import leader as replication
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Role
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import answer, core_of, do, group, kinds, tell
from tests.consensus.transcript import Transcript

__all__: list[str] = []

#: An id that is lower than any other: whoever has no commands gives way to it.
LOWEST = bytes(32)


def configurations(transcript: Transcript, number: int = 1) -> int:
    """How many configurations a node's log holds."""
    return kinds(core_of(transcript, number)).count(EntryKind.CONFIG)


# -- one at a time ----------------------------------------------------------------------------------


@rule(
    "no change is begun while the one before it is not committed: their majorities need not meet (§4.1)",
    bug(
        "the next change does not wait",
        (changes.may_change, "and core.config_index <= core.commit", ""),
    ),
)
def one_change_at_a_time() -> None:
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "remove 1 5", "remove 1 4")
    answer(transcript, 1, 2, 3, 4)
    assert configurations(transcript) == 2
    assert core_of(transcript, 1).config_index > core_of(transcript, 1).commit
    do(transcript, "run 1")
    assert configurations(transcript) == 3, "it is made once the first is committed"


@rule(
    "no change is begun before an entry of the leader's own term is committed (the correction of 2015)",
    bug(
        "a new leader changes at once",
        (changes.may_change, "and reads.term_is_committed(core)", ""),
    ),
)
def no_change_before_a_commit_of_the_own_term() -> None:
    transcript = group(1, 2, 3, 4)
    do(transcript, "transfer 1 2", "deliver 1>2 persist=2 2>3 persist=3 3>2 2>4 persist=4 4>2")
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.log.term_at(core.commit) != core.term
    do(transcript, "node 9", "bond 2 9", "drop all")
    newcomer = core_of(transcript, 9).member(Role.LEARNER)
    tell(transcript, 9, 2, JoinRequest(newcomer), cluster_id=core.cluster_id)
    assert configurations(transcript, 2) == 1
    do(transcript, "run 1")
    assert configurations(transcript, 2) == 2, "it is made once the term has committed something"


@rule(
    "nothing but no-ops follows the entry that dissolves a history: no change either",
    bug(
        "the fence stops commands only",
        (changes.may_change, "and not core.fenced", ""),
    ),
)
def no_change_behind_the_fence() -> None:
    transcript = group(1, 2, 3, 4)
    core = core_of(transcript, 1)
    do(transcript, "node 9", "bond 1 9", "drop all")
    info = ClusterInfo(LOWEST, 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)
    tell(transcript, 9, 1, info)
    assert core.fenced
    do(transcript, "deliver persist=1 1>2 persist=2", "remove 1 4")
    answer(transcript, 1, 2)
    assert configurations(transcript) == 1


@rule(
    "a history that is being dissolved lets nobody in",
    bug(
        "it lets members in",
        (
            changes.on_join_request,
            "elif not core.bootstrapped or core.fenced:",
            "elif not core.bootstrapped:",
        ),
    ),
)
def nobody_joins_behind_the_fence() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 1)
    do(transcript, "node 9", "bond 1 9", "drop all")
    info = ClusterInfo(LOWEST, 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)
    tell(transcript, 9, 1, info)
    wish = JoinRequest(core_of(transcript, 9).member(Role.LEARNER))
    tell(transcript, 9, 1, wish, cluster_id=core.cluster_id)
    assert not core.joiners
    assert configurations(transcript) == 1


@rule(
    "no change is begun before the history is founded: its first majority is entry 1's alone",
    bug(
        "an attempt changes its founders",
        (changes.may_change, "and core.established", ""),
    ),
)
def no_change_of_an_attempt() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=3", "bond all", "tick 0.6")
    # n3 has not accepted: n1 leads an attempt, and it may yet fail.
    do(transcript, "deliver persist=1 1>2 1>3 2>3 3>1 3>2 2>1 persist=1 persist=2 persist=3")
    for _ in range(20):
        do(transcript, "tick 0.1", "deliver persist=1 1>2 persist=2 2>1", "drop 1>3 2>3 3>1 3>2")
        if core_of(transcript, 1).is_leader:
            break
    core = core_of(transcript, 1)
    assert core.is_leader
    assert not core.bootstrapped
    do(transcript, "deliver 1>2 persist=2 2>1", "remove 1 3", "deliver persist=1 1>2 persist=2 2>1")
    assert configurations(transcript) == 1


@rule(
    "a promotion is a change like any other",
    bug("it does not wait", (changes.heartbeat, "if may_change(core):", "if True:")),
)
def promotions_wait_as_well() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3", "bond all", "run 1", "node 9", "bond 1 9", "drop all")
    core = core_of(transcript, 1)
    info = ClusterInfo(LOWEST, 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)
    tell(transcript, 9, 1, info)
    assert core.fenced
    core.progress[core_of(transcript, 3).me].caught_up = changes.CAUGHT_UP_HEARTBEATS
    do(transcript, "tick 0.26")
    assert core.is_leader
    assert not core_of(transcript, 3).is_voter
    assert len(core.configuration.voters) == 2


@rule(
    "a removal is confirmed when it is committed: until then it may be undone",
    bug(
        "as soon as it is appended",
        (changes.on_commit, "if core.config_index <= core.commit:", "if True:"),
    ),
)
def a_removal_is_confirmed_when_it_is_committed() -> None:
    """A command stands before it, and is committed earlier."""
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "remove 1 5", "submit 1 a")
    lines = [*answer(transcript, 1, 2, 3, 4), *answer(transcript, 1, 2, 3, 4)]
    core = core_of(transcript, 1)
    assert "n1 commits 4" in lines
    assert core.config_index > core.commit
    assert "n1 answers: done" not in lines
    assert "n1 answers: done" in do(transcript, "deliver")


@rule(
    "a replica asks to be let in for itself only",
    bug(
        "it may ask for others",
        (changes.on_join_request, "if member.replica != sender:", "if False:"),
    ),
)
def nobody_is_let_in_by_others() -> None:
    transcript = group(1, 2)
    do(transcript, "node 8 9", "bond 1 9", "drop all")
    core = core_of(transcript, 1)
    other = core_of(transcript, 8).member(Role.LEARNER)
    tell(transcript, 9, 1, JoinRequest(other), cluster_id=core.cluster_id)
    assert configurations(transcript) == 1


@rule(
    "an observer is never promoted",
    bug("it is", (changes.may_vote, "learner.observer or not", "not")),
)
def an_observer_is_not_promoted() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3 observer", "bond all", "run 6")
    configuration = core_of(transcript, 1).configuration
    assert len(configuration.members) == 3
    assert len(configuration.voters) == 2


@rule(
    "nobody becomes a voter that cannot be missed at once, while another one is silent",
    bug("he does", (changes.next_voter, "if silent and", "if False and")),
)
def a_newcomer_is_not_needed_at_once() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "crash 3", "node 4", "bond all", "run 3.2", "crash 4")
    do(transcript, "run 30", "submit 1 b", "submit 2 b", "run 1")
    assert core_of(transcript, 1).is_leader or core_of(transcript, 2).is_leader


# -- how many count ---------------------------------------------------------------------------------


@rule(
    "no learner is promoted beyond `max_voters`",
    bug(
        "every learner is promoted",
        (
            changes.next_voter,
            "if len(voters) >= core.settings.max_voters:",
            "if False:",
        ),
    ),
)
def no_more_voters_than_allowed() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=2)
    do(transcript, "node 1 2 expect=2", "bond all", "run 1", "node 3", "bond all", "run 6")
    configuration = core_of(transcript, 1).configuration
    assert len(configuration.members) == 3
    assert len(configuration.voters) == 2


@rule(
    "nobody gets the place of one that left whose disk has taken nothing since",
    bug(
        "who kept up while nothing was written does",
        (changes.keeps_up, " and progress.match >= core.config_index", ""),
    ),
)
def a_full_disk_takes_nobodys_place() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=3)
    do(transcript, "node 1 2 3 expect=3", "bond all", "run 1", "submit 1 a", "run 1")
    do(transcript, "node 4", "bond all", "run 6")
    full = core_of(transcript, 4)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(full.log, "settle", lambda: None)
        do(transcript, "leave 3", "run 1")
        assert full.me not in core_of(transcript, 1).configuration.voters


def about_to_be_promoted() -> Transcript:
    """n4 is a learner that n1 would make a voter with the next heartbeat or the one after it."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "node 4", "bond all")
    core, learner = core_of(transcript, 1), core_of(transcript, 4).me
    while (
        learner not in core.progress
        or core.progress[learner].caught_up < changes.CAUGHT_UP_HEARTBEATS - 1
    ):
        do(transcript, "run 0.05")
    return transcript


@rule(
    "a learner that has died is not promoted, however well it kept up: the others would need it from then on",
    bug(
        "its last answers are enough",
        (changes.may_vote, "not replication.is_there(core, learner.replica)", "False"),
    ),
)
def the_dead_are_not_promoted() -> None:
    """One of three voters dies with it. The other two are a majority, and have to stay one."""
    transcript = about_to_be_promoted()
    do(transcript, "crash 2", "crash 4", "drop all", "run 10", "submit 1 b", "run 1")
    assert len(core_of(transcript, 1).configuration.voters) == 3
    assert core_of(transcript, 1).commit == core_of(transcript, 1).log.last_index


@rule(
    "nor is one whose peer is there again as somebody new: the old one never answers any more",
    bug(
        "its peer is enough",
        (replication.is_there, "return not neighbour.replaces(replica)", "return True"),
    ),
)
def the_reborn_are_not_promoted_in_their_old_place() -> None:
    """What the new one asks for is still on its way."""
    transcript = about_to_be_promoted()
    core, old = core_of(transcript, 1), core_of(transcript, 4).me
    do(transcript, "crash 2", "crash 4", "wipe 4", "start 4", "bond 1 3 4")
    do(transcript, "deliver 1>4 4>1 1>3 persist=3 3>1 persist=1")
    do(transcript, *["tick 0.05", "deliver 1>3 persist=3 3>1 persist=1"] * 8)
    assert core.neighbours[old.peer].replica != old
    do(transcript, "run 20", "submit 1 b", "run 2")
    assert core.commit == core.log.last_index


# -- the dead and the reborn ------------------------------------------------------------------------


def stale_leader() -> Transcript:
    """n1 leads three that it has not heard for longer than an election timeout, and is about to notice."""
    transcript = group(1, 2, 3, 4)
    # The answers take a while: so it is stale between two heartbeats, and not at one.
    do(transcript, "tick 0.26", "tick 0.1", "deliver", "cut 1/2,3,4", "tick 1.1", "drop all")
    assert core_of(transcript, 1).is_leader
    return transcript


@rule(
    "a voter whose peer came back as somebody else is removed only by a leader that a majority of the old "
    "configuration answers, or one that is cut off would shrink its quorum until it is alone",
    bug(
        "by any leader",
        (
            changes._remove,
            "if not replication.quorum_heard(core, without=replica, proof=proof):",
            "if False:",
        ),
    ),
)
def a_stale_leader_replaces_nobody() -> None:
    transcript = stale_leader()
    core = core_of(transcript, 1)
    do(transcript, "repair", "crash 4", "wipe 4", "start 4", "bond 1 4", "deliver 4>1")
    wish = JoinRequest(core_of(transcript, 4).member(Role.LEARNER))
    tell(transcript, 4, 1, wish, cluster_id=core.cluster_id)
    assert core.is_leader, "it has not noticed yet"
    assert configurations(transcript) == 1
    do(transcript, "bond all", "run 3")
    leader = next(n for n in (1, 2, 3) if core_of(transcript, n).is_leader)
    assert configurations(transcript, leader) > 1, "a leader that is heard replaces it"


@rule(
    "a silent voter is removed only by a leader that a majority of the old configuration answers",
    bug(
        "by any leader",
        (
            changes._remove,
            "if not replication.quorum_heard(core, without=replica, proof=proof):",
            "if False:",
        ),
    ),
)
def a_stale_leader_removes_nobody() -> None:
    transcript = stale_leader()
    core = core_of(transcript, 1)
    core.now += core.parameters.dead_voter_timeout
    changes.heartbeat(core)
    assert configurations(transcript) == 1


@rule(
    "of three voters a silent one is not removed without a substitute: two stand no failure more than "
    "three of which one is dead",
    bug(
        "it is removed",
        (changes._dead, "len(core.configuration.voters) >= 4 or", "True or"),
    ),
)
def the_third_voter_keeps_its_place() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "run 8")
    assert configurations(transcript) == 1
    transcript = group(1, 2, 3, 4)
    do(transcript, "crash 4", "run 8")
    assert configurations(transcript) == 2, "among four it is"


@rule(
    "a silent voter is not removed while the others are no majority without it: it may come back",
    bug(
        "it is removed",
        (
            changes._remove,
            "if not replication.quorum_heard(core, without=replica, proof=proof):",
            "if False:",
        ),
    ),
)
def a_silent_voter_may_be_needed_again() -> None:
    """n3 is cut off and about to be removed when n2 dies; then it is there again."""
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=3)
    do(transcript, "node 1 2 3 expect=3", "bond all", "run 1", "submit 1 a", "node 4", "bond all")
    do(transcript, "run 4", "cut 3/1,2,4")
    core, silent = core_of(transcript, 1), core_of(transcript, 3).me
    limit = core.parameters.dead_voter_timeout - core.parameters.heartbeat_interval
    while core.now < core.progress[silent].heard + limit:
        do(transcript, "run 0.05")
    do(transcript, "crash 2", "drop all", "run 0.5", "repair", "run 10", "submit 1 b", "run 1")
    assert core.configuration.find(silent)
    assert core_of(transcript, 4).commit > 4


@rule(
    "a removal that was asked for waits until a majority of those who would be left answers",
    bug(
        "it does not",
        (
            changes._remove,
            "if not replication.quorum_heard(core, without=replica, proof=proof):",
            "if False:",
        ),
    ),
)
def nobody_leaves_a_majority_that_is_not_there() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "run 1.5", "remove 1 2", "run 2")
    assert configurations(transcript) == 1


@rule(
    "a new leader has heard nobody: it lets nobody leave before a majority of the others has answered it",
    bug(
        "whoever it could not have heard yet counts as heard",
        (replication.quorum_heard, "heard & answered & holding", "heard"),
    ),
)
def a_new_leader_counts_nobody_unheard() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 2/1,3", "run 3", "transfer 1", "leave 1", "run 20")
    assert core_of(transcript, 3).is_leader
    assert configurations(transcript, 3) == 1


@rule(
    "who died a moment ago does not count for a removal, though its last answer is recent",
    bug(
        "recent answers are enough",
        (
            changes._let_go,
            "return _remove(core, replica, proof=proof)",
            "return _remove(core, replica)",
        ),
    ),
)
def the_dead_are_not_counted_on() -> None:
    """It has lost its power, so that no bond ends."""
    transcript = group(1, 2, 3)
    do(transcript, "run 2", "cut 3/1,2", "tick 0.1", "remove 1 2", "run 2")
    assert configurations(transcript) == 1


@rule(
    "an only voter that renews its term still answers whoever asked it for a removal",
    bug(
        "a new leader knows of no wishes",
        (replication.become_leader, "core.joiners = {}", "core.joiners, core.removing = {}, {}"),
    ),
)
def a_removal_outlives_a_renewal() -> None:
    """An observer whose tail was torn cannot count in this term."""
    transcript = group(1)
    do(transcript, "node 2 3 observer", "bond all", "run 3", "submit 1 a", "run 1")
    core = core_of(transcript, 1)
    do(transcript, "crash 3", f"damage 3 {core.log.last_index}")
    transcript._one("3").store.suspect = 1639
    do(transcript, "start 3", "bond all")
    while not any(progress.uncounted for progress in core.progress.values()):
        do(transcript, "deliver", "tick 0.01")
    term = core.term
    lines = do(transcript, "remove 1 2", "tick 0.6")
    assert core.term > term
    assert any("n1 answers: done" in line for line in [*lines, *do(transcript, "run 5")])


@rule(
    "a voter whose peer came back as somebody new is not replaced while the others are no majority",
    bug(
        "at once",
        (
            changes._remove,
            "if not replication.quorum_heard(core, without=replica, proof=proof):",
            "if False:",
        ),
    ),
    bug(
        "whoever was heard a moment ago is counted on, though it has died",
        (replication.quorum_heard, " if is_there(core, replica)", ""),
    ),
)
def a_wrong_disk_may_be_put_right() -> None:
    """n2 dies a moment before n3 starts on a disk that is not its own."""
    transcript = group(1, 2, 3)
    do(transcript, "run 2", "crash 3", "run 0.3", "crash 2", "wipe 3", "start 3", "bond 1 3")
    do(transcript, "deliver 3>1", "tick 0.3", "deliver 3>1", "tick 0.3")
    assert configurations(transcript) == 1

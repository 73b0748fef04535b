"""When and how the configuration may change (thesis §4.1 with its 2015 correction, §4.4)."""

from dataclasses import replace

import pytest
from msgspec import structs

from mosaik.consensus.membership import reconfigure
from mosaik.consensus.messages import ClusterInfo, CommandStatus, JoinRequest
from mosaik.consensus.state.core import Core
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Role
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, group, inject, kinds, replicate
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, wraps

__all__: list[str] = []

_NO_QUORUM_CHECK = bug(
    "the remaining quorum is not checked", returns(reconfigure.has_quorum_without, True)
)

#: An id below all others, so that every cluster without commands merges into it.
LOWEST = bytes(32)


def count_configurations(transcript: Transcript, number: int = 1) -> int:
    """Return the number of configuration entries in a node's log."""
    return kinds(core_of(transcript, number)).count(EntryKind.CONFIG)


# -- one at a time -----------------------------------------------------------------------------------


@rule(
    "a change waits until the previous one is committed, or else their majorities might not overlap "
    "(§4.1)",
    bug("the next change does not wait", returns(reconfigure._is_configuration_committed, True)),
)
def one_change_at_a_time() -> None:
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "remove 1 5", "remove 1 4")
    replicate(transcript, 1, 2, 3, 4)
    assert count_configurations(transcript) == 2
    assert core_of(transcript, 1).config_index > core_of(transcript, 1).commit_index
    do(transcript, "run 1")
    assert count_configurations(transcript) == 3, "the second change follows the first commit"


@rule(
    "a change waits until the leader has committed an entry of its own term (the 2015 correction)",
    bug(
        "a new leader changes at once",
        edits(reconfigure.can_change, "and leader.has_committed_in_term(core)", ""),
    ),
)
def no_change_before_first_commit_of_term() -> None:
    transcript = group(1, 2, 3, 4)
    do(transcript, "transfer 1 2", "deliver 1>2 persist=2 2>3 persist=3 3>2 2>4 persist=4 4>2")
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.log.term_at(core.commit_index) != core.term
    do(transcript, "node 9", "bond 2 9", "drop all")
    joiner = core_of(transcript, 9).as_member(Role.LEARNER)
    inject(transcript, 9, 2, JoinRequest(joiner), cluster_id=core.cluster_id)
    assert count_configurations(transcript, 2) == 1
    do(transcript, "run 1")
    assert count_configurations(transcript, 2) == 2, "the change follows the term's first commit"


@rule(
    "no configuration change follows an ABANDON entry",
    bug(
        "ABANDON stops only commands",
        edits(reconfigure.can_change, "and not core.is_abandoning", ""),
    ),
)
def no_change_after_abandon() -> None:
    transcript = group(1, 2, 3, 4)
    core = core_of(transcript, 1)
    do(transcript, "node 9", "bond 1 9", "drop all")
    info = ClusterInfo(LOWEST, 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)
    inject(transcript, 9, 1, info)
    assert core.is_abandoning
    do(transcript, "deliver persist=1 1>2 persist=2", "remove 1 4")
    replicate(transcript, 1, 2)
    assert count_configurations(transcript) == 1


@rule(
    "a cluster that is being abandoned accepts no join request",
    bug(
        "the request is queued",
        replaces(reconfigure._accepts_members, lambda core: core.is_bootstrapped),
    ),
)
def no_join_after_abandon() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 1)
    do(transcript, "node 9", "bond 1 9", "drop all")
    info = ClusterInfo(LOWEST, 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)
    inject(transcript, 9, 1, info)
    request = JoinRequest(core_of(transcript, 9).as_member(Role.LEARNER))
    inject(transcript, 9, 1, request, cluster_id=core.cluster_id)
    assert not core.reconfigure.joiners
    assert count_configurations(transcript) == 1


@rule(
    "no change is made before the bootstrap is committed, because only entry 1 defines that quorum",
    bug(
        "the initial voters can change",
        edits(reconfigure.can_change, "and core.is_bootstrap_committed", ""),
    ),
)
def no_change_before_bootstrap() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=3", "bond all", "tick 0.6")
    # n3 has not accepted: n1 leads a proposal that may still fail.
    do(transcript, "deliver persist=1 1>2 1>3 2>3 3>1 3>2 2>1 persist=1 persist=2 persist=3")
    for _ in range(20):
        do(transcript, "tick 0.1", "deliver persist=1 1>2 persist=2 2>1", "drop 1>3 2>3 3>1 3>2")
        if core_of(transcript, 1).is_leader:
            break
    core = core_of(transcript, 1)
    assert core.is_leader
    assert not core.is_bootstrapped
    do(transcript, "deliver 1>2 persist=2 2>1", "remove 1 3", "deliver persist=1 1>2 persist=2 2>1")
    assert count_configurations(transcript) == 1


@rule(
    "a promotion has the same preconditions as any other change",
    bug("it does not wait", edits(reconfigure.on_heartbeat, "if can_change(core):", "if True:")),
)
def promotion_waits_like_any_change() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3", "bond all", "run 1", "node 9", "bond 1 9", "drop all")
    core = core_of(transcript, 1)
    info = ClusterInfo(LOWEST, 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)
    inject(transcript, 9, 1, info)
    assert core.is_abandoning
    core.leader.progress[
        core_of(transcript, 3).me
    ].catch_up.heartbeats = reconfigure.CAUGHT_UP_HEARTBEATS
    do(transcript, "tick 0.26")
    assert core.is_leader
    assert not core_of(transcript, 3).is_voter
    assert len(core.configuration.voters) == 2


@rule(
    "a removal is confirmed only when it is committed, because it can be undone until then",
    bug(
        "it is confirmed once appended",
        edits(reconfigure.on_commit, "if _is_configuration_committed(core):", "if True:"),
    ),
)
def removal_is_confirmed_after_commit() -> None:
    """A command precedes the removal and is committed first."""
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "remove 1 5", "submit 1 a")
    lines = [*replicate(transcript, 1, 2, 3, 4), *replicate(transcript, 1, 2, 3, 4)]
    core = core_of(transcript, 1)
    assert "n1 commits 4" in lines
    assert core.config_index > core.commit_index
    assert "n1 answers: done" not in lines
    assert "n1 answers: done" in do(transcript, "deliver")


@rule(
    "a replica can request only its own admission",
    bug(
        "it can add other replicas",
        wraps(
            reconfigure.on_join_request,
            lambda original: (
                lambda core, sender, request: original(core, request.member.replica, request)
            ),
        ),
    ),
)
def join_request_must_name_its_sender() -> None:
    transcript = group(1, 2)
    do(transcript, "node 8 9", "bond 1 9", "drop all")
    core = core_of(transcript, 1)
    other = core_of(transcript, 8).as_member(Role.LEARNER)
    inject(transcript, 9, 1, JoinRequest(other), cluster_id=core.cluster_id)
    assert count_configurations(transcript) == 1


@rule(
    "an observer is never promoted",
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
def observer_is_not_promoted() -> None:
    transcript = group(1, 2)
    do(transcript, "node 3 observer", "bond all", "run 6")
    configuration = core_of(transcript, 1).configuration
    assert len(configuration.members) == 3
    assert len(configuration.voters) == 2


@rule(
    "while a voter is silent, no learner is promoted if every quorum would then need it",
    bug("it is promoted", returns(reconfigure._would_depend_on_new_voter, False)),
)
def no_promotion_that_quorum_would_depend_on() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "crash 3", "node 4", "bond all", "run 3.2", "crash 4")
    do(transcript, "run 30", "submit 1 b", "submit 2 b", "run 1")
    assert core_of(transcript, 1).is_leader or core_of(transcript, 2).is_leader


# -- promotion ---------------------------------------------------------------------------------------


@rule(
    "no learner is promoted beyond `max_voters`",
    bug("every learner is promoted", returns(reconfigure._has_max_voters, False)),
)
def promotion_stops_at_max_voters() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=2)
    do(transcript, "node 1 2 expect=2", "bond all", "run 1", "node 3", "bond all", "run 6")
    configuration = core_of(transcript, 1).configuration
    assert len(configuration.members) == 3
    assert len(configuration.voters) == 2


@rule(
    "a learner is promoted only if it has stored the last configuration change",
    bug(
        "keeping up with an idle log is enough",
        edits(reconfigure.is_caught_up, " and progress.match_index >= core.config_index", ""),
    ),
)
def learner_with_full_disk_is_not_promoted() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=3)
    do(transcript, "node 1 2 3 expect=3", "bond all", "run 1", "submit 1 a", "run 1")
    do(transcript, "node 4", "bond all", "run 6")
    full = core_of(transcript, 4)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(full.log, "mark_stable", lambda: None)
        do(transcript, "leave 3", "run 1")
        assert full.me not in core_of(transcript, 1).configuration.voters


def about_to_be_promoted() -> Transcript:
    """n4 is a learner that n1 will promote within the next two heartbeats."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "node 4", "bond all")
    core, learner = core_of(transcript, 1), core_of(transcript, 4).me
    while (
        learner not in core.leader.progress
        or core.leader.progress[learner].catch_up.heartbeats < reconfigure.CAUGHT_UP_HEARTBEATS - 1
    ):
        do(transcript, "run 0.05")
    return transcript


@rule(
    "a learner that has died is not promoted, even though it was caught up",
    bug(
        "its last replies are enough",
        edits(reconfigure.can_promote, "not core.is_reachable(learner.replica)", "False"),
    ),
)
def dead_learner_is_not_promoted() -> None:
    """One of three voters dies with the learner. The other two must remain a majority."""
    transcript = about_to_be_promoted()
    do(transcript, "crash 2", "crash 4", "drop all", "run 10", "submit 1 b", "run 1")
    assert len(core_of(transcript, 1).configuration.voters) == 3
    assert core_of(transcript, 1).commit_index == core_of(transcript, 1).log.last_index


@rule(
    "a learner is not promoted if its peer now runs a new replica",
    bug(
        "a bond with its peer is enough",
        edits(Core.is_reachable, "not peer.supersedes(replica)", "True"),
    ),
)
def superseded_learner_is_not_promoted() -> None:
    """The new replica's join request has not arrived yet."""
    transcript = about_to_be_promoted()
    core, old = core_of(transcript, 1), core_of(transcript, 4).me
    do(transcript, "crash 2", "crash 4", "wipe 4", "start 4", "bond 1 3 4")
    do(transcript, "deliver 1>4 4>1 1>3 persist=3 3>1 persist=1")
    do(transcript, *["tick 0.05", "deliver 1>3 persist=3 3>1 persist=1"] * 8)
    assert core.peers[old.peer].replica != old
    do(transcript, "run 20", "submit 1 b", "run 2")
    assert core.commit_index == core.log.last_index


# -- dead and superseded voters ----------------------------------------------------------------------


def stale_leader() -> Transcript:
    """n1 has not heard from its three followers for an election timeout, and has not noticed that yet."""
    transcript = group(1, 2, 3, 4)
    # Delay the replies, so that the quorum expires between two heartbeats.
    do(transcript, "tick 0.26", "tick 0.1", "deliver", "cut 1/2,3,4", "tick 1.1", "drop all")
    assert core_of(transcript, 1).is_leader
    return transcript


@rule(
    "only a leader with a quorum removes a superseded voter, or an isolated one could shrink its "
    "quorum to itself",
    _NO_QUORUM_CHECK,
)
def isolated_leader_keeps_superseded_voter() -> None:
    transcript = stale_leader()
    core = core_of(transcript, 1)
    do(transcript, "heal", "crash 4", "wipe 4", "start 4", "bond 1 4", "deliver 4>1")
    request = JoinRequest(core_of(transcript, 4).as_member(Role.LEARNER))
    inject(transcript, 4, 1, request, cluster_id=core.cluster_id)
    assert core.is_leader, "it has not noticed yet"
    assert count_configurations(transcript) == 1
    do(transcript, "bond all", "run 3")
    leader = next(n for n in (1, 2, 3) if core_of(transcript, n).is_leader)
    assert count_configurations(transcript, leader) > 1, "a leader with a quorum replaces it"


@rule("only a leader with a quorum removes a silent voter", _NO_QUORUM_CHECK)
def isolated_leader_keeps_silent_voter() -> None:
    transcript = stale_leader()
    core = core_of(transcript, 1)
    core.now += core.parameters.dead_voter_timeout
    reconfigure.on_heartbeat(core)
    assert count_configurations(transcript) == 1


@rule(
    "a dead voter among three is not removed without a replacement, because two tolerate no more failures",
    bug("it is removed", returns(reconfigure._can_spare_voter, True)),
)
def dead_third_voter_stays_without_replacement() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "run 8")
    assert count_configurations(transcript) == 1
    transcript = group(1, 2, 3, 4)
    do(transcript, "crash 4", "run 8")
    assert count_configurations(transcript) == 2, "among four voters it is removed"


@rule(
    "a silent voter is not removed while the others lack a quorum without it, because it may return",
    _NO_QUORUM_CHECK,
)
def silent_voter_stays_while_others_lack_quorum() -> None:
    """n3 is cut off and about to be removed when n2 dies. Then n3 returns."""
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, max_voters=3)
    do(transcript, "node 1 2 3 expect=3", "bond all", "run 1", "submit 1 a", "node 4", "bond all")
    do(transcript, "run 4", "cut 3/1,2,4")
    core, silent = core_of(transcript, 1), core_of(transcript, 3).me
    limit = core.parameters.dead_voter_timeout - core.parameters.heartbeat_interval
    while core.now < core.leader.progress[silent].last_heard + limit:
        do(transcript, "run 0.05")
    do(transcript, "crash 2", "drop all", "run 0.5", "heal", "run 10", "submit 1 b", "run 1")
    assert core.configuration.find(silent)
    assert core_of(transcript, 4).commit_index > 4


@rule(
    "a requested removal waits until a majority of the remaining voters replies", _NO_QUORUM_CHECK
)
def requested_removal_waits_for_remaining_quorum() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "run 1.5", "remove 1 2", "run 2")
    assert count_configurations(transcript) == 1


@rule(
    "a new leader removes no voter until a majority of the others has replied to it",
    bug(
        "voters count before their first reply",
        edits(
            reconfigure.has_quorum_without,
            "and progress.acked_round > 0\n        and progress.match_index >= barrier",
            "",
        ),
    ),
)
def new_leader_removes_only_after_replies() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 2/1,3", "run 3", "transfer 1", "leave 1", "run 20")
    assert core_of(transcript, 3).is_leader
    assert count_configurations(transcript, 3) == 1


@rule(
    "a voter that has just died does not count for a removal, although its last reply is recent",
    bug("recent replies are enough", returns(reconfigure._barrier_of, 0)),
)
def just_died_voter_does_not_count_for_removal() -> None:
    """The voter loses power, so its bonds stay open."""
    transcript = group(1, 2, 3)
    do(transcript, "run 2", "cut 3/1,2", "tick 0.1", "remove 1 2", "run 2")
    assert count_configurations(transcript) == 1


@rule(
    "a sole voter that starts a new term still completes the removals requested before",
    bug(
        "pending removals are dropped",
        edits(
            reconfigure.on_elected,
            "core.reconfigure.joiners = {}",
            "core.reconfigure.joiners, core.reconfigure.removals = {}, {}",
        ),
    ),
)
def removal_survives_term_renewal() -> None:
    """An observer with a torn tail forces the new term."""
    transcript = group(1)
    do(transcript, "node 2 3 observer", "bond all", "run 3", "submit 1 a", "run 1")
    core = core_of(transcript, 1)
    do(transcript, "crash 3", f"corrupt 3 {core.log.last_index}")
    transcript._one("3").store.suspect = 1639
    do(transcript, "start 3", "bond all")
    while not any(progress.needs_new_term for progress in core.leader.progress.values()):
        do(transcript, "deliver", "tick 0.01")
    term = core.term
    lines = do(transcript, "remove 1 2", "tick 0.6")
    assert core.term > term
    assert any("n1 answers: done" in line for line in [*lines, *do(transcript, "run 5")])


@rule(
    "a superseded voter is not removed while the others lack a quorum, because its old disk may return",
    _NO_QUORUM_CHECK,
    bug(
        "a voter that replied recently counts although it has died",
        edits(reconfigure.has_quorum_without, "and core.is_reachable(member)", ""),
    ),
)
def superseded_voter_stays_while_others_lack_quorum() -> None:
    """n2 dies just before n3 starts with the wrong disk."""
    transcript = group(1, 2, 3)
    do(transcript, "run 2", "crash 3", "run 0.3", "crash 2", "wipe 3", "start 3", "bond 1 3")
    do(transcript, "deliver 3>1", "tick 0.3", "deliver 3>1", "tick 0.3")
    assert count_configurations(transcript) == 1

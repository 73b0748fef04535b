"""What a replica with a suspect tail may do, and what its store remembers about that tail."""

from mosaik.consensus import EventKind
from mosaik.consensus.faults import corrupt_tail, volatile
from mosaik.consensus.messages import RequestVote
from mosaik.consensus.raft import election, leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log import Log
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.position import Cursor
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    core_of,
    do,
    group,
    inject,
    matching,
    mixed_group,
    replicate,
    reports,
    view_of,
)
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips
from tests.simulation.core import Property

__all__: list[str] = []


@rule(
    "a torn tail that no majority can have stored is discarded, so that two voters can elect a leader",
    bug(
        "the tail is kept",
        replaces(corrupt_tail._highest_possible_commit, lambda core: core.suspect),
    ),
    bug(
        "no candidate can enter the term that would prove it",
        returns(corrupt_tail._needs_log_end, False),
    ),
)
def tail_without_possible_majority_is_discarded() -> None:
    """The leader tears the last of the entries that only it has. The other voter is behind."""
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "deliver persist=1")
    do(transcript, "submit 1 c", "deliver persist=1", "crash 1", "drop all")
    do(transcript, "corrupt 1 5", "start 1", "bond all", "run 10")
    assert core_of(transcript, 1).is_leader
    assert core_of(transcript, 1).log.last_index == 5  # the readable command and a no-op


@rule(
    "a suspect voter votes for a candidate that must have every committed entry of the tail (§3.6.1)",
    bug(
        "it requires a log as long as its own was",
        returns(corrupt_tail._lacks_only_uncommitted, False),
    ),
)
def suspect_voter_votes_for_candidate_with_all_commits() -> None:
    """The tail has one command that both voters stored, and one that the dead leader never sent."""
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "deliver persist=1", "crash 1", "drop all")
    do(transcript, "corrupt 1 3", "start 1", "bond all", "run 10")
    assert core_of(transcript, 2).is_leader
    assert core_of(transcript, 1).log.last_index == core_of(transcript, 2).commit_index == 4


@rule(
    "if the length of a tail is unknown, a candidate that has led since then is known to have it",
    bug("no log is long enough", returns(corrupt_tail._has_led_since, False)),
    bug(
        "every candidate claims to have led its term",
        edits(election._campaign, "core.leader.last_led_term", "core.term"),
    ),
)
def former_leader_repairs_tail_of_unknown_length() -> None:
    """One of three voters is dead. The header of another's last segment is corrupt."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "crash 3", "run 1", "crash 2", "corrupt 2 3")
    transcript._one("2").store.suspect = 1639
    do(transcript, "run 5", "start 2", "bond 1 2", "run 30", "submit 1 b", "run 1")
    assert core_of(transcript, 1).is_leader
    assert core_of(transcript, 2).commit_index == core_of(transcript, 1).commit_index
    # n3 has never led, so it must not win: only n1 still has what n1 and n2 committed.
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "deliver persist=1 1>2 persist=2 2>1")
    do(transcript, "crash 1", "drop all", "crash 2", "corrupt 2 4", "start 2", "bond 2 3", "run 10")
    assert not core_of(transcript, 3).is_leader


@rule(
    "entries before a configuration change also need the old majority, by which a suspect replica may "
    "judge",
    bug(
        "the new majority is enough, as in §4.1",
        edits(leader._quorum_index, "if index < core.config_index:", "if False:"),
    ),
)
def entries_before_change_need_old_majority() -> None:
    """n1 and n2 are a majority once n4 is removed. n2 has not seen that change, and n1 does not return."""
    transcript = group(1, 2, 3, 4)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "deliver persist=1 1>2 persist=2")
    do(transcript, "drop 1>3 1>4", "remove 1 4")
    replicate(transcript, 1, 2, 3)
    do(transcript, "deliver 2>1", "crash 1", "drop all")
    do(transcript, "crash 2", "corrupt 2 4", "start 2", "bond 2 3 4", "run 30")


@rule(
    "the leader starts a new term at once if a member's tail was corrupted in this one, so that it "
    "counts again",
    bug("the cluster continues without that member", skips(election.renew_term)),
)
def leader_renews_term_for_repaired_member() -> None:
    """A corrupt segment header hides the length of the tail, so the maximum is assumed."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "crash 2", "corrupt 2 3")
    transcript._one("2").store.suspect = 1639
    do(transcript, "start 2", "bond all", "run 2", "crash 3", "submit 1 b", "run 2")
    assert core_of(transcript, 1).commit_index == core_of(transcript, 2).commit_index == 5


@rule(
    "a voter whose log is unknown may have stored the tail, so the tail may be committed",
    bug(
        "an unknown log counts as empty",
        edits(corrupt_tail._highest_possible_commit, "else core.suspect", "else 0"),
    ),
    bug(
        "only the candidate's log is considered",
        edits(
            corrupt_tail._lacks_only_uncommitted,
            "voter not in log_ends or",
            "voter in log_ends and",
        ),
    ),
)
def tail_is_kept_if_silent_voter_may_have_it() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2", "submit 1 a", "run 0.3")
    do(transcript, "crash 1", "crash 3", "corrupt 3 3", "heal", "start 3", "bond 2 3", "run 8")
    assert core_of(transcript, 3).suspect
    assert not core_of(transcript, 2).is_leader


@rule(
    "a candidate's log in an earlier term is no evidence, because it may have received the tail since",
    bug(
        "it counts as evidence",
        edits(corrupt_tail.on_request_vote, " or term <= state.ack_term", ""),
    ),
)
def candidate_of_old_term_is_no_evidence() -> None:
    transcript = group(1, 2)
    do(
        transcript,
        "submit 1 a",
        "run 1",
        "crash 2",
        "corrupt 2 3",
        "start 2",
        "bond all",
        "drop all",
    )
    assert core_of(transcript, 2).suspect
    inject(transcript, 1, 2, RequestVote(1, Cursor(1, 1), forced=True))
    assert core_of(transcript, 2).suspect


@rule(
    "a pre-vote is no evidence for the term that it asks about, which the candidate has not entered",
    bug(
        "it counts for that term",
        replaces(corrupt_tail._current_term_of, lambda request: request.term),
    ),
)
def pre_vote_is_no_evidence_for_next_term() -> None:
    transcript = group(1, 2)
    do(
        transcript,
        "submit 1 a",
        "run 1",
        "crash 2",
        "corrupt 2 3",
        "start 2",
        "bond all",
        "drop all",
    )
    inject(transcript, 1, 2, RequestVote(2, Cursor(1, 1), forced=True, pre_vote=True))
    assert core_of(transcript, 2).suspect


@rule(
    "two voters that cannot elect a leader do not keep increasing their term",
    bug(
        "every pre-vote is granted",
        replaces(
            corrupt_tail._needs_log_end,
            lambda core, candidate: candidate in core.recovery.tail_voters,
        ),
    ),
)
def term_is_raised_once_for_evidence() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2", "submit 1 a", "run 0.3")
    do(transcript, "crash 1", "crash 3", "corrupt 3 3", "heal", "start 3", "bond 2 3", "run 8")
    assert core_of(transcript, 2).term == 2


@rule(
    "a repaired tail is not suspect again after a restart",
    bug("the store keeps the corrupt entries", skips(Log.discard_corrupt_tail)),
)
def repaired_tail_is_not_suspect_after_restart() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "submit 1 a b c d e", "deliver persist=1", "crash 1", "drop all")
    do(transcript, "heal", "run 6", "corrupt 1 3", "start 1", "bond all")
    assert matching(do(transcript, "run 3"), "n1 reports: suspect tail")
    assert not core_of(transcript, 1).suspect
    do(transcript, "crash 1", "start 1")
    assert not core_of(transcript, 1).suspect


@rule(
    "a tail stays suspect until the repaired entries are written, not merely received",
    bug(
        "entries in memory are enough",
        edits(corrupt_tail.on_request_vote, "<= core.log.submitted:", "<= core.log.last_index:"),
    ),
)
def tail_stays_suspect_until_repair_is_written() -> None:
    """n1 resends what it had committed with n2, and dies. Then n3, which never had it, campaigns."""
    transcript = repaired_in_memory_only(1, 2, 3, behind="3")
    do(transcript, "crash 1", "drop 3>2 2>3", "campaign 3", "deliver 3>2", "deliver persist=2")
    do(transcript, "deliver persist=2", "crash 2", "start 2", "bond 2 3", "run 8")
    assert core_of(transcript, 2).suspect
    do(transcript, "start 1", "bond all", "run 3")
    assert not core_of(transcript, 2).suspect


@rule(
    "a conflict at one entry of the tail does not clear it while earlier repaired entries are unwritten",
    bug(
        "any conflict clears the tail",
        edits(Core.truncate, " and self.log.submitted == at - 1", ""),
    ),
)
def conflict_does_not_clear_unwritten_repair() -> None:
    """n4 leads after n1, and replaces the last entry that n2 has received."""
    transcript = repaired_in_memory_only(1, 2, 3, 4, 5, behind="3,5")
    do(transcript, "crash 1", "drop all", "campaign 4", "drop 4>2", "deliver 4>3 4>5 3>4 5>4")
    do(transcript, "deliver persist=4", "drop 4>2", "deliver 4>3 4>5 persist=3 persist=5 3>4 5>4")
    do(transcript, "drop 4>3 4>5", "deliver 4>2", "deliver persist=2 persist=2")
    do(transcript, "crash 2", "crash 4", "drop all", "start 2", "bond 2 3 5", "run 8")
    assert core_of(transcript, 2).suspect


def repaired_in_memory_only(*numbers: int, behind: str) -> Transcript:
    """n2 lost the end of its log and has received it again, but has not written all of it yet.

    Args:
        behind: The nodes that never had the last two commands.
    """
    others = [number for number in numbers if number != 1]
    transcript = group(*numbers, more="write=1")
    rest = ",".join(str(number) for number in numbers if str(number) not in behind)
    do(transcript, "submit 1 a b", "run 1", f"cut {behind}/{rest}", "submit 1 c d", "run 0.3")
    do(transcript, "crash 1", "crash 2", "drop all", "heal", "corrupt 2 3", "start 1", "start 2")
    there, back = (
        " ".join(f"{one}>{other}" for one, other in pairs)
        for pairs in ([(1, other) for other in others], [(other, 1) for other in others])
    )
    written = " ".join(f"persist={other}" for other in others)
    do(transcript, "bond all", "drop all", "campaign 1", f"deliver {there}", f"deliver {back}")
    do(transcript, "deliver persist=1", f"deliver {there} {written}", f"deliver {back}")
    drop = "drop " + " ".join(f"1>{other}" for other in others if other != 2)
    do(transcript, drop, "deliver 1>2", "deliver 2>1", drop, "deliver 1>2")
    core, store = core_of(transcript, 2), transcript._one("2").store
    assert core.suspect
    assert store.last < core.log.last_index
    return transcript


@rule(
    "the hard state remembers a configuration in the suspect tail until the tail is repaired",
    bug(
        "the next vote writes a hard state without it",
        edits(LogSummary.indices_to_persist, "if index > written]", "if False]"),
    ),
)
def corrupt_configuration_stays_in_hard_state() -> None:
    """n1 promoted n3 and committed a command with it. n1 can read neither entry, and n2 has neither."""
    transcript = group(1, 2)
    do(transcript, "node 3", "bond 1 3", "run 4", "cut 2/1,3", "submit 1 a", "run 0.4")
    store = transcript._one("1").store
    do(transcript, "crash 1", f"corrupt 1 {store.hard_state.configs[-1]}", "start 1", "bond 1 3")
    inject(transcript, 3, 1, RequestVote(9, core_of(transcript, 3).log.last_cursor))
    assert store.hard_state.term == 9
    do(transcript, "crash 3", "crash 1", "heal", "start 1", "bond 1 2", "run 8")
    assert not core_of(transcript, 2).is_leader


@rule(
    "the hard state never refers to a corrupt entry that a leader has overwritten",
    bug(
        "the entries are written without the hard state",
        edits(Core.extend, "if self.suspect:", "if False:"),
    ),
)
def overwritten_configuration_leaves_hard_state() -> None:
    """The next leader replaces the last change of n1 with a no-op. n1 crashes after storing it."""
    transcript = group(1, 2, 3, more="message=1")
    do(transcript, "remove 1 3")
    replicate(transcript, 1, 2)
    do(transcript, "drop all", "deliver persist=1 persist=1", "crash 1", "drop all")
    do(transcript, "run 6", "corrupt 1 4", "start 1", "bond all", "drop all")
    store = transcript._one("1").store
    assert 4 in store.hard_state.configs
    while store.last < 4:
        do(transcript, "tick 0.05", "deliver 2>1 3>1 persist=1", "deliver 1>2 1>3")
    do(transcript, "crash 1", "start 1")
    assert 4 not in store.hard_state.configs


@rule(
    "a pre-vote also shows where a log ends, so three remaining voters of four can elect a leader",
    bug("only real votes are evidence", replaces(corrupt_tail._current_term_of, lambda request: 0)),
)
def pre_vote_reveals_log_end() -> None:
    """n4 is dead. n1 tore an entry that only it had. n3 is behind n2, so it never passes the pre-vote."""
    transcript = group(1, 2, 3, 4)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "deliver persist=1 1>2 persist=2")
    do(
        transcript,
        "drop 1>3 1>4",
        "submit 1 c",
        "deliver persist=1",
        "crash 1",
        "crash 4",
        "drop all",
    )
    do(transcript, "corrupt 1 5", "start 1", "bond 1 2 3", "run 30")
    assert core_of(transcript, 1).is_leader or core_of(transcript, 2).is_leader


@rule(
    "a replica with a suspect tail does not assume that its cluster had no commands",
    bug(
        "it starts over",
        replaces(volatile._has_no_commands, lambda core: not core.summary.first_command),
    ),
)
def suspect_replica_does_not_assume_empty_log() -> None:
    """The other voters kept their logs in memory, and restart."""
    transcript = mixed_group("1", "2 3")
    before = transcript._one("1").store.hard_state
    do(transcript, "crash 1", "crash 2", "crash 3", "corrupt 1 3", "wipe 2", "wipe 3")
    do(transcript, "start 1", "start 2", "start 3", "bond all", "run 12")
    after = transcript._one("1").store.hard_state
    assert (after.store, after.cluster_id) == (before.store, before.cluster_id)


@rule(
    "the hard state keeps the index of a first command in the suspect tail until the tail is repaired",
    bug(
        "the index is dropped",
        edits(LogSummary.indices_to_persist, " or _after(written, corrupt_index)", ""),
    ),
)
def corrupt_first_command_stays_in_hard_state() -> None:
    """Bytes that are unreadable now may be readable after the next restart."""
    transcript = group(1, 2, 3)
    do(
        transcript,
        "submit 1 a",
        "run 1",
        "crash 2",
        "corrupt 2 3",
        "start 2",
        "bond 1 2",
        "drop all",
    )
    inject(transcript, 1, 2, RequestVote(9, Cursor(1, 3), forced=True))
    hard = transcript._one("2").store.hard_state
    assert (hard.term, hard.first_command) == (9, 3)


@rule(
    "the hard state never refers to a truncated configuration, even one that existed at startup",
    bug(
        "all configurations at startup are kept",
        edits(LogSummary.recover, "hard.configs if index > last_index", "hard.configs"),
    ),
)
def truncated_configuration_leaves_hard_state() -> None:
    """Only n1 had a command and a change, and has restarted since. The others have a no-op instead."""
    transcript = group(1, 2, 3)
    do(transcript, "remove 1 3", "deliver 1>2 persist=2", "submit 1 a", "deliver persist=1")
    do(transcript, "drop 1>2 1>3", "deliver 2>1 persist=1 persist=1", "crash 1", "drop all")
    store = transcript._one("1").store
    assert (store.last, store.hard_state.configs[-1]) == (5, 5)
    do(transcript, "run 6", "start 1", "bond all", "run 1")
    assert store.last == 4
    assert store.hard_state.configs[-1] < 4


@rule(
    "a replica that discards its tail because of a pre-vote enters that candidate's term",
    bug(
        "it reports a shorter log in the same term",
        edits(corrupt_tail.on_request_vote, "if term > core.term:", "if False:"),
    ),
)
def discarded_tail_does_not_look_like_rollback() -> None:
    """Two of four voters stored an entry, and n2 tore it. n1 remembers that n2 acknowledged it."""
    transcript = group(1, 2, 3, 4)
    do(transcript, "submit 1 a", "run 1")
    for command in "bc":
        do(transcript, f"submit 1 {command}", "deliver persist=1 1>2 persist=2 2>1")
    do(transcript, "drop all", "cut 1/2,3,4", "crash 2", "corrupt 2 5", "run 3")
    do(transcript, "start 2", "bond 2 3 4", "drop all", "campaign 3")
    do(transcript, "deliver 3>2 3>4 2>3 4>3", "crash 2", "run 0.2", "start 2", "bond 2 3 4")
    do(transcript, "run 1.4", "heal", "unbond 1 2", "bond 1 2", "run 1")
    assert not core_of(transcript, 2).suspect
    assert not core_of(transcript, 2).quarantined


@rule(
    "a sole member that discards its tail removes the tail's indices from the hard state",
    bug(
        "the first command's index stays, and later refers to another entry",
        skips(LogSummary.forget_corrupt),
    ),
)
def sole_member_forgets_discarded_tail() -> None:
    lost = {Property.LEADER_COMPLETENESS, Property.STATE_MACHINE_SAFETY, Property.COMMIT_IS_FINAL}
    transcript = group(
        1, ignored=frozenset(lost)
    )  # The acknowledged entries are lost with the only copy.
    do(transcript, "crash 1", "start 1", "run 2", "submit 1 a", "run 1")
    do(transcript, "crash 1", "corrupt 1 3", "start 1")
    store = transcript._one("1").store
    do(transcript, "deliver persist=1")
    assert store.last == 3  # the no-op of its new term
    assert store.hard_state.first_command == 0


@rule(
    "a replica whose bootstrap entry is corrupt still reports a cluster, so a new node waits to join it",
    bug(
        "a second cluster is bootstrapped",
        edits(Core._phase, " or self.summary.corrupt.bootstrapped", ""),
    ),
)
def corrupt_bootstrap_entry_still_means_member() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=1", "bond all", "run 1", "submit 1 a", "run 1")
    do(transcript, "crash 1", "crash 2", "crash 3", "corrupt 2 2", "start 2", "node 4", "bond 2 4")
    do(transcript, "run 12")
    assert core_of(transcript, 4).is_uninitialized


def require_recovery_from_lost_change(*, corrupt_from: int) -> None:
    """Only n1 had a command at index 4 and a change at index 5. The next leader has a no-op instead."""
    transcript = group(1, 2, 3)
    do(transcript, "remove 1 3", "deliver 1>2 persist=2", "submit 1 a", "deliver persist=1")
    do(transcript, "drop 1>2 1>3", "deliver 2>1 persist=1 persist=1", "crash 1", "drop all")
    store = transcript._one("1").store
    assert (store.last, store.hard_state.configs[-1]) == (5, 5)
    do(transcript, "run 1", f"corrupt 1 {corrupt_from}", "start 1", "bond all", "run 1")
    assert (store.last, store.suspect, store.hard_state.configs) == (4, 0, (1,))
    do(transcript, "crash 1", "start 1")
    assert not view_of(transcript, 1).suspect_index


@rule(
    "the write that truncates the entry before a suspect tail also removes the tail from the hard state",
    bug(
        "the hard state refers to a configuration that the store has deleted",
        edits(Core.truncate, "self.suspect and self.log.submitted == at - 1", "False"),
    ),
)
def conflict_before_tail_discards_it() -> None:
    require_recovery_from_lost_change(corrupt_from=5)


@rule(
    "the write that deletes the rest of a repaired tail also removes that rest from the hard state",
    bug(
        "the hard state refers to a configuration that the store has deleted",
        edits(Core.discard_suspect_tail, "self.mark_dirty()", "pass"),
    ),
)
def rest_of_repaired_tail_leaves_hard_state() -> None:
    require_recovery_from_lost_change(corrupt_from=4)


@rule(
    "a sole member that has discarded its tail does not tell the operator to recover it",
    bug(
        "it does",
        edits(
            corrupt_tail.on_start,
            "discard_suspect_tail()\n            return",
            "discard_suspect_tail()",
        ),
    ),
)
def discarded_tail_is_reported_once() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "crash 1 written", "corrupt 1 3", "start 1")
    assert reports(transcript, 1, EventKind.SUSPECT_TAIL) == [
        "entries 3 to 3 are corrupt and were discarded: this replica is the only member"
    ]

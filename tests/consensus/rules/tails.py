"""What a replica with a damaged tail may do about it, and what its store remembers of it."""

from __future__ import annotations

from mosaik.consensus.faults import corrupt_tail as suspect
from mosaik.consensus.faults import volatile as lost
from mosaik.consensus.messages import RequestVote
from mosaik.consensus.raft import election
from mosaik.consensus.raft import leader as replication
from mosaik.consensus.state import core as status_module
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.position import Cursor
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import answer, core_of, do, group, mixed_group, said, tell
from tests.consensus.simulation import Property
from tests.consensus.transcript import Transcript

__all__: list[str] = []


@rule(
    "a torn tail that no majority can have held is cut: two voters that miss nothing committed elect one",
    bug(
        "it stays",
        (
            suspect.hear_candidate,
            "if committed_index(voters, held) <= core.log.handed:",
            "if False:",
        ),
    ),
    bug(
        "nobody may enter the term in which that would be shown",
        (election.on_vote_request, "or suspect.wants_proof(core, sender)", ""),
    ),
)
def a_torn_tail_ahead_of_everybody_is_cut() -> None:
    """Of what only the leader had, its last write was torn: the other is behind, and it may not lead."""
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "deliver persist=1")
    do(transcript, "submit 1 c", "deliver persist=1", "crash 1", "drop all")
    do(transcript, "damage 1 5", "start 1", "bond all", "run 10")
    assert core_of(transcript, 1).is_leader
    assert core_of(transcript, 1).log.last_index == 5  # the command that could be read, and a no-op


@rule(
    "a voter without its tail votes for one that must hold of it what was committed (§3.6.1)",
    bug(
        "only for one whose log reaches as far as its own did",
        (suspect.lacks_nothing, "return not has_majority(", "return False and has_majority("),
    ),
)
def of_two_voters_the_other_holds_all_that_was_committed() -> None:
    """The tail has a command that both had, and one that the dead leader sent to nobody."""
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "deliver persist=1", "crash 1", "drop all")
    do(transcript, "damage 1 3", "start 1", "bond all", "run 10")
    assert core_of(transcript, 2).is_leader
    assert core_of(transcript, 1).log.last_index == core_of(transcript, 2).commit == 4


@rule(
    "where nobody knows how far a damaged tail reached, whoever leads since then is known to have it",
    bug(
        "nobody's log is long enough",
        (suspect.lacks_nothing, " or request.led >= core.suspect_term", ""),
    ),
    bug(
        "whoever is in a later term is taken for its leader",
        (election.start_pre_vote, "led=core.led", "led=core.term"),
        (election.become_candidate, "led=core.led", "led=core.term"),
    ),
)
def a_tail_of_unknown_length_is_supplied_by_its_leader() -> None:
    """One of three is dead, and of another one the head of its last row is damaged."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "crash 3", "run 1", "crash 2", "damage 2 3")
    transcript._one("2").store.suspect = 1639
    do(transcript, "run 5", "start 2", "bond 1 2", "run 30", "submit 1 b", "run 1")
    assert core_of(transcript, 1).is_leader
    assert core_of(transcript, 2).commit == core_of(transcript, 1).commit
    # Of these, nobody has led: what n1 and n2 committed stays on n1.
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "deliver persist=1 1>2 persist=2 2>1")
    do(transcript, "crash 1", "drop all", "crash 2", "damage 2 4", "start 2", "bond 2 3", "run 10")
    assert not core_of(transcript, 3).is_leader


@rule(
    "what stands before a new configuration is committed by the old majority, too: a replica that never got "
    "the new one judges by the old one whether its damaged tail can have been committed",
    bug(
        "the new majority is enough (as in §4.1)",
        (replication.advance_commit, "if index < core.config_index:", "if False:"),
    ),
)
def a_damaged_tail_before_a_change_is_not_given_up() -> None:
    """n1 and n2 are a majority once n4 is removed, of which n2 has not heard; and n1 does not come back."""
    transcript = group(1, 2, 3, 4)
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "deliver persist=1 1>2 persist=2")
    do(transcript, "drop 1>3 1>4", "remove 1 4")
    answer(transcript, 1, 2, 3)
    do(transcript, "deliver 2>1", "crash 1", "drop all")
    do(transcript, "crash 2", "damage 2 4", "start 2", "bond 2 3 4", "run 30")


@rule(
    "a member whose tail was damaged in this term counts again in the next one, which begins at once",
    bug(
        "the group goes on without it",
        (
            election.renew,
            "if any(progress.uncounted for",
            "if False and any(progress.uncounted for",
        ),
    ),
)
def a_mended_member_counts_before_the_next_one_dies() -> None:
    """Where the head of a row is damaged, nobody knows how far the tail once reached: much is assumed."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "crash 2", "damage 2 3")
    transcript._one("2").store.suspect = 1639
    do(transcript, "start 2", "bond all", "run 2", "crash 3", "submit 1 b", "run 2")
    assert core_of(transcript, 1).commit == core_of(transcript, 2).commit == 5


@rule(
    "a voter that has shown nothing may have held the tail, and it may be committed then",
    bug(
        "whoever is silent held nothing",
        (
            suspect.hear_candidate,
            "if each in core.reached else core.suspect",
            "if each in core.reached else 0",
        ),
    ),
    bug(
        "it matters only that the candidate did not",
        (suspect.lacks_nothing, "each not in core.reached or", "each in core.reached and"),
    ),
)
def a_tail_that_the_dead_may_hold_is_kept() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2", "submit 1 a", "run 0.3")
    do(transcript, "crash 1", "crash 3", "damage 3 3", "repair", "start 3", "bond 2 3", "run 8")
    assert core_of(transcript, 3).suspect
    assert not core_of(transcript, 2).is_leader


@rule(
    "what a candidate of an earlier term shows proves nothing: it may have been sent the tail since",
    bug("it does", (suspect.hear_candidate, "or entered <= core.suspect_term", "")),
)
def an_old_candidacy_proves_nothing() -> None:
    transcript = group(1, 2)
    do(
        transcript,
        "submit 1 a",
        "run 1",
        "crash 2",
        "damage 2 3",
        "start 2",
        "bond all",
        "drop all",
    )
    assert core_of(transcript, 2).suspect
    tell(transcript, 1, 2, RequestVote(1, Cursor(1, 1), forced=True))
    assert core_of(transcript, 2).suspect


@rule(
    "nor does one that asks for a pre-vote: it has not entered the term that it asks about",
    bug(
        "it has",
        (suspect.hear_candidate, "request.term - 1 if request.pre", "request.term if request.pre"),
    ),
)
def a_pre_candidate_proves_nothing_of_its_next_term() -> None:
    transcript = group(1, 2)
    do(
        transcript,
        "submit 1 a",
        "run 1",
        "crash 2",
        "damage 2 3",
        "start 2",
        "bond all",
        "drop all",
    )
    tell(transcript, 1, 2, RequestVote(2, Cursor(1, 1), forced=True, pre_vote=True))
    assert core_of(transcript, 2).suspect


@rule(
    "two voters that cannot elect anybody do not raise their term for ever",
    bug(
        "each candidacy is welcome", (suspect.wants_proof, "and candidate not in core.reached", "")
    ),
)
def a_proof_is_asked_for_once() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2", "submit 1 a", "run 0.3")
    do(transcript, "crash 1", "crash 3", "damage 3 3", "repair", "start 3", "bond 2 3", "run 8")
    assert core_of(transcript, 2).term == 2


@rule(
    "a tail that was mended is not missed again at the next start",
    bug("the store is not told", (Core.forget_tail, "self.log.discard_damaged()", "pass")),
)
def a_mended_tail_is_forgotten() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "submit 1 a b c d e", "deliver persist=1", "crash 1", "drop all")
    do(transcript, "repair", "run 6", "damage 1 3", "start 1", "bond all")
    assert said(do(transcript, "run 3"), "n1 reports: suspect tail")
    assert not core_of(transcript, 1).suspect
    do(transcript, "crash 1", "start 1")
    assert not core_of(transcript, 1).suspect


@rule(
    "a damaged tail is missed until the disk holds it again: what was supplied may be in memory only",
    bug(
        "whoever has it in memory counts again, and its next write passes over the rest",
        (suspect.hear_candidate, "<= core.log.handed:", "<= core.log.last_index:"),
    ),
)
def a_tail_in_memory_is_not_on_the_disk() -> None:
    """n1 supplies what it had committed with n2, and dies; then n3 stands, which never had it."""
    transcript = half_supplied(1, 2, 3, behind="3")
    do(transcript, "crash 1", "drop 3>2 2>3", "stand 3", "deliver 3>2", "deliver persist=2")
    do(transcript, "deliver persist=2", "crash 2", "start 2", "bond 2 3", "run 8")
    assert core_of(transcript, 2).suspect
    do(transcript, "start 1", "bond all", "run 3")
    assert not core_of(transcript, 2).suspect


@rule(
    "that a leader lacks one entry of a damaged tail says nothing of those before it that are in memory only",
    bug(
        "the tail was of a history that no leader kept",
        (Core.truncate, "if self.suspect and self.log.handed == at - 1:", "if self.suspect:"),
    ),
)
def a_tail_in_memory_is_cut_at_its_end_only() -> None:
    """n4 leads after n1, and puts another entry in the place of the last one that n2 was supplied with."""
    transcript = half_supplied(1, 2, 3, 4, 5, behind="3,5")
    do(transcript, "crash 1", "drop all", "stand 4", "drop 4>2", "deliver 4>3 4>5 3>4 5>4")
    do(transcript, "deliver persist=4", "drop 4>2", "deliver 4>3 4>5 persist=3 persist=5 3>4 5>4")
    do(transcript, "drop 4>3 4>5", "deliver 4>2", "deliver persist=2 persist=2")
    do(transcript, "crash 2", "crash 4", "drop all", "start 2", "bond 2 3 5", "run 8")
    assert core_of(transcript, 2).suspect


def half_supplied(*numbers: int, behind: str) -> Transcript:
    """n2 lost the end of its log, and has it again in memory, but not yet on its disk.

    Args:
        behind: who never had the last two commands.
    """
    others = [number for number in numbers if number != 1]
    transcript = group(*numbers, more="write=1")
    rest = ",".join(str(number) for number in numbers if str(number) not in behind)
    do(transcript, "submit 1 a b", "run 1", f"cut {behind}/{rest}", "submit 1 c d", "run 0.3")
    do(transcript, "crash 1", "crash 2", "drop all", "repair", "damage 2 3", "start 1", "start 2")
    there, back = (
        " ".join(f"{one}>{other}" for one, other in pairs)
        for pairs in ([(1, other) for other in others], [(other, 1) for other in others])
    )
    written = " ".join(f"persist={other}" for other in others)
    do(transcript, "bond all", "drop all", "stand 1", f"deliver {there}", f"deliver {back}")
    do(transcript, "deliver persist=1", f"deliver {there} {written}", f"deliver {back}")
    drop = "drop " + " ".join(f"1>{other}" for other in others if other != 2)
    do(transcript, drop, "deliver 1>2", "deliver 2>1", drop, "deliver 1>2")
    core, store = core_of(transcript, 2), transcript._one("2").store
    assert core.suspect
    assert store.last < core.log.last_index
    return transcript


@rule(
    "that others may have decided about a damaged tail is remembered until it is mended",
    bug(
        "the next vote writes a hard state that does not name what is damaged",
        (LogSummary.durable, "if index > written]", "if False]"),
    ),
)
def a_damaged_promotion_is_not_forgotten() -> None:
    """n1 committed a command with n3, which it had promoted; it can read neither, and n2 knows of neither."""
    transcript = group(1, 2)
    do(transcript, "node 3", "bond 1 3", "run 4", "cut 2/1,3", "submit 1 a", "run 0.4")
    store = transcript._one("1").store
    do(transcript, "crash 1", f"damage 1 {store.hard_state.configs[-1]}", "start 1", "bond 1 3")
    tell(transcript, 3, 1, RequestVote(9, core_of(transcript, 3).log.last_cursor))
    assert store.hard_state.term == 9
    do(transcript, "crash 3", "crash 1", "repair", "start 1", "bond 1 2", "run 8")
    assert not core_of(transcript, 2).is_leader


@rule(
    "a store never names what a leader has replaced in a damaged tail",
    bug("the entries go without the hard state", (Core.extend, "if self.suspect:", "if False:")),
)
def a_damaged_configuration_is_replaced() -> None:
    """Only n1 had its last change, which others replaced by a no-op; and it dies as soon as it has that."""
    transcript = group(1, 2, 3, more="message=1")
    do(transcript, "remove 1 3")
    answer(transcript, 1, 2)
    do(transcript, "drop all", "deliver persist=1 persist=1", "crash 1", "drop all")
    do(transcript, "run 6", "damage 1 4", "start 1", "bond all", "drop all")
    store = transcript._one("1").store
    assert 4 in store.hard_state.configs
    while store.last < 4:
        do(transcript, "tick 0.05", "deliver 2>1 3>1 persist=1", "deliver 1>2 1>3")
    do(transcript, "crash 1", "start 1")
    assert 4 not in store.hard_state.configs


@rule(
    "who asks for a pre-vote has shown how far its log reaches, too: of three that are left one is elected",
    bug(
        "only a candidacy counts",
        (suspect.hear_candidate, "if request.pre else request.term", "if False else 0"),
    ),
)
def one_that_is_never_a_candidate_has_shown_its_log() -> None:
    """n4 is dead. n1 tore an entry that nobody else had; n2 is ahead of n3, which is refused the pre-vote."""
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
    do(transcript, "damage 1 5", "start 1", "bond 1 2 3", "run 30")
    assert core_of(transcript, 1).is_leader or core_of(transcript, 2).is_leader


@rule(
    "a replica that cannot read its tail does not know that its history held no command",
    bug("it starts over with a new one", (lost.tick, "and not core.suspect", "")),
)
def a_damaged_command_is_not_given_up() -> None:
    """The others kept everything in memory, and restart."""
    transcript = mixed_group("1", "2 3")
    before = transcript._one("1").store.hard_state
    do(transcript, "crash 1", "crash 2", "crash 3", "damage 1 3", "wipe 2", "wipe 3")
    do(transcript, "start 1", "start 2", "start 3", "bond all", "run 12")
    after = transcript._one("1").store.hard_state
    assert (after.store, after.cluster_id) == (before.store, before.cluster_id)


@rule(
    "what stood in a damaged tail is named by every hard state until somebody supplies it",
    bug(
        "the first command is forgotten",
        (LogSummary.durable, "damaged if damaged > written else 0", "0"),
    ),
)
def a_damaged_first_command_is_named_on() -> None:
    """Bytes that could not be read today may be readable tomorrow."""
    transcript = group(1, 2, 3)
    do(
        transcript,
        "submit 1 a",
        "run 1",
        "crash 2",
        "damage 2 3",
        "start 2",
        "bond 1 2",
        "drop all",
    )
    tell(transcript, 1, 2, RequestVote(9, Cursor(1, 3), forced=True))
    hard = transcript._one("2").store.hard_state
    assert (hard.term, hard.first_command) == (9, 3)


@rule(
    "a store never names what was truncated, also when it was there at the start",
    bug(
        "whatever was named at the start is named on",
        (
            LogSummary.recover,
            "for index in hard.configs if index > end",
            "for index in hard.configs",
        ),
    ),
)
def a_truncated_change_is_not_named_on() -> None:
    """Only n1 had a command and a change, and has restarted since; others have a no-op in their place."""
    transcript = group(1, 2, 3)
    do(transcript, "remove 1 3", "deliver 1>2 persist=2", "submit 1 a", "deliver persist=1")
    do(transcript, "drop 1>2 1>3", "deliver 2>1 persist=1 persist=1", "crash 1", "drop all")
    store = transcript._one("1").store
    assert (store.last, store.hard_state.configs[-1]) == (5, 5)
    do(transcript, "run 6", "start 1", "bond all", "run 1")
    assert store.last == 4
    assert store.hard_state.configs[-1] < 4


@rule(
    "who cuts a tail because of what a pre-vote shows enters the term that it speaks of",
    bug(
        "it says the same term with a shorter log, which looks like a disk that was rolled back",
        (suspect.hear_candidate, "if entered > core.term:", "if False:"),
    ),
)
def a_cut_tail_is_not_taken_for_a_rollback() -> None:
    """Two of four held an entry, and n2 tore it; n1 remembers that n2 had it."""
    transcript = group(1, 2, 3, 4)
    do(transcript, "submit 1 a", "run 1")
    for command in "bc":
        do(transcript, f"submit 1 {command}", "deliver persist=1 1>2 persist=2 2>1")
    do(transcript, "drop all", "cut 1/2,3,4", "crash 2", "damage 2 5", "run 3")
    do(transcript, "start 2", "bond 2 3 4", "drop all", "stand 3")
    do(transcript, "deliver 3>2 3>4 2>3 4>3", "crash 2", "run 0.2", "start 2", "bond 2 3 4")
    do(transcript, "run 1.4", "repair", "unbond 1 2", "bond 1 2", "run 1")
    assert not core_of(transcript, 2).suspect
    assert not core_of(transcript, 2).quarantine


@rule(
    "an only member that cuts its damaged tail names nothing of it any more",
    bug(
        "the first command that it lost is named, and another entry stands there later",
        (Core.forget_tail, "self.marks.forget_damaged()", "pass"),
    ),
)
def an_only_member_forgets_what_it_cut() -> None:
    lost = {Property.LEADER_COMPLETENESS, Property.STATE_MACHINE_SAFETY, Property.COMMIT_IS_FINAL}
    transcript = group(
        1, ignored=frozenset(lost)
    )  # what it acknowledged is gone, with its only disk
    do(transcript, "crash 1", "start 1", "run 2", "submit 1 a", "run 1")
    do(transcript, "crash 1", "damage 1 3", "start 1")
    store = transcript._one("1").store
    do(transcript, "deliver persist=1")
    assert store.last == 3  # the no-op of its new term
    assert store.hard_state.first_command == 0


@rule(
    "a history whose founding is damaged was founded: a newcomer waits to be let in",
    bug(
        "it is taken for an attempt, and another history is founded beside it",
        (status_module._phase, "and not core.marks.damaged.bootstrapped", ""),
    ),
)
def a_damaged_founding_is_no_attempt() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=1", "bond all", "run 1", "submit 1 a", "run 1")
    do(transcript, "crash 1", "crash 2", "crash 3", "damage 2 2", "start 2", "node 4", "bond 2 4")
    do(transcript, "run 12")
    assert core_of(transcript, 4).pristine

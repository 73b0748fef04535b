"""What a follower accepts, acknowledges and commits (thesis §3.5, §3.6)."""

from msgspec import structs

from mosaik.consensus import Received, Resumed
from mosaik.consensus.messages import (
    AppendEntries,
    AppendEntriesReply,
    Envelope,
    InstallSnapshot,
    RequestVote,
    Target,
)
from mosaik.consensus.raft import follower, read_index
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.roles import FollowerState
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.run import join_runs, seal_runs
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import consensus_of, core_of, do, group, inject, view_of
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips, wraps

__all__: list[str] = []


def heartbeat(term: int, previous: LogId, commit: int) -> AppendEntries:
    return AppendEntries(term, previous, b"", commit, round=99)


def reply(
    transcript: Transcript, leader: int, follower: int, sent: AppendEntries
) -> AppendEntriesReply:
    answers = inject(transcript, leader, follower, sent)
    (answer,) = [body for body in answers if isinstance(body, AppendEntriesReply)]
    return answer


@rule(
    "AppendEntries of an earlier term is rejected (§3.3)",
    bug(
        "it is accepted",
        wraps(
            follower.on_append_entries,
            lambda original: (
                lambda core, sender, message: original(
                    core, sender, structs.replace(message, term=max(message.term, core.term))
                )
            ),
        ),
    ),
)
def stale_leader_is_rejected() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "run 1")
    core = core_of(transcript, 3)
    assert core.leader_id == core_of(transcript, 2).me
    answer = reply(transcript, 1, 3, heartbeat(1, core.log.last, core.commit_index))
    assert (answer.success, answer.term) == (False, 2)
    assert core.leader_id == core_of(transcript, 2).me


@rule(
    "the consistency check compares the index, term and checksum of the preceding entry (§3.5)",
    bug("the checksum is not compared", returns(follower._has_checksum, True)),
    bug("nothing is compared", returns(follower._has_matching_entry, True)),
)
def consistency_check_compares_index_term_and_checksum() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver persist=1 1>3 persist=3")
    core = core_of(transcript, 3)
    last = core.log.last
    assert last.index > core.commit_index
    for other in (
        LogId(last.term, last.index, last.checksum ^ 1),
        LogId(0, last.index, last.checksum),
        LogId(last.term, last.index + 1, last.checksum),
    ):
        assert not reply(transcript, 1, 3, heartbeat(1, other, core.commit_index)).success
    assert reply(transcript, 1, 3, heartbeat(1, last, core.commit_index)).success


def with_conflicting_tail() -> Transcript:
    """Only n3 has two entries of term 1. n2 leads term 2 and has committed another entry in their place."""
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "submit 1 a b", "deliver persist=1 1>3 persist=3", "crash 1", "drop all")
    do(transcript, "cut 3/2,4,5", "campaign 2", "deliver", "heal", "drop all")
    second, third = core_of(transcript, 2), core_of(transcript, 3)
    assert second.is_leader
    assert second.commit_index == 3
    assert (third.log.last, third.commit_index) != (second.log.last, third.log.last.index)
    assert third.log.last == LogId(1, 4, third.log.last.checksum)
    return transcript


@rule(
    "a follower commits only entries that are known to match the leader's log (§3.5)",
    bug(
        "it commits whatever it has",
        edits(
            follower.advance_commit,
            "min(leader_commit, state.match_index)",
            "min(leader_commit, core.log.last_index)",
        ),
    ),
)
def follower_commits_only_matching_entries() -> None:
    transcript = with_conflicting_tail()
    core = core_of(transcript, 3)
    before = core.log.entry(2)
    assert before is not None
    prev_log = LogId(before.term, before.index, before.checksum)
    inject(transcript, 2, 3, heartbeat(2, prev_log, 3))
    assert core.commit_index == 2
    do(transcript, "run 1")
    assert core.commit_index == core_of(transcript, 2).commit_index
    assert core.log.last == core_of(transcript, 2).log.last


@rule(
    "a follower acknowledges only entries that are known to match the leader's log (§3.5)",
    bug(
        "it acknowledges whatever it has",
        replaces(follower.durable_match_index, lambda core: core.log.stable),
    ),
)
def follower_acknowledges_only_matching_entries() -> None:
    transcript = with_conflicting_tail()
    before = core_of(transcript, 3).log.entry(2)
    assert before is not None
    prev_log = LogId(before.term, before.index, before.checksum)
    answer = reply(transcript, 2, 3, heartbeat(2, prev_log, 2))
    assert (answer.success, answer.match_index) == (True, 2)


@rule(
    "a follower forgets how far its log matches when the same leader is elected again (§3.5)",
    bug("it remembers", edits(Core.advance_term, "self._forget_leader_match()", "pass")),
)
def reelected_leader_must_match_again() -> None:
    """n1 sends an entry to n3 alone, crashes before it has stored it, and is elected with another there."""
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "submit 1 first", "deliver")
    third = core_of(transcript, 3)
    shared = third.log.last
    do(transcript, "submit 1 a", "deliver 1>3 persist=3", "drop all", "cut 3/1,2,4,5")
    do(transcript, "unbond 1 3", "crash 1", "drop all")
    do(transcript, "start 1", "bond 1 2 4 5", "campaign 1", "deliver")
    first = core_of(transcript, 1)
    assert (first.is_leader, first.commit_index) == (True, third.log.last.index)
    assert (third.leader_id, third.term) == (first.me, 1)
    do(transcript, "heal", "bond 1 3", "drop all")
    answer = reply(transcript, 1, 3, heartbeat(first.term, shared, first.commit_index))
    assert answer.match_index == third.commit_index == shared.index


@rule(
    "a conflicting entry is removed with all that follow it, and nothing else is removed (§3.5)",
    bug("repeated entries are replaced too", returns(follower._has_entry, False)),
    bug("conflicting entries are kept", returns(follower._has_entry, True)),
)
def follower_truncates_only_on_conflict() -> None:
    transcript = with_conflicting_tail()
    third = core_of(transcript, 3)
    do(transcript, "run 1")
    assert third.log.last == core_of(transcript, 2).log.last
    do(transcript, "submit 2 c", "deliver", "submit 2 d e", "deliver persist=2 2>3 persist=3")
    end = third.log.last
    entries = third.log.entries(end.index - 2, end.index - 1)
    assert entries is not None
    before, repeated = entries
    assert repeated.index > third.commit_index
    prev_log = LogId(before.term, before.index, before.checksum)
    inject(transcript, 2, 3, AppendEntries(2, prev_log, bytes(repeated.sealed), 2, round=99))
    assert third.log.last == end


@rule(
    "a conflict that begins inside a message keeps the entries before it",
    bug("the message counts as repeated", returns(follower._has_entry, True)),
)
def conflict_may_begin_inside_a_message() -> None:
    transcript = with_conflicting_tail()
    log = core_of(transcript, 2).log
    entries = log.entries(1, 3)
    assert entries is not None
    first, *others = entries
    prev_log = LogId(first.term, first.index, first.checksum)
    records = b"".join(bytes(entry.sealed) for entry in others)
    inject(transcript, 2, 3, AppendEntries(2, prev_log, records, 3, round=99))
    assert core_of(transcript, 3).log.last == log.last


@rule(
    "a follower whose log does not match is offline and behind, and does not witness reads",
    bug(
        "it stays online after a rejection",
        edits(follower.on_append_entries, "core.follower.online = False", "pass"),
    ),
    bug(
        "it stays online when it needs a snapshot",
        edits(follower.on_offer, "core.follower.online = False", "pass"),
    ),
    bug("it witnesses reads", edits(read_index.testimony, " or not core.follower.online", "")),
    bug(
        "it ignores the leader's commit index",
        edits(follower._record_contact, "state.leader_commit = message.leader_commit", "pass"),
    ),
)
def follower_that_lacks_entries_is_offline() -> None:
    for is_offer in (True, False):
        transcript = group(1, 2, 3)
        do(transcript, "cut 3/1,2", "submit 1 a", "deliver", "heal")
        third, taken = consensus_of(transcript, 3), transcript.snapshot_of(1, 3)
        assert third.testimony() is not None
        body = InstallSnapshot(1, taken) if is_offer else heartbeat(1, taken.last_included, 3)
        inject(transcript, 1, 3, body)
        assert (third.view.online, third.testimony()) == (False, None)
        assert is_offer or third.is_behind_leader


@rule(
    "after an idle pause, a follower counts its timeouts from when the leader was last known to be alive",
    bug("it counts from the last heartbeat", skips(follower.on_resumed)),
)
def resumed_follower_keeps_its_leader() -> None:
    transcript = group(1, 2, 3)
    first, third = core_of(transcript, 1), consensus_of(transcript, 3)
    second, now = core_of(transcript, 2), transcript.now + 100
    request = RequestVote(2, second.log.last_cursor)
    inputs = (
        Resumed(((first.me.peer, now - 0.1),)),
        Received(Envelope(second.cluster_id, second.me, Target(b"", 0), request)),
    )
    third.step(inputs, now, 0)
    assert (third.view.leader, third.view.term) == (first.me, 1)


@rule(
    "a replica without a leader does not campaign in the step that ends an idle pause",
    bug("it campaigns", edits(follower.on_resumed, "core.reset_election_timer()", "pass")),
)
def resumed_replica_without_leader_waits() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "start 3", "bond 2 3", "deliver")
    effects = consensus_of(transcript, 3).step([Resumed(())], transcript.now + 100, 0)
    assert not [each for each in effects.send if isinstance(each.envelope.body, RequestVote)]


@rule(
    "a rejection points before the rejected entry even if that is committed, so the leader's search ends",
    bug(
        "it points at the commit index",
        edits(follower._conflict_hint, "index = min(index, prev_index - 1)", "pass"),
    ),
)
def hint_precedes_conflicting_committed_entry() -> None:
    """Only a leader that voters with rolled-back stores have elected can have such a log."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b", "deliver")
    answers = inject(transcript, 2, 3, heartbeat(2, LogId(2, 3, 7), 0))
    (reply,) = [each for each in answers if isinstance(each, AppendEntriesReply)]
    assert (reply.success, reply.hint.index) == (False, 2)


@rule(
    "a follower whose leader replaces entries of its own term commits no further than the new ones",
    bug(
        "the replaced entries still count as matching",
        edits(Core.truncate, "self.follower.on_truncate(at)", "pass"),
    ),
)
def replaced_entries_of_same_term_do_not_match() -> None:
    """A leader whose store was rolled back can lead the same term again, with other entries."""
    transcript = group(1, 2, 3)
    first, third = core_of(transcript, 1), consensus_of(transcript, 3)
    last, time_ms = first.log.last, first.log.last_time_ms
    do(transcript, "submit 1 a b c", "deliver persist=1 1>3 persist=3")
    other = join_runs(seal_runs(EntryKind.COMMAND, 3, 1, time_ms, [b"x"], last.checksum))
    body = AppendEntries(1, last, other, 5, round=99)
    third.step(
        [Received(Envelope(first.cluster_id, first.me, Target(b"", 0), body))], transcript.now, 0
    )
    assert (third.view.last_index, third.view.commit_index) == (3, 3)


@rule(
    "a follower is behind only the leader that it follows now",
    bug(
        "it stays behind a dead leader",
        edits(FollowerState.on_leader_change, "self.leader_commit = 0", "pass"),
    ),
)
def follower_is_not_behind_former_leader() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver persist=1", "drop 1>3", "deliver 1>2 persist=2 2>1 1>3")
    assert consensus_of(transcript, 3).is_behind_leader
    do(transcript, "crash 1", "campaign 3")
    assert not consensus_of(transcript, 3).is_behind_leader


@rule(
    "a follower is ready only once it has what its new leader had committed at their first contact",
    bug(
        "the previous leader's first commit index is enough",
        edits(FollowerState.on_leader_change, "self.first_leader_commit = ", ""),
    ),
)
def each_leader_sets_its_own_catch_up_index() -> None:
    transcript = group(1, 2, 3, more="message=1")
    do(transcript, "cut 3/1,2", "transfer 1 2", "deliver", "submit 2 a b c", "deliver")
    do(transcript, "heal", "run 0.6")
    assert view_of(transcript, 3).catch_up_index == view_of(transcript, 2).commit_index

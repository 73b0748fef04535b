"""Which store is spoken to, what it remembers over a restart, and what is believed of its absence."""

from __future__ import annotations

from dataclasses import replace

from mosaik.consensus import Bonded, step
from mosaik.consensus.effects import Outgoing
from mosaik.consensus.faults import rollback as acked_positions
from mosaik.consensus.faults import volatile as lost
from mosaik.consensus.messages import (
    AbandonedNotice,
    AppendEntriesReply,
    Envelope,
    RequestVote,
    RolledBack,
    Status,
    Target,
)
from mosaik.consensus.state.core import Core, status_of
from mosaik.consensus.state.outbox import Context, Outbox
from mosaik.primitives.position import Cursor
from tests.consensus.rules.founding import attempt_without_the_third
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, mixed_group, said, tell
from tests.consensus.transcript import Transcript

__all__: list[str] = []


# -- whom a message is for --------------------------------------------------------------------------


@rule(
    "a message for another store or another life of this peer is answered with a status, and not handled: "
    "a wiped or reborn store never answers for the old one",
    bug(
        "nobody looks",
        (
            step._receive,
            "if envelope.target.store and envelope.target != Target(core.me.store, core.me.incarnation):",
            "if False:",
        ),
    ),
    bug(
        "only the store has to be right",
        (
            step._receive,
            "Target(core.me.store, core.me.incarnation)",
            "Target(core.me.store, envelope.target.incarnation)",
        ),
    ),
    bug(
        "only the life has to be right",
        (
            step._receive,
            "Target(core.me.store, core.me.incarnation)",
            "Target(envelope.target.store, core.me.incarnation)",
        ),
    ),
)
def a_message_for_somebody_else() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1", "drop all")
    core = core_of(transcript, 2)
    asked = RequestVote(core.term + 1, core.log.last_cursor)
    for answers in (
        tell(transcript, 3, 2, asked, store=b"another store id"),
        tell(transcript, 3, 2, asked, incarnation=core.me.incarnation + 1),
    ):
        assert answers
        assert all(isinstance(answer, Status) for answer in answers)
        assert (core.term, core.voted_for) == (1, core_of(transcript, 1).me)
    assert tell(transcript, 3, 2, asked)
    assert core.term == asked.term


@rule(
    "the term of a message of another history is not read: their terms are not comparable",
    bug(
        "it is read",
        (
            step._receive,
            "if isinstance(body, RAFT) and envelope.cluster_id != core.cluster_id:",
            "if False:",
        ),
    ),
)
def a_message_of_another_history() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1", "drop all")
    core = core_of(transcript, 2)
    asked = RequestVote(core.term + 1, core.log.last_cursor)
    answers = tell(transcript, 3, 2, asked, cluster_id=bytes(32))
    assert answers
    assert all(isinstance(answer, Status) for answer in answers)
    assert core.term == 1


@rule(
    "a store that was rolled back handles nothing any more",
    bug("it goes on", (step._receive, "if core.quarantine:", "if False:")),
)
def a_quarantined_store_takes_no_part() -> None:
    transcript = quarantined()
    core = core_of(transcript, 2)
    do(transcript, "tick 1", "drop all")
    answers = tell(transcript, 3, 2, RequestVote(core.term + 1, Cursor(9, 99)))
    assert answers
    assert all(isinstance(answer, Status) for answer in answers)
    assert core.term == 1


# -- what a restart remembers -----------------------------------------------------------------------


def quarantined() -> Transcript:
    """n2 lost what it acknowledged, and was told."""
    transcript = group(1, 2, 3)
    do(transcript, "keep 2", "submit 1 a", "run 0.6", "submit 1 b", "run 0.6", "crash 2")
    do(transcript, "roll back 2", "start 2", "bond 1 2", "bond 2 3", "deliver")
    assert core_of(transcript, 2).quarantine
    return transcript


@rule(
    "what a replica saw of others is on its disk: a rolled back store is noticed by one that restarted",
    bug(
        "it is not read",
        (
            Core.__init__,
            "self.acked_positions = dict(hard.acked_positions)",
            "self.acked_positions = {}",
        ),
    ),
    bug(
        "it is not written",
        (Core._hard_state, "floors=tuple(sorted(self.acked_positions.items()))", "floors=()"),
    ),
)
def floors_survive_a_restart() -> None:
    transcript = group(1, 2, 3)
    do(
        transcript,
        "keep 2",
        "submit 1 a",
        "run 0.6",
        "submit 1 b",
        "run 0.6",
        "submit 1 c",
        "run 0.6",
    )
    do(transcript, "crash 1", "crash 2", "crash 3", "roll back 2", "start 1", "start 2", "bond 1 2")
    lines = do(transcript, "deliver")
    assert "n1 reports: store rolled back" in lines, lines


@rule(
    "a status that comes late alarms nobody: its replica is asked first whether it holds less than it did",
    bug("whoever doubts it says so", (acked_positions.check, "status.quarantined and ", "")),
)
def a_late_status_is_no_rollback() -> None:
    transcript = group(1, 2, 3)
    late = status_of(core_of(transcript, 2))
    do(transcript, "submit 1 a", "run 1")
    assert [RolledBack] == [type(answer) for answer in tell(transcript, 2, 1, late)]
    assert "reports" not in str(transcript.lines)
    assert core_of(transcript, 1).neighbours[core_of(transcript, 2).me.peer].doubtful
    assert not said(do(transcript, "run 1"), "n1 reports")
    assert not core_of(transcript, 1).neighbours[core_of(transcript, 2).me.peer].doubtful


@rule(
    "what a replica saw of another never decreases: an old answer that comes late lowers nothing",
    bug(
        "the last word counts",
        (
            Core.raise_floor,
            "if seen > self.acked_positions.get(replica, Cursor(-1, 0)):",
            "if True:",
        ),
    ),
)
def floors_only_rise() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b c", "run 0.6")
    core = core_of(transcript, 1)
    other = core_of(transcript, 2).me
    before = core.acked_positions[other]
    assert before == Cursor(1, 5)
    tell(transcript, 2, 1, AppendEntriesReply(1, True, 3, core.round))
    assert core.acked_positions[other] == before


@rule(
    "that a store was rolled back is on its disk: a restart does not cure it",
    bug(
        "it is not read",
        (Core.__init__, "self.quarantine = hard.quarantine", "self.quarantine = False"),
    ),
    bug("it is not written", (Core._hard_state, "quarantine=self.quarantine", "quarantine=False")),
)
def quarantine_survives_a_restart() -> None:
    transcript = quarantined()
    do(transcript, "crash 2", "start 2")
    assert core_of(transcript, 2).quarantine


def abandoned() -> tuple[Transcript, int, bytes]:
    """Two began apart and met: who gave way, and the history that it gave up."""
    transcript = Transcript()
    do(transcript, "node 1 2 expect=1", "run 2")
    histories = {n: core_of(transcript, n).cluster_id for n in (1, 2)}
    loser = max(histories, key=lambda n: histories[n])
    do(transcript, "bond all", "run 4")
    assert histories[1] != histories[2]
    assert core_of(transcript, loser).cluster_id == histories[3 - loser]
    return transcript, loser, histories[loser]


@rule(
    "where a dissolved history went is on the disk of whoever left it: others may come later and ask",
    bug(
        "it is not read",
        (Core.__init__, "self.abandoned = dict(hard.abandoned)", "self.abandoned = {}"),
    ),
    bug(
        "it is not written",
        (Core._hard_state, "dissolved=tuple(self.abandoned.items())", "dissolved=()"),
    ),
)
def dissolved_histories_survive_a_restart() -> None:
    transcript, loser, gone = abandoned()
    do(transcript, f"crash {loser}", f"start {loser}", "bond all", "drop all")
    answers = tell(transcript, 3 - loser, loser, RequestVote(9, Cursor(9, 9)), cluster_id=gone)
    assert AbandonedNotice(gone, core_of(transcript, loser).cluster_id) in answers


@rule(
    "the life of a store is on its disk: who gave something up never answers for what it was before",
    bug(
        "every start begins the first life",
        (
            Core.__init__,
            "self.me = Replica(recovered.peer, hard.store, hard.incarnation)",
            "self.me = Replica(recovered.peer, hard.store, 0)",
        ),
    ),
)
def lives_survive_a_restart() -> None:
    transcript, loser, _ = abandoned()
    before = core_of(transcript, loser).me
    assert before.incarnation == 1
    do(transcript, f"crash {loser}", f"start {loser}")
    assert core_of(transcript, loser).me == before


@rule(
    "an attempt that was accepted is on the disk: a founder that restarts goes on with it",
    bug("it is not read", (Core.__init__, "self.attempt = hard.attempt", "self.attempt = None")),
    bug("it is not written", (Core._hard_state, "attempt=self.attempt", "attempt=None")),
)
def an_attempt_survives_a_restart() -> None:
    transcript = attempt_without_the_third()
    before = core_of(transcript, 2).attempt
    assert before is not None
    do(transcript, "crash 2", "start 2")
    assert core_of(transcript, 2).attempt == before
    do(transcript, "repair", "bond all", "run 3")
    assert core_of(transcript, 2).cluster_id == before.cluster_id
    assert core_of(transcript, 2).established


# -- who is gone for good ---------------------------------------------------------------------------


@rule(
    "a store that outlives its process is never taken for gone: an old disk may return",
    bug(
        "whoever comes back as somebody else is gone",
        (lost._gone, "return member.volatile and reborn", "return reborn"),
    ),
)
def a_durable_store_is_never_gone() -> None:
    for commands in ([], ["submit 1 a", "run 0.6"]):
        transcript = group(1, 2, 3)
        do(transcript, *commands)
        core = core_of(transcript, 3)
        before = (core.me, core.cluster_id)
        do(transcript, "crash 1", "crash 2", "wipe 1", "wipe 2", "start 1", "start 2", "bond all")
        lines = do(transcript, "run 5")
        assert not said(lines, "n3 reports: cluster lost"), lines
        assert not core.lost
        assert (core.me, core.cluster_id) == before


@rule(
    "an observer that does not come back keeps no lost history from being given up: it never voted",
    bug("it is waited for", (lost._somebody_may_know_more, " and not m.observer", "")),
)
def a_dead_observer_is_not_waited_for() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "node 4 volatile observer", "bond all", "run 3", "crash 4", "run 0.5")
    do(transcript, "crash 2", "crash 3", "run 0.2", "start 2", "start 3", "bond all", "run 30")
    cores = [core_of(transcript, number) for number in (1, 2, 3)]
    assert len({core.cluster_id for core in cores}) == 1
    assert all(core.established for core in cores)


@rule(
    "who has a disk is not told to restart when those who have none forgot: his disk may hold everything",
    bug(
        "he is told to forget, too",
        (lost._way_out, "if core.parameters.volatile:", "if True:"),
    ),
)
def a_disk_is_not_told_to_forget() -> None:
    transcript = mixed_group("1", "2 3")
    do(transcript, "crash 2", "crash 3", "run 3", "start 2", "start 3")
    do(transcript, "bond all", "run 10")
    assert core_of(transcript, 1).lost
    assert "mosaik recover" in lost._way_out(core_of(transcript, 1))
    assert "Restart" in lost._way_out(core_of(transcript, 2))


@rule(
    "what waits for a write is bounded: a full disk may keep it for hours, while the leader goes on asking",
    bug("all of it is kept", (Outbox.__init__, "deque(maxlen=_MOST_HELD)", "deque()")),
)
def what_waits_for_a_disk_is_bounded() -> None:
    box, context, said_late = Outbox(), Context(1, b"", 0), list[Outgoing]()
    me = core_of(group(1), 1).me
    box.mark()
    for number in range(10_000):
        answer = AppendEntriesReply(1, True, 0, number)
        box.post(Outgoing(b"", Envelope(b"", me, Target(b"", 0), answer)), context, said_late)
    assert not said_late
    box.complete(box.begin(), context, said_late)
    bodies = [one.envelope.body for one in said_late]
    rounds = [body.round for body in bodies if isinstance(body, AppendEntriesReply)]
    assert rounds == list(range(10_000 - len(rounds), 10_000)), "the newest, in their order"
    assert 0 < len(rounds) < 5_000


@rule(
    "a core that is built anew over bonds that stand asks who is there: nobody introduces himself twice",
    bug("it waits for them to speak", (step._handle, "asks=GREETING", "")),
)
def a_rebuilt_core_asks_who_is_there() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 expect=1", "run 2", "submit 1 a", "run 1", "bond all", "deliver")
    first = transcript._one("1")
    bonds = set(first.bonds)
    first.stop()  # its store failed, and is opened again
    first.start(transcript.now, transcript.chance)
    first.bonds |= bonds
    transcript.step(first, tuple(Bonded(peer) for peer in bonds))
    do(transcript, "deliver")
    assert all(other.status is not None for other in core_of(transcript, 1).neighbours.values())
    do(transcript, "run 10")
    assert core_of(transcript, 2).cluster_id == core_of(transcript, 1).cluster_id, (
        "the empty one gave way"
    )


@rule(
    "a lost volatile history that holds commands is kept, and blocks, unless it is configured otherwise",
    bug(
        "it is given up as if it held none",
        (lost.tick, "if not core.marks.first_command", "if True"),
    ),
    bug(
        "it is given up as if it were a cache",
        (lost.tick, "elif core.settings.reset_on_state_loss:", "elif True:"),
    ),
)
def a_lost_history_with_commands_is_kept() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "run 0.6")
    core = core_of(transcript, 3)
    before = (core.me, core.cluster_id, core.log.last_index)
    do(transcript, "crash 1", "crash 2", "start 1", "start 2", "bond all")
    lines = do(transcript, "run 3", "submit 3 b")
    assert said(lines, "n3 reports: cluster lost")
    assert said(lines, "n3 answers: refused")
    assert core.lost
    assert (core.me, core.cluster_id, core.log.last_index) == before


@rule(
    "who holds no command of a lost history starts over, though another one holds some and blocks",
    bug("it waits for that one for ever", (lost._may_know_more, "and not status.lost", "")),
    bug(
        "it asks that one only once, and its verdict is lost on the way",
        (lost._ask, "_may_know_more(core, loss, neighbour)", "neighbour.echo != loss.nonce"),
    ),
)
def nobody_waits_for_one_that_blocks() -> None:
    transcript = group(1, 2, 3, 4, more="volatile")
    do(transcript, "cut 1/2,3,4", "submit 1 a", "deliver persist=1", "crash 2", "crash 3")
    do(transcript, "run 3", "repair", "start 2", "start 3", "bond all")
    for _ in range(200):
        do(transcript, "deliver", "tick 0.05")
        if core_of(transcript, 1).lost:
            break
    do(transcript, "drop 1>4", "run 20")
    assert core_of(transcript, 1).lost
    assert core_of(transcript, 4).cluster_id != core_of(transcript, 1).cluster_id


@rule(
    "a lost volatile history is given up where that is configured",
    bug("it is kept", (lost.tick, "elif core.settings.reset_on_state_loss:", "elif False:")),
)
def a_lost_cache_is_given_up() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, reset_on_state_loss=True)
    do(transcript, "node 1 2 3 expect=3 volatile", "bond all", "run 1", "submit 1 a", "run 0.6")
    before = core_of(transcript, 3).cluster_id
    do(transcript, "crash 1", "crash 2", "start 1", "start 2", "bond all", "run 5")
    core = core_of(transcript, 3)
    assert not core.lost
    assert core.cluster_id != before


@rule(
    "nobody waits for what another one cannot read either",
    bug("it is waited for", (lost._may_know_more, "if status.damaged", "if False")),
)
def two_disks_do_not_wait_for_each_other() -> None:
    """Of five, three forget everything. Of the fourth disk the head of the last row is damaged."""
    transcript = mixed_group("1 2", "3 4 5")
    do(transcript, *(f"crash {number}" for number in range(1, 6)), "damage 2 3")
    transcript._one("2").store.suspect = 1639
    do(transcript, *(f"start {number}" for number in range(1, 6)), "bond all", "run 20")
    assert core_of(transcript, 1).lost
    assert core_of(transcript, 2).lost


@rule(
    "a majority that seemed to be gone is looked at again before the verdict: voters are exchanged meanwhile",
    bug("it is not", (lost.tick, "if not _majority_is_gone(core):", "if False:")),
)
def who_was_cut_off_does_not_give_up_what_others_hold() -> None:
    """n3 to n5 restart one by one while n1 hears nothing; then it meets them for a moment."""
    transcript = Transcript()
    do(transcript, "node 1 2 3 4 5 expect=5 volatile", "bond all", "run 1", "submit 1 a", "run 1")
    do(transcript, "cut 1/2,3,4,5", "run 5")
    for number in (5, 4, 3):
        do(transcript, f"crash {number}", f"wipe {number}", f"start {number}")
        do(transcript, "bond 2 3 4 5", "run 8")
    do(transcript, "repair", "bond 1 3 4 5", "deliver 3>1 4>1 5>1 1>3 1>4 1>5")
    do(transcript, "deliver 3>1 4>1 5>1", "drop all")
    assert core_of(transcript, 1).loss is not None
    do(transcript, "cut 1/2,3,4,5", *(f"unbond 1 {number}" for number in (2, 3, 4, 5)), "run 4")
    assert not core_of(transcript, 1).lost


@rule(
    "an only voter accepts nothing before its disk knows the term that it leads",
    bug(
        "it accepts at once, and if the write fails it leads the same term again",
        (
            step._submit,
            "core.configuration.voters == (core.me,) and not reads.term_is_committed(core)",
            "False",
        ),
    ),
)
def an_only_voter_waits_for_its_term() -> None:
    """An observer whose tail was torn cannot count in this term, and n1 begins the next one while it leads.
    Two commands would have been accepted at one index of that, and one entry would have answered for both."""
    transcript = Transcript()
    do(transcript, "node 1 expect=1", "run 1", "node 2 observer", "bond 1 2", "run 2")
    do(transcript, "submit 1 a b", "run 1", "crash 2", "damage 2 4")
    transcript._one("2").store.suspect = 1639
    do(transcript, "start 2", "bond 1 2", "deliver")
    core, disk = core_of(transcript, 1), transcript._one("1").store
    while core.term == disk.hard_state.term:
        do(transcript, "deliver", "tick 0.05")
    assert core.is_leader
    assert not said(do(transcript, "submit 1 c"), "n1 answers: accepted")
    assert said(do(transcript, "deliver"), "n1 answers: accepted")

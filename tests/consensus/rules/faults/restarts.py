"""Restarts: which replica a message is for, what is persisted, and when a voter's state is lost."""

import random
from dataclasses import replace

from msgspec import structs

from mosaik.consensus import Bonded, EventKind, Parameters, RecoveredState, step
from mosaik.consensus.effects import Outgoing
from mosaik.consensus.faults import rollback, volatile
from mosaik.consensus.messages import (
    AbandonedNotice,
    AppendEntriesReply,
    Envelope,
    RequestVote,
    RolledBack,
    Status,
    Target,
)
from mosaik.consensus.raft import leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.outbox import Outbox, SendContext
from mosaik.primitives.hard_state import HardState
from mosaik.primitives.position import Cursor
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    core_of,
    do,
    group,
    in_flight,
    inject,
    matching,
    mixed_group,
    reports,
    view_of,
)
from tests.consensus.rules.membership.bootstrap_decision import proposal_without_third_voter
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import Replacement, bug, replaces, returns, skips

__all__: list[str] = []


# -- the target of a message -------------------------------------------------------------------------


@rule(
    "a message for another store or incarnation gets only a status, so a new replica never acts for "
    "the old one",
    bug("the target is not checked", returns(step._is_addressed_here, True)),
    bug(
        "only the store is checked",
        replaces(
            step._is_addressed_here, lambda core, target: target.store in (b"", core.me.store)
        ),
    ),
    bug(
        "only the incarnation is checked",
        replaces(
            step._is_addressed_here,
            lambda core, target: not target.store or target.incarnation == core.me.incarnation,
        ),
    ),
)
def message_for_other_replica_is_not_handled() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1", "drop all")
    core = core_of(transcript, 2)
    sent = RequestVote(core.term + 1, core.log.last_cursor)
    for answers in (
        inject(transcript, 3, 2, sent, store=b"another store id"),
        inject(transcript, 3, 2, sent, incarnation=core.me.incarnation + 1),
    ):
        assert answers
        assert all(isinstance(answer, Status) for answer in answers)
        assert (core.term, core.voted_for) == (1, core_of(transcript, 1).me)
    assert inject(transcript, 3, 2, sent)
    assert core.term == sent.term


@rule(
    "the term in a message from another cluster is ignored, because their terms are not comparable",
    bug("the message is handled", returns(step._is_from_other_cluster, False)),
)
def term_of_other_cluster_is_ignored() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "tick 1", "drop all")
    core = core_of(transcript, 2)
    sent = RequestVote(core.term + 1, core.log.last_cursor)
    answers = inject(transcript, 3, 2, sent, cluster_id=bytes(32))
    assert answers
    assert all(isinstance(answer, Status) for answer in answers)
    assert core.term == 1


@rule(
    "a quarantined replica handles no Raft message",
    bug("it handles them", edits(step._receive, "elif core.quarantined:", "elif False:")),
)
def quarantined_replica_handles_no_message() -> None:
    transcript = with_quarantined_node()
    core = core_of(transcript, 2)
    do(transcript, "tick 1", "drop all")
    answers = inject(transcript, 3, 2, RequestVote(core.term + 1, Cursor(9, 99)))
    assert answers
    assert all(isinstance(answer, Status) for answer in answers)
    assert core.term == 1


# -- persistent state --------------------------------------------------------------------------------


def not_read(**fields: object) -> Replacement:
    """Make a replica start with these values instead of those in its stored hard state."""
    original = Core.__init__

    def init(
        core: Core,
        parameters: Parameters,
        recovered: RecoveredState,
        rng: random.Random,
        now: float,
    ) -> None:
        hard_state = structs.replace(recovered.hard_state, **fields)
        original(core, parameters, structs.replace(recovered, hard_state=hard_state), rng, now)

    return Replacement(original, init)


def not_written(**fields: object) -> Replacement:
    """Make a replica write these values to its hard state instead of the true ones."""
    original = Core._hard_state

    def hard_state(core: Core, written: int) -> HardState:
        return structs.replace(original(core, written), **fields)

    return Replacement(original, hard_state)


def with_quarantined_node() -> Transcript:
    """n2 lost entries that it had acknowledged, and was told so."""
    transcript = group(1, 2, 3)
    do(transcript, "save 2", "submit 1 a", "run 0.6", "submit 1 b", "run 0.6", "crash 2")
    do(transcript, "roll back 2", "start 2", "bond 1 2", "bond 2 3", "deliver")
    assert core_of(transcript, 2).quarantined
    return transcript


@rule(
    "acknowledged positions are persisted, so a replica detects a rollback after its own restart",
    bug("they are not read", not_read(acked_positions=())),
    bug(
        "they are not written",
        not_written(acked_positions=()),
    ),
)
def acked_positions_survive_restart() -> None:
    transcript = group(1, 2, 3)
    do(
        transcript,
        "save 2",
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
    "a late status causes no report, because the replica is first asked to check its own state",
    bug("every suspicion is reported", edits(rollback.on_status, "status.quarantined and ", "")),
)
def late_status_is_not_reported_as_rollback() -> None:
    transcript = group(1, 2, 3)
    late = core_of(transcript, 2).status()
    do(transcript, "submit 1 a", "run 1")
    assert [RolledBack] == [type(answer) for answer in inject(transcript, 2, 1, late)]
    assert "reports" not in str(transcript.lines)
    assert core_of(transcript, 1).peers[core_of(transcript, 2).me.peer].suspicion.active
    assert not matching(do(transcript, "run 1"), "n1 reports")
    assert not core_of(transcript, 1).peers[core_of(transcript, 2).me.peer].suspicion.active


@rule(
    "a late reply does not lower a replica's acknowledged position",
    bug(
        "the latest reply wins",
        edits(
            Core.record_position,
            "position > self.acked_positions.get(replica, _NO_POSITION)",
            "True",
        ),
    ),
)
def acked_position_never_decreases() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b c", "run 0.6")
    core = core_of(transcript, 1)
    other = core_of(transcript, 2).me
    before = core.acked_positions[other]
    assert before == Cursor(1, 5)
    inject(transcript, 2, 1, AppendEntriesReply(1, True, 3, core.leader.round))
    assert core.acked_positions[other] == before


@rule(
    "quarantine is persisted, so a restart does not end it",
    bug("it is not read", not_read(quarantine=False)),
    bug("it is not written", not_written(quarantine=False)),
)
def quarantine_survives_restart() -> None:
    transcript = with_quarantined_node()
    do(transcript, "crash 2", "start 2")
    assert core_of(transcript, 2).quarantined


def after_merge() -> tuple[Transcript, int, bytes]:
    """Merge two one-node clusters. Return the transcript, the node that moved, and its old cluster id."""
    transcript = Transcript()
    do(transcript, "node 1 2 expect=1", "run 2")
    clusters = {n: core_of(transcript, n).cluster_id for n in (1, 2)}
    loser = max(clusters, key=lambda n: clusters[n])
    do(transcript, "bond all", "run 4")
    assert clusters[1] != clusters[2]
    assert core_of(transcript, loser).cluster_id == clusters[3 - loser]
    return transcript, loser, clusters[loser]


@rule(
    "the successor of an abandoned cluster is persisted, because lagging members may ask later",
    bug("it is not read", not_read(abandoned=())),
    bug("it is not written", not_written(abandoned=())),
)
def abandoned_clusters_survive_restart() -> None:
    transcript, loser, gone = after_merge()
    do(transcript, f"crash {loser}", f"start {loser}", "bond all", "drop all")
    answers = inject(transcript, 3 - loser, loser, RequestVote(9, Cursor(9, 9)), cluster_id=gone)
    assert AbandonedNotice(gone, core_of(transcript, loser).cluster_id) in answers


@rule(
    "the incarnation is persisted, so a replica never acts as an earlier incarnation",
    bug("every start uses incarnation 0", not_read(incarnation=0)),
)
def incarnation_survives_restart() -> None:
    transcript, loser, _ = after_merge()
    before = core_of(transcript, loser).me
    assert before.incarnation == 1
    do(transcript, f"crash {loser}", f"start {loser}")
    assert core_of(transcript, loser).me == before


@rule(
    "an accepted proposal is persisted, so an initial voter continues with it after a restart",
    bug(
        "it is not read",
        not_read(bootstrap_proposal=None),
    ),
    bug("it is not written", not_written(bootstrap_proposal=None)),
)
def accepted_proposal_survives_restart() -> None:
    transcript = proposal_without_third_voter()
    before = core_of(transcript, 2).bootstrap_proposal
    assert before is not None
    do(transcript, "crash 2", "start 2")
    assert core_of(transcript, 2).bootstrap_proposal == before
    do(transcript, "heal", "bond all", "run 3")
    assert core_of(transcript, 2).cluster_id == before.cluster_id
    assert core_of(transcript, 2).is_bootstrap_committed


# -- lost state --------------------------------------------------------------------------------------


@rule(
    "a durable voter never counts as having lost its state, because its old disk may return",
    bug(
        "every superseded voter counts", edits(volatile._has_lost_state, "member.volatile and ", "")
    ),
)
def durable_voter_never_counts_as_lost() -> None:
    for commands in ([], ["submit 1 a", "run 0.6"]):
        transcript = group(1, 2, 3)
        do(transcript, *commands)
        core = core_of(transcript, 3)
        before = (core.me, core.cluster_id)
        do(transcript, "crash 1", "crash 2", "wipe 1", "wipe 2", "start 1", "start 2", "bond all")
        lines = do(transcript, "run 5")
        assert not matching(lines, "n3 reports: cluster lost"), lines
        assert not core.state_loss.cluster_lost
        assert (core.me, core.cluster_id) == before


@rule(
    "an absent observer does not delay declaring a loss, because it was never promoted",
    bug("it is waited for", edits(volatile._is_configuration_uncertain, " and not m.observer", "")),
)
def absent_observer_does_not_delay_loss() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "node 4 volatile observer", "bond all", "run 3", "crash 4", "run 0.5")
    do(transcript, "crash 2", "crash 3", "run 0.2", "start 2", "start 3", "bond all", "run 30")
    cores = [core_of(transcript, number) for number in (1, 2, 3)]
    assert len({core.cluster_id for core in cores}) == 1
    assert all(core.is_bootstrap_committed for core in cores)
    assert "starting over" in "".join(reports(transcript, 1, EventKind.CLUSTER_LOST))


@rule(
    "a durable survivor is pointed to recovery instead of a restart, because its store may have every "
    "commit",
    bug(
        "it is told to restart", edits(volatile._remedy, "if core.parameters.volatile:", "if True:")
    ),
)
def durable_survivor_is_not_told_to_restart() -> None:
    transcript = mixed_group("1", "2 3")
    do(transcript, "crash 2", "crash 3", "run 3", "start 2", "start 3")
    do(transcript, "bond all", "run 10")
    assert core_of(transcript, 1).state_loss.cluster_lost
    assert "mosaik recover" in volatile._remedy(core_of(transcript, 1))
    assert "Restart" in volatile._remedy(core_of(transcript, 2))


@rule(
    "the number of messages that wait for a write is bounded, because a full disk can block them for "
    "hours",
    bug("all of them are kept", edits(Outbox.__init__, "deque(maxlen=_MAX_HELD)", "deque()")),
)
def held_messages_are_bounded() -> None:
    box, context, released = Outbox(), SendContext(1, b"", 0), list[Outgoing]()
    me = core_of(group(1), 1).me
    box.hold_for_next_write()
    for number in range(10_000):
        answer = AppendEntriesReply(1, True, 0, number)
        box.hold(Outgoing(b"", Envelope(b"", me, Target(b"", 0), answer)), context)
    assert box.is_holding
    box.complete_write(box.begin_write(), context, released)
    bodies = [one.envelope.body for one in released]
    rounds = [body.round for body in bodies if isinstance(body, AppendEntriesReply)]
    assert rounds == list(range(10_000 - len(rounds), 10_000)), "the newest are kept, in order"
    assert 0 < len(rounds) < 5_000


@rule(
    "a core that is rebuilt over existing bonds requests statuses, because peers send them only once",
    bug(
        "it waits for the peers",
        edits(step._on_bonded, "nonce=core.applied.nonce or ANY_STATUS", ""),
    ),
)
def rebuilt_core_requests_statuses() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 expect=1", "run 2", "submit 1 a", "run 1", "bond all", "deliver")
    first = transcript._one("1")
    bonds = set(first.bonds)
    first.stop()  # Its store failed and is reopened.
    first.start(transcript.now, transcript.rng)
    first.bonds |= bonds
    transcript.step(first, tuple(Bonded(peer) for peer in bonds))
    do(transcript, "deliver")
    assert all(other.status is not None for other in core_of(transcript, 1).peers.values())
    do(transcript, "run 10")
    assert core_of(transcript, 2).cluster_id == core_of(transcript, 1).cluster_id, (
        "the empty cluster was abandoned"
    )


@rule(
    "by default, a survivor keeps a lost cluster that has commands and refuses writes",
    bug("it is discarded as if it had no commands", returns(volatile._has_no_commands, True)),
    bug(
        "it is discarded as if that were configured",
        edits(volatile._declare_loss, "core.settings.reset_on_state_loss", "True"),
    ),
)
def lost_cluster_with_commands_is_kept() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "run 0.6")
    core = core_of(transcript, 3)
    before = (core.me, core.cluster_id, core.log.last_index)
    do(transcript, "crash 1", "crash 2", "start 1", "start 2", "bond all")
    lines = do(transcript, "run 3", "submit 3 b")
    assert matching(lines, "n3 reports: cluster lost")
    assert matching(lines, "n3 answers: refused")
    assert core.state_loss.cluster_lost
    assert (core.me, core.cluster_id, core.log.last_index) == before


@rule(
    "a survivor without commands starts over, even if another survivor has some and refuses writes",
    bug(
        "it waits for that survivor without end",
        edits(volatile._may_be_ahead, " and not status.lost", ""),
    ),
    bug(
        "it asks only once, and misses that survivor's decision",
        edits(
            volatile._request_statuses,
            "_may_be_ahead(core, check, peer)",
            "peer.echo != check.nonce",
        ),
    ),
)
def empty_survivor_does_not_wait_for_blocked_one() -> None:
    transcript = group(1, 2, 3, 4, more="volatile")
    do(transcript, "cut 1/2,3,4", "submit 1 a", "deliver persist=1", "crash 2", "crash 3")
    do(transcript, "run 3", "heal", "start 2", "start 3", "bond all")
    for _ in range(200):
        do(transcript, "deliver", "tick 0.05")
        if core_of(transcript, 1).state_loss.cluster_lost:
            break
    do(transcript, "drop 1>4", "run 20")
    assert core_of(transcript, 1).state_loss.cluster_lost
    assert core_of(transcript, 4).cluster_id != core_of(transcript, 1).cluster_id


@rule(
    "with `reset_on_state_loss`, a survivor discards a lost cluster",
    bug("it is kept", edits(volatile._declare_loss, "core.settings.reset_on_state_loss", "False")),
    bug("its commands vanish without a report", skips(Core.report)),
)
def lost_cluster_is_discarded_if_configured() -> None:
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, reset_on_state_loss=True)
    do(transcript, "node 1 2 3 expect=3 volatile", "bond all", "run 1", "submit 1 a", "run 0.6")
    before = core_of(transcript, 3).cluster_id
    do(transcript, "crash 1", "crash 2", "start 1", "start 2", "bond all", "run 5")
    core = core_of(transcript, 3)
    assert not core.state_loss.cluster_lost
    assert core.cluster_id != before
    assert reports(transcript, 3, EventKind.CLUSTER_LOST) == [
        f"{before[:5].hex()} is discarded, as configured"
    ]


@rule(
    "a survivor does not wait for a peer whose additional entries are unreadable",
    bug("it waits", edits(volatile._may_be_ahead, "if status.first_corrupt", "if False")),
)
def unreadable_entries_do_not_count_as_ahead() -> None:
    """Three of five voters lose their state. The last segment header of the fourth is corrupt."""
    transcript = mixed_group("1 2", "3 4 5")
    do(transcript, *(f"crash {number}" for number in range(1, 6)), "corrupt 2 3")
    transcript._one("2").store.suspect = 1639
    do(transcript, *(f"start {number}" for number in range(1, 6)), "bond all", "run 20")
    assert core_of(transcript, 1).state_loss.cluster_lost
    assert core_of(transcript, 2).state_loss.cluster_lost


@rule(
    "a suspected loss is checked again before the decision, because the voters may have changed",
    bug(
        "it is not checked again",
        edits(volatile.tick, "if not _is_majority_lost(core):", "if False:"),
    ),
)
def loss_is_rechecked_before_decision() -> None:
    """n3 to n5 restart one by one while n1 is cut off. Then n1 is connected to them briefly."""
    transcript = Transcript()
    do(transcript, "node 1 2 3 4 5 expect=5 volatile", "bond all", "run 1", "submit 1 a", "run 1")
    do(transcript, "cut 1/2,3,4,5", "run 5")
    for number in (5, 4, 3):
        do(transcript, f"crash {number}", f"wipe {number}", f"start {number}")
        do(transcript, "bond 2 3 4 5", "run 8")
    do(transcript, "heal", "bond 1 3 4 5", "deliver 3>1 4>1 5>1 1>3 1>4 1>5")
    do(transcript, "deliver 3>1 4>1 5>1", "drop all")
    assert core_of(transcript, 1).state_loss.check is not None
    do(transcript, "cut 1/2,3,4,5", *(f"unbond 1 {number}" for number in (2, 3, 4, 5)), "run 4")
    assert not core_of(transcript, 1).state_loss.cluster_lost


@rule(
    "a sole voter accepts no command until its term is durable",
    bug("it accepts at once", returns(leader._is_term_unconfirmed, False)),
)
def sole_voter_defers_commands_until_term_is_durable() -> None:
    """An observer with a torn tail makes n1 start a new term. If that write failed, n1 would lead the
    same term again and could accept two commands at one index.
    """
    transcript = Transcript()
    do(transcript, "node 1 expect=1", "run 1", "node 2 observer", "bond 1 2", "run 2")
    do(transcript, "submit 1 a b", "run 1", "crash 2", "corrupt 2 4")
    transcript._one("2").store.suspect = 1639
    do(transcript, "start 2", "bond 1 2", "deliver")
    core, disk = core_of(transcript, 1), transcript._one("1").store
    while core.term == disk.hard_state.term:
        do(transcript, "deliver", "tick 0.05")
    assert core.is_leader
    assert not matching(do(transcript, "submit 1 c"), "n1 answers: accepted")
    assert matching(do(transcript, "deliver"), "n1 answers: accepted")


@rule(
    "a survivor asks its peers for their logs as soon as a majority seems lost, and tells them its verdict",
    bug(
        "it asks only when the time to decide has come",
        edits(volatile.on_status, "_request_statuses(core, state.check)", "pass"),
    ),
    bug("it keeps the verdict to itself", edits(volatile._declare_loss, "core.announce()", "pass")),
)
def survivor_asks_at_once_and_announces_loss() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "node 4 volatile observer", "bond all", "run 2", "submit 1 a", "run 0.6")
    do(transcript, "crash 1", "crash 2", "run 3", "start 1", "start 2", "bond 1 4", "bond 2 4")
    do(transcript, "drop 4>3", "deliver persist=1 persist=2 1>4 2>4")
    assert any(each.nonce for each in in_flight(transcript, 4, 3, Status))
    for _ in range(200):
        if not view_of(transcript, 4).lost:
            do(transcript, "deliver", "tick 0.05")
    assert any(each.lost for each in in_flight(transcript, 4, 3, Status))

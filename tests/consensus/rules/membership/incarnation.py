"""Replicas that erase their state: how their peers treat them, and what their callers are told."""

import pytest

from mosaik.consensus import EventKind, Fetched, Received, RecordFence, step
from mosaik.consensus.membership import incarnation, leave
from mosaik.consensus.messages import (
    AbandonedNotice,
    ClusterInfo,
    CommandStatus,
    Envelope,
    InstallSnapshot,
    ReadIndexReply,
    RequestVote,
    Target,
)
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.faults import StateLossState
from mosaik.consensus.state.log import Log
from mosaik.consensus.state.membership import (
    BootstrapState,
    DepartureState,
    DurabilityState,
    MergeState,
    ReconfigureState,
)
from mosaik.consensus.state.peers import PeerState
from mosaik.consensus.state.requests import CompactionState
from mosaik.consensus.state.roles import LeaderState
from mosaik.primitives.hard_state import ABANDONED_KEPT
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    core_of,
    do,
    feed,
    group,
    in_flight,
    inject,
    matching,
    reports,
    view_of,
)
from tests.consensus.rules.membership.reconfigure import about_to_be_promoted
from tests.consensus.rules.rule import rule
from tests.consensus.state.clocks import YEAR, Clocks, about
from tests.consensus.transcript import Transcript
from tests.planting import bug, returns, skips
from tests.simulation.core import Property

__all__: list[str] = []


@rule(
    "a bonded peer does not count as reachable until its status confirms its identity",
    bug("a bond is enough", edits(Core.is_reachable, " or peer.replica is None", "")),
)
def peer_without_status_is_not_reachable() -> None:
    """A learner is about to be promoted when it restarts with an empty store."""
    transcript = about_to_be_promoted()
    core, old = core_of(transcript, 1), core_of(transcript, 4).me
    do(transcript, "crash 4", "wipe 4", "start 4", "bond 1 4", "drop all")
    for _ in range(8):
        do(transcript, "tick 0.1", "deliver 1>2 1>3 persist=2 persist=3 persist=1 2>1 3>1")
    assert old not in core.configuration.voters


@rule(
    "a replica does not count as reachable once its peer runs a new replica",
    bug("a bond with its peer is enough", returns(PeerState.supersedes, False)),
)
def superseded_replica_is_not_reachable() -> None:
    transcript = group(1, 2, 3)
    third = core_of(transcript, 3).me
    do(transcript, "run 2", "crash 3", "wipe 3", "start 3", "bond 1 3", "deliver 3>1")
    core = core_of(transcript, 1)
    assert core.peers[third.peer].replica == core_of(transcript, 3).me
    assert not core.is_reachable(third)


@rule(
    "a superseded voter is removed at once, because its peer may disconnect again",
    bug(
        "it waits for the next heartbeat",
        edits(step._on_status, "reconfigure.next_change(core)", "pass"),
    ),
)
def superseded_voter_is_removed_at_once() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "run 1", "crash 3", "drop all", "run 0.3", "start 3", "bond all")
    assert matching(do(transcript, "deliver 3>1", "leave 3"), "n3' answers: done")
    do(transcript, "run 10")
    assert len(core_of(transcript, 1).configuration.voters) == 2


@rule(
    "removals requested during a bootstrap get a result when that bootstrap is abandoned",
    bug(
        "a request to leave keeps waiting",
        edits(leave._tick_own_removal, "if core.is_uninitialized:", "if False:"),
    ),
    bug(
        "a request to remove another member keeps waiting",
        edits(leave._tick_forwarded, "if core.is_uninitialized:", "if False:"),
    ),
)
def abandoned_bootstrap_completes_pending_removals() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=3", "bond all", "deliver")
    while core_of(transcript, 1).bootstrap_proposal is None:
        do(transcript, "tick 0.1")
    do(transcript, "deliver persist=1", "deliver 1>2 persist=2", "deliver 2>1 persist=1")
    do(transcript, "crash 3", "drop all", "leave 1", "remove 2 3")
    lines = do(transcript, "run 60")
    assert matching(lines, "n1.1 answers: done")
    assert matching(lines, "n2.1 answers: refused")


@rule(
    "a removal requested at the leader gets a result when the cluster merges into another",
    bug(
        "the reset drops it",
        edits(ReconfigureState.on_reset, "self.joiners = {}", "self.joiners = self.removals = {}"),
    ),
)
def merged_cluster_completes_pending_removals() -> None:
    transcript = Transcript()
    do(
        transcript,
        "node 1 2 expect=1",
        "cut 1/2",
        "run 1",
        "node 3 4",
        "bond 1 3",
        "bond 2 4",
        "run 8",
    )
    loser, winner = sorted((1, 2), key=lambda n: core_of(transcript, n).cluster_id, reverse=True)
    do(transcript, "heal", "bond 1 2")
    while not core_of(transcript, loser).is_abandoning:
        do(
            transcript,
            "tick 0.05",
            f"deliver {loser}>{winner} persist={winner}",
            f"deliver {winner}>{loser}",
        )
    lines = do(transcript, f"remove {loser} {loser + 2}", "run 5", "bond all", "run 20")
    assert matching(lines, f"n{loser}.1 answers")


@rule(
    "a new leader that wants to leave first waits to learn which other voters are leaving",
    bug("it transfers leadership at once", returns(leave._is_awaiting_other_leavers, False)),
)
def new_leader_waits_before_leaving() -> None:
    transcript = group(1, 2, 3)
    do(
        transcript,
        "submit 1 a",
        "run 1",
        "leave 2",
        "drop all",
        "transfer 1 2",
        "tick 0.01",
        "deliver",
    )
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.transfer.target is None
    assert matching(do(transcript, "run 5"), "n2 answers: done")


#: The next scenarios only pretend that the cluster was abandoned.
PRETENDED = frozenset({Property.DISJOINT_CLUSTERS, Property.SAFE_INCARNATION_END})


@rule(
    "a replica that leaves an abandoned cluster keeps nothing of it, in its view or in its store",
    bug("it keeps the members", edits(Core.reset, "self._read_configuration()", "pass")),
    bug("it keeps their positions", edits(Core.reset, "self.acked_positions = {}", "pass")),
    bug("it stays fenced", edits(Core.reset, "self.fenced = 0", "pass")),
    bug(
        "it stays suspect",
        edits(Core.reset, "= 0, AppliedState()", "= self.suspect, AppliedState()"),
    ),
    bug("it tells peers of old departures", skips(DepartureState.on_reset)),
)
def reset_keeps_nothing_of_old_cluster() -> None:
    transcript = group(1, 2, 3, ignored=PRETENDED)
    do(transcript, "crash 2", "corrupt 2 2", "start 2", "bond all", "drop all", "close 3")
    assert view_of(transcript, 2).suspect_index
    assert core_of(transcript, 2).status().departed
    cluster_id, store = view_of(transcript, 2).cluster_id, transcript._one("2").store
    feed(transcript, 2, RecordFence(cluster_id, 2))
    assert store.hard_state.fenced == 2
    assert store.hard_state.acked_positions
    inject(transcript, 1, 2, AbandonedNotice(cluster_id, b""))
    view = view_of(transcript, 2)
    assert (view.term, view.leader, view.commit_index, view.last_index) == (0, None, 0, 0)
    assert (view.configuration.members, view.suspect_index) == ((), 0)
    assert not core_of(transcript, 2).status().departed
    assert store.hard_state.voted_for is None
    assert (store.hard_state.fenced, store.hard_state.acked_positions) == (0, ())


@rule(
    "a read that is confirmed in the step of a reset is refused, because the next cluster would serve it",
    bug("it is served", edits(Core.reset, "isinstance(result, ReadReady)", "False")),
)
def reset_refuses_read_of_same_step() -> None:
    transcript = group(1, 2, 3, ignored=PRETENDED)
    do(transcript, "read 2", "deliver 2>1")
    first = core_of(transcript, 1)
    [reply] = in_flight(transcript, 1, 2, ReadIndexReply)
    bodies: list[ReadIndexReply | AbandonedNotice] = [reply, AbandonedNotice(first.cluster_id, b"")]
    inputs = [Received(Envelope(first.cluster_id, first.me, Target(b"", 0), it)) for it in bodies]
    answers = [line for line in feed(transcript, 2, *inputs) if "answers" in line]
    assert ["the cluster has ended" in each for each in answers] == [True]


@rule(
    "a candidate does not claim a term that it led in another cluster, or a suspect voter would trust it",
    bug("it does", skips(LeaderState.on_reset)),
)
def term_led_in_old_cluster_is_forgotten() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 expect=1", "run 2")
    assert view_of(transcript, 1).is_leader
    assert view_of(transcript, 2).is_leader
    do(transcript, "bond all", "run 6")
    winner, loser = (1, 2) if view_of(transcript, 1).is_leader else (2, 1)
    do(transcript, f"campaign {loser}")
    (request,) = in_flight(transcript, loser, winner, RequestVote)
    assert request.last_led_term == 0


@rule(
    "a replica waits for a random time after a reset, so that replicas do not all propose at once",
    bug("it does not wait", edits(BootstrapState.on_reset, "self.not_before = not_before", "pass")),
)
def proposal_after_reset_is_delayed_at_random() -> None:
    transcript, waits = group(1, ignored=PRETENDED), set[float]()
    for _ in range(5):
        began = transcript.now
        incarnation.end_incarnation(core_of(transcript, 1), b"")
        feed(transcript, 1)
        while not view_of(transcript, 1).bootstrapped and transcript.now < began + 5:
            do(transcript, "run 0.05")
        waits.add(round(transcript.now - began, 2))
    assert len(waits) > 1


@rule(
    "a replica that has given up its cluster for lost serves again after a reset",
    bug("it stays lost", skips(StateLossState.on_reset)),
)
def reset_ends_loss_of_cluster() -> None:
    transcript = group(1, 2, 3, more="volatile", ignored=PRETENDED)
    do(transcript, "submit 1 a", "run 0.6", "crash 1", "crash 2", "start 1", "start 2", "bond all")
    do(transcript, "run 3")
    assert view_of(transcript, 3).lost
    incarnation.end_incarnation(core_of(transcript, 3), b"")
    feed(transcript, 3)
    assert not view_of(transcript, 3).lost


@rule(
    "a reset cancels the download of the old cluster's snapshot that the same step has asked for",
    bug("it is downloaded", edits(Core.reset, "self.effects.download = None", "pass")),
)
def reset_cancels_download() -> None:
    transcript = group(1, 2, 3, ignored=PRETENDED)
    do(transcript, "cut 3/1,2", "submit 1 a", "deliver")
    first = core_of(transcript, 1)
    bodies = (
        InstallSnapshot(1, transcript.snapshot_of(1, 3)),
        AbandonedNotice(first.cluster_id, b""),
    )
    inputs = [Received(Envelope(first.cluster_id, first.me, Target(b"", 0), it)) for it in bodies]
    feed(transcript, 3, *inputs)
    assert (view_of(transcript, 3).cluster_id, transcript.downloads) == (b"", {})


@rule(
    "a replica does not carry the log time of an abandoned cluster into the next one",
    bug("its first entry there has that time", edits(Log.reset, "self.last_time_ms = 0", "pass")),
)
def reset_forgets_log_time() -> None:
    """n4 has created a cluster of its own while its wall clock was a year ahead."""
    clocks = Clocks()
    clocks.errors["n4"] = YEAR
    clocks.do("submit 1 a", "node 4 expect=1", "run 1")
    assert view_of(clocks, 4).bootstrapped
    clocks.errors.clear()
    clocks.do("bond all", "run 4", "transfer 1 4", "deliver")
    assert clocks.error(4) == about(0)


@rule(
    "a durable replica that merges into a group in memory is warned, although its first cluster was durable",
    bug("it is not", skips(DurabilityState.on_reset)),
)
def durability_is_checked_again_after_merge() -> None:
    transcript = Transcript()
    do(transcript, "node 1", "node 2 volatile", "run 2", "submit 2 a", "deliver")
    assert view_of(transcript, 1).bootstrapped
    do(transcript, "bond all", "run 3")
    assert len(reports(transcript, 1, EventKind.VOLATILE_GROUP)) == 1


@rule(
    "a rival cluster is reported again if the replica's next cluster diverges from it too",
    bug("it counts as reported", skips(MergeState.on_reset)),
)
def divergence_is_reported_again_after_reset() -> None:
    transcript = group(1, ignored=PRETENDED)
    do(transcript, "node 9 observer", "cut 1/9")
    rival = ClusterInfo(
        bytes(32), 1, bootstrapped=True, confirmed=True, commands=CommandStatus.COMMITTED
    )
    for _ in range(2):
        do(transcript, "submit 1 a", "deliver", "bond 1 9")
        inject(transcript, 9, 1, rival)
        do(transcript, "unbond 1 9")
        incarnation.end_incarnation(core_of(transcript, 1), b"")
        feed(transcript, 1)
        do(transcript, "run 2")
    assert len(reports(transcript, 1, EventKind.DIVERGENT_CLUSTER)) == 2


@rule(
    "a replica tells its peers of only the newest clusters that it has abandoned",
    bug("its status grows without limit", edits(Core.record_abandoned, "> ABANDONED_KEPT", "< 0")),
)
def abandoned_clusters_are_bounded() -> None:
    core = core_of(group(1), 1)
    clusters = [bytes([number]) * 32 for number in range(ABANDONED_KEPT + 2)]
    for each in clusters:
        core.bind_to_cluster(each)
        incarnation.end_incarnation(core, b"")
    assert [each for each, _ in core.status().abandoned] == clusters[2:]


@rule(
    "an entry that was read from the old cluster's log does not prune the next cluster's log",
    bug("it does, and leaves its checksum there", skips(CompactionState.on_reset)),
)
def reset_cancels_prune_that_waits_for_store() -> None:
    def hold_fetch(*_: object) -> None:
        """The scenario answers the fetch itself, after the reset."""

    transcript, commands = group(1, more="tail=2", ignored=PRETENDED), ["submit 1 a", "deliver"] * 4
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(transcript, "_fetch", hold_fetch)
        do(transcript, *commands, "snapshot 1 prune=3", "deliver")
    late = Fetched(3, transcript._one("1").store.range(3, 3))
    incarnation.end_incarnation(core_of(transcript, 1), b"")
    feed(transcript, 1)
    do(transcript, "run 2", *commands, "snapshot 1 prune=0", "deliver")
    feed(transcript, 1, late)
    assert view_of(transcript, 1).pruned_index == 0

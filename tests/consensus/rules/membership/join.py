"""Which cluster an uninitialized replica joins, and until when it may give up."""

from mosaik.consensus import Received
from mosaik.consensus.membership import (
    join,
)
from mosaik.consensus.messages import AppendEntries, Envelope, Phase, Status, Target
from mosaik.consensus.state.core import Core
from mosaik.primitives.hard_state import LogId
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, feed, group, inject, status
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns, skips

__all__: list[str] = []

LOW, HIGH, HIGHEST = b"\x01" * 32, b"\x02" * 32, b"\x03" * 32


def receive_statuses(*members: tuple[bytes, Status]) -> tuple[Transcript, list[str]]:
    """Deliver statuses of these clusters to the uninitialized n1 in one step, and return what happens."""
    transcript = Transcript()
    do(transcript, "node 1 2 3 4 expect=4", "bond all", "drop all")
    me = core_of(transcript, 1).me
    inputs = [
        Received(
            Envelope(cluster_id, core_of(transcript, n).me, Target(me.store, me.incarnation), body)
        )
        for n, (cluster_id, body) in enumerate(members, start=2)
    ]
    return transcript, feed(transcript, 1, *inputs)


def chosen_cluster(*members: tuple[bytes, Status]) -> bytes:
    """Return the cluster that an uninitialized replica chooses among these."""
    return core_of(receive_statuses(*members)[0], 1).cluster_id


# -- choosing a cluster ------------------------------------------------------------------------------


@rule(
    "a cluster with committed commands is preferred, because the others will merge into it",
    bug(
        "the lowest id is joined", edits(join._choose_cluster, "(not clusters[each], each)", "each")
    ),
)
def cluster_with_commands_is_preferred() -> None:
    assert (
        chosen_cluster((LOW, status()), (HIGH, status(has_client=True)), (HIGHEST, status()))
        == HIGH
    )


@rule(
    "a cluster is not joined while its members see another with commands, since either may be a copy",
    bug("the first bond decides", returns(join._rivals_of, set[bytes]())),
    bug("members do not name the other cluster", skips(Core._rival)),
)
def cluster_with_a_rival_is_not_joined() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "run 0.3", "node 9", "bond 1 9", "drop all")
    member = core_of(transcript, 1)
    assert chosen_cluster((member.cluster_id, member.status())) == member.cluster_id
    inject(transcript, 9, 1, status(has_client=True), cluster_id=LOW)
    assert not chosen_cluster((member.cluster_id, member.status()))


@rule(
    "among clusters without commands, the one with the lowest id is joined",
    bug(
        "the highest id is joined",
        edits(join._choose_cluster, "_bind(core, min(", "_bind(core, max("),
    ),
)
def lowest_id_wins_among_empty_clusters() -> None:
    assert chosen_cluster((HIGH, status()), (LOW, status()), (HIGHEST, status())) == LOW


@rule(
    "a cluster that could not be joined is tried after the others, because it may have lost its quorum",
    bug(
        "it is chosen every time",
        edits(
            join._request_join, "state.failed_since.setdefault(core.cluster_id, core.now)", "pass"
        ),
    ),
    bug(
        "it is skipped at once, although it has commands", returns(join._has_failed_for_long, True)
    ),
)
def unreachable_cluster_is_skipped() -> None:
    """n1 is the survivor of two voters and has a command. n3 leads another cluster, which has none."""
    transcript = Transcript()
    do(transcript, "node 1 2 expect=1", "bond all", "run 2", "submit 1 x", "run 1", "crash 2")
    do(transcript, "node 3", "run 4", "node 4", "bond 1 4", "bond 3 4", "run 5")
    leader, joiner = core_of(transcript, 3), core_of(transcript, 4)
    assert joiner.cluster_id != leader.cluster_id, "n2 may only be restarting"
    do(transcript, "run 5")
    assert leader.configuration.find(joiner.me) is not None


@rule(
    "if several clusters have commands, the replica joins none and reports the divergence",
    bug(
        "the first one is joined",
        edits(join._choose_cluster, "if len(with_commands) > 1:", "if False:"),
    ),
)
def divergent_clusters_are_not_joined() -> None:
    members = ((LOW, status(has_client=True)), (HIGH, status(has_client=True)), (HIGHEST, status()))
    transcript, lines = receive_statuses(*members)
    assert core_of(transcript, 1).is_uninitialized
    assert "n1 reports: divergent cluster" in lines


@rule(
    "a cluster is joined only on the status of a member that knows it to be bootstrapped and not lost",
    bug(
        "a proposal in progress is joined",
        edits(join._visible_clusters, "not status.bootstrapped or ", ""),
    ),
    bug(
        "the status of a removed replica is enough",
        edits(join._visible_clusters, "not status.member or ", ""),
    ),
    bug("a lost cluster is joined", edits(join._visible_clusters, " or status.lost", "")),
)
def only_live_bootstrapped_cluster_is_joined() -> None:
    assert chosen_cluster((LOW, status())) == LOW
    assert not chosen_cluster((LOW, status(phase=Phase.BOOTSTRAPPING, bootstrapped=False)))
    assert not chosen_cluster((LOW, status(member=False)))
    assert not chosen_cluster((LOW, status(lost=True)))


@rule(
    "a cluster that is known to be abandoned is not joined, even if it still has members",
    bug("it is joined", edits(join._visible_clusters, "peer.cluster_id in core.abandoned or ", "")),
)
def abandoned_cluster_is_not_joined() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 expect=2", "bond all", "drop all")
    core = core_of(transcript, 1)
    core.abandoned[LOW] = HIGH
    inject(transcript, 2, 1, status(), cluster_id=LOW)
    assert core.is_uninitialized
    inject(transcript, 2, 1, status(), cluster_id=HIGH)
    assert core.cluster_id == HIGH


# -- giving up ---------------------------------------------------------------------------------------


def bound_to_silent_cluster() -> Transcript:
    transcript, _ = receive_statuses((LOW, status()))
    assert core_of(transcript, 1).cluster_id == LOW
    return transcript


@rule(
    "an unanswered join is given up, so that the next incarnation can choose again",
    bug("it is never given up", returns(join._can_give_up, False)),
)
def unanswered_join_is_given_up() -> None:
    transcript = bound_to_silent_cluster()
    do(transcript, *["tick 0.2", "drop all", "deliver persist=1"] * 15)
    assert core_of(transcript, 1).me.incarnation > 0


@rule(
    "a join is not given up after AppendEntries has arrived, because something may have been acknowledged",
    bug("it is given up while the log is empty", skips(join.on_leader_contact)),
)
def join_is_kept_after_append_entries() -> None:
    transcript = bound_to_silent_cluster()
    # This fails the consistency check, so the log stays empty.
    entries = AppendEntries(1, LogId(1, 5, 77), b"", 0, 1)
    inject(transcript, 2, 1, entries, cluster_id=LOW)
    do(transcript, *["tick 0.2", "drop all", "deliver persist=1"] * 25)
    core = core_of(transcript, 1)
    assert (core.me.incarnation, core.cluster_id) == (0, LOW)
    assert core.log.last_index == 0


@rule(
    "a learner with entries does not give up its join, even after a restart",
    bug(
        "its entries are ignored",
        replaces(join._can_give_up, lambda core: core.bootstrap_proposal is None),
    ),
)
def join_with_entries_is_kept_after_restart() -> None:
    transcript = group(1, 2)
    do(
        transcript,
        "node 3 observer",
        "bond all",
        "run 1",
        "crash 1",
        "crash 2",
        "crash 3",
        "start 3",
    )
    before = core_of(transcript, 3).me
    do(transcript, "run 5")
    assert core_of(transcript, 3).me == before

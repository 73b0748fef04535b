"""Replicas that erase their state: how their peers treat them, and what their callers are told."""

from __future__ import annotations

from mosaik.consensus import step
from mosaik.consensus.membership import (
    leave,
)
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.membership import ReconfigureState
from mosaik.consensus.state.peers import PeerState
from tests.consensus.rules.helpers import core_of, do, group, matching
from tests.consensus.rules.membership.reconfigure import about_to_be_promoted
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, edits, returns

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

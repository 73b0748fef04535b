"""What a replica does if its reopened store lacks an entry that the process has applied."""

import random

import pytest
from msgspec import structs

from mosaik.consensus import Consensus, step
from mosaik.consensus.faults import applied
from mosaik.consensus.membership import join
from mosaik.consensus.messages import Status
from mosaik.consensus.state.core import Core
from mosaik.errors import ClusterLost
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import Replica
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    consensus_of,
    core_of,
    do,
    group,
    inject,
    matching,
    raises,
    replicate,
)
from tests.consensus.rules.rule import rule
from tests.planting import bug, skips

__all__: list[str] = []


@rule(
    "every replica that has applied an entry stops once no member has that entry",
    bug("it waits for a repair", skips(applied.require_holder)),
    bug("it does not learn of the other logs", skips(applied.on_status)),
)
def replicas_stop_if_all_have_lost_applied_entry() -> None:
    for between in ((), ("deliver",)):
        transcript = group(1, 2)
        do(transcript, "submit 1 a", "deliver")
        lines = do(transcript, "reopen 1 lose=3", *between, "reopen 2 lose=3", "run 1")
        assert {"n1 stops with ClusterLost", "n2 stops with ClusterLost"} <= set(lines), lines


@rule(
    "a replica learns that an applied entry is lost from a peer that stops upon its first status",
    bug("that status has no nonce", edits(step._on_bonded, "core.applied.nonce or ", "")),
)
def replica_stops_beside_peer_that_needs_no_confirmation() -> None:
    """n2 sends no request of its own, and takes any status as proof."""
    current = applied.on_status

    def on_status(core: Core, sender: Replica, cluster_id: bytes, status: Status) -> None:
        if core.me.peer[0] == 1:
            current(core, sender, cluster_id, status)
        elif status.first_corrupt:
            core.applied.lacking.add(sender.peer)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(applied, "on_status", on_status)
        transcript = group(1, 2)
        do(transcript, "submit 1 a", "deliver")
        lines = do(transcript, "reopen 1 lose=3", "reopen 2 lose=3", "run 5")
    assert {"n1 stops with ClusterLost", "n2 stops with ClusterLost"} <= set(lines), lines


@rule(
    "a replica that has lost an applied entry asks its peers again if the statuses are lost",
    bug("it asks only once", edits(join.tick, "if core.applied.nonce and", "if False and")),
)
def lost_statuses_do_not_hide_loss_of_applied_entry() -> None:
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "deliver", "reopen 1 lose=3", "reopen 2 lose=3")
    lines = do(transcript, "drop all", "run 10")
    assert {"n1 stops with ClusterLost", "n2 stops with ClusterLost"} <= set(lines), lines


@rule(
    "a sole member that has lost an applied entry does not continue without it",
    bug("it discards the entry like any torn write", skips(applied.on_start)),
)
def sole_member_stops_without_applied_entry() -> None:
    transcript = group(1)
    do(transcript, "submit 1 a", "deliver")
    assert do(transcript, "reopen 1 lose=3") == ["n1 stops with ClusterLost"]


@rule(
    "a status that was sent before the peer received an entry does not prove that the entry is lost",
    bug("any status counts", edits(applied.on_status, "status.echo == state.nonce", "True")),
)
def late_status_does_not_prove_loss_of_applied_entry() -> None:
    transcript = group(1, 2)
    late = core_of(transcript, 2).status()
    do(transcript, "submit 1 a", "deliver", "reopen 1 lose=3")
    inject(transcript, 2, 1, late)
    lines = do(transcript, "run 4")
    assert not matching(lines, "n1 stops"), lines
    assert core_of(transcript, 1).commit_index > 3


@rule(
    "a replica does not start on a store that has dropped or replaced an entry that it has applied",
    bug("the store is not compared", edits(applied.on_start, "require_unchanged(core)", "pass")),
    bug(
        "only the term is compared",
        edits(applied.require_unchanged, "in (None, applied.checksum)", "!= -1"),
    ),
    bug(
        "only the checksum is compared",
        edits(applied.require_unchanged, "log.term_at(applied.index) == applied.term", "True"),
    ),
)
def store_without_applied_entry_is_refused() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b", "run 1")
    node, taken = transcript._one("3"), transcript.snapshot_of(3, 4)
    stored, last = node.store.recovered(node.peer, 8), taken.last_included

    def is_refused(entry: LogId) -> bool:
        recovered = structs.replace(stored, applied=entry, applied_metadata=taken.metadata)
        return raises(
            ClusterLost, lambda: Consensus(node.parameters, recovered, random.Random(0), 0)
        )

    assert not is_refused(last)
    assert is_refused(last._replace(index=last.index + 1))
    assert is_refused(last._replace(term=last.term + 1))
    assert is_refused(last._replace(checksum=last.checksum ^ 1))


@rule(
    "a replica that has reopened its store may become idle once its applied entry is committed again",
    bug("it never does", edits(applied.require_unchanged, "core.applied.entry = None", "pass")),
)
def reopened_replica_becomes_idle() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver", "reopen 3", "run 1")
    assert consensus_of(transcript, 3).idle_until() is not None


@rule(
    "a peer that lacked an applied entry counts as having it again once its status says so",
    bug(
        "the replica stops although that peer can repair it",
        edits(applied.on_status, "state.lacking.discard(sender.peer)", "pass"),
    ),
)
def peer_that_has_received_applied_entry_prevents_stop() -> None:
    """n2 loses the entry before n3 has it. n1 loses it after it has sent it to n3."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a")
    replicate(transcript, 1, 2)
    do(transcript, "deliver 1>2", "reopen 2 lose=3", "drop 2>1", "deliver 2>3 3>2 2>3 3>2")
    do(transcript, "deliver 1>3 persist=3")
    inject(transcript, 3, 2, core_of(transcript, 3).status())
    lines = do(transcript, "reopen 1 lose=3", "deliver 1>2 2>1 1>2", "run 4")
    assert not [line for line in lines if "stops" in line], lines
    assert core_of(transcript, 2).commit_index > 3

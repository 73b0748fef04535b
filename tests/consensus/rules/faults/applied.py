"""What a replica does if its reopened store lacks an entry that the process has applied."""

from __future__ import annotations

from mosaik.consensus.faults import applied
from tests.consensus.rules.helpers import core_of, do, group, inject, matching
from tests.consensus.rules.rule import rule
from tests.planting import bug, edits, skips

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

"""What replicas may commit if their stores are untrusted after a failed sync."""

from __future__ import annotations

from mosaik.consensus.faults import sync_failure
from mosaik.consensus.raft import leader
from mosaik.errors import StoragePoisoned
from tests.consensus.rules.helpers import core_of, do, group, replicate
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, edits, returns, skips

__all__: list[str] = []


def fail_sync(transcript: Transcript, *numbers: int) -> None:
    for number in numbers:
        core_of(transcript, number).sync_failure.remedy = "copy the log"


@rule(
    "an entry is committed only when a voter with a trusted store has it",
    bug("any majority commits", returns(leader._trusted_voters, None)),
    bug(
        "the leader trusts its own store",
        edits(leader._trusted_voters, "if core.sync_failure.remedy:", "if False:"),
    ),
    bug(
        "the leader trusts its followers' stores",
        edits(leader.on_append_entries_reply, "progress.untrusted = reply.untrusted", "pass"),
    ),
)
def untrusted_majority_does_not_commit() -> None:
    transcript = group(1, 2, 3)
    fail_sync(transcript, 1, 2)
    before = core_of(transcript, 1).commit_index
    do(transcript, "submit 1 a")
    replicate(transcript, 1, 2)
    assert core_of(transcript, 1).commit_index == before
    replicate(transcript, 1, 3)
    assert core_of(transcript, 1).commit_index == before + 1


@rule(
    "a leader that hears from no trusted voter steps down",
    bug(
        "a majority is enough to stay in office",
        edits(leader.has_quorum, "active.isdisjoint(trusted)", "False"),
    ),
)
def leader_without_trusted_voter_steps_down() -> None:
    transcript = group(1, 2, 3)
    fail_sync(transcript, 1, 2)
    term = core_of(transcript, 1).term
    do(transcript, "crash 3", "run 5")
    assert not core_of(transcript, 1).is_leader or core_of(transcript, 1).term > term


@rule(
    "a replica stops if no voter has a trusted store",
    bug("it does not learn of the other stores", skips(sync_failure.on_status)),
)
def replica_without_trusted_voter_stops() -> None:
    transcript = group(1, 2, 3)
    fail_sync(transcript, 1, 2, 3)
    core, stopped = core_of(transcript, 1), list[int]()
    for number in (2, 3):
        peer = core_of(transcript, number)
        sync_failure.on_status(core, peer.me, peer.status())
        try:
            sync_failure.require_trusted_voter(core)
        except StoragePoisoned:
            stopped.append(number)
    assert stopped == [3]

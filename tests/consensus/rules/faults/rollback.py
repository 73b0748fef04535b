"""Stores that were rolled back, and what their peers remember about them."""

from collections.abc import Sequence

from msgspec import structs

from mosaik.consensus import EventKind, step
from mosaik.consensus.faults import rollback
from mosaik.consensus.membership import bootstrap, leave
from mosaik.consensus.messages import AppendEntries, InstallSnapshot, RolledBack, Status
from mosaik.consensus.raft import election, follower, leader, snapshot
from mosaik.consensus.state.core import Core
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.position import Cursor
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    core_of,
    do,
    group,
    in_flight,
    inject,
    matching,
    reports,
    view_of,
)
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, skips
from tests.simulation.core import Property

__all__: list[str] = []


@rule(
    "a leader distributes its own position too, so that a rollback of its store is detected",
    bug(
        "it distributes only the followers' positions",
        replaces(leader._known_positions, lambda core: tuple(sorted(core.acked_positions.items()))),
    ),
)
def rolled_back_leader_is_detected() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "save 1", "cut 3/1,2", "submit 1 b", "run 0.7")
    last = core_of(transcript, 1).commit_index
    do(transcript, "crash 1", "drop all", "roll back 1", "heal", "start 1", "bond all", "deliver")
    assert core_of(transcript, 1).quarantined
    do(transcript, "campaign 3", "run 5")
    assert core_of(transcript, 2).is_leader
    assert core_of(transcript, 3).commit_index > last


def rolled_back_to_sole_voter(before: Sequence[str] = (), after: Sequence[str] = ()) -> Transcript:
    """n1 bootstrapped alone. Its store is rolled back to that time, after it added two voters that continued.

    Args:
        before: Commands to run between saving the store and adding the others.
        after: Commands to run between the rollback and reconnecting.
    """
    transcript = group(1, ignored=frozenset(Property))
    do(transcript, "save 1", *before, "node 2 3", "bond all", "run 15", "submit 1 a", "run 1")
    do(transcript, "crash 1", "run 5", "submit 2 b", "submit 3 b", "run 1")
    do(transcript, "roll back 1", "start 1", *after)
    assert core_of(transcript, 1).is_leader
    do(transcript, "deliver", "bond all", "read 2", "read 3", "run 5")
    return transcript


@rule(
    "a store that was rolled back to a sole voter is quarantined when another leader contradicts it",
    bug(
        "it blames the other leader",
        replaces(
            rollback.on_safety_violation,
            lambda core, violation: core.report(EventKind.BUG, violation),
        ),
    ),
    bug(
        "a second leader in its term is ignored",
        edits(
            follower.on_append_entries, 'violation=f"{sender} also leads term {message.term}"', ""
        ),
    ),
    bug(
        "a conflict with committed entries is ignored",
        edits(
            follower.on_append_entries, 'violation=f"{sender} would replace committed entries"', ""
        ),
    ),
)
def rollback_to_sole_voter_is_detected() -> None:
    """This holds whichever term it has reached in the meantime."""
    commands = ["submit 1 z"] * 20
    restarts = ["crash 1", "start 1"] * 5
    for before, after in (
        ((), ()),
        ((), commands),
        (restarts, commands),
        ((), (*restarts, *commands)),
    ):
        transcript = rolled_back_to_sole_voter(before, after)
        assert core_of(transcript, 1).quarantined
        assert [n for n in (2, 3) if core_of(transcript, n).is_leader]


@rule(
    "a quarantined replica is not an initial voter, even if its store is empty",
    bug(
        "every proposal names it and fails",
        edits(bootstrap._has_no_log, " or status.quarantined", ""),
    ),
)
def quarantined_replica_is_not_proposed_as_voter() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2 3 expect=2", "crash 3")
    store = transcript._one("3").store
    store.hard_state = structs.replace(store.hard_state, quarantine=True)
    do(transcript, "start 3", "bond all", "run 30")
    assert core_of(transcript, 1).is_bootstrap_committed
    assert core_of(transcript, 2).is_bootstrap_committed


def roll_back_second_node(transcript: Transcript) -> None:
    """Roll back the store of n2, before any peer can tell it so."""
    do(transcript, "save 2", "submit 1 a", "run 0.6", "submit 1 b", "run 0.6", "crash 2")
    do(transcript, "roll back 2", "start 2", "bond all")


@rule(
    "a quarantined replica receives the confirmation of its own removal",
    bug(
        "it ignores the reply and keeps asking",
        edits(step._receive_in_quarantine, "isinstance(body, messages.LeaveReply)", "False"),
    ),
)
def quarantined_replica_can_leave() -> None:
    transcript = group(1, 2, 3, 4)
    roll_back_second_node(transcript)
    do(transcript, "leave 2")
    assert matching(do(transcript, "run 20"), "n2 answers: done")
    last = core_of(transcript, 1).log.last_index
    do(transcript, "run 20")
    assert core_of(transcript, 1).log.last_index == last


@rule(
    "a quarantined replica still forwards requests to remove other members",
    bug("it finds no leader to ask", replaces(leave._leader_to_ask, lambda core: core.leader_id)),
)
def quarantined_replica_forwards_removals() -> None:
    transcript = group(1, 2, 3, 4)
    roll_back_second_node(transcript)
    do(transcript, "remove 2 4")
    assert matching(do(transcript, "run 20"), "n2 answers: done")


@rule(
    "a leader that learns of its own rollback stops leading at once",
    bug("it goes on", edits(Core.quarantine, "self.become_follower(None)", "pass")),
)
def quarantined_leader_steps_down() -> None:
    transcript = group(1, 2, 3)
    inject(transcript, 2, 1, RolledBack(Cursor(1, 99), 0))
    view = view_of(transcript, 1)
    assert (view.quarantined, view.is_leader, view.leader) == (True, False, None)
    assert in_flight(transcript, 1, 3, Status)[-1].quarantined
    assert matching(do(transcript, "submit 1 a"), "n1 answers: refused")


@rule(
    "a leader's message that contradicts the receiver's term or its committed entries is reported as a "
    "bug, and changes nothing",
    bug("nothing is reported", skips(rollback.on_safety_violation)),
    bug(
        "a snapshot that contradicts them is downloaded",
        edits(snapshot.on_install_snapshot, "last.index <= core.commit_index", "False"),
    ),
)
def contradiction_is_reported_and_ignored() -> None:
    transcript = group(1, 2, 3, ignored=frozenset({Property.NO_BUG_REPORTED}))
    do(transcript, "submit 1 a", "run 1", "submit 1 b", "run 1")
    before, taken = transcript.snapshot_of(1, 3).last_included, transcript.snapshot_of(1, 4)
    last, time_ms = taken.last_included, core_of(transcript, 1).log.last_time_ms
    other = last._replace(checksum=last.checksum ^ 1)

    def entry_after(previous: LogId) -> AppendEntries:
        entry = seal(EntryKind.COMMAND, previous.index + 1, 1, time_ms, b"x", previous.checksum)
        return AppendEntries(1, previous, bytes(entry.sealed), 4, round=99)

    for sender, receiver, body in (
        (2, 1, AppendEntries(1, last, b"", 4, round=99)),
        (2, 1, InstallSnapshot(1, taken)),
        (1, 2, entry_after(before)),
        (1, 2, entry_after(other)),
        (1, 2, InstallSnapshot(1, structs.replace(taken, last_included=other))),
    ):
        view = view_of(transcript, receiver)
        transcript.events.clear()
        assert inject(transcript, sender, receiver, body) == []
        assert len(reports(transcript, receiver, EventKind.BUG)) == 1, body
        assert (view_of(transcript, receiver), transcript.downloads) == (view, {})


@rule(
    "a candidate remembers a vote, so that it detects a voter whose store has forgotten it",
    bug(
        "it remembers only acknowledged entries",
        edits(election.on_request_vote_reply, "granted and not reply.pre_vote", "False"),
    ),
)
def forgotten_vote_is_detected() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "save 3", "transfer 1 2", "deliver 1>2 persist=2 2>3 persist=3 3>2", "crash 3")
    assert view_of(transcript, 2).is_leader
    do(transcript, "drop all", "roll back 3", "start 3", "bond 2 3", "deliver 3>2")
    assert in_flight(transcript, 2, 3, RolledBack) == [RolledBack(Cursor(2, 0), 0)]


@rule(
    "a voter remembers the candidate's term, so that it detects a candidate whose store has forgotten it",
    bug(
        "it does not",
        edits(
            election.on_request_vote, "core.record_position(sender, Cursor(core.term, 0))", "pass"
        ),
    ),
)
def forgotten_campaign_is_detected() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "save 2", "transfer 1 2", "deliver 1>2 persist=2 2>3 persist=3", "crash 2")
    do(transcript, "drop all", "roll back 2", "start 2", "bond 2 3", "deliver 2>3")
    assert in_flight(transcript, 3, 2, RolledBack) == [RolledBack(Cursor(2, 0), 0)]

"""What a member sends that no leader sends: it changes nothing, and ends nobody."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec
import pytest
from msgspec.structs import replace

from mosaik.consensus import Envelope, EventKind, Received
from mosaik.consensus.messages import (
    AbandonedNotice,
    AnyBody,
    AppendEntries,
    AppendEntriesReply,
    ClusterInfo,
    CommandStatus,
    JoinRequest,
    RequestVote,
    Target,
    envelope_codec,
)
from mosaik.errors import CodecError, MosaikError
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.membership import (
    Configuration,
    Member,
    Replica,
    Role,
    configuration_codec,
)
from mosaik.primitives.position import MAX_COUNT, Cursor
from tests.consensus.rules.helpers import status
from tests.consensus.simulation import Property
from tests.consensus.simulation.node import SimNode
from tests.consensus.transcript import Transcript


def play(transcript: Transcript, *commands: str) -> list[str]:
    return [line for command in commands for line in transcript.execute(command)]


def led_by_the_first() -> tuple[Transcript, SimNode, SimNode]:
    """Two nodes in term 1, whose logs end with the same command."""
    transcript = Transcript(ignored=frozenset({Property.NO_BUG_REPORTED}))
    play(transcript, "node 1 2 expect=2", "bond all", "run 2", "submit 1 a", "run 1")
    return transcript, transcript._one("1"), transcript._one("2")


def says(transcript: Transcript, sender: SimNode, to: SimNode, body: AnyBody) -> None:
    """A message arrives, as it does over a link: encoded and decoded."""
    assert sender.core is not None
    assert to.core is not None
    me = to.core.replica
    envelope = Envelope(
        sender.core.view.cluster_id, sender.core.replica, Target(me.store, me.incarnation), body
    )
    transcript.step(to, (Received(envelope_codec.decode(envelope_codec.encode(envelope))),))


def following_entry(node: SimNode, **changed: Any) -> tuple[LogId, Entry[Any]]:
    """Where a log ends, and the no-op that its leader would append; some of that otherwise."""
    assert node.core is not None
    end, view = node.log.last, node.core.view
    honest: dict[str, Any] = {
        "kind": EntryKind.NOOP,
        "index": end.index + 1,
        "term": view.term,
        "time_ms": node.log.last_time_ms + 1,
        "payload": b"",
        "previous": end.checksum,
    }
    return end, seal(**{**honest, **changed})


def append(node: SimNode, **changed: Any) -> AppendEntries:
    assert node.core is not None
    view = node.core.view
    previous, entry = following_entry(node, **changed)
    return AppendEntries(view.term, previous, entry.sealed, view.commit_index, 1 << 20)


NOBODY: Final = configuration_codec.encode(Configuration())
#: What is wrong, and the message.
UNSOUND: Final[dict[str, Callable[[SimNode], AppendEntries]]] = {
    "garbage as a configuration": lambda node: append(
        node, kind=EntryKind.CONFIG, payload=b"garbage"
    ),
    "a configuration of nobody": lambda node: append(node, kind=EntryKind.CONFIG, payload=NOBODY),
    "a term above the leader's": lambda node: append(node, term=9),
    "a term below the one before": lambda node: append(node, term=0),
    "a time before the one before": lambda node: append(node, time_ms=0),
    "no continuation": lambda node: append(node, previous=7),
    "damage": lambda node: AppendEntries(1, following_entry(node)[0], b"\0" * 40, 0, 1 << 20),
}


@pytest.mark.parametrize("wrong", UNSOUND)
def test_entries_that_no_leader_makes_change_nothing(wrong: str) -> None:
    transcript, leader, follower = led_by_the_first()
    assert follower.core is not None
    before, log = follower.core.view, follower.log.last
    says(transcript, leader, follower, UNSOUND[wrong](follower))
    assert follower.core.view == before
    assert follower.log.last == log
    assert f"n2 reports: {EventKind.BUG}" in "\n".join(transcript.lines)
    assert any("commits" in line for line in play(transcript, "submit 1 b", "run 1"))


def test_they_would_end_a_replica_or_spoil_its_log() -> None:
    """Each message but the last two does, where nobody looks: those are refused by the log itself."""

    def unseen(core: object, message: object, entries: object) -> None:
        del core, message, entries

    harmful = [wrong for wrong in UNSOUND if wrong not in ("no continuation", "damage")]
    for wrong in harmful:
        transcript, leader, follower = led_by_the_first()
        assert follower.core is not None
        log = follower.log.last
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("mosaik.consensus.raft.follower._validate_entries", unseen)
            try:
                says(transcript, leader, follower, UNSOUND[wrong](follower))
            except (MosaikError, AssertionError):
                continue
        assert follower.log.last != log, wrong


TOO_MUCH: Final = MAX_COUNT + 1
CURSOR: Final = Cursor(TOO_MUCH, 0)


@pytest.mark.parametrize(
    "body",
    [
        RequestVote(TOO_MUCH, Cursor()),
        RequestVote(1, CURSOR),
        RequestVote(-1, Cursor()),
        AppendEntries(TOO_MUCH, LogId(), b"", 0, 0),
        AppendEntries(1, LogId(1, TOO_MUCH, 0), b"", 0, 0),
        AppendEntries(1, LogId(), b"", TOO_MUCH, 0),
        AppendEntries(1, LogId(), b"", 0, TOO_MUCH),
        AppendEntries(1, LogId(), b"", 0, 0, ((Replica(b"p", b"s", 0), CURSOR),)),
        AppendEntriesReply(TOO_MUCH, False, 0, 0),
        AppendEntriesReply(1, True, TOO_MUCH, 0),
        AppendEntriesReply(1, False, 0, 0, CURSOR),
        ClusterInfo(b"", 1, True, True, CommandStatus.COMMITTED),
    ],
    ids=repr,
)
def test_what_nobody_could_mean_is_no_message(body: AnyBody) -> None:
    """A term near 2^64 would be adopted, and could not be written or said ever after; a history without a
    name would be the one that all others dissolve into."""
    envelope = Envelope(b"", Replica(b"p" * 32, b"s" * 16, 0), Target(b"", 0), body)
    with pytest.raises(CodecError):
        envelope_codec.decode(envelope_codec.encode(envelope))


def test_the_highest_term_that_may_be_named_is_survived() -> None:
    transcript, leader, follower = led_by_the_first()
    assert follower.core is not None
    says(transcript, leader, follower, AppendEntriesReply(MAX_COUNT, False, 0, 0))
    says(transcript, leader, follower, RequestVote(MAX_COUNT, Cursor(), forced=True))
    play(transcript, "run 3", "crash 2", "start 2", "run 1")
    assert follower.core.view.term >= MAX_COUNT


@pytest.mark.parametrize("as_a", ["notice", "status"])
def test_a_history_with_committed_commands_is_not_ended_by_a_word(as_a: str) -> None:
    transcript, leader, follower = led_by_the_first()
    assert leader.core is not None
    log, cluster_id = leader.log.last, leader.core.view.cluster_id
    ended = replace(status(), abandoned=((cluster_id, b""),))
    says(
        transcript,
        follower,
        leader,
        ended if as_a == "status" else AbandonedNotice(cluster_id, b""),
    )
    assert leader.log.last == log
    assert f"n1 reports: {EventKind.BUG}" in "\n".join(transcript.lines)


@pytest.mark.parametrize(("peer", "store"), [(b"p" * 33, b"s" * 16), (b"p" * 32, b"s" * 2_000_000)])
def test_nobody_has_an_id_that_fills_a_configuration(peer: bytes, store: bytes) -> None:
    """Once appended, it could neither be sent nor be written: each leader in turn would end."""
    joiner = Replica(peer, store, 0)
    envelope = Envelope(
        b"h" * 32, joiner, Target(b"", 0), JoinRequest(Member(joiner, Role.LEARNER))
    )
    with pytest.raises(CodecError, match="length"):
        envelope_codec.decode(msgspec.msgpack.encode(envelope))

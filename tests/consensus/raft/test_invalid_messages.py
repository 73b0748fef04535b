"""Malformed messages from a member change no state and crash no replica."""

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
from tests.consensus.transcript import Transcript
from tests.simulation.core import Property
from tests.simulation.core.node import SimNode


def play(transcript: Transcript, *commands: str) -> list[str]:
    return [line for command in commands for line in transcript.execute(command)]


def two_nodes() -> tuple[Transcript, SimNode, SimNode]:
    """Return a two-node group in term 1 with its leader and follower. Both logs end with one command."""
    transcript = Transcript(ignored=frozenset({Property.NO_BUG_REPORTED}))
    play(transcript, "node 1 2 expect=2", "bond all", "run 2", "submit 1 a", "run 1")
    return transcript, transcript._one("1"), transcript._one("2")


def deliver(transcript: Transcript, sender: SimNode, to: SimNode, body: AnyBody) -> None:
    """Deliver a message through the wire codec."""
    assert sender.core is not None
    assert to.core is not None
    me = to.core.replica
    envelope = Envelope(
        sender.core.view.cluster_id, sender.core.replica, Target(me.store, me.incarnation), body
    )
    transcript.step(to, (Received(envelope_codec.decode(envelope_codec.encode(envelope))),))


def next_entry(node: SimNode, **changed: Any) -> tuple[LogId, Entry[Any]]:
    """Return the node's last log id and a valid next entry, with some fields overridden."""
    assert node.core is not None
    end, view = node.log.last, node.core.view
    valid: dict[str, Any] = {
        "kind": EntryKind.NOOP,
        "index": end.index + 1,
        "term": view.term,
        "time_ms": node.log.last_time_ms + 1,
        "payload": b"",
        "previous": end.checksum,
    }
    return end, seal(**{**valid, **changed})


def append(node: SimNode, **changed: Any) -> AppendEntries:
    assert node.core is not None
    view = node.core.view
    previous, entry = next_entry(node, **changed)
    return AppendEntries(view.term, previous, entry.sealed, view.commit_index, 1 << 20)


EMPTY_CONFIGURATION: Final = configuration_codec.encode(Configuration())
#: Invalid messages, by description.
INVALID: Final[dict[str, Callable[[SimNode], AppendEntries]]] = {
    "garbage as a configuration": lambda node: append(
        node, kind=EntryKind.CONFIG, payload=b"garbage"
    ),
    "an empty configuration": lambda node: append(
        node, kind=EntryKind.CONFIG, payload=EMPTY_CONFIGURATION
    ),
    "a term above the leader's": lambda node: append(node, term=9),
    "a term below the previous entry's": lambda node: append(node, term=0),
    "a time before the previous entry's": lambda node: append(node, time_ms=0),
    "a broken checksum chain": lambda node: append(node, previous=7),
    "corrupt bytes": lambda node: AppendEntries(1, next_entry(node)[0], b"\0" * 40, 0, 1 << 20),
}


@pytest.mark.parametrize("defect", INVALID)
def test_follower_ignores_and_reports_invalid_entries(defect: str) -> None:
    transcript, leader, follower = two_nodes()
    assert follower.core is not None
    before, log = follower.core.view, follower.log.last
    deliver(transcript, leader, follower, INVALID[defect](follower))
    assert follower.core.view == before
    assert follower.log.last == log
    assert f"n2 reports: {EventKind.BUG}" in "\n".join(transcript.lines)
    assert any("commits" in line for line in play(transcript, "submit 1 b", "run 1"))


def test_invalid_entries_do_harm_without_validation() -> None:
    """The two messages that are excluded here are also rejected by the log itself."""

    def skip_validation(core: object, message: object, entries: object) -> None:
        del core, message, entries

    harmful = [
        defect for defect in INVALID if defect not in ("a broken checksum chain", "corrupt bytes")
    ]
    for defect in harmful:
        transcript, leader, follower = two_nodes()
        assert follower.core is not None
        log = follower.log.last
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("mosaik.consensus.raft.follower._validate_entries", skip_validation)
            try:
                deliver(transcript, leader, follower, INVALID[defect](follower))
            except MosaikError, AssertionError:
                continue
        assert follower.log.last != log, defect


TOO_LARGE: Final = MAX_COUNT + 1
CURSOR: Final = Cursor(TOO_LARGE, 0)


@pytest.mark.parametrize(
    "body",
    [
        RequestVote(TOO_LARGE, Cursor()),
        RequestVote(1, CURSOR),
        RequestVote(-1, Cursor()),
        AppendEntries(TOO_LARGE, LogId(), b"", 0, 0),
        AppendEntries(1, LogId(1, TOO_LARGE, 0), b"", 0, 0),
        AppendEntries(1, LogId(), b"", TOO_LARGE, 0),
        AppendEntries(1, LogId(), b"", 0, TOO_LARGE),
        AppendEntries(1, LogId(), b"", 0, 0, ((Replica(b"p", b"s", 0), CURSOR),)),
        AppendEntriesReply(TOO_LARGE, False, 0, 0),
        AppendEntriesReply(1, True, TOO_LARGE, 0),
        AppendEntriesReply(1, False, 0, 0, CURSOR),
        ClusterInfo(b"", 1, True, True, CommandStatus.COMMITTED),
    ],
    ids=repr,
)
def test_codec_rejects_out_of_range_fields(body: AnyBody) -> None:
    """A term near 2^64 would be adopted and could never be encoded again after an increment.

    An empty cluster id would win every merge.
    """
    envelope = Envelope(b"", Replica(b"p" * 32, b"s" * 16, 0), Target(b"", 0), body)
    with pytest.raises(CodecError):
        envelope_codec.decode(envelope_codec.encode(envelope))


def test_replica_survives_maximum_term() -> None:
    transcript, leader, follower = two_nodes()
    assert follower.core is not None
    deliver(transcript, leader, follower, AppendEntriesReply(MAX_COUNT, False, 0, 0))
    deliver(transcript, leader, follower, RequestVote(MAX_COUNT, Cursor(), forced=True))
    play(transcript, "run 3", "crash 2", "start 2", "run 1")
    assert follower.core.view.term >= MAX_COUNT


@pytest.mark.parametrize("carrier", ["notice", "status"])
def test_cluster_with_commands_ignores_claim_that_it_was_abandoned(carrier: str) -> None:
    transcript, leader, follower = two_nodes()
    assert leader.core is not None
    log, cluster_id = leader.log.last, leader.core.view.cluster_id
    ended = replace(status(), abandoned=((cluster_id, b""),))
    deliver(
        transcript,
        follower,
        leader,
        ended if carrier == "status" else AbandonedNotice(cluster_id, b""),
    )
    assert leader.log.last == log
    assert f"n1 reports: {EventKind.BUG}" in "\n".join(transcript.lines)


@pytest.mark.parametrize(("peer", "store"), [(b"p" * 33, b"s" * 16), (b"p" * 32, b"s" * 2_000_000)])
def test_codec_rejects_oversized_replica_id(peer: bytes, store: bytes) -> None:
    """The resulting configuration entry could be neither sent nor written, and would crash each leader."""
    joiner = Replica(peer, store, 0)
    envelope = Envelope(
        b"h" * 32, joiner, Target(b"", 0), JoinRequest(Member(joiner, Role.LEARNER))
    )
    with pytest.raises(CodecError, match="length"):
        envelope_codec.decode(msgspec.msgpack.encode(envelope))


def test_follower_keeps_its_tail_if_the_replacement_has_a_broken_chain() -> None:
    transcript, leader, follower = two_nodes()
    broken = append(follower, previous=7)
    play(transcript, "submit 1 b", "deliver 1>2 persist=2")
    log = follower.log.last
    deliver(transcript, leader, follower, broken)
    assert follower.log.last == log
    assert f"n2 reports: {EventKind.BUG}" in "\n".join(transcript.lines)

"""Samples of the bytes that no codec describes: frames, headers, proofs, signatures and ids.

Each is computed from fixed inputs. A peer checks a proof or an id by computing it too, so two
versions that compute the same bytes accept each other's.
"""

import asyncio
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final
from unittest.mock import Mock, patch

from mosaik import ConsensusConfig, GroupKey
from mosaik.discovery.wire import SignedDeparture
from mosaik.errors import Offline, Rejected
from mosaik.machines import Counter, KeyValue, Map
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey
from mosaik.primitives.run import join_runs, seal_runs
from mosaik.primitives.session_header import SessionHeader, SessionOp, with_effects, wrap
from mosaik.protocol.clients import wire as clients
from mosaik.protocol.clients.lanes import Lanes
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.protocol.identity.config import GroupConfig
from mosaik.replica.bonds.handshake import Handshake
from mosaik.state_machine.protocol.events import Item
from mosaik.storage import Change
from mosaik.storage.adapter.packing import PackedLogs
from mosaik.storage.adapter.state_record import State
from mosaik.storage.backup.bucket.names import BackupObject, Chain
from mosaik.storage.framework.format.metadata import STORE_KEY
from mosaik.streams.key import StreamKey
from mosaik.tickets import Ticket
from mosaik.transport.badges import Badges
from mosaik.transport.frames import Hello, close_frame, compute_binding
from mosaik.transport.multiplex import FRAGMENT, Multiplexer
from tests.golden.messages import library_modules
from tests.golden.nodes import Shop

__all__ = ["list_frames"]

_Samples = Iterator[tuple[str, bytes]]

_KEY: Final = GroupKey.from_secret(bytes(range(32)))
_NETWORK: Final = Digest("golden")
_SECRET: Final = SecretKey.from_bytes(b"\1" * 32)
_ME, _OTHER = _SECRET.peer, SecretKey.from_bytes(b"\2" * 32).peer
#: The names of protocols, and the strings that separate the uses of a hash or a key.
_LABEL: Final = re.compile(r'b"mosaik[^"]*"|"mosaik/\w+/\d+"')


def _link() -> Any:
    """Return the dialling end of a link, which records what is sent."""
    return Mock(initiator=True, remote=_OTHER, binding=Digest("binding"), backlog=0, closed=False)


def _sent(link: Any) -> list[bytes]:
    """Return the start of each frame that was sent."""
    return [bytes(call.args[0][:32]) for call in link.send.call_args_list]


def _transport() -> _Samples:
    request, response = (Hello(_NETWORK, nonce * 32, "test/1") for nonce in (b"a", b"b"))
    yield "hello", request.frame()
    yield "close", close_frame(7, "enough")
    yield "channel binding", compute_binding(_ME, _OTHER, request, response)
    badges = Badges(_ME)
    badges.add(_KEY.lineage)
    yield "badge", badges.for_entry()
    with patch("os.urandom", bytes):
        name = badges.server_name(_OTHER)
    yield "server name", name.encode()

    link = _link()
    multiplexer = Multiplexer(link, Mock())
    multiplexer.send_control(b"control")
    stream = multiplexer.open()
    stream.send(b"whole")
    stream.send(b"f" * (FRAGMENT + 1))
    stream.close(7, "enough")
    yield from (("multiplexer", frame) for frame in _sent(link))
    yield "substream binding", stream.binding


def _discovery() -> _Samples:
    entry = PeerEntry(
        network=_NETWORK,
        version=PeerVersion(1, 2),
        peer=_ME,
        addresses=("10.0.0.1:4433",),
        tags=frozenset({Digest("tag")}),
        groups=frozenset({Digest("group")}),
        tickets=(Ticket(Digest("class"), b"data"),),
    )
    yield "signed entry", entry.sign(_SECRET).raw
    yield "signed departure", SignedDeparture.sign(_SECRET, _NETWORK, PeerVersion(1, 2), 3).raw


def _bonds() -> _Samples:
    yield "key fingerprint", _KEY.fingerprint
    yield "key lineage", _KEY.lineage
    yield "derived key", _KEY.derive("name").fingerprint
    yield "key from a passphrase", GroupKey.from_passphrase("a golden phrase", salt="s").fingerprint
    for machine in (Counter(), KeyValue(), Map(str, int), Shop()):
        config = GroupConfig(_KEY, ConsensusConfig(), machine.signature(), [])
        yield f"group id with {type(machine).__name__}", config.group_id
    config = GroupConfig(_KEY, ConsensusConfig(), Digest("machine"), [])
    for purpose, other in (("bond", None), ("comparison", Digest("other"))):
        handshake = Handshake(config, _ME, _NETWORK, other)
        for is_first in (True, False):
            yield f"{purpose} proof", handshake.proof(_link(), by_initiator=is_first)


def _clients() -> _Samples:
    link = _link()
    for is_client in (True, False):
        yield "client proof", clients.prove(_KEY, link, _ME, _NETWORK, by_client=is_client)
    yield "key hint", clients.key_hint(_KEY.fingerprint, link)
    credential = _KEY.issue("ann", role="write", prefixes=["ann/"])
    transcript = clients.transcript(link, _ME, _NETWORK)
    yield "credential proof", credential.proof(transcript)
    yield "member's signature", _KEY.member_key().sign(transcript)

    lanes = Lanes(link, Mock())
    lanes.send_urgent(b"urgent")
    lanes.send(b"ordinary")
    lanes.send(b"f" * 5000)
    yield from (("lanes", frame) for frame in _sent(link))

    outcomes = OutcomeCodec(KeyValue())
    for result in (None, 7, Item("k", b"v", 2, 3, 4, 5), Rejected("no"), {"a": (1, [2.5], {b"x"})}):
        yield "result", outcomes.encode_result(result)
    yield "error", outcomes.encode_error(Offline("no quorum"))


def _streams() -> _Samples:
    for kind, key in (("private", _KEY), ("public", None)):
        derived = StreamKey(key, _NETWORK)
        yield f"{kind} stream's announcement", derived.announcement("ticks", _ME)
        for is_producer in (True, False):
            proof = derived.proof("ticks", Digest("binding"), by_producer=is_producer)
            yield f"{kind} stream's proof", proof


def _entries() -> _Samples:
    for kind in EntryKind:
        yield f"entry {kind.name}", seal(kind, 2, 3, 4, b"payload", 5).sealed
    yield "run", join_runs(seal_runs(EntryKind.COMMAND, 2, 3, 4, [b"a", b"bc"], 5))
    for op in SessionOp:
        yield f"session {op.name}", wrap(SessionHeader(op, 2, 3, 4, 5), b"payload")
    keyed = SessionHeader(SessionOp.COMMAND, 2, 3, 4, 5, key=b"k" * 32, caller="ann")
    yield "session with a key and a caller", wrap(keyed, b"payload")
    yield "effects", with_effects(b"effects", wrap(keyed, b"payload"))


def _packed_store() -> _Samples:
    """The records of the store and of its first log are in the state record. The next is an entry."""
    changes = [
        Change(log=STORE_KEY, meta=b"store"),
        Change(log=b"a" * 32, segments=[(7, b"segment")], meta=b"first"),
        Change(log=b"b" * 32, segments=[((1 << 50) + 9, bytes(1 << 20))], meta=b"second"),
    ]
    batch, _, _ = PackedLogs.load(Mock(), "", None).plan(changes, State("name", 2, 3))
    values = dict(batch.entries)
    yield "packed store's state record", batch.state
    yield "packed store's indexes", b"".join(index.to_bytes(8) for index in values)
    yield "packed store's log record", values[max(values)]


def _backup_names() -> Iterator[str]:
    for key, is_base in (("", True), ("c" * 16, False)):
        stored = BackupObject(Chain("a" * 16, "f" * 16, "b" * 16, key), 1, 2, 3, 4, 5, 6, is_base)
        yield f"backup object: {stored.name}"


def list_frames() -> list[str]:
    """Return the labels in the library's source, and the samples."""

    async def in_loop() -> list[str]:
        parts = [_transport(), _discovery(), _bonds(), _clients(), _streams(), _entries()]
        parts.append(_packed_store())
        return [f"{name}: {data.hex()}" for part in parts for name, data in part]

    source = "".join(Path(str(module.__file__)).read_text() for module in library_modules())
    return [*sorted(set(_LABEL.findall(source))), *asyncio.run(in_loop()), *_backup_names()]

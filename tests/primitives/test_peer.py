"""Signed peer entries cannot be forged or modified in transit."""

import pickle

import msgspec
import pytest

from mosaik.errors import CodecError, ConfigError, FrameTooLarge
from mosaik.primitives import peer as module
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import (
    PeerEntry,
    PeerVersion,
    SecretKey,
    SignedPeerEntry,
    verify,
)
from mosaik.primitives.ticket import Ticket

NETWORK = Digest("net")
SECRET = SecretKey.from_bytes(bytes(range(32)))


def entry(**changes: object) -> PeerEntry:
    fields: dict[str, object] = {
        "network": NETWORK,
        "version": PeerVersion(1000, 1000),
        "peer": SECRET.peer,
        "addresses": ("127.0.0.1:4433",),
        "tags": frozenset({Digest("a"), Digest("b")}),
        "groups": frozenset({Digest("g")}),
        "tickets": (Ticket(Digest("class"), b"data"),),
    }
    return PeerEntry(**(fields | changes))  # type: ignore[arg-type]  # fields by name, for brevity


def test_signed_entry_survives_encoding() -> None:
    signed = entry().sign(SECRET)
    again = SignedPeerEntry.decode(signed.raw)
    assert again.entry == entry()
    assert again == signed
    assert hash(again) == hash(signed)


def test_signed_bytes_do_not_depend_on_set_order() -> None:
    many = [Digest(str(n)) for n in range(50)]
    one = entry(groups=frozenset(many)).sign(SECRET)
    two = entry(groups=frozenset(reversed(many))).sign(SECRET)
    assert one.raw == two.raw


def test_signed_entry_with_any_flipped_byte_is_refused() -> None:
    raw = entry().sign(SECRET).raw
    for position in range(len(raw)):
        corrupt = bytearray(raw)
        corrupt[position] ^= 1
        with pytest.raises(CodecError):
            SignedPeerEntry.decode(bytes(corrupt))


def test_entry_signed_by_another_peer_is_refused() -> None:
    claimed = entry()
    encoded = claimed._encode()
    forged = SecretKey.generate().sign(module._ENTRY_CONTEXT + encoded)
    raw = module._wire_signed.encode(module._WireSigned(encoded, forged))
    with pytest.raises(CodecError, match="was not signed by that peer"):
        SignedPeerEntry.decode(raw)
    assert SignedPeerEntry.peek(raw) == claimed, "peek says what it claims to be, unchecked"


def test_sign_refuses_the_key_of_another_peer() -> None:
    with pytest.raises(ConfigError, match="signs only for itself"):
        entry().sign(SecretKey.generate())


@pytest.mark.parametrize(
    "changes",
    [
        {"addresses": ("x" * 256,)},
        {"addresses": ("a:1",) * 17},
        {"groups": frozenset(Digest(str(n)) for n in range(1025))},
        {"tickets": tuple(Ticket(Digest(str(n)), b"data") for n in range(33))},
        {"tickets": tuple(Ticket(Digest("c"), bytes([n])) for n in range(9))},
        {"tickets": (Ticket(Digest("c"), b"same"), Ticket(Digest("c"), b"same"))},
        {"version": PeerVersion(-1, 0)},
    ],
)
def test_sign_refuses_an_entry_that_receivers_would_refuse(changes: dict[str, object]) -> None:
    with pytest.raises(CodecError):
        entry(**changes).sign(SECRET)


def test_entry_above_the_size_limit_is_refused() -> None:
    tickets = tuple(Ticket(Digest(str(n)), bytes(16 * 1024)) for n in range(5))
    with pytest.raises(FrameTooLarge):
        entry(tickets=tickets).sign(SECRET)
    with pytest.raises(FrameTooLarge):
        SignedPeerEntry.decode(bytes(module.MAX_ENTRY_SIZE + 200))


def test_versions_are_ordered_by_start_then_update() -> None:
    first = entry()
    assert not first.is_newer_than(first)
    assert first.revised(0).is_newer_than(first)
    assert entry(version=PeerVersion(1001, 1)).is_newer_than(first.revised(5000))


def test_version_increases_when_the_clock_does_not() -> None:
    now = entry()
    for clock in (5000, 5000, 10, 5001):
        later = now.revised(clock, tags=frozenset())
        assert later.version > now.version
        assert later.version.start_ms == now.version.start_ms
        now = later


def test_secret_key_is_hidden_from_repr_and_pickle() -> None:
    text = repr(SECRET) + str(SECRET)
    assert SECRET.reveal().hex()[:8] not in text
    with pytest.raises(TypeError, match="cannot be pickled"):
        pickle.dumps(SECRET)
    with pytest.raises(ConfigError, match="32 bytes"):
        SecretKey.from_bytes(b"short")


def test_verify_returns_false_for_malformed_input() -> None:
    signature = SECRET.sign(b"m")
    assert verify(SECRET.peer, b"m", signature)
    assert not verify(SECRET.peer, b"n", signature)
    assert not verify(SECRET.peer, b"m", b"short")


def wired(*tickets: object) -> bytes:
    """Return a signed entry that encodes the tickets exactly as given."""
    encoded = entry(tickets=())._encode()
    plain = msgspec.msgpack.decode(encoded)
    assert plain[-3:] == [[], b"", []]
    encoded = msgspec.msgpack.encode([*plain[:-3], list(tickets), b"", []])
    signature = SECRET.sign(module._ENTRY_CONTEXT + encoded)
    return module._wire_signed.encode(module._WireSigned(encoded, signature))


def test_tickets_are_encoded_sorted_and_without_ids() -> None:
    kind, other = b"a" * 32, b"b" * 32
    carried = SignedPeerEntry.decode(wired([other, b"1"], [kind, b"2"], [kind, b"1"])).entry
    a, b = Digest.from_bytes(kind), Digest.from_bytes(other)
    assert carried.tickets == (Ticket(a, b"1"), Ticket(a, b"2"), Ticket(b, b"1"))
    assert carried.tickets_of(a) == carried.tickets[:2]
    assert carried.tickets_of(kind) == carried.tickets[:2]
    assert carried.tickets_of(Digest("c")) == ()
    backwards = entry(tickets=carried.tickets[::-1])
    assert backwards.sign(SECRET).raw == entry(tickets=carried.tickets).sign(SECRET).raw


@pytest.mark.parametrize(
    "tickets",
    [
        [[b"a" * 32, b"same"], [b"b" * 32, b"else"], [b"a" * 32, b"same"]],
        [[b"a" * 31, b"data"]],
        [[b"a" * 32, bytes(16 * 1024 + 1)]],
        [[b"i" * 32, b"a" * 32, b"data"]],
        [[b"a" * 32]],
        [[b"a" * 32, "text"]],
        [[bytes([n]) * 32, b"data"] for n in range(33)],
        [[b"b" * 32, b"data"], *([b"a" * 32, bytes([n])] for n in range(9))],
    ],
    ids=["twice", "class", "size", "with an id", "no data", "text", "number", "number of a class"],
)
def test_entry_with_a_malformed_ticket_is_refused(tickets: list[object]) -> None:
    assert SignedPeerEntry.decode(wired([b"a" * 32, b"data"])).entry.tickets
    with pytest.raises(CodecError):
        SignedPeerEntry.decode(wired(*tickets))

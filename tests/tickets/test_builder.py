"""`JwtTicketBuilder`: the claims that it writes, and the tickets that it refuses to build."""

import json
import time
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.errors import ConfigError, InvalidTicket
from mosaik.primitives.ids import Digest
from mosaik.tickets import (
    EdDsaSigningKey,
    Es256SigningKey,
    Expiration,
    Jwt,
    JwtTicketBuilder,
    Ticket,
)
from mosaik.tickets.validator import ticket_expiration
from tests.tickets.attacks import lax_base64
from tests.tickets.forge import ES, HS, KEYS, NOW, OTHER, PEER, entry

SECONDS = int(NOW)
PLAIN = JwtTicketBuilder(HS)


def parts(ticket: Ticket) -> tuple[dict[str, Any], dict[str, Any]]:
    header, payload, _ = ticket.data.split(b".")
    return json.loads(lax_base64(header)), json.loads(lax_base64(payload))


def claims_of(builder: JwtTicketBuilder, now: float = NOW) -> dict[str, Any]:
    return parts(builder.build(PEER, now))[1]


@pytest.mark.parametrize("key", KEYS, ids=[key.algorithm for key in KEYS])
def test_built_ticket_is_accepted_only_for_its_peer(key: Any) -> None:
    ticket = JwtTicketBuilder(key).expires_in(60).build(PEER, NOW)
    assert ticket.class_ == Jwt.class_
    assert parts(ticket) == (
        {"alg": key.algorithm, "typ": "JWT"},
        {"sub": PEER.hex(), "iat": SECONDS, "exp": SECONDS + 60},
    )
    validator = Jwt.with_key(key.verifying_key())
    assert ticket_expiration(validator, entry(ticket), NOW) == Expiration.at(NOW + 60)
    other = JwtTicketBuilder(key).expires_in(60).build(OTHER, NOW)
    with pytest.raises(InvalidTicket, match="token's sub is"):
        ticket_expiration(validator, entry(other), NOW)


def test_builder_can_satisfy_every_validator_rule() -> None:
    key = Es256SigningKey.random(kid="2031-a")
    builder = (
        JwtTicketBuilder(key)
        .issuer("me")
        .audience("you")
        .subject("service")
        .claim("jti", "7")
        .token_type("ticket+jwt")
        .not_before(NOW - 5.5)
        .issued_at(datetime.fromtimestamp(NOW - 2, UTC))
        .expires_at(Expiration.at(NOW + 10.9))
        .claim("role", {"b": 1, "a": [None, "é"]})
    )
    header, claims = parts(builder.build(PEER, NOW))
    assert header == {"alg": "ES256", "typ": "ticket+jwt", "kid": "2031-a"}
    assert claims == {
        "iss": "me",
        "aud": "you",
        "sub": "service",
        "jti": "7",
        "role": {"a": [None, "é"], "b": 1},
        "nbf": SECONDS - 6,
        "iat": SECONDS - 2,
        "exp": SECONDS + 10,
    }
    validator = (
        Jwt.key_set("issuers", key.verifying_key())
        .allow_issuer("me")
        .allow_audience("you")
        .allow_type("ticket+jwt")
        .require_subject("service")
        .require_claim("role", {"a": [None, "é"], "b": 1})
        .max_lifetime(60)
        .max_age(60)
    )
    ticket = builder.build(PEER, NOW)
    assert ticket_expiration(validator, entry(ticket), NOW) == Expiration.at(SECONDS + 10)


def test_claim_dispatches_registered_names_to_their_setters() -> None:
    builder = (
        PLAIN.claim("iss", "me")
        .claim("sub", "s")
        .claim("aud", "you")
        .claim("jti", "7")
        .claim("exp", SECONDS + 5)
        .claim("nbf", SECONDS + 1)
        .claim("iat", SECONDS - 1)
    )
    assert claims_of(builder) == claims_of(
        PLAIN.issuer("me")
        .subject("s")
        .audience("you")
        .claim("jti", "7")
        .expires_at(NOW + 5)
        .not_before(NOW + 1)
        .issued_at(NOW - 1)
    )
    for name in ("iss", "sub", "aud", "jti"):
        for wrong in (5, None, ["a"], b"a", "\ud800"):
            with pytest.raises(ConfigError, match=name):
                PLAIN.claim(name, wrong)
    for name in ("exp", "nbf", "iat"):
        for odd in ("5", None, True, 5.0, -1, 2**53 + 1, 10**400):
            with pytest.raises(ConfigError, match=name):
                PLAIN.claim(name, odd)
    for value in (float("nan"), {1: 2}, object(), "\ud800"):
        with pytest.raises(ConfigError, match="the claim 'x'"):
            PLAIN.claim("x", value)


def test_expires_in_is_relative_to_each_build() -> None:
    builder = PLAIN.expires_in(timedelta(minutes=1))
    assert claims_of(builder, NOW)["exp"] == SECONDS + 60
    assert claims_of(builder, NOW + 1000)["exp"] == SECONDS + 1060
    assert claims_of(builder, NOW + 1000)["iat"] == SECONDS + 1000
    assert claims_of(builder.issued_at(NOW), NOW + 1000)["iat"] == SECONDS
    built = parts(builder.build(PEER))[1]
    assert abs(built["iat"] - time.time()) < 60


def test_last_expiry_setting_wins() -> None:
    assert claims_of(PLAIN.expires_in(60).expires_at(NOW + 5))["exp"] == SECONDS + 5
    assert claims_of(PLAIN.expires_at(NOW + 5).expires_in(60))["exp"] == SECONDS + 60
    assert "exp" not in claims_of(PLAIN)
    assert "exp" not in claims_of(PLAIN.expires_in(60).expires_at(Expiration.never()))
    with pytest.raises(InvalidTicket, match="no exp"):
        ticket_expiration(Jwt.with_key(HS), entry(PLAIN.build(PEER, NOW)), NOW)


def test_builder_is_immutable() -> None:
    before = claims_of(PLAIN)
    PLAIN.issuer("x").claim("a", 1).expires_in(5).token_type("y")
    assert claims_of(PLAIN) == before


def test_build_refuses_ticket_that_can_never_be_valid() -> None:
    for late in (NOW, NOW - 1, NOW + 0.5):
        with pytest.raises(ConfigError, match="is in the past"):
            PLAIN.expires_at(late).build(PEER, NOW)
    with pytest.raises(ConfigError, match="expire before it becomes valid"):
        PLAIN.expires_in(60).not_before(NOW + 60).build(PEER, NOW)
    with pytest.raises(ConfigError, match="at most 8192"):
        PLAIN.claim("a", "x" * 6100).build(PEER, NOW)
    with pytest.raises(ConfigError, match="at most 8192"):
        PLAIN.claim("a", "x" * 10**6).build(PEER, NOW)
    with pytest.raises(ConfigError, match="header is longer"):
        PLAIN.token_type("x" * 1000).build(PEER, NOW)
    with pytest.raises(ConfigError, match="2\\^53"):
        PLAIN.expires_in(10**10).build(PEER, 2**53)
    deep: Any = 1
    for _ in range(32):
        deep = [deep]
    with pytest.raises(ConfigError, match="nested"):
        PLAIN.claim("a", deep).build(PEER, NOW)
    assert claims_of(PLAIN.claim("a", deep[0]))["a"] == deep[0]


@pytest.mark.parametrize("wrong", [0, 0.5, -1, "1", None, True, float("inf"), 10**11])
def test_expires_in_rejects_invalid_duration(wrong: Any) -> None:
    with pytest.raises(ConfigError, match="expires_in"):
        PLAIN.expires_in(wrong)


@pytest.mark.parametrize("wrong", [datetime(2031, 1, 1), "2031", None, True, -1, float("nan")])  # noqa: DTZ001  # without a time zone, which is wrong
def test_time_setters_reject_invalid_time(wrong: Any) -> None:
    for use in (PLAIN.expires_at, PLAIN.not_before, PLAIN.issued_at):
        with pytest.raises(ConfigError):
            use(wrong)
    if wrong is not None:
        with pytest.raises(ConfigError):
            PLAIN.build(PEER, wrong)


@pytest.mark.parametrize("wrong", [ES.verifying_key(), HS.reveal(), "key", None])
def test_builder_requires_signing_key(wrong: Any) -> None:
    with pytest.raises(ConfigError, match="takes a signing key"):
        JwtTicketBuilder(wrong)


@pytest.mark.parametrize("wrong", [b"peer", "ff" * 32, None, 5])
def test_build_requires_peer_id(wrong: Any) -> None:
    with pytest.raises(ConfigError, match="peer's id"):
        PLAIN.build(wrong)


CHARACTERS = st.text(st.characters(codec="utf-8"), max_size=20)


@pytest.mark.slow
@settings(deadline=None)
@given(
    st.dictionaries(
        CHARACTERS.filter(
            lambda name: name not in {"iss", "sub", "aud", "exp", "nbf", "iat", "jti"}
        ),
        st.none()
        | st.booleans()
        | st.integers(-(2**70), 2**70)
        | CHARACTERS
        | st.lists(CHARACTERS),
        max_size=4,
    ),
    st.integers(0, 255),
    st.floats(1, 10**6),
)
def test_built_private_claims_satisfy_matching_validator(
    claims: dict[str, Any], peer: int, lifetime: float
) -> None:
    key = EdDsaSigningKey(bytes([1]) * 32)
    builder, validator = (
        JwtTicketBuilder(key).expires_in(lifetime),
        Jwt.with_key(key.verifying_key()),
    )
    for name, value in claims.items():
        builder, validator = builder.claim(name, value), validator.require_claim(name, value)
    ticket = builder.build(PEER, NOW)
    assert ticket_expiration(validator, entry(ticket), NOW).seconds == int(NOW + lifetime)
    other_ticket = builder.build(type(PEER).from_bytes(bytes([peer]) * 32), NOW)
    with pytest.raises(InvalidTicket):
        ticket_expiration(validator, entry(other_ticket), NOW)
    assert Digest.hash(ticket.class_, ticket.data) == ticket.id

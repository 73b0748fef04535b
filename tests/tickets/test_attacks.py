"""Each attack is rejected for the expected reason."""

import json
import math
import tracemalloc
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.errors import InvalidTicket
from mosaik.tickets import Expiration, Jwt, Ticket
from mosaik.tickets.policy import ClaimsPolicy
from mosaik.tickets.validator import ticket_expiration
from tests.planting import skips
from tests.tickets.attacks import ASYMMETRIC, ATTACKS, GOOD, LONG, SECONDS, text
from tests.tickets.forge import ED, ES, HS, NOW, PEER, accepted, claims, entry, forged


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", ATTACKS)
def test_validator_rejects_attack(name: str) -> None:
    attack = ATTACKS[name]
    with pytest.raises(InvalidTicket, match=attack.reason) as error:
        attack.validator.validate(attack.token, entry(), NOW)
    assert len(error.value.reason) < 300
    assert error.value.reason.isprintable()
    peer_entry = entry(Ticket(Jwt.class_, attack.token[: 16 * 1024]))
    with pytest.raises(InvalidTicket):
        ticket_expiration(attack.validator, peer_entry, NOW)


@pytest.mark.parametrize(
    ("changes", "validator", "rule"),
    [
        ({"exp": SECONDS - 1}, Jwt.with_key(HS), "check_expiry"),
        ({"exp": SECONDS}, Jwt.with_key(HS), "check_expiry"),
        ({"iat": SECONDS - 60}, Jwt.with_key(HS).max_age(60), "check_age"),
    ],
    ids=["a second ago", "this second", "too old"],
)
def test_expired_token_is_rejected_by_two_checks(
    changes: dict[str, Any], validator: Jwt, rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The policy rejects it. Without that check, `ticket_expiration` rejects the expired result."""
    signed_token = forged(HS, claims(**changes))
    peer_entry = entry(Ticket(Jwt.class_, signed_token))
    with pytest.raises(InvalidTicket):
        validator.validate(signed_token, entry(), NOW)
    with pytest.raises(InvalidTicket):
        ticket_expiration(validator, peer_entry, NOW)
    skips(getattr(ClaimsPolicy, rule)).plant(monkeypatch)
    assert validator.validate(signed_token, entry(), NOW).is_expired(NOW)
    with pytest.raises(InvalidTicket, match="the ticket expired at"):
        ticket_expiration(validator, peer_entry, NOW)


def test_max_age_shortens_returned_expiration() -> None:
    validator = Jwt.with_key(HS).max_age(10)
    signed_token = forged(HS, claims(iat=SECONDS))
    assert validator.validate(signed_token, entry(), NOW) == Expiration.at(NOW + 10)


# -- malformed input -------------------------------------------------------------------------------

GARBAGE: dict[str, bytes] = {
    "nothing": b"",
    "dots": b"..",
    "one dot": b".",
    "many dots": b"." * 8000,
    "four parts": GOOD + b".AAAA",
    "two parts": GOOD.rpartition(b".")[0],
    "a JWE": GOOD + b".AAAA.AAAA",
    "not ASCII": "é".encode() + GOOD,
    "not UTF-8": b"\xff" + GOOD,
    "null bytes": bytes(100),
    "a trailing null byte": GOOD + b"\0",
    "a trailing newline": GOOD + b"\n",
    "a leading space": b" " + GOOD,
    "the JSON form": json.dumps({"payload": "e30", "protected": "e30", "signature": "AA"}).encode(),
    "a header that is a list": forged(HS, header="[]"),
    "a null header": forged(HS, header="null"),
    "a header that is not JSON": forged(HS, header="alg"),
    "a header of noise": forged(HS, header=b"\xff\xfe"),
    "an empty header": forged(HS, header="{}"),
    "an algorithm that is a number": forged(HS, header='{"alg":5}'),
    "an algorithm that is a list": forged(HS, header='{"alg":["HS256"]}'),
    "an algorithm that is null": forged(HS, header='{"alg":null}'),
    "a lower-case algorithm": forged(HS, header='{"alg":"hs256"}'),
    "a type that is a number": forged(HS, typ=5),
    "a kid that is a number": forged(HS, kid=5),
    "a kid that is null": forged(HS, kid=None),
    "a long kid": forged(HS, kid="k" * 200),
    "a deep header": forged(HS, header='{"alg":"HS256","x":' + "[" * 300 + "]" * 300 + "}"),
    "a header of a huge number": forged(HS, header='{"alg":"HS256","x":' + "9" * 500 + "}"),
    "a payload that is a list": forged(HS, "[]"),
    "a payload that is text": forged(HS, '"text"'),
    "an empty payload": forged(HS, ""),
    "a payload of noise": forged(HS, b"\xff\xfe"),
    "two payloads": forged(HS, text() + text()),
    "a payload in UTF-16": forged(HS, text().encode("utf-16")),
    "a payload with a byte order mark": forged(HS, b"\xef\xbb\xbf" + text().encode()),
    "exp of a huge number": forged(HS, text().replace(str(SECONDS + 60), "1" + "0" * 400)),
    "exp of an even larger number": forged(HS, text().replace(str(SECONDS + 60), "9" * 5000)),
    "exp of a large exponent": forged(HS, text().replace(str(SECONDS + 60), "1e400")),
    "exp below 0": forged(HS, claims(exp=-1)),
    "exp of NaN": forged(HS, text().replace(str(SECONDS + 60), "NaN")),
    "exp of Infinity": forged(HS, text().replace(str(SECONDS + 60), "Infinity")),
    "exp of true": forged(HS, claims(exp=True)),
    "exp of null": forged(HS, text().replace(str(SECONDS + 60), "null")),
    "exp of a list": forged(HS, claims(exp=[SECONDS + 60])),
    "sub of null": forged(HS, text().replace(f'"{PEER.hex()}"', "null")),
    "sub of a list": forged(HS, claims(sub=[PEER.hex()])),
    "sub of an object": forged(HS, claims(sub={"a": PEER.hex()})),
    "iss with an unpaired surrogate": forged(HS, text().replace('"issuer"', '"\\ud800"')),
    "a deep payload": forged(HS, '{"a":' + "[" * 2500 + "]" * 2500 + "}"),
    "a payload of open brackets": forged(HS, "[" * 5000),
    "a payload of open objects": forged(HS, '{"a":' * 1000),
    "a payload of quotes": forged(HS, '"' * 5000),
    "a payload of escaped quotes": forged(HS, '\\"' * 2500),
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", GARBAGE)
def test_malformed_token_raises_only_invalid_ticket(name: str) -> None:
    for validator in (Jwt.with_key(HS), ASYMMETRIC, Jwt.with_key(HS).allow_non_expiring()):
        with pytest.raises(InvalidTicket):
            validator.validate(GARBAGE[name], entry(), NOW)


@pytest.mark.slow_variants
@pytest.mark.parametrize("key", [HS, ES, ED], ids=["HS256", "ES256", "EdDSA"])
def test_changing_any_character_invalidates_token(key: Any) -> None:
    validator = Jwt.with_key(key.verifying_key()).allow_non_expiring()
    good = forged(key)
    assert accepted(validator, good)
    step = 1 if key is HS else 7
    for place in range(0, len(good), step):
        for other in (b"A", b"B", b"_", b".", b"=", b"\x80", b""):
            changed = good[:place] + other + good[place + 1 :]
            if changed != good:
                with pytest.raises(InvalidTicket):
                    validator.validate(changed, entry(), NOW)


@pytest.mark.slow
@settings(deadline=None)
@given(st.binary(max_size=300) | st.text(".AZaz09-_=", max_size=300).map(str.encode))
def test_random_bytes_are_rejected(data: bytes) -> None:
    with pytest.raises(InvalidTicket):
        ASYMMETRIC.add_key(HS).validate(data, entry(), NOW)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3)
    ),
    max_leaves=5,
)


@pytest.mark.slow
@settings(deadline=None)
@given(
    st.dictionaries(st.sampled_from(["exp", "nbf", "iat", "iss", "sub", "aud", "jti", "x"]), JSON)
)
def test_signed_random_claims_are_accepted_only_if_valid(members: dict[str, Any]) -> None:
    """Covers an issuer that signs arbitrary claims."""
    signed_token = forged(HS, json.dumps({**claims(), **members}))
    try:
        Jwt.with_key(HS).validate(signed_token, entry(), NOW)
    except InvalidTicket:
        assert not (has_valid_claims(members) and is_strict_json(members))
    else:
        assert has_valid_claims(members)
        assert is_strict_json(members)


def has_valid_claims(members: dict[str, Any]) -> bool:
    """Return True if all registered claims are valid."""
    times = [members[name] for name in ("exp", "nbf", "iat") if name in members]
    texts = [members[name] for name in ("iss", "sub", "jti") if name in members]
    audience: Any = members.get("aud", "")
    texts += audience if type(audience) is list else [audience]
    return (
        all(type(each) is int and 0 <= each <= 2**53 for each in times)
        and all(isinstance(each, str) for each in texts)
        and members.get("sub", PEER.hex()) == PEER.hex()
        and members.get("exp", NOW + 60) > NOW
        and members.get("nbf", 0) <= NOW
    )


def is_strict_json(value: Any) -> bool:
    """Return True if the value has no surrogates and no non-finite or overlong numbers."""
    if isinstance(value, dict):
        return all(is_strict_json(each) for pair in value.items() for each in pair)  # pyright: ignore[reportUnknownVariableType, reportUnknownMemberType]  # JSON may hold anything
    if isinstance(value, list):
        return all(is_strict_json(each) for each in value)  # pyright: ignore[reportUnknownVariableType]  # JSON may hold anything
    if isinstance(value, str):
        return not any("\ud800" <= each <= "\udfff" for each in value)
    if isinstance(value, float):
        return math.isfinite(value)
    return not isinstance(value, int) or abs(value) < 10**64


def test_oversized_token_is_rejected_without_allocation() -> None:
    """The length is checked before anything is decoded."""
    validator = Jwt.with_key(HS)
    tracemalloc.start()
    try:
        with pytest.raises(InvalidTicket):
            validator.validate(LONG, entry(), NOW)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 64 * 1024

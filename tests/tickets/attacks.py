"""Attack tokens. Each has exactly one defect, and comes with a planted bug that would accept it."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest
from cryptography.hazmat.primitives import serialization

from mosaik.errors import InvalidTicket
from mosaik.tickets import Hs256, Hs512, Jwt, strict_json, token
from mosaik.tickets import jwt as module
from mosaik.tickets.policy import ClaimsPolicy
from mosaik.tickets.pyjwt import verify_token
from tests.tickets.forge import ED, ES, HS, NOW, OTHER, b64, claims, forged, mac, signature

Plant = Callable[[pytest.MonkeyPatch], object]

SECONDS = int(NOW)


class Attack(NamedTuple):
    """A token, the expected rejection reason, and the planted bug that would accept the token."""

    token: bytes
    reason: str
    bug: Plant
    validator: Jwt = Jwt.with_key(HS)


def nothing(*_: object) -> None:
    """Stand in for a check that was omitted."""


def unchecked(rule: str) -> Plant:
    """Return a planted bug that skips one check of the policy."""
    return lambda monkeypatch: monkeypatch.setattr(ClaimsPolicy, rule, nothing)


def replaced(where: object, name: str, value: Any) -> Plant:
    """Return a planted bug that replaces an attribute."""
    return lambda monkeypatch: monkeypatch.setattr(where, name, value)


def both(*plants: Plant) -> Plant:
    return lambda monkeypatch: [plant(monkeypatch) for plant in plants]


def text(**members: str) -> str:
    """Return a valid payload with additional members appended as raw JSON."""
    good = json.dumps(claims())[1:-1]
    return "{" + ", ".join([good, *(f'"{name}": {value}' for name, value in members.items())]) + "}"


# -- signatures ------------------------------------------------------------------------------------


def unsigned(algorithm: str) -> bytes:
    header = b64(json.dumps({"alg": algorithm, "typ": "JWT"}).encode())
    return header + b"." + b64(json.dumps(claims()).encode()) + b"."


def accept_alg_none(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: accept tokens whose `alg` is `none`."""
    real = Jwt._verify

    def verified(self: Jwt, header: token.JwtHeader, data: bytes) -> None:
        if header.alg.lower() != "none":
            real(self, header, data)

    monkeypatch.setattr(Jwt, "_verify", verified)


PUBLIC = {
    "raw": ED.verifying_key().to_bytes(),
    "point": ES.verifying_key().to_bytes(),
    "PEM": ES.verifying_key().to_pem().encode(),
    "DER": ES.verifying_key().material.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    ),
    "JWK": json.dumps(ES.verifying_key().to_jwk()).encode(),
}
ASYMMETRIC = Jwt.with_key(ES.verifying_key()).add_key(ED.verifying_key())


def confused(secret: bytes, algorithm: str = "HS256") -> bytes:
    """Return a token that uses a public key as its HMAC secret (algorithm confusion)."""
    signed = (
        b64(json.dumps({"alg": algorithm}).encode()) + b"." + b64(json.dumps(claims()).encode())
    )
    return signed + b"." + b64(mac(secret, algorithm, signed))


def trust_token_alg(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: use a key with whichever algorithm the token names."""

    def verified(self: Jwt, header: token.JwtHeader, data: bytes) -> None:
        signed, _, result = data.rpartition(b".")
        if all(b64(mac(secret, header.alg, signed)) != result for secret in PUBLIC.values()):
            raise InvalidTicket("no")

    monkeypatch.setattr(Jwt, "_verify", verified)


def skip_verification(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: ignore the result of signature verification."""

    def verified(*_: object) -> bool:
        return True

    monkeypatch.setattr(module, "verify_token", verified)


def swapped(algorithm: str) -> bytes:
    """Return a token signed with the right key whose header names a different algorithm."""
    signed = (
        b64(json.dumps({"alg": algorithm}).encode()) + b"." + b64(json.dumps(claims()).encode())
    )
    return signed + b"." + b64(signature(HS, signed))


def ignore_headers(*names: str) -> Plant:
    left = tuple(name for name in ("crit", "b64") if name not in names)
    return replaced(token, "_REFUSED", left)


def ignore_kid(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: try a key on a token that has a different `kid`."""

    def verified(self: Jwt, header: token.JwtHeader, data: bytes) -> None:
        assert verify_token(data, self.keys[0].algorithm, self.keys[0].material)

    monkeypatch.setattr(Jwt, "_verify", verified)


def lax_base64(text: bytes) -> bytes:
    return base64.urlsafe_b64decode(text + b"==")


GOOD = forged(HS)
SIGNATURES = {
    **{
        name: Attack(unsigned(name), "which no configured key uses", accept_alg_none)
        for name in ("none", "None", "NONE")
    },
    **{
        f"HMAC with a public key as {form}": Attack(
            confused(secret), "alg is 'HS256', which no configured key", trust_token_alg, ASYMMETRIC
        )
        for form, secret in PUBLIC.items()
    },
    "HMAC of another size with a public key": Attack(
        confused(PUBLIC["PEM"], "HS512"),
        "alg is 'HS512', which no configured key",
        trust_token_alg,
        ASYMMETRIC,
    ),
    "no signature": Attack(unsigned("HS256"), "no configured key verifies", skip_verification),
    "a signature by another key": Attack(
        forged(Hs256.random()), "no configured key verifies", skip_verification
    ),
    "the signature of another token": Attack(
        b".".join([*forged(HS, claims(exp=SECONDS + 999)).split(b".")[:2], GOOD.split(b".")[2]]),
        "no configured key verifies",
        skip_verification,
    ),
    "the right key with another alg": Attack(
        swapped("HS512"),
        "no configured key verifies",
        skip_verification,
        Jwt.with_key(HS).add_key(Hs512(bytes(range(64)))),
    ),
}

# -- size and header -------------------------------------------------------------------------------

LONG = forged(HS, {**claims(), "padding": "x" * 2**20})
ENVELOPES = {
    "a megabyte": Attack(
        LONG, "bytes; a token has at most 8192", replaced(token, "MAX_TOKEN", 2**22)
    ),
    "a byte too long": Attack(
        forged(HS, {**claims(), "p": "x" * 6100}),
        "at most 8192",
        replaced(token, "MAX_TOKEN", 9000),
    ),
    "a long header": Attack(
        forged(HS, padding="x" * 1000), "header is longer", replaced(token, "MAX_HEADER", 2000)
    ),
    "crit": Attack(forged(HS, crit=["b64"], b64=True), "'crit'", ignore_headers("crit", "b64")),
    "b64": Attack(forged(HS, b64=True), "'b64'", ignore_headers("crit", "b64")),
    "a header with two algorithms": Attack(
        forged(HS, header='{"alg":"none","alg":"HS256"}'),
        "twice",
        replaced(strict_json, "_unique", dict),
    ),
    "a kid that names another key": Attack(
        forged(HS, kid="new"),
        "kid is 'new', which no configured key has",
        ignore_kid,
        Jwt.with_key(Hs256(HS.reveal(), kid="old")),
    ),
    "padding after the signature": Attack(
        GOOD + b"=", "not base64url", replaced(token, "decode_base64url", lax_base64)
    ),
}

# -- encoding of claims ----------------------------------------------------------------------------


def _coerce(members: dict[str, Any], kind: Any) -> Any:
    """Planted bug: convert each member to the expected type, and check no range."""
    numbers = {
        name: min(int(members[name]), 2**53) for name in ("exp", "nbf", "iat") if name in members
    }
    texts = {name: str(members[name]) for name in ("alg", "iss", "sub", "jti") if name in members}
    return kind(**numbers, **texts, **({"aud": members["aud"]} if "aud" in members else {}))


lax_types = replaced(token, "_convert", _coerce)
lax_values = replaced(strict_json, "_check_plain", nothing)
TOLERANT = Jwt.with_key(HS).allow_audience("a").require_subject("5").allow_issuer("5")
ENCODINGS = {
    "exp twice": Attack(
        forged(HS, text(exp=str(SECONDS + 999))), "twice", replaced(strict_json, "_unique", dict)
    ),
    "sub twice": Attack(
        forged(HS, f'{{"sub":"{OTHER.hex()}",' + text()[1:]),
        "twice",
        replaced(strict_json, "_unique", dict),
    ),
    "a name twice in a private claim": Attack(
        forged(HS, text(private='{"a": 1, "a": 2}')),
        "twice",
        replaced(strict_json, "_unique", dict),
    ),
    "exp as a float beyond 2^53": Attack(forged(HS, claims(exp=1e300)), "<= .*exp", lax_types),
    "nbf as a fraction below 0": Attack(forged(HS, claims(nbf=-0.5)), ">= 0.*nbf", lax_types),
    "exp as a string": Attack(forged(HS, claims(exp=str(SECONDS + 60))), "got `str`", lax_types),
    "nbf as a boolean": Attack(forged(HS, claims(nbf=True)), "got `bool`.*nbf", lax_types),
    "iat as a boolean": Attack(forged(HS, claims(iat=False)), "got `bool`.*iat", lax_types),
    "exp beyond 2^53": Attack(forged(HS, claims(exp=2**53 + 1)), "<= 9007199254740992", lax_types),
    "nbf below 0": Attack(forged(HS, claims(nbf=-1)), ">= 0.*nbf", lax_types),
    "exp of 65 digits": Attack(
        forged(HS, claims(exp=10**64)),
        "more than 64 digits",
        both(lax_values, lax_types),
    ),
    "a list of audiences with a number": Attack(
        forged(HS, claims(aud=["a", 5], sub="5", iss="5")), "got `int`.*aud", lax_types, TOLERANT
    ),
    "an issuer that is a number": Attack(
        forged(HS, claims(iss=5, aud="a", sub="5")), "got `int`.*iss", lax_types, TOLERANT
    ),
    "a subject that is a number": Attack(
        forged(HS, claims(sub=5, aud="a", iss="5")), "got `int`.*sub", lax_types, TOLERANT
    ),
    "a token id that is a number": Attack(forged(HS, claims(jti=5)), "got `int`.*jti", lax_types),
    "NaN": Attack(forged(HS, text(x="NaN")), "not a JSON number", lax_values),
    "Infinity": Attack(forged(HS, text(x="-Infinity")), "not a JSON number", lax_values),
    "a number too large for a float": Attack(
        forged(HS, text(x="1e999")), "not a JSON number", lax_values
    ),
    "half a surrogate pair": Attack(
        forged(HS, text(x='"\\ud800"')),
        "surrogate",
        replaced(strict_json, "_check_text", nothing),
    ),
    "nested too deeply": Attack(
        forged(HS, text(x="[" * 32 + "]" * 32)),
        "nested more",
        replaced(strict_json, "MAX_DEPTH", 99),
    ),
}

# -- values of claims ------------------------------------------------------------------------------

CLAIMS = {
    "wrong subject": Attack(
        forged(HS, claims(sub=OTHER.hex())), "token's sub is", unchecked("check_subject")
    ),
    "missing subject": Attack(forged(HS, claims(sub=None)), "no sub", unchecked("check_subject")),
    "wrong issuer": Attack(
        forged(HS, claims(iss="evil")),
        "iss 'evil'",
        unchecked("check_issuer"),
        Jwt.with_key(HS).allow_issuer("good"),
    ),
    "wrong audience": Attack(
        forged(HS, claims(aud="mail")),
        "aud 'mail'",
        unchecked("check_audience"),
        Jwt.with_key(HS).allow_audience("billing"),
    ),
    "a list of wrong audiences": Attack(
        forged(HS, claims(aud=["mail", "bill"])),
        "lists no audience",
        unchecked("check_audience"),
        Jwt.with_key(HS).allow_audience("billing"),
    ),
    "wrong type": Attack(
        forged(HS, typ="at+jwt"),
        "typ 'at.jwt'",
        unchecked("check_type"),
        Jwt.with_key(HS).allow_type("ticket"),
    ),
    "missing required claim": Attack(
        forged(HS, claims()),
        "no 'role'",
        unchecked("check_claims"),
        Jwt.with_key(HS).require_claim("role", "voter"),
    ),
    "wrong claim value": Attack(
        forged(HS, {**claims(), "role": "guest"}),
        "'role' is not",
        unchecked("check_claims"),
        Jwt.with_key(HS).require_claim("role", "voter"),
    ),
    "not valid yet": Attack(
        forged(HS, claims(nbf=SECONDS + 1)), "not valid before", unchecked("check_not_before")
    ),
    "missing exp": Attack(forged(HS, claims(exp=None)), "no exp", unchecked("check_expiry")),
    "valid for too long": Attack(
        forged(HS, claims(exp=SECONDS + 61)),
        "further ahead",
        unchecked("check_lifetime"),
        Jwt.with_key(HS).max_lifetime(60),
    ),
    "issued in the future": Attack(
        forged(HS, claims(iat=SECONDS + 1)),
        "is in the future",
        unchecked("check_issued_at"),
        Jwt.with_key(HS).max_age(60),
    ),
    "missing iat": Attack(
        forged(HS, claims()), "no iat", unchecked("check_age"), Jwt.with_key(HS).max_age(60)
    ),
}

ATTACKS = {**SIGNATURES, **ENVELOPES, **ENCODINGS, **CLAIMS}

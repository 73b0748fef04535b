"""Attack tokens. Each has exactly one defect."""

import base64
import json
from typing import NamedTuple

from cryptography.hazmat.primitives import serialization

from mosaik.tickets import Hs256, Hs512, Jwt
from tests.tickets.forge import ED, ES, HS, NOW, OTHER, b64, claims, forged, mac, signature

SECONDS = int(NOW)


class Attack(NamedTuple):
    """A token, and the reason for which its validator must reject it."""

    token: bytes
    reason: str
    validator: Jwt = Jwt.with_key(HS)


def text(**members: str) -> str:
    """Return a valid payload with additional members appended as raw JSON."""
    good = json.dumps(claims())[1:-1]
    return "{" + ", ".join([good, *(f'"{name}": {value}' for name, value in members.items())]) + "}"


# -- signatures ------------------------------------------------------------------------------------


def unsigned(algorithm: str) -> bytes:
    header = b64(json.dumps({"alg": algorithm, "typ": "JWT"}).encode())
    return header + b"." + b64(json.dumps(claims()).encode()) + b"."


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


def swapped(algorithm: str) -> bytes:
    """Return a token signed with the right key whose header names a different algorithm."""
    signed = (
        b64(json.dumps({"alg": algorithm}).encode()) + b"." + b64(json.dumps(claims()).encode())
    )
    return signed + b"." + b64(signature(HS, signed))


def lax_base64(text: bytes) -> bytes:
    return base64.urlsafe_b64decode(text + b"==")


GOOD = forged(HS)
SIGNATURES = {
    **{
        name: Attack(unsigned(name), "which no configured key uses")
        for name in ("none", "None", "NONE")
    },
    **{
        f"HMAC with a public key as {form}": Attack(
            confused(secret), "alg is 'HS256', which no configured key", ASYMMETRIC
        )
        for form, secret in PUBLIC.items()
    },
    "HMAC of another size with a public key": Attack(
        confused(PUBLIC["PEM"], "HS512"), "alg is 'HS512', which no configured key", ASYMMETRIC
    ),
    "no signature": Attack(unsigned("HS256"), "no configured key verifies"),
    "a signature by another key": Attack(forged(Hs256.random()), "no configured key verifies"),
    "the signature of another token": Attack(
        b".".join([*forged(HS, claims(exp=SECONDS + 999)).split(b".")[:2], GOOD.split(b".")[2]]),
        "no configured key verifies",
    ),
    "the right key with another alg": Attack(
        swapped("HS512"),
        "no configured key verifies",
        Jwt.with_key(HS).add_key(Hs512(bytes(range(64)))),
    ),
}

# -- size and header -------------------------------------------------------------------------------

LONG = forged(HS, {**claims(), "padding": "x" * 2**20})
ENVELOPES = {
    "a megabyte": Attack(LONG, "bytes; a token has at most 8192"),
    "a byte too long": Attack(forged(HS, {**claims(), "p": "x" * 6100}), "at most 8192"),
    "a long header": Attack(forged(HS, padding="x" * 1000), "header is longer"),
    "crit": Attack(forged(HS, crit=["b64"], b64=True), "'crit'"),
    "b64": Attack(forged(HS, b64=True), "'b64'"),
    "a header with two algorithms": Attack(
        forged(HS, header='{"alg":"none","alg":"HS256"}'), "twice"
    ),
    "a kid that names another key": Attack(
        forged(HS, kid="new"),
        "kid is 'new', which no configured key has",
        Jwt.with_key(Hs256(HS.reveal(), kid="old")),
    ),
    "padding after the signature": Attack(GOOD + b"=", "not base64url"),
}

# -- encoding of claims ----------------------------------------------------------------------------


TOLERANT = Jwt.with_key(HS).allow_audience("a").require_subject("5").allow_issuer("5")
ENCODINGS = {
    "exp twice": Attack(forged(HS, text(exp=str(SECONDS + 999))), "twice"),
    "sub twice": Attack(forged(HS, f'{{"sub":"{OTHER.hex()}",' + text()[1:]), "twice"),
    "a name twice in a private claim": Attack(
        forged(HS, text(private='{"a": 1, "a": 2}')), "twice"
    ),
    "exp as a float beyond 2^53": Attack(forged(HS, claims(exp=1e300)), "<= .*exp"),
    "nbf as a fraction below 0": Attack(forged(HS, claims(nbf=-0.5)), ">= 0.*nbf"),
    "exp as a string": Attack(forged(HS, claims(exp=str(SECONDS + 60))), "got `str`"),
    "nbf as a boolean": Attack(forged(HS, claims(nbf=True)), "got `bool`.*nbf"),
    "iat as a boolean": Attack(forged(HS, claims(iat=False)), "got `bool`.*iat"),
    "exp beyond 2^53": Attack(forged(HS, claims(exp=2**53 + 1)), "<= 9007199254740992"),
    "nbf below 0": Attack(forged(HS, claims(nbf=-1)), ">= 0.*nbf"),
    "exp of 65 digits": Attack(forged(HS, claims(exp=10**64)), "more than 64 digits"),
    "a list of audiences with a number": Attack(
        forged(HS, claims(aud=["a", 5], sub="5", iss="5")), "got `int`.*aud", TOLERANT
    ),
    "an issuer that is a number": Attack(
        forged(HS, claims(iss=5, aud="a", sub="5")), "got `int`.*iss", TOLERANT
    ),
    "a subject that is a number": Attack(
        forged(HS, claims(sub=5, aud="a", iss="5")), "got `int`.*sub", TOLERANT
    ),
    "a token id that is a number": Attack(forged(HS, claims(jti=5)), "got `int`.*jti"),
    "NaN": Attack(forged(HS, text(x="NaN")), "not a JSON number"),
    "Infinity": Attack(forged(HS, text(x="-Infinity")), "not a JSON number"),
    "a number too large for a float": Attack(forged(HS, text(x="1e999")), "not a JSON number"),
    "half a surrogate pair": Attack(forged(HS, text(x='"\\ud800"')), "surrogate"),
    "nested too deeply": Attack(forged(HS, text(x="[" * 32 + "]" * 32)), "nested more"),
}

# -- values of claims ------------------------------------------------------------------------------

CLAIMS = {
    "wrong subject": Attack(forged(HS, claims(sub=OTHER.hex())), "token's sub is"),
    "missing subject": Attack(forged(HS, claims(sub=None)), "no sub"),
    "wrong issuer": Attack(
        forged(HS, claims(iss="evil")), "iss 'evil'", Jwt.with_key(HS).allow_issuer("good")
    ),
    "wrong audience": Attack(
        forged(HS, claims(aud="mail")), "aud 'mail'", Jwt.with_key(HS).allow_audience("billing")
    ),
    "a list of wrong audiences": Attack(
        forged(HS, claims(aud=["mail", "bill"])),
        "lists no audience",
        Jwt.with_key(HS).allow_audience("billing"),
    ),
    "wrong type": Attack(
        forged(HS, typ="at+jwt"), "typ 'at.jwt'", Jwt.with_key(HS).allow_type("ticket")
    ),
    "missing required claim": Attack(
        forged(HS, claims()), "no 'role'", Jwt.with_key(HS).require_claim("role", "voter")
    ),
    "wrong claim value": Attack(
        forged(HS, {**claims(), "role": "guest"}),
        "'role' is not",
        Jwt.with_key(HS).require_claim("role", "voter"),
    ),
    "not valid yet": Attack(forged(HS, claims(nbf=SECONDS + 1)), "not valid before"),
    "missing exp": Attack(forged(HS, claims(exp=None)), "no exp"),
    "valid for too long": Attack(
        forged(HS, claims(exp=SECONDS + 61)), "further ahead", Jwt.with_key(HS).max_lifetime(60)
    ),
    "issued in the future": Attack(
        forged(HS, claims(iat=SECONDS + 1)), "is in the future", Jwt.with_key(HS).max_age(60)
    ),
    "missing iat": Attack(forged(HS, claims()), "no iat", Jwt.with_key(HS).max_age(60)),
}

ATTACKS = {**SIGNATURES, **ENVELOPES, **ENCODINGS, **CLAIMS}

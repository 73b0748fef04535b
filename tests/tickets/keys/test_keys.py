"""Ticket keys: formats, rejection of invalid input, and protection of secrets."""

import copy
import json
import pickle
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from mosaik.errors import ConfigError
from mosaik.tickets import (
    EdDsa,
    EdDsaSigningKey,
    Es256,
    Es256SigningKey,
    Es384,
    Es384SigningKey,
    Es512,
    Es512SigningKey,
    Hs256,
    Hs384,
    Hs512,
    JwtTicketBuilder,
    SigningKey,
    VerifyingKey,
)
from tests.tickets.forge import KEYS, b64
from tests.tickets.keys.other_pems import OTHER_PEMS

SYMMETRIC: list[Any] = [Hs256, Hs384, Hs512]
SIGNING: list[Any] = [Es256SigningKey, Es384SigningKey, Es512SigningKey, EdDsaSigningKey]
VERIFYING: list[Any] = [Es256, Es384, Es512, EdDsa]
SIZES: dict[Any, int] = {
    Hs256: 32,
    Hs384: 48,
    Hs512: 64,
    Es256: 33,
    Es384: 49,
    Es512: 67,
    EdDsa: 32,
    Es256SigningKey: 32,
    Es384SigningKey: 48,
    Es512SigningKey: 66,
    EdDsaSigningKey: 32,
}
CURVES: dict[Any, ec.EllipticCurve] = {
    Es256: ec.SECP256R1(),
    Es384: ec.SECP384R1(),
    Es512: ec.SECP521R1(),
}


def public_of(kind: Any) -> Any:
    return VERIFYING[SIGNING.index(kind)]


def signing_of(kind: Any) -> Any:
    return SIGNING[VERIFYING.index(kind)]


def random_key(kind: Any, kid: str | None = None) -> Any:
    if kind in VERIFYING:
        return signing_of(kind).random(kid=kid).verifying_key()
    return kind.random(kid=kid)


def raw_of(key: Any) -> bytes:
    raw: bytes = key.to_bytes() if hasattr(key, "to_bytes") else key.reveal()
    return raw


# -- formats ---------------------------------------------------------------------------------------


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", SIZES)
def test_key_round_trips_through_every_format(kind: Any) -> None:
    for kid in (None, "2031-a"):
        key = random_key(kind, kid)
        raw = raw_of(key)
        assert len(raw) == SIZES[kind]
        decoded = [
            kind(raw, kid=kid),
            kind.hex(raw.hex(), kid=kid),
            kind.hex(f" {raw.hex().upper()}\n", kid=kid),
            kind.jwk(key.to_jwk()),
            kind.jwk(json.dumps(key.to_jwk())),
            kind.jwk(json.dumps(key.to_jwk()).encode()),
        ]
        if kind not in SYMMETRIC:
            decoded += [kind.pem(key.to_pem(), kid=kid), kind.pem(key.to_pem().encode(), kid=kid)]
        assert all(one == key and hash(one) == hash(key) for one in decoded)
        assert {one.fingerprint for one in decoded} == {key.fingerprint}
        assert key != random_key(kind, kid)


@pytest.mark.parametrize("kind", SIGNING)
def test_key_pair_shares_one_fingerprint(kind: Any) -> None:
    key = kind.random(kid="k")
    public = key.verifying_key()
    assert isinstance(public, public_of(kind))
    assert public.fingerprint == key.fingerprint
    assert public.kid == key.kid == "k"
    assert public != key
    assert public.algorithm == key.algorithm
    assert public == key.verifying_key()


def test_hmac_key_both_signs_and_verifies() -> None:
    for kind in SYMMETRIC:
        key = kind.random()
        assert key.verifying_key() is key
        assert key.material == key.reveal()
        assert issubclass(kind, VerifyingKey)
        assert issubclass(kind, SigningKey)


def test_fingerprint_depends_on_algorithm() -> None:
    raw = bytes(range(1, 33))
    keys = [Hs256(raw), EdDsaSigningKey(raw), Es256SigningKey(raw)]
    assert len({key.fingerprint for key in keys}) == 3
    public = EdDsaSigningKey(raw).verifying_key().to_bytes()
    assert Hs256(public).fingerprint != EdDsa(public).fingerprint
    assert Hs256(raw).fingerprint != Hs256(raw[::-1]).fingerprint


def test_fingerprints_are_pinned() -> None:
    """Fingerprints enter group ids, which identify stored logs."""
    assert [key.fingerprint.short for key in KEYS] == PINNED


PINNED = [
    "2af5c00c01",
    "9fd7af61d3",
    "2de795d532",
    "7ecbddabad",
    "50e3882fb7",
    "19722556a3",
    "6787d628a8",
]


def test_algorithm_names_match_iana_registry() -> None:
    assert [kind.algorithm for kind in SYMMETRIC] == ["HS256", "HS384", "HS512"]
    assert [kind.algorithm for kind in VERIFYING] == ["ES256", "ES384", "ES512", "EdDSA"]
    assert [kind.algorithm for kind in SIGNING] == ["ES256", "ES384", "ES512", "EdDSA"]


# -- invalid keys ----------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", SIZES)
def test_key_rejects_wrong_size(kind: Any) -> None:
    raw = raw_of(random_key(kind))
    for wrong in (b"", raw[:-1], raw + b"\0", raw[:16], raw * 2, bytes(4096)):
        with pytest.raises(ConfigError, match=f"{kind.__name__} takes .* {SIZES[kind]} bytes, not"):
            kind(wrong)
        with pytest.raises(ConfigError, match="bytes, not"):
            kind.hex(wrong.hex())


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", SIZES)
@pytest.mark.parametrize("wrong", ["text" * 8, bytearray(32), None, 5, ["a"]], ids=range(5))
def test_key_rejects_non_bytes(kind: Any, wrong: Any) -> None:
    with pytest.raises(ConfigError, match=f"{kind.__name__} takes"):
        kind(wrong)


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", SIZES)
@pytest.mark.parametrize("wrong", ["abc", "zz" * 32, "0x" + "00" * 32, "é" * 64, b"00", None])
def test_hex_rejects_non_hexadecimal_input(kind: Any, wrong: Any) -> None:
    with pytest.raises(ConfigError, match="hex takes"):
        kind.hex(wrong)


@pytest.mark.parametrize("kind", [*SYMMETRIC, *SIGNING])
def test_secret_key_rejects_all_zero_bytes(kind: Any) -> None:
    with pytest.raises(ConfigError, match="zero"):
        kind(bytes(SIZES[kind]))


@pytest.mark.parametrize("kind", CURVES)
def test_ecdsa_key_rejects_invalid_point(kind: Any) -> None:
    size = SIZES[kind] - 1
    point = raw_of(random_key(kind))
    off = next(x for x in range(100) if not on_curve(kind, x))
    wrongs = [
        b"\2" + off.to_bytes(size, "big"),
        b"\2" + b"\xff" * size,
        *(bytes([first]) + point[1:] for first in (0, 1, 4, 5, 6, 255)),
        bytes(SIZES[kind]),
    ]
    for wrong in wrongs:
        with pytest.raises(ConfigError, match=f"not a compressed point of {kind.crv}"):
            kind(wrong)
    assert kind(bytes([point[0] ^ 1]) + point[1:]) != kind(point), "the other point with this x"


def on_curve(kind: Any, x: int) -> bool:
    raw = b"\2" + x.to_bytes(SIZES[kind] - 1, "big")
    try:
        ec.EllipticCurvePublicKey.from_encoded_point(CURVES[kind], raw)
    except ValueError:
        return False
    return True


def test_ecdsa_key_rejects_scalar_not_below_order() -> None:
    orders: dict[Any, str] = {
        Es256SigningKey: "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551",
        Es384SigningKey: "f" * 48 + "c7634d81f4372ddf581a0db248b0a77aecec196accc52973",
        Es512SigningKey: "01"
        + "f" * 64
        + "fa51868783bf2f966b7fcc0148f709a5d03bb5c9b8899c47aebb6fb71e91386409",
    }
    for kind, digits in orders.items():
        order = int(digits, 16)
        below = kind((order - 1).to_bytes(SIZES[kind], "big"))
        assert below.reveal() == (order - 1).to_bytes(SIZES[kind], "big")
        for wrong in (order, order + 1, 256 ** SIZES[kind] - 1):
            with pytest.raises(ConfigError, match=f"order of {kind.crv}"):
                kind(wrong.to_bytes(SIZES[kind], "big"))


SMALL_ORDER = [
    "00" * 32,
    "00" * 31 + "80",
    "01" + "00" * 31,
    "ec" + "ff" * 30 + "7f",
    "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
    "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc85",
    "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
    "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
]


@pytest.mark.slow_variants
@pytest.mark.parametrize("digits", SMALL_ORDER)
def test_eddsa_key_rejects_small_order_point(digits: str) -> None:
    """Under each of these keys, a constant signature verifies for some messages."""
    lax = Ed25519PublicKey.from_public_bytes(bytes.fromhex(digits))
    forgery = bytes.fromhex("01" + "00" * 63)
    forged = sum(verifies(lax, forgery, str(n).encode()) for n in range(64))
    assert forged, "cryptography accepts the forgery"
    with pytest.raises(ConfigError, match="small order"):
        EdDsa.hex(digits)


def verifies(key: Ed25519PublicKey, signature: bytes, message: bytes) -> bool:
    try:
        key.verify(signature, message)
    except Exception:  # any failure means that the signature is rejected
        return False
    return True


@pytest.mark.parametrize("digits", ["02" + "00" * 31, "ff" * 32, "ed" + "ff" * 30 + "7f"])
def test_eddsa_key_rejects_bytes_off_the_curve(digits: str) -> None:
    Ed25519PublicKey.from_public_bytes(bytes.fromhex(digits))  # cryptography accepts it
    with pytest.raises(ConfigError, match="not a point of Ed25519"):
        EdDsa.hex(digits)


def test_eddsa_key_accepts_generated_public_keys() -> None:
    for n in range(1, 60):
        public = Ed25519PrivateKey.from_private_bytes(bytes([n]) * 32).public_key()
        assert EdDsa(public.public_bytes_raw()).to_bytes() == public.public_bytes_raw()


@pytest.mark.parametrize("kid", ["", "x" * 129, 5, b"kid", "new\nline", "\ud800"])
def test_key_rejects_invalid_kid(kid: Any) -> None:
    for kind in (Hs256, Es256SigningKey, EdDsaSigningKey):
        with pytest.raises(ConfigError, match="kid"):
            kind.random(kid=kid)
    with pytest.raises(ConfigError, match="kid"):
        Hs256.jwk({**Hs256.random().to_jwk(), "kid": kid})


# -- PEM -------------------------------------------------------------------------------------------


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", OTHER_PEMS)
@pytest.mark.parametrize("kind", [*VERIFYING, *SIGNING])
def test_pem_rejects_unsupported_key_type(kind: Any, name: str) -> None:
    with pytest.raises(ConfigError, match=rf"{kind.__name__}: (the PEM key is not|this is a)"):
        kind.pem(OTHER_PEMS[name])


@pytest.mark.parametrize("kind", [*VERIFYING, *SIGNING])
def test_pem_rejects_wrong_curve_or_half(kind: Any) -> None:
    for other in [*VERIFYING, *SIGNING]:
        if other is not kind:
            with pytest.raises(ConfigError, match=kind.__name__):
                kind.pem(random_key(other).to_pem())
    if kind in SIGNING:
        with pytest.raises(ConfigError, match="cannot sign"):
            kind.pem(random_key(public_of(kind)).to_pem())
    else:
        with pytest.raises(ConfigError, match="this is a signing key"):
            kind.pem(random_key(signing_of(kind)).to_pem())


@pytest.mark.parametrize("kind", [*VERIFYING, *SIGNING])
def test_pem_rejects_corrupt_text(kind: Any) -> None:
    good = random_key(kind).to_pem()
    wrongs: list[Any] = [
        *("", "no PEM", good[:60], good[:-40], good.replace("A", "!"), good.upper()),
        *(b"\xff" * 100, "\ud800", good + "x" * 20_000, None, 5),
        "-----BEGIN PUBLIC KEY-----\n-----END PUBLIC KEY-----\n",
        "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n",
    ]
    for wrong in wrongs:
        with pytest.raises(ConfigError, match=kind.__name__):
            kind.pem(wrong)


@pytest.mark.parametrize("kind", [Es256SigningKey, EdDsaSigningKey])
def test_pem_reports_encrypted_key(kind: Any) -> None:
    key = kind.random()
    pem = key.material.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"password"),
    )
    with pytest.raises(ConfigError, match="encrypted"):
        kind.pem(pem)


def test_pem_accepts_sec1_private_key() -> None:
    key = Es256SigningKey.random()
    pem = key.material.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    assert b"BEGIN EC PRIVATE KEY" in pem
    assert Es256SigningKey.pem(pem) == key


@pytest.mark.parametrize("kind", SYMMETRIC)
def test_hmac_key_has_no_pem_form(kind: Any) -> None:
    key = kind.random()
    with pytest.raises(ConfigError, match="JWK"):
        key.to_pem()
    with pytest.raises(ConfigError, match=kind.algorithm):
        kind.pem(random_key(Es256).to_pem())


# -- JWK -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", SIZES)
def test_jwk_rejects_wrong_type_or_malformed_json(kind: Any) -> None:
    good = random_key(kind).to_jwk()
    wrongs: list[Any] = [
        *({**good, "kty": "RSA"}, {**good, "kty": None}, {**good, "alg": "none"}),
        *({**good, "crv": "secp256k1"}, {**good, "use": "enc"}, {**good, "kid": 5}),
        *({"keys": [good]}, {}, [], "", "[]", "{", None, 5, b"\xff", "\ud800"),
        json.dumps(good)[:-1] + ', "kty": "EC"}',
        json.dumps({**good, "x5c": "x" * 20_000}),
    ]
    for wrong in wrongs:
        with pytest.raises(ConfigError, match=r"JWK|jwk|kid"):
            kind.jwk(wrong)
    for other in SIZES:
        if other is not kind:
            with pytest.raises(ConfigError):
                other.jwk(good)


@pytest.mark.parametrize("kind", SIZES)
def test_jwk_rejects_corrupt_or_missing_members(kind: Any) -> None:
    good = random_key(kind).to_jwk()
    members = {"k", "x", "y", "d"} & good.keys()
    for name in members:
        raw = b64(b"\1" * 10).decode()
        for wrong in (None, 5, "", "!", good[name] + "=", good[name][:-1], raw, good[name] + "AA"):
            with pytest.raises(ConfigError, match="JWK"):
                kind.jwk({**good, name: wrong})
        with pytest.raises(ConfigError, match=r"JWK|cannot sign"):
            kind.jwk({each: value for each, value in good.items() if each != name})


@pytest.mark.parametrize("kind", CURVES)
def test_jwk_rejects_point_off_the_curve(kind: Any) -> None:
    good, other = random_key(kind).to_jwk(), random_key(kind).to_jwk()
    with pytest.raises(ConfigError, match="not a point of its curve"):
        kind.jwk({**good, "y": other["y"]})


@pytest.mark.parametrize("kind", SIGNING)
def test_jwk_rejects_mismatched_or_wrong_half(kind: Any) -> None:
    good, other = random_key(kind).to_jwk(), random_key(kind).to_jwk()
    with pytest.raises(ConfigError, match="does not belong"):
        kind.jwk({**good, "d": other["d"]})
    with pytest.raises(ConfigError, match="cannot sign"):
        kind.jwk({name: value for name, value in good.items() if name != "d"})
    with pytest.raises(ConfigError, match="signing key"):
        public_of(kind).jwk(good)


def test_jwk_accepts_rfc_examples() -> None:
    """RFC 7515 A.1 and A.3, RFC 8037 A.1 and A.2."""
    es = {
        "kty": "EC",
        "crv": "P-256",
        "d": "jpsQnnGQmL-YBIffH1136cspYG6-0iY7X1fCE9-E9LI",
        "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
        "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
    }
    ed = {
        "kty": "OKP",
        "crv": "Ed25519",
        "d": "nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A",
        "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo",
    }
    assert Es256SigningKey.jwk(es).to_jwk() == {**es, "alg": "ES256"}
    assert EdDsaSigningKey.jwk(ed).to_jwk() == {**ed, "alg": "EdDSA"}
    public = {name: value for name, value in ed.items() if name != "d"}
    assert EdDsa.jwk(public).to_jwk() == {**public, "alg": "EdDSA"}


# -- secrets ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [*SYMMETRIC, *SIGNING])
def test_secret_key_is_hidden_from_repr_and_pickle(kind: Any) -> None:
    key = kind.random()
    secret = key.reveal()
    builder = JwtTicketBuilder(key)
    for text in (repr(key), str(key), f"{key}", repr([key]), repr({"a": key}), repr(builder)):
        assert kind.__name__ in text
        assert key.fingerprint.short in text
        for form in (secret.hex(), b64(secret).decode(), repr(secret), str(int.from_bytes(secret))):
            assert form[2:20] not in text
    for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
        with pytest.raises(TypeError, match="not pickled"):
            pickle.dumps(key, protocol)
        with pytest.raises(TypeError, match="not pickled"):
            pickle.dumps({"deep": [key]}, protocol)
    assert copy.copy(key) is copy.deepcopy(key) is key
    with pytest.raises(AttributeError):
        key.note = "x"


@pytest.mark.parametrize("kind", VERIFYING)
def test_public_key_can_be_pickled(kind: Any) -> None:
    key = random_key(kind, "name")
    assert pickle.loads(pickle.dumps(key)) == key
    assert copy.deepcopy(key) == key
    assert key.kid in repr(key)


@pytest.mark.parametrize("kind", [*SYMMETRIC, *SIGNING])
def test_key_errors_do_not_contain_the_secret(kind: Any) -> None:
    good = random_key(kind).to_jwk()
    name = "k" if kind in SYMMETRIC else "d"
    secret = good[name]
    key = kind.jwk(good)
    raw = raw_of(key)
    pem = Es256SigningKey.random().to_pem() if kind in SYMMETRIC else key.to_pem()
    attempts: list[Any] = [
        lambda: kind.pem(pem[:-40]),
        lambda: kind.jwk({**good, name: secret + "!"}),
        lambda: kind.jwk(json.dumps(good)[:-1]),
        lambda: kind.jwk({**good, "alg": "none"}),
        lambda: kind.hex(raw.hex() + "x"),
        lambda: kind(raw + b"x"),
    ]
    for attempt in attempts:
        with pytest.raises(ConfigError) as error:
            attempt()
        chain: list[BaseException] = [error.value]
        while (link := chain[-1].__cause__) is not None:
            chain.append(link)
        for one in chain:
            for form in (secret, raw.hex(), repr(raw), pem.splitlines()[1]):
                assert form[2:20] not in f"{one!r} {vars(one)}"

"""RS256 keys, as identity providers publish them. The tokens are signed without PyJWT."""

import json
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from mosaik.errors import ConfigError, InvalidTicket
from mosaik.tickets import Jwt, Rs256, load_verifying_key
from tests.tickets.forge import ES, HS, accepted, b64, claims, forged, mac

SECRET = rsa.generate_private_key(65537, 2048)


def jwk(modulus: int = SECRET.public_key().public_numbers().n, **more: Any) -> dict[str, Any]:
    raw = modulus.to_bytes((modulus.bit_length() + 7) // 8)
    return {"kty": "RSA", "n": b64(raw).decode(), "e": "AQAB", **more}


def unsigned(algorithm: str) -> bytes:
    return forged(HS, claims(), {"alg": algorithm}).rpartition(b".")[0]


def token(algorithm: str = "RS256") -> bytes:
    digest = hashes.SHA512() if algorithm == "RS512" else hashes.SHA256()
    signed = unsigned(algorithm)
    return signed + b"." + b64(SECRET.sign(signed, padding.PKCS1v15(), digest))


@pytest.mark.parametrize(
    "more",
    [
        {},
        {"alg": "RS256", "kid": "a", "use": "sig", "x5c": ["AA=="]},
        {"key_ops": ["sign", "verify"]},
    ],
)
def test_rsa_key_of_a_provider_verifies_and_round_trips(
    more: dict[str, Any], tmp_path: Path
) -> None:
    (tmp_path / "jwk").touch(0o600)
    (tmp_path / "jwk").write_text(json.dumps(jwk(**more)))
    key = load_verifying_key(tmp_path / "jwk")
    assert accepted(Jwt.with_key(key), token())
    key.write_file(tmp_path / "copy")
    assert load_verifying_key(tmp_path / "copy") == key


def test_rsa_key_rejects_other_algorithms_and_signatures() -> None:
    key, signed = Rs256.jwk(jwk()), unsigned("HS256")
    validator = Jwt.with_key(key).add_key(HS)
    forgeries = [token("RS512"), token("PS256"), token("none"), unsigned("RS256") + b"."]
    public_forms = (key.to_pem().encode(), key.to_bytes())
    forgeries += [signed + b"." + b64(mac(each, "HS256", signed)) for each in public_forms]
    for forgery in forgeries:
        with pytest.raises(InvalidTicket):
            accepted(validator, forgery)
    with pytest.raises(InvalidTicket, match="signature"):
        accepted(Jwt.with_key(Rs256.jwk(jwk(2**2048 - 1))), token())


@pytest.mark.parametrize("bits", [2047, 8193])
def test_rsa_key_of_bad_size_is_refused(bits: int) -> None:
    with pytest.raises(ConfigError, match=f"has {bits} bits"):
        Rs256.jwk(jwk(2**bits - 1))


@pytest.mark.parametrize(
    "more", [{"alg": "PS256"}, {"use": "enc"}, {"d": "AQAB"}, {"e": "AQ"}, {"n": 5}, {"n": ""}]
)
def test_rsa_jwk_that_is_unfit_is_refused(more: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="Rs256"):
        Rs256.jwk(jwk(**more))


def test_rsa_pem_or_der_that_is_unfit_is_refused() -> None:
    with pytest.raises(ConfigError, match="this is a signing key"):
        Rs256.pem(SECRET.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    with pytest.raises(ConfigError, match="not an RSA key"):
        Rs256.pem(ES.verifying_key().to_pem())
    with_exponent_1 = Rs256.jwk(jwk(e="Aw")).to_bytes()[:-1] + b"\1"
    for raw in (b"", with_exponent_1, Rs256._encode(ES.verifying_key().material)):
        with pytest.raises(ConfigError, match="not a valid RSA public key"):
            Rs256(raw)

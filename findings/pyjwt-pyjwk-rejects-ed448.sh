#!/bin/sh
# PyJWT 2.15.1: PyJWK rejects the Ed448 JWK that PyJWT itself writes. The optional member "alg" (RFC 7517,
# section 4.4) is absent, and PyJWK infers EdDSA for Ed25519 only, although it supports both curves.
# Seen: InvalidKeyError "Unsupported crv: Ed448"; the same JWK loads when the algorithm is passed.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q pyjwt==2.15.1 cryptography==50.0.2
"$work/venv/bin/python" - <<'PY'
import jwt
from cryptography.hazmat.primitives.asymmetric.ed448 import Ed448PrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

eddsa = jwt.get_algorithm_by_name("EdDSA")
ed25519 = eddsa.to_jwk(Ed25519PrivateKey.generate().public_key(), as_dict=True)
assert jwt.PyJWK(ed25519).algorithm_name == "EdDSA"

key = Ed448PrivateKey.generate()
ed448 = eddsa.to_jwk(key.public_key(), as_dict=True)
token = jwt.encode({"a": 1}, key, "EdDSA")
assert jwt.decode(token, jwt.PyJWK(ed448, "EdDSA")) == {"a": 1}
try:
    jwt.PyJWK(ed448)
except jwt.InvalidKeyError as error:
    print("PyJWK(ed448) raises", repr(error))
else:
    raise SystemExit("not reproduced")
PY

"""Keys in PEM format whose algorithms tickets do not support."""

from typing import Any
from unittest.mock import Mock

from cryptography.hazmat.primitives.asymmetric import ec, ed448, rsa

from mosaik.tickets.keys.algorithms import PrivateKey, PublicKey


def other_pems() -> dict[str, str]:
    private: Any = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    curve: Any = ec.generate_private_key(ec.SECP256K1())
    ed: Any = ed448.Ed448PrivateKey.generate()
    result: dict[str, str] = {}
    for name, key in {"rsa": private, "k1": curve, "ed448": ed}.items():
        result[f"{name} private"] = PrivateKey[Any].to_pem(Mock(material=key))
        result[f"{name} public"] = PublicKey.to_pem(Mock(material=key.public_key()))
    return result


OTHER_PEMS = other_pems()

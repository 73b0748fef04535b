"""Loading a key file whose algorithm is detected from its content."""

from __future__ import annotations

from pathlib import Path
from typing import Final, TypeVar

from mosaik._util.secret_file import KeyFile
from mosaik.errors import ConfigError
from mosaik.tickets.keys import ecdsa, eddsa, hmac
from mosaik.tickets.keys.asymmetric import curve_name
from mosaik.tickets.keys.base import FILE_KIND, Key, SigningKey, VerifyingKey
from mosaik.tickets.keys.encoding import MAX_KEY_TEXT, is_private_pem, parse_jwk, parse_pem

K = TypeVar("K", bound=Key)

_HMAC: Final = (hmac.Hs256, hmac.Hs384, hmac.Hs512)
_VERIFYING: Final = (*_HMAC, ecdsa.Es256, ecdsa.Es384, ecdsa.Es512, eddsa.EdDsa)
_SIGNING: Final = (
    *_HMAC,
    *(ecdsa.Es256SigningKey, ecdsa.Es384SigningKey, ecdsa.Es512SigningKey, eddsa.EdDsaSigningKey),
)


def load_verifying_key(path: str | Path, *, allow_group_access: bool | None = None) -> VerifyingKey:
    """Read a verifying key of any supported algorithm from a PEM or JWK file. This call blocks.

    Args:
        path: The file.
        allow_group_access: Accept a file that its group can access. None takes the value from
            `MOSAIK_NETWORK__ALLOW_GROUP_ACCESS`.

    Raises:
        ConfigError: The file is unreadable or holds no supported key; other users can read a secret
            key or modify a public one; or the file holds the private half of a key pair, which a
            verifying node should not have.
    """
    return _load(path, _VERIFYING, allow_group_access)


def load_signing_key(path: str | Path, *, allow_group_access: bool | None = None) -> SigningKey:
    """Read a signing key of any supported algorithm from a PEM or JWK file. This call blocks.

    Args:
        path: The file.
        allow_group_access: Accept a file that its group can access. None takes the value from
            `MOSAIK_NETWORK__ALLOW_GROUP_ACCESS`.

    Raises:
        ConfigError: The file is unreadable, holds no supported signing key, or is readable by other
            users.
    """
    return _load(path, _SIGNING, allow_group_access)


def _load(path: str | Path, classes: tuple[type[K], ...], allow_group_access: bool | None) -> K:
    file = KeyFile(path, FILE_KIND, limit=MAX_KEY_TEXT, allow_group_access=allow_group_access)
    name, content = f"the {FILE_KIND} file {path}", file.content.strip()
    if content.startswith(b"{"):
        members = parse_jwk(name, content)
        kind = members.get("alg" if members.get("kty") == "oct" else "crv")
        is_secret = bool({"k", "d"} & members.keys())
    else:
        kind, is_secret = curve_name(parse_pem(name, content)), is_private_pem(content)
    if is_secret:  # report an exposed secret even if the key is unusable here
        file.require_private()
    else:
        file.require_trusted()
    for key_class in classes:
        if kind == (key_class.crv or key_class.algorithm):
            return key_class.from_content(path, content)
    raise ConfigError(
        f"{name} holds an unsupported type of key; use {', '.join(c.algorithm for c in classes)}. "
        "A JWK must state kty and either crv or, for HMAC, alg"
    )

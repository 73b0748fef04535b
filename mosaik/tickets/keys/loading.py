"""Keys from files of any kind: what they hold says which."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final, TypeVar

from mosaik._util.secret_file import KeyFile
from mosaik.errors import ConfigError
from mosaik.tickets.keys.base import FILE_KIND, Key, SigningKey, VerifyingKey
from mosaik.tickets.keys.ecdsa import (
    Es256,
    Es256SigningKey,
    Es384,
    Es384SigningKey,
    Es512,
    Es512SigningKey,
)
from mosaik.tickets.keys.eddsa import EdDsa, EdDsaSigningKey
from mosaik.tickets.keys.encoding import MAX_KEY_TEXT, jwk_members, pem_key
from mosaik.tickets.keys.hmac import Hs256, Hs384, Hs512

__all__ = ["load_signing_key", "load_verifying_key"]

K = TypeVar("K", bound=Key)

_VERIFYING: Final = (Hs256, Hs384, Hs512, Es256, Es384, Es512, EdDsa)
_SIGNING: Final = (
    *(Hs256, Hs384, Hs512),
    *(Es256SigningKey, Es384SigningKey, Es512SigningKey, EdDsaSigningKey),
)
#: `cryptography`'s name of a curve, as JWK writes it.
_CURVES: Final = {"secp256r1": "P-256", "secp384r1": "P-384", "secp521r1": "P-521"}


def load_verifying_key(path: str | Path, *, allow_group_access: bool | None = None) -> VerifyingKey:
    """The verifying key in a file of PEM or JWK, of whichever kind. Blocks.

    Args:
        path: the file.
        allow_group_access: accept a file that its group can access. None takes the value from
            ``MOSAIK_NETWORK__ALLOW_GROUP_ACCESS``.

    Raises:
        ConfigError: it cannot be read, is none, a secret that others than its owner may read, or one that
            others may change; a key that only signs is refused, too, since a node that verifies should not
            have it.
    """
    return _load(path, _VERIFYING, allow_group_access)


def load_signing_key(path: str | Path, *, allow_group_access: bool | None = None) -> SigningKey:
    """The signing key in a file of PEM or JWK, of whichever kind. Blocks.

    Args:
        path: the file.
        allow_group_access: accept a file that its group can access. None takes the value from
            ``MOSAIK_NETWORK__ALLOW_GROUP_ACCESS``.

    Raises:
        ConfigError: it cannot be read, is none, or others than its owner may read it.
    """
    return _load(path, _SIGNING, allow_group_access)


def _load(path: str | Path, kinds: tuple[type[K], ...], allow_group_access: bool | None) -> K:
    file = KeyFile(path, FILE_KIND, limit=MAX_KEY_TEXT, allow_group_access=allow_group_access)
    try:
        kind, secret = _kind(file.content.strip())
    except ConfigError as error:
        raise ConfigError(f"{error} [{path}]") from None
    if secret:  # whatever becomes of it: others have seen it
        file.require_private()
    else:
        file.require_trusted()
    for known in kinds:
        if kind in ((known.kty, known.crv), (known.kty, known.algorithm)):
            return known.from_content(path, file.content)
    raise ConfigError(
        f"the {FILE_KIND} file {path} holds a key of kind {' '.join(filter(None, kind))!r}; known are: "
        + ", ".join(known.algorithm for known in kinds)
    )


def _kind(content: bytes) -> tuple[tuple[str, str | None], bool]:
    """The type and curve, or algorithm, of a written key, and whether it is secret."""
    if content.startswith(b"{"):
        members = jwk_members(FILE_KIND, content)
        detail = members.get("alg" if members.get("kty") == "oct" else "crv")
        kty = members.get("kty")
        if not isinstance(kty, str) or not isinstance(detail, str):
            raise ConfigError(
                f"{FILE_KIND}: the JWK has to say kty and, for a curve, crv, else alg; add them"
            )
        return (kty[:20], detail[:20]), bool({"k", "d"} & members.keys())
    key = pem_key(FILE_KIND, content)
    curve: Any = getattr(key, "curve", None)
    name = type(key).__name__
    secret = "Private" in name
    if "Ed25519" in name:
        return ("OKP", "Ed25519"), secret
    if curve is not None:
        return ("EC", _CURVES.get(curve.name, curve.name)), secret
    return (name.replace("PrivateKey", "").replace("PublicKey", ""), None), secret

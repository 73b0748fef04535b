"""Parsing of a JSON Web Token's header and claims.

The input is untrusted. Lengths are checked first, and every defect raises `InvalidTicket`. Before
the signature is verified, the header is used only to select the keys to try.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from mosaik.errors import InvalidTicket
from mosaik.tickets.expiration import MAX_TIME
from mosaik.tickets.keys.base import MAX_KID
from mosaik.tickets.keys.encoding import decode_base64url
from mosaik.tickets.strict_json import parse_strict_object

#: Maximum encoded sizes of a token and of its header, in bytes.
MAX_TOKEN: Final = 8 * 1024
MAX_HEADER: Final = 1024

_TEXTS: Final = ("iss", "sub", "aud", "jti")
_TIMES: Final = ("exp", "nbf", "iat")
#: The registered claims (RFC 7519 §4.1).
REGISTERED: Final = frozenset((*_TEXTS, *_TIMES))

#: Header extensions that change what is signed. Ignoring one would verify the wrong content.
_REFUSED: Final = ("crit", "b64")


class JwtHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The header of a token.

    Parameters that supply or locate a key (`jku`, `jwk`, `x5u`, `x5c`) are ignored, so a token can
    never bring its own key.

    Attributes:
        algorithm: The `alg` parameter.
        kid: The id of the signing key, or None.
        type: The `typ` parameter, or None.
    """

    algorithm: str
    kid: str | None
    type: str | None

    @classmethod
    def parse(cls, data: bytes) -> tuple[JwtHeader, str]:
        """Return a token's header and the token as a string, without verifying the signature.

        Raises:
            InvalidTicket: The token is too long or does not have three base64url parts; or its
                header is not strict JSON, has no `alg`, or uses an extension.
        """
        if len(data) > MAX_TOKEN:
            raise InvalidTicket(
                f"the ticket has {len(data)} bytes; a token has at most {MAX_TOKEN}"
            )
        if not data.isascii():
            raise InvalidTicket("malformed token: not ASCII")
        text = data.decode("ascii")
        if text.count(".") != 2:
            raise InvalidTicket(f"malformed token: {text.count('.') + 1} parts instead of 3")
        parts = text.split(".")
        if len(parts[0]) > MAX_HEADER:
            raise InvalidTicket(f"the token's header is longer than {MAX_HEADER} bytes")
        try:
            raw, _, _ = map(decode_base64url, parts)
            members = parse_strict_object(raw)
        except ValueError as error:
            raise InvalidTicket(f"malformed token: {error}") from None
        for name in _REFUSED:
            if name in members:
                raise InvalidTicket(f"the token's header has {name!r}, an unsupported extension")
        algorithm = _text(members, "alg", "the token's header")
        if algorithm is None:
            raise InvalidTicket("the token's header has no alg")
        kid = _text(members, "kid", "the token's header")
        if kid is not None and len(kid) > MAX_KID:
            raise InvalidTicket(f"the token's kid is longer than {MAX_KID} characters")
        return cls(
            algorithm=algorithm, kid=kid, type=_text(members, "typ", "the token's header")
        ), text


class JwtClaims(msgspec.Struct, frozen=True, kw_only=True):
    """The claims of a token. A registered claim that is absent is None.

    Attributes:
        iss: The issuer.
        sub: The subject.
        aud: The audience. Only a single string is accepted, although RFC 7519 allows a list.
        jti: The token id.
        exp: The expiry time, in whole seconds since 1970.
        nbf: The time from which the token is valid, in the same unit.
        iat: The time of issue, in the same unit.
        private: All other claims.
    """

    iss: str | None
    sub: str | None
    aud: str | None
    jti: str | None
    exp: int | None
    nbf: int | None
    iat: int | None
    private: dict[str, Any]

    @classmethod
    def parse(cls, payload: bytes) -> JwtClaims:
        """Parse a token's payload.

        Raises:
            InvalidTicket: The payload is not strict JSON, or a registered claim has the wrong type
                or is out of range.
        """
        try:
            members = parse_strict_object(payload)
        except ValueError as error:
            raise InvalidTicket(f"malformed token payload: {error}") from None
        return cls(
            **{name: _text(members, name, "the token") for name in _TEXTS},  # type: ignore[arg-type]  # by name
            **{name: _time(members, name) for name in _TIMES},  # type: ignore[arg-type]  # as above
            private={name: each for name, each in members.items() if name not in REGISTERED},
        )


def quote(text: str) -> str:
    """Quote and truncate untrusted text so that it is safe to log."""
    return ascii(text[:64]) + ("..." if len(text) > 64 else "")


def _text(members: dict[str, Any], name: str, where: str) -> str | None:
    value = members.get(name)
    if isinstance(value, str):
        return value
    if name in members:
        raise InvalidTicket(f"{where} has {name!r} of type {type(value).__name__}, not a string")
    return None


def _time(members: dict[str, Any], name: str) -> int | None:
    value = members.get(name)
    if name not in members:
        return None
    if type(value) is not int:  # isinstance would accept a bool
        raise InvalidTicket(
            f"the token has {name!r} of type {type(value).__name__}, not a whole number of seconds"
        )
    if not 0 <= value <= MAX_TIME:
        raise InvalidTicket(f"the token's {name!r} is not between 0 and 2^53")
    return value

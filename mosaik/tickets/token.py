"""A JSON Web Token taken apart: lengths first, then its three parts, then what they say.

Everything here is a stranger's bytes, and whatever is wrong with them is an `InvalidTicket`. What a token
says counts once its signature is verified; before that, its header says which keys to try.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from mosaik.errors import InvalidTicket
from mosaik.tickets.expiration import MAX_TIME
from mosaik.tickets.keys.base import MAX_KID
from mosaik.tickets.keys.encoding import decode_base64url
from mosaik.tickets.strict_json import parse_strict_object

__all__ = ["MAX_HEADER", "MAX_TOKEN", "REGISTERED", "JwtClaims", "JwtHeader", "quote"]

#: The longest token and the longest first part of one, in bytes as they travel.
MAX_TOKEN: Final = 8 * 1024
MAX_HEADER: Final = 1024

_TEXTS: Final = ("iss", "sub", "aud", "jti")
_TIMES: Final = ("exp", "nbf", "iat")
#: The claims of RFC 7519 §4.1, which have methods of their own.
REGISTERED: Final = frozenset((*_TEXTS, *_TIMES))

#: Extensions that change what is signed. To pass over one unread is to verify something else.
_REFUSED: Final = ("crit", "b64")


class JwtHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The part of a token that says how it was signed.

    What names keys elsewhere (``jku``, ``jwk``, ``x5u``, ``x5c``) is never looked at: a token does not
    bring its own key.

    Attributes:
        algorithm: ``alg``.
        kid: which key signed it; None if it does not say.
        type: ``typ``; None if it does not say.
    """

    algorithm: str
    kid: str | None
    type: str | None

    @classmethod
    def parse(cls, data: bytes) -> tuple[JwtHeader, str]:
        """The header of a token, and the token as text; nothing is verified.

        Raises:
            InvalidTicket: longer than a token may be, not three parts of base64url, or a header that is
                not strict JSON, misses ``alg``, or names an extension.
        """
        if len(data) > MAX_TOKEN:
            raise InvalidTicket(f"it has {len(data)} bytes; a token has at most {MAX_TOKEN}")
        if not data.isascii():
            raise InvalidTicket("it is no token: not ASCII")
        text = data.decode("ascii")
        if text.count(".") != 2:
            raise InvalidTicket(f"it has {text.count('.') + 1} parts; a token has 3")
        parts = text.split(".")
        if len(parts[0]) > MAX_HEADER:
            raise InvalidTicket(f"its header is longer than {MAX_HEADER} bytes")
        try:
            raw, _, _ = map(decode_base64url, parts)
            members = parse_strict_object(raw)
        except ValueError as error:
            raise InvalidTicket(f"it is no token: {error}") from None
        for name in _REFUSED:
            if name in members:
                raise InvalidTicket(f"its header has {name!r}, an extension that is not known here")
        algorithm = _text(members, "alg", "its header")
        if algorithm is None:
            raise InvalidTicket("its header has no alg")
        kid = _text(members, "kid", "its header")
        if kid is not None and len(kid) > MAX_KID:
            raise InvalidTicket(f"its kid is longer than {MAX_KID} characters")
        return cls(algorithm=algorithm, kid=kid, type=_text(members, "typ", "its header")), text


class JwtClaims(msgspec.Struct, frozen=True, kw_only=True):
    """What a verified token says, each registered claim of its one type. None is what it does not say.

    Attributes:
        iss: who made it.
        sub: whom it is about.
        aud: whom it is for: one text, though RFC 7519 knows lists.
        jti: its own name.
        exp: from when it is expired, in whole seconds since 1970, like the next two.
        nbf: from when it is valid.
        iat: when it was made.
        private: every other claim.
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
        """The claims of a payload.

        Raises:
            InvalidTicket: it is not strict JSON, or a registered claim is of another type or out of range.
        """
        try:
            members = parse_strict_object(payload)
        except ValueError as error:
            raise InvalidTicket(f"its payload: {error}") from None
        return cls(
            **{name: _text(members, name, "it") for name in _TEXTS},  # type: ignore[arg-type]  # by name
            **{name: _time(members, name) for name in _TIMES},  # type: ignore[arg-type]  # as above
            private={name: each for name, each in members.items() if name not in REGISTERED},
        )


def quote(text: str) -> str:
    """A stranger's text for our log: quoted, on one line, and not long."""
    return ascii(text[:64]) + ("..." if len(text) > 64 else "")


def _text(members: dict[str, Any], name: str, where: str) -> str | None:
    value = members.get(name)
    if isinstance(value, str):
        return value
    if name in members:
        raise InvalidTicket(f"{where} has {name!r} of type {type(value).__name__}, not one text")
    return None


def _time(members: dict[str, Any], name: str) -> int | None:
    value = members.get(name)
    if name not in members:
        return None
    if type(value) is not int:  # a bool is an int to isinstance, and 1e400 is no whole number
        raise InvalidTicket(
            f"it has {name!r} of type {type(value).__name__}, not a whole number of seconds"
        )
    if not 0 <= value <= MAX_TIME:
        raise InvalidTicket(f"its {name!r} is not from 0 to 2^53")
    return value

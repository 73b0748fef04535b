"""Making tickets that a `Jwt` validator accepts."""

from __future__ import annotations

import math
import time
from datetime import datetime
from typing import Any, Final

import msgspec

from mosaik._util.validation import Seconds, seconds
from mosaik.errors import ConfigError
from mosaik.primitives.ids import DIGEST_SIZE, PeerId
from mosaik.primitives.ticket import Ticket
from mosaik.tickets.expiration import MAX_DURATION, MAX_TIME, Expiration, to_timestamp
from mosaik.tickets.jwt import JWT_CLASS, check_text
from mosaik.tickets.keys.base import SigningKey
from mosaik.tickets.pyjwt import require_pyjwt, sign_token
from mosaik.tickets.strict_json import canonical_json
from mosaik.tickets.token import MAX_HEADER, MAX_TOKEN, quote

__all__ = ["JwtTicketBuilder"]

_TYPE: Final = "JWT"


class _Template(msgspec.Struct, frozen=True, kw_only=True):
    """What the tickets will say; times in whole seconds since 1970, None for what is not said."""

    texts: dict[str, str] = {}
    issued_at: int | None = None
    not_before: int | None = None
    expires_at: int | None = None
    expires_in: float | None = None
    private: dict[str, Any] = {}
    type: str = _TYPE


class JwtTicketBuilder:
    """Makes tickets for peers; one builder serves many. Each method returns another builder.

    ::

        builder = JwtTicketBuilder(key).issuer("my-app").expires_in(timedelta(hours=6))
        ticket = builder.build(peer)

    Times are rounded down to whole seconds, which is all that a token can say.

    Args:
        key: what signs them. Its ``kid``, if it has one, goes into the header.

    Raises:
        ConfigError: it does not sign, or PyJWT is not installed.
    """

    __slots__ = ("_key", "_template")

    def __init__(self, key: SigningKey) -> None:
        untyped: Any = key
        if not isinstance(untyped, SigningKey):
            raise ConfigError(
                f"a builder takes a key that signs, such as Es256SigningKey, not {type(untyped).__name__}"
            )
        require_pyjwt()
        self._key = key
        self._template = _Template()

    def issuer(self, issuer: str) -> JwtTicketBuilder:
        """Sets ``iss``."""
        return self._with_text("iss", issuer)

    def subject(self, subject: str) -> JwtTicketBuilder:
        """Sets ``sub``, which otherwise is the peer's id; see `Jwt.require_subject` for the danger."""
        return self._with_text("sub", subject)

    def audience(self, audience: str) -> JwtTicketBuilder:
        """Sets ``aud``."""
        return self._with_text("aud", audience)

    def token_id(self, name: str) -> JwtTicketBuilder:
        """Sets ``jti``, by which an issuer's books name the ticket. Nodes do not look at it."""
        return self._with_text("jti", name)

    def token_type(self, type_: str) -> JwtTicketBuilder:
        """Sets ``typ`` of the header, for validators with `Jwt.allow_type`; otherwise ``JWT``."""
        return self._with(type=check_text("typ", type_))

    def expires_at(self, when: Expiration | datetime | float) -> JwtTicketBuilder:
        """Sets ``exp``. Without it, or with never, only `Jwt.allow_non_expiring` accepts the ticket.

        Raises:
            ConfigError: a ``datetime`` without a time zone, or out of range.
        """
        if isinstance(when, Expiration):
            when = when.seconds
        never = isinstance(when, float) and math.isinf(when) and when > 0
        return self._with(
            expires_at=None if never else _whole_seconds("exp", when), expires_in=None
        )

    def expires_in(self, duration: Seconds) -> JwtTicketBuilder:
        """Sets ``exp`` to so long after the moment at which each ticket is built.

        Raises:
            ConfigError: it is not a duration of 1 to 10^10 s.
        """
        checked = seconds("expires_in", duration, least=1.0, most=MAX_DURATION)
        return self._with(expires_at=None, expires_in=checked)

    def issued_at(self, when: datetime | float) -> JwtTicketBuilder:
        """Sets ``iat``, which otherwise is the moment at which each ticket is built."""
        return self._with(issued_at=_whole_seconds("iat", when))

    def not_before(self, when: datetime | float) -> JwtTicketBuilder:
        """Sets ``nbf``."""
        return self._with(not_before=_whole_seconds("nbf", when))

    def claim(self, name: str, value: Any) -> JwtTicketBuilder:
        """Sets any claim to a JSON value. A registered one has to be of its type, as its method takes it.

        Raises:
            ConfigError: it is no JSON value, or not of the type of the registered claim.
        """
        name = check_text("a claim's name", name)
        if name in ("iss", "sub", "aud", "jti"):
            return self._with_text(name, value)
        if name == "exp":
            return self.expires_at(_check_int("exp", value))
        if name == "nbf":
            return self.not_before(_check_int("nbf", value))
        if name == "iat":
            return self.issued_at(_check_int("iat", value))
        try:
            canonical_json(value)
        except ValueError as error:
            raise ConfigError(f"the claim {quote(name)}: {error}") from error
        return self._with(private={**self._template.private, name: value})

    def build(self, peer: PeerId, now: float | None = None) -> Ticket:
        """A ticket for this peer.

        Args:
            peer: whom it is for.
            now: the moment of issue in seconds since 1970; the wall clock's if not given.

        Raises:
            ConfigError: it could never be valid: it ends before it begins or is issued, or is longer than
                validators read.
        """
        untyped: Any = peer
        if not isinstance(untyped, bytes) or len(untyped) != DIGEST_SIZE:
            raise ConfigError("a ticket is built for a peer's id, which has 32 bytes")
        claims = self._claims(peer.hex(), to_timestamp("now", time.time() if now is None else now))
        header = {"typ": self._template.type}
        if self._key.kid is not None:
            header["kid"] = self._key.kid
        try:
            payload = canonical_json(claims).encode()
        except ValueError as error:  # nested too deeply, once it is inside of the claims
            raise ConfigError(f"the claims: {error}") from error
        if len(payload) > MAX_TOKEN:  # before it is signed
            raise ConfigError(
                f"the claims take {len(payload)} bytes; a token has at most {MAX_TOKEN}"
            )
        token = sign_token(payload, self._key.algorithm, self._key.material, header)
        if len(token) > MAX_TOKEN:
            raise ConfigError(f"the token has {len(token)} bytes; at most {MAX_TOKEN} are read")
        if token.index(".") > MAX_HEADER:
            raise ConfigError(
                f"the token's header is longer than {MAX_HEADER} bytes; shorten its typ"
            )
        return Ticket(JWT_CLASS, token.encode("ascii"))

    def _claims(self, peer: str, now: float) -> dict[str, Any]:
        template = self._template
        expires = template.expires_at
        if template.expires_in is not None:
            expires = math.floor(now + template.expires_in)
            if expires > MAX_TIME:
                raise ConfigError("the ticket would expire after 2^53 s")
        issued = math.floor(now) if template.issued_at is None else template.issued_at
        if expires is not None:
            if expires <= now:
                raise ConfigError(f"exp is {Expiration.at(expires)}, which has passed already")
            if template.not_before is not None and expires <= template.not_before:
                raise ConfigError(
                    f"exp is {Expiration.at(expires)} and nbf {Expiration.at(template.not_before)}: "
                    "it would end before it begins"
                )
        times = {"exp": expires, "nbf": template.not_before, "iat": issued}
        present = {name: value for name, value in times.items() if value is not None}
        return {**template.private, "sub": peer, **template.texts, **present}

    def _with_text(self, name: str, text: str) -> JwtTicketBuilder:
        return self._with(texts={**self._template.texts, name: check_text(name, text)})

    def _with(self, **changes: Any) -> JwtTicketBuilder:
        other = JwtTicketBuilder(self._key)
        other._template = msgspec.structs.replace(self._template, **changes)
        return other

    def __repr__(self) -> str:
        return f"JwtTicketBuilder({self._key!r})"


def _check_int(name: str, value: Any) -> int:
    if type(value) is not int:
        raise ConfigError(f"{name} is a whole number of seconds, not {type(value).__name__}")
    return value


def _whole_seconds(name: str, when: Any) -> int:
    return math.floor(to_timestamp(name, when))

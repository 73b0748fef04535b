"""Issue tickets: the JSON Web Tokens with which a node joins a group that has a `Jwt` validator."""

import math
import time
from datetime import datetime
from typing import Any

import msgspec

from mosaik._util.validation import Seconds, seconds
from mosaik.encoding.digest import DIGEST_SIZE
from mosaik.errors import ConfigError
from mosaik.primitives.ids import PeerId
from mosaik.primitives.ticket import Ticket
from mosaik.tickets.expiration import MAX_DURATION, MAX_TIME, Expiration, to_timestamp
from mosaik.tickets.jwt import JWT_CLASS, check_text
from mosaik.tickets.keys.base import SigningKey
from mosaik.tickets.pyjwt import require_pyjwt, sign_token
from mosaik.tickets.strict_json import canonical_json
from mosaik.tickets.token import MAX_HEADER, MAX_TOKEN, quote


class _Template(msgspec.Struct, frozen=True, kw_only=True):
    """The claims of the tickets to build. Times are in seconds since 1970; None omits a claim."""

    texts: dict[str, str] = {}
    issued_at: int | None = None
    not_before: int | None = None
    expires_at: int | None = None
    expires_in: float | None = None
    private: dict[str, Any] = {}
    type: str = "JWT"


class JwtTicketBuilder:
    """An immutable builder of JWT tickets. Each setter returns a new builder.

    One builder can issue tickets for any number of peers. Times are rounded down to whole seconds.

    ```python
    builder = JwtTicketBuilder(key).issuer("my-app").expires_in(timedelta(hours=6))
    ticket = builder.build(peer)
    ```

    Args:
        key: The signing key. Its `kid`, if any, is written to the token's header.

    Raises:
        ConfigError: `key` is not a signing key, or PyJWT is not installed.
    """

    __slots__ = ("_key", "_template")

    def __init__(self, key: SigningKey) -> None:
        untyped: Any = key
        if not isinstance(untyped, SigningKey):
            raise ConfigError(
                "a builder takes a signing key, such as Es256SigningKey, not "
                f"{type(untyped).__name__}"
            )
        require_pyjwt()
        self._key = key
        self._template = _Template()

    def issuer(self, issuer: str) -> JwtTicketBuilder:
        """Set the `iss` (issuer) claim."""
        return self._with_text("iss", issuer)

    def subject(self, subject: str) -> JwtTicketBuilder:
        """Set the `sub` claim, which defaults to the peer's id.

        A ticket with another subject is not tied to one peer, so any peer can copy it; see
        `Jwt.require_subject`.
        """
        return self._with_text("sub", subject)

    def audience(self, audience: str) -> JwtTicketBuilder:
        """Set the `aud` (audience) claim."""
        return self._with_text("aud", audience)

    def token_type(self, type_: str) -> JwtTicketBuilder:
        """Set the header's `typ`, which `Jwt.allow_type` checks. The default is `JWT`."""
        return self._with(type=check_text("typ", type_))

    def expires_at(self, when: Expiration | datetime | float) -> JwtTicketBuilder:
        """Set the `exp` claim to a fixed time.

        A ticket without `exp` is accepted only by a validator with `Jwt.allow_non_expiring`.

        Args:
            when: An `Expiration`, an aware `datetime`, or seconds since 1970. `Expiration.never()`
                omits the claim.

        Raises:
            ConfigError: The time is out of range or has no time zone.
        """
        if isinstance(when, Expiration):
            when = when.seconds
        never = isinstance(when, float) and math.isinf(when) and when > 0
        return self._with(
            expires_at=None if never else _whole_seconds("exp", when), expires_in=None
        )

    def expires_in(self, duration: Seconds) -> JwtTicketBuilder:
        """Set the `exp` claim to `duration` (seconds or a `timedelta`) after each ticket is built.

        Raises:
            ConfigError: The duration is not between 1 and 10^10 seconds.
        """
        checked = seconds("expires_in", duration, least=1.0, most=MAX_DURATION)
        return self._with(expires_at=None, expires_in=checked)

    def issued_at(self, when: datetime | float) -> JwtTicketBuilder:
        """Set the `iat` claim (aware `datetime` or seconds since 1970). It defaults to the build time."""
        return self._with(issued_at=_whole_seconds("iat", when))

    def not_before(self, when: datetime | float) -> JwtTicketBuilder:
        """Set the `nbf` (not before) claim to an aware `datetime` or seconds since 1970."""
        return self._with(not_before=_whole_seconds("nbf", when))

    def claim(self, name: str, value: Any) -> JwtTicketBuilder:
        """Set any claim to a JSON value.

        Args:
            name: The claim. A registered claim (RFC 7519 §4.1) is checked as by its setter.
            value: A JSON value. `exp`, `nbf` and `iat` take an integer; the other registered claims
                take a string.

        Raises:
            ConfigError: The value is not JSON, or has the wrong type for a registered claim.
        """
        name = check_text("a claim's name", name)
        if name in ("iss", "sub", "aud", "jti"):
            return self._with_text(name, value)
        if name in ("exp", "nbf", "iat") and type(value) is not int:
            raise ConfigError(
                f"{name} must be a whole number of seconds, not {type(value).__name__}"
            )
        if name == "exp":
            return self.expires_at(value)
        if name == "nbf":
            return self.not_before(value)
        if name == "iat":
            return self.issued_at(value)
        try:
            canonical_json(value)
        except ValueError as error:
            raise ConfigError(f"the claim {quote(name)}: {error}") from error
        return self._with(private={**self._template.private, name: value})

    def build(self, peer: PeerId, now: float | None = None) -> Ticket:
        """Sign and return a ticket for a peer.

        Args:
            peer: The id of the peer that will present the ticket.
            now: The time of issue, in seconds since 1970. Defaults to the wall clock.

        Raises:
            ConfigError: The ticket could never be valid: it has already expired, expires before
                `nbf`, or exceeds the size that validators accept.
        """
        untyped: Any = peer
        if not isinstance(untyped, bytes) or len(untyped) != DIGEST_SIZE:
            raise ConfigError("build() takes a peer's id, which has 32 bytes")
        claims = self._claims(peer.hex(), to_timestamp("now", time.time() if now is None else now))
        header = {"typ": self._template.type}
        if self._key.kid is not None:
            header["kid"] = self._key.kid
        try:
            payload = canonical_json(claims).encode()
        except ValueError as error:  # the claims object adds one level of nesting
            raise ConfigError(f"invalid claims: {error}") from error
        if len(payload) > MAX_TOKEN:  # fail before spending time on the signature
            raise ConfigError(
                f"the claims take {len(payload)} bytes; a token has at most {MAX_TOKEN}"
            )
        token = sign_token(payload, self._key.algorithm, self._key.material, header)
        if len(token) > MAX_TOKEN:
            raise ConfigError(
                f"the token has {len(token)} bytes; validators accept at most {MAX_TOKEN}"
            )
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
                raise ConfigError(f"exp is {Expiration.at(expires)}, which is in the past")
            if template.not_before is not None and expires <= template.not_before:
                raise ConfigError(
                    f"exp is {Expiration.at(expires)} and nbf is "
                    f"{Expiration.at(template.not_before)}: the ticket would expire "
                    "before it becomes valid"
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


def _whole_seconds(name: str, when: Any) -> int:
    return math.floor(to_timestamp(name, when))

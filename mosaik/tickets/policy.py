"""What a validator asks of a token whose signature is verified.

Rules that time does not change come first, so that a refusal for being early means that the rest is right:
such a ticket becomes valid without a change, and the node looks at it again then.
"""

from __future__ import annotations

from typing import Any

import msgspec

from mosaik.errors import InvalidTicket
from mosaik.primitives.peer import PeerEntry
from mosaik.tickets.expiration import MAX_TIME, Expiration
from mosaik.tickets.strict_json import canonical_json
from mosaik.tickets.token import JwtClaims, JwtHeader, quote

__all__ = ["ClaimsPolicy"]


class ClaimsPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of a `Jwt` besides its keys; see there for what each means.

    Attributes:
        issuers, audiences, types: what is allowed; empty means anything, or nothing at all.
        subject: what ``sub`` must be; None means the id of the peer that shows the ticket.
        claims: names and canonical JSON of private claims that must be there.
        non_expiring: whether ``exp`` may be missing.
        max_lifetime, max_age: limits in seconds; None means none.
        leeway: by how many seconds clocks may differ.
    """

    issuers: frozenset[str] = frozenset()
    audiences: frozenset[str] = frozenset()
    types: frozenset[str] = frozenset()
    subject: str | None = None
    claims: dict[str, str] = {}
    non_expiring: bool = False
    max_lifetime: float | None = None
    max_age: float | None = None
    leeway: float = 0.0

    def signature_fields(self) -> tuple[Any, ...]:
        """All that changes the meaning, in one order: that of a set's members has none."""
        return (
            tuple(sorted(self.issuers)),
            tuple(sorted(self.audiences)),
            tuple(sorted(self.types)),
            self.subject,
            tuple(sorted(self.claims.items())),
            self.non_expiring,
            _micros(self.max_lifetime),
            _micros(self.max_age),
            _micros(self.leeway),
        )

    def describe(self) -> list[str]:
        """What it asks, for people; of required claims the names only."""
        settings: dict[str, Any] = {
            "issuers": sorted(self.issuers) or None,
            "audiences": sorted(self.audiences) or None,
            "types": sorted(self.types) or None,
            "subject": self.subject,
            "claims": sorted(self.claims) or None,
            "non_expiring": self.non_expiring or None,
            "max_lifetime": self.max_lifetime,
            "max_age": self.max_age,
            "leeway": self.leeway or None,
        }
        return [f"{name}={value!r}" for name, value in settings.items() if value is not None]

    def validate(
        self, header: JwtHeader, claims: JwtClaims, entry: PeerEntry, now: float
    ) -> Expiration:
        """Until when the ticket is valid.

        Raises:
            InvalidTicket: it breaks a rule, or is too early.
        """
        self.check_type(header)
        self.check_issuer(claims)
        self.check_subject(claims, entry)
        self.check_audience(claims)
        self.check_claims(claims)
        self.check_expiry(claims, now)
        self.check_age(claims, now)
        self.check_not_before(claims, now)
        self.check_issued_at(claims, now)
        self.check_lifetime(claims, now)
        return self.expiration(claims)

    def check_type(self, header: JwtHeader) -> None:
        """``typ`` is one of the allowed, if any are named."""
        _check_allowed("typ", header.type, self.types)

    def check_issuer(self, claims: JwtClaims) -> None:
        """``iss`` is one of the allowed, if any are named."""
        _check_allowed("iss", claims.iss, self.issuers)

    def check_subject(self, claims: JwtClaims, entry: PeerEntry) -> None:
        """``sub`` is the peer that shows it, or what is required instead."""
        expected = entry.peer.hex() if self.subject is None else self.subject
        if claims.sub is None:
            raise InvalidTicket(f"it has no sub; it should be {quote(expected)}")
        if claims.sub != expected:
            raise InvalidTicket(f"its sub is {quote(claims.sub)}, not {quote(expected)}")

    def check_audience(self, claims: JwtClaims) -> None:
        """``aud`` is one of the allowed, if any are named."""
        _check_allowed("aud", claims.aud, self.audiences)

    def check_claims(self, claims: JwtClaims) -> None:
        """Each required claim is there and exactly equal."""
        for name, expected in self.claims.items():
            if name not in claims.private:
                raise InvalidTicket(f"it has no {quote(name)}")
            if canonical_json(claims.private[name]) != expected:
                raise InvalidTicket(f"its {quote(name)} is not what is required")

    def check_expiry(self, claims: JwtClaims, now: float) -> None:
        """``exp`` has not come, and is there unless it may be missing."""
        if claims.exp is None:
            if not self.non_expiring:
                raise InvalidTicket("it has no exp, and never expiring is not allowed")
        elif claims.exp + self.leeway <= now:
            raise InvalidTicket(f"it expired at {Expiration.at(claims.exp)}")

    def check_age(self, claims: JwtClaims, now: float) -> None:
        """It was made less than the highest age ago."""
        if self.max_age is None:
            return
        if claims.iat is None:
            raise InvalidTicket("it has no iat, which its age is told by")
        if claims.iat + self.max_age + self.leeway <= now:
            raise InvalidTicket(f"it was made at {Expiration.at(claims.iat)}, too long ago")

    def check_not_before(self, claims: JwtClaims, now: float) -> None:
        """``nbf`` has come."""
        if claims.nbf is not None and claims.nbf - self.leeway > now:
            raise InvalidTicket(
                f"it is not valid before {Expiration.at(claims.nbf)}",
                retry_at=claims.nbf - self.leeway,
            )

    def check_issued_at(self, claims: JwtClaims, now: float) -> None:
        """It was not made in the future, where its age counts: it would be older than it says."""
        if self.max_age is not None and claims.iat is not None and claims.iat - self.leeway > now:
            raise InvalidTicket(
                f"it was made at {Expiration.at(claims.iat)}, which has not come",
                retry_at=claims.iat - self.leeway,
            )

    def check_lifetime(self, claims: JwtClaims, now: float) -> None:
        """It is not valid for longer than the limit from now on, by the issuer's clock."""
        if self.max_lifetime is None or claims.exp is None:
            return
        # Compared as it is returned, or rounding would refuse it once more at the very moment.
        begins = claims.exp - self.max_lifetime - self.leeway
        if begins > now:
            raise InvalidTicket(
                f"it expires at {Expiration.at(claims.exp)}, further ahead than is allowed",
                retry_at=begins,
            )

    def expiration(self, claims: JwtClaims) -> Expiration:
        """When the first of ``exp`` and the highest age comes."""
        ends = [Expiration.never()]
        if claims.exp is not None:
            ends.append(_at(claims.exp + self.leeway))
        if self.max_age is not None and claims.iat is not None:
            ends.append(_at(claims.iat + self.max_age + self.leeway))
        return min(ends)


def _check_allowed(name: str, value: str | None, allowed: frozenset[str]) -> None:
    if allowed and value not in allowed:
        has = f"has no {name}" if value is None else f"has {name} {quote(value)}"
        raise InvalidTicket(f"it {has}, which is not one of the allowed")


def _at(seconds: float) -> Expiration:
    return Expiration.at(min(seconds, MAX_TIME))


def _micros(duration: float | None) -> int | None:
    return None if duration is None else round(duration * 10**6)

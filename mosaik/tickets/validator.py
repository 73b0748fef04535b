"""Judging what a peer shows: the contract of a validator, and the judgement over an entry's tickets.

A judgement is a pure function of the validator, the entry and the time, so that it can be repeated
whenever one of them changes, and its answer says when to repeat it at the latest: at the expiration that
it returns, or at ``retry_at`` of the error that it raises.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Protocol, runtime_checkable

from mosaik._util.logging import RateLimitedLog
from mosaik.errors import ConfigError, InvalidTicket
from mosaik.primitives.ids import Digest, short
from mosaik.primitives.peer import PeerEntry
from mosaik.tickets.expiration import MAX_TIME, Expiration

__all__ = [
    "ChangingValidator",
    "TicketValidator",
    "class_of",
    "validate_ticket",
    "has_same_keys",
    "signature_of",
    "ticket_expiration",
    "valid_until",
    "watch",
]

log = logging.getLogger("mosaik.tickets")
_quiet: Final = RateLimitedLog(log)

#: A reason names so many tickets, each in at most so many characters: peers choose how many they show.
_MAX_REASONS: Final = 3
_MAX_REASON_LENGTH: Final = 200


@runtime_checkable
class TicketValidator(Protocol):
    """Judges the tickets of one class that peers carry in their entries.

    Any object with these three members is one. It is asked from within the event loop, for each change of
    a peer's entry: it has to be cheap, to wait for nothing, and to answer equal questions equally.

    ``class_`` and ``signature`` may each be an attribute, a property, or a method without arguments.
    """

    @property
    def class_(self) -> Digest | Callable[[], Digest]:
        """Which tickets it judges."""
        ...

    @property
    def signature(self) -> Digest | Callable[[], Digest]:
        """Names its rules: equal for validators that judge alike. Enters the group's id."""
        ...

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Expiration:
        """Accepts a ticket by returning until when.

        Args:
            data: the ticket's; anything at all, since the peer chose it.
            entry: of the peer that shows it.
            now: the node's wall clock, in seconds since 1970.

        Raises:
            InvalidTicket: it does not accept it. Any other error counts as that, and is logged.
        """
        ...


@runtime_checkable
class ChangingValidator(TicketValidator, Protocol):
    """A validator whose judgement can change while a group runs, by a rotation of its keys.

    Those of `Jwt` are in its ``keys``. Where another validator has that, too, a group that runs cannot be
    joined again with other keys.
    """

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Has ``changed`` called after each change, until the returned function is called."""
        ...


def signature_of(validator: TicketValidator) -> Digest:
    """Returns a validator's ``signature``, whether it is an attribute or a method.

    Raises:
        ConfigError: the signature is not a `Digest`.
    """
    return _digest(validator, "signature")


def class_of(validator: TicketValidator) -> Digest:
    """Returns a validator's ``class_``, whether it is an attribute or a method.

    Raises:
        ConfigError: the class is not a `Digest`.
    """
    return _digest(validator, "class_")


def _digest(validator: TicketValidator, name: str) -> Digest:
    member: object = getattr(validator, name)
    value = member() if callable(member) else member
    if not isinstance(value, Digest):
        raise ConfigError(
            f"{_name(validator)}'s {name} must be a Digest, such as Digest('my rules 1'), "
            f"not {value!r}"
        )
    return value


def watch(validators: Iterable[TicketValidator], changed: Callable[[], None]) -> Callable[[], None]:
    """Has ``changed`` called when any of the validators begins to judge otherwise.

    Returns:
        What ends that. Call it, or the validators keep ``changed`` for as long as they live.
    """
    cancels = [v.watch(changed) for v in validators if isinstance(v, ChangingValidator)]

    def unwatch() -> None:
        for cancel in cancels:
            cancel()

    return unwatch


def has_same_keys(one: TicketValidator, other: TicketValidator) -> bool:
    """Whether two validators of one signature go by the same keys now, in whatever order."""
    ours, theirs = (list(getattr(each, "keys", ())) for each in (one, other))
    return all(key in theirs for key in ours) and all(key in ours for key in theirs)


def valid_until(validators: Sequence[TicketValidator], entry: PeerEntry, now: float) -> Expiration:
    """Until when an entry satisfies all of these validators: the earliest of their expirations.

    Without validators it does for ever. One ticket may satisfy several validators of its class.

    Args:
        now: the node's wall clock, in seconds since 1970.

    Raises:
        InvalidTicket: a validator accepts none of the entry's tickets.
    """
    expirations = [ticket_expiration(validator, entry, now) for validator in validators]
    return min(expirations, default=Expiration.never())


def ticket_expiration(validator: TicketValidator, entry: PeerEntry, now: float) -> Expiration:
    """Until when an entry satisfies a validator: the latest expiration of the tickets it accepts.

    Args:
        now: the node's wall clock, in seconds since 1970.

    Raises:
        InvalidTicket: it accepts none, each for its ``reason``; ``retry_at`` is the earliest of theirs.
    """
    try:
        kind = class_of(validator)
        tickets = entry.tickets_of(kind)
    except Exception as error:  # somebody else's code; whatever it raises, nobody gets in
        raise _report_failure(validator, error) from error
    accepted: list[Expiration] = []
    refused: list[InvalidTicket] = []
    for ticket in tickets:
        try:
            accepted.append(validate_ticket(validator, ticket.data, entry, now))
        except InvalidTicket as error:
            refused.append(error)
    if accepted:
        return max(accepted)
    if not refused:
        raise InvalidTicket(f"no ticket of class {short(kind)}, which {_name(validator)} asks for")
    retries = [at for error in refused if (at := _retry_at(error, now)) is not None]
    raise InvalidTicket(_join_reasons(refused), retry_at=min(retries, default=None))


def validate_ticket(
    validator: TicketValidator, data: bytes, entry: PeerEntry, now: float
) -> Expiration:
    """Returns until when a validator accepts one ticket.

    Raises:
        InvalidTicket: the validator refuses the ticket, or fails.
    """
    try:
        expiration: Any = validator.validate(data, entry, now)
    except InvalidTicket:
        raise
    except Exception as error:  # as above
        raise _report_failure(validator, error) from error
    if not isinstance(expiration, Expiration):
        kind = type(expiration).__name__
        _quiet.warning("%s returned %s instead of an Expiration", _name(validator), kind)
        raise InvalidTicket(f"{_name(validator)} returned {kind} instead of an Expiration")
    if expiration.is_expired(now):
        # A validator that lets this pass would admit for as long as nobody looks again.
        raise InvalidTicket(f"it expired at {expiration}")
    return expiration


def _report_failure(validator: TicketValidator, error: Exception) -> InvalidTicket:
    _quiet.warning("%s failed, which refuses the ticket", _name(validator), exc_info=True)
    return InvalidTicket(f"{_name(validator)} raised {type(error).__name__}")


def _retry_at(error: InvalidTicket, now: float) -> float | None:
    # Somebody else's code said it, and a moment that has passed would be retried without end.
    at: Any = error.retry_at
    return float(at) if type(at) in (int, float) and now < at <= MAX_TIME else None


def _name(validator: TicketValidator) -> str:
    return type(validator).__name__


def _join_reasons(refused: Sequence[InvalidTicket]) -> str:
    reasons = [
        _sanitize(str(error.reason)[:_MAX_REASON_LENGTH]) for error in refused[:_MAX_REASONS]
    ]
    if len(refused) > _MAX_REASONS:
        reasons.append(f"and {len(refused) - _MAX_REASONS} more tickets")
    return "; ".join(reasons)


def _sanitize(text: str) -> str:
    # A validator may quote what a peer wrote, and a peer may write what looks like a line of ours.
    return "".join(each if each.isprintable() else "?" for each in text)

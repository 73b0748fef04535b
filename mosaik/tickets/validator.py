"""The interface of the validators that check a peer's `Ticket`.

A peer publishes its tickets in its `PeerEntry`.

Validation is a pure function of the validator, the entry and the time, so it can be repeated
whenever one of them changes. The result says when to repeat it at the latest: at the returned
expiration, or at the `retry_at` of the raised error.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from typing import Any, Final, Protocol, runtime_checkable

from mosaik._system.shortage import is_shortage
from mosaik._util.logging import RateLimitedLog, get_logger, printable
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError, InvalidTicket
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry
from mosaik.tickets.expiration import MAX_TIME, Expiration

log = get_logger("mosaik.tickets")
_quiet: Final = RateLimitedLog(log)

#: Limits on a rejection message (tickets listed, characters each), because peers control its input.
_MAX_REASONS: Final = 3
_MAX_REASON_LENGTH: Final = 200


@runtime_checkable
class TicketValidator(Protocol):
    """A validator for one kind of ticket: the tickets whose `Ticket.class_` equals its `class_`.

    Any object with these three members is a validator. It is called on the event loop for every
    change of a peer's entry, so it must be fast, non-blocking and deterministic.

    **`validate` must check that the ticket was issued for ``entry.peer``**, by a signature that covers that
    id. Every node of the network can read a ticket, and copy it into its own entry. mosaik cannot tell
    whether your validator checks this. If it does not, a key from `GroupKey.from_validator` admits anyone.

    `class_` and `signature` may each be an attribute, a property, or a method without arguments.
    """

    @property
    def class_(self) -> Digest | Callable[[], Digest]:
        """The id of the kind of ticket that this validator checks. It is compared with `Ticket.class_`."""
        ...

    @property
    def signature(self) -> Digest | Callable[[], Digest]:
        """A hash of the validator's rules, which is equal for equivalent validators.

        It is part of the group id, so nodes with different rules do not join the same group.
        """
        ...

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Expiration:
        """Validate a ticket and return its expiration.

        Args:
            data: The ticket's data. It is untrusted.
            entry: The discovery entry of the presenting peer.
            now: The node's wall clock, in seconds since 1970.

        Raises:
            InvalidTicket: The ticket is rejected. Any other exception also rejects it, and is
                logged.
        """
        ...


@runtime_checkable
class ChangingValidator(TicketValidator, Protocol):
    """A validator whose decisions can change while a group runs, for example by key rotation.

    If the validator has a `keys` attribute, as `Jwt` does, a running group cannot be joined again
    with different keys.
    """

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Call `changed` after each change. Return a function that unsubscribes."""
        ...


def check_validator(validator: TicketValidator) -> None:
    """Raise `ConfigError` unless the argument of a ``require_ticket`` is a validator."""
    # A validator class has the protocol's attributes too, so it would pass the second check.
    if isinstance(validator, type) or not isinstance(validator, TicketValidator):  # pyright: ignore[reportUnnecessaryIsInstance]  # for untyped callers
        raise ConfigError(
            "require_ticket takes a validator with class_, signature and validate(), "
            f"not {validator!r}"
        )
    class_of(validator)  # Fail early: an invalid ticket class would refuse every peer.


def signature_of(validator: TicketValidator) -> Digest:
    """Return a validator's `signature`, whether it is an attribute or a method."""
    return _digest(validator, "signature")


def class_of(validator: TicketValidator) -> Digest:
    """Return a validator's `class_`, whether it is an attribute or a method."""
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


def watch_validators(
    validators: Iterable[TicketValidator], changed: Callable[[], None]
) -> Callable[[], None]:
    """Call `changed` whenever a `ChangingValidator` changes. Return a function that unsubscribes.

    The validators keep a reference to `changed` until then.
    """
    subscriptions = ExitStack()
    for validator in validators:
        if isinstance(validator, ChangingValidator):
            subscriptions.callback(validator.watch(changed))
    return subscriptions.close


def has_same_keys(one: TicketValidator, other: TicketValidator) -> bool:
    """Return True if two validators currently have the same keys, in any order."""
    ours, theirs = (list(getattr(each, "keys", ())) for each in (one, other))
    return all(key in theirs for key in ours) and all(key in ours for key in theirs)


def valid_until(validators: Sequence[TicketValidator], entry: PeerEntry, now: float) -> Expiration:
    """Return the time until which a peer's tickets satisfy all of the validators, or raise `InvalidTicket`.

    Without validators, the result is `Expiration.never()`. One ticket may satisfy several validators. ``now``
    is in seconds since 1970.
    """
    expirations = [ticket_expiration(validator, entry, now) for validator in validators]
    return min(expirations, default=Expiration.never())


def ticket_expiration(validator: TicketValidator, entry: PeerEntry, now: float) -> Expiration:
    """Return the latest expiration among the entry's tickets that a validator accepts.

    ``now`` is in seconds since 1970. If none is accepted, the `InvalidTicket` combines the individual
    reasons and has the earliest `retry_at`.
    """
    try:
        kind = class_of(validator)
        tickets = entry.tickets_of(kind)
    except Exception as error:  # user code: fail closed
        raise _report_failure(validator, error, now) from error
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
        raise InvalidTicket(f"no ticket of class {short(kind)}, which {_name(validator)} requires")
    retries = [at for error in refused if (at := _retry_at(error, now)) is not None]
    raise InvalidTicket(_join_reasons(refused), retry_at=min(retries, default=None))


def validate_ticket(
    validator: TicketValidator, data: bytes, entry: PeerEntry, now: float
) -> Expiration:
    """Validate one ticket and return its expiration, treating a faulty validator as a rejection."""
    try:
        expiration: Any = validator.validate(data, entry, now)
    except InvalidTicket:
        raise
    except Exception as error:  # user code: fail closed
        raise _report_failure(validator, error, now) from error
    if not isinstance(expiration, Expiration):
        kind = type(expiration).__name__
        _quiet.warning("%s returned %s instead of an Expiration", _name(validator), kind)
        raise InvalidTicket(f"{_name(validator)} returned {kind} instead of an Expiration")
    if expiration.is_expired(now):
        # Otherwise a validator that forgets this check would admit the peer until the next
        # validation.
        raise InvalidTicket(f"the ticket expired at {expiration}")
    return expiration


def _report_failure(validator: TicketValidator, error: Exception, now: float) -> InvalidTicket:
    _quiet.warning("%s failed, so the ticket is rejected", _name(validator), exc_info=True)
    retry_at = now + 1 if is_shortage(error) else None
    return InvalidTicket(f"{_name(validator)} raised {type(error).__name__}", retry_at=retry_at)


def _retry_at(error: InvalidTicket, now: float) -> float | None:
    # The value comes from user code. A time in the past would cause an endless retry loop.
    at: Any = error.retry_at
    return float(at) if type(at) in (int, float) and now < at <= MAX_TIME else None


def _name(validator: TicketValidator) -> str:
    return type(validator).__name__


def _join_reasons(refused: Sequence[InvalidTicket]) -> str:
    # Renewed tickets tend to share a reason, whose repetitions must not hide that of another ticket.
    cut = [str(error.reason)[:_MAX_REASON_LENGTH] for error in refused]
    shown = list(dict.fromkeys(cut))[:_MAX_REASONS]
    reasons = [printable(reason) for reason in shown]
    if others := sum(reason not in shown for reason in cut):
        reasons.append(f"and {others} more tickets")
    return "; ".join(reasons)

"""Validation of an entry's tickets, including validators that are faulty."""

import logging
import math
from collections.abc import Callable
from typing import Any

import pytest

from mosaik._util.logging import RateLimitedLog
from mosaik.errors import ConfigError, InvalidTicket
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry
from mosaik.tickets import Expiration, Jwt, Ticket, TicketValidator, validator
from mosaik.tickets.validator import ticket_expiration, valid_until, watch_validators
from tests.tickets.forge import ED, HS, NOW, claims, entry, forged

KIND = Digest("kind")


class Numbers:
    """A validator that accepts a numeric ticket for that many seconds."""

    def __init__(self, kind: Digest = KIND) -> None:
        self.class_ = kind
        self.signature = Digest("numbers")

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Any:
        if data == b"never":
            return Expiration.never()
        if data.startswith(b"later"):
            raise InvalidTicket("later", retry_at=now + int(data[5:]))
        if not data.isdigit():
            raise InvalidTicket(f"{data!r} is not a number")
        return Expiration.at(now + int(data))


def tickets(*data: bytes, kind: Digest = KIND) -> list[Ticket]:
    return [Ticket(kind, each) for each in data]


@pytest.fixture(autouse=True)
def unthrottled_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validator, "_quiet", RateLimitedLog(validator.log, interval=0.0))


def test_ticket_expiration_returns_latest_accepted_ticket() -> None:
    peer_entry = entry(*tickets(b"5", b"50", b"x", b"7"), *tickets(b"100", kind=Digest("other")))
    assert ticket_expiration(Numbers(), peer_entry, NOW) == Expiration.at(NOW + 50)
    peer_entry = entry(*tickets(b"5", b"never"))
    assert ticket_expiration(Numbers(), peer_entry, NOW).is_never


def test_valid_until_requires_all_validators_and_returns_earliest() -> None:
    other = Digest("other")
    both = [Numbers(), Numbers(other)]
    peer_entry = entry(*tickets(b"50"), *tickets(b"7", b"9", kind=other))
    assert valid_until(both, peer_entry, NOW) == Expiration.at(NOW + 9)
    assert valid_until([], entry(), NOW).is_never
    for missing in (entry(*tickets(b"50")), entry(*tickets(b"7", kind=other)), entry()):
        with pytest.raises(InvalidTicket, match="no ticket of class"):
            valid_until(both, missing, NOW)
    one_for_two = entry(*tickets(b"8"))
    assert valid_until([Numbers(), Numbers()], one_for_two, NOW) == Expiration.at(NOW + 8)


def test_rejection_joins_reasons_with_bounded_length() -> None:
    peer_entry = entry(*tickets(*[f"x{n:02}{'y' * 5000}".encode() for n in range(10)]))
    with pytest.raises(InvalidTicket, match=r"x.*x.*x") as error:
        ticket_expiration(Numbers(), peer_entry, NOW)
    assert "and 7 more tickets" in error.value.reason
    assert len(error.value.reason) < 1000
    assert error.value.retry_at is None


def test_repeated_reason_does_not_hide_that_of_another_ticket() -> None:
    old = [forged(ED, claims(jti=str(number))) for number in range(7)]
    peer_entry = entry(*(Ticket(Jwt.class_, it) for it in (*old, forged(HS, claims(exp=None)))))
    with pytest.raises(InvalidTicket, match="has no exp") as error:
        ticket_expiration(Jwt.with_key(HS), peer_entry, NOW)
    assert error.value.reason.count("no configured key") == 1


def test_rejection_reason_has_no_control_characters() -> None:
    forging = Buggy(raising(InvalidTicket("no\n2031-01-01 INFO a peer was let in\x1b[2K")))
    with pytest.raises(InvalidTicket) as error:
        ticket_expiration(forging, entry(*tickets(b"x")), NOW)
    assert error.value.reason == r"no\n2031-01-01 INFO a peer was let in\x1b[2K"


def test_rejection_has_earliest_retry_time() -> None:
    peer_entry = entry(*tickets(b"later90", b"x", b"later30"))
    with pytest.raises(InvalidTicket) as error:
        ticket_expiration(Numbers(), peer_entry, NOW)
    assert error.value.retry_at == NOW + 30
    with pytest.raises(InvalidTicket) as error:
        valid_until([Numbers()], peer_entry, NOW)
    assert error.value.retry_at == NOW + 30


class Buggy(Numbers):
    """A user-defined validator that returns or raises whatever the test chooses."""

    def __init__(self, answer: Callable[[], Any]) -> None:
        super().__init__()
        self.answer = answer

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Any:
        return self.answer()


def raising(error: Exception) -> Callable[[], Any]:
    def answer() -> Any:
        raise error

    return answer


@pytest.mark.parametrize(
    "answer",
    [
        lambda: Expiration.at(NOW - 1),
        lambda: Expiration.at(NOW),
        lambda: True,
        lambda: None,
        lambda: NOW + 60,
        raising(ValueError("bug")),
        raising(KeyError("bug")),
        raising(RecursionError("bug")),
        raising(ConfigError("bug")),
        raising(AssertionError("bug")),
    ],
    ids=["past", "now", "bool", "none", "float", "value", "key", "recursion", "config", "assert"],
)
def test_faulty_validator_rejects_ticket(answer: Callable[[], Any]) -> None:
    with pytest.raises(InvalidTicket):
        ticket_expiration(Buggy(answer), entry(*tickets(b"x")), NOW)
    with pytest.raises(InvalidTicket):
        valid_until([Buggy(answer)], entry(*tickets(b"x")), NOW)


def test_validator_bug_is_logged_but_normal_rejection_is_not(
    caplog: pytest.LogCaptureFixture,
) -> None:
    peer_entry = entry(*tickets(b"x"))
    with pytest.raises(InvalidTicket, match="Buggy raised ZeroDivisionError"):
        ticket_expiration(Buggy(raising(ZeroDivisionError("oh"))), peer_entry, NOW)
    (record,) = caplog.records
    assert record.name == "mosaik.tickets"
    assert record.exc_info is not None
    caplog.clear()
    with pytest.raises(InvalidTicket, match="returned NoneType"):
        ticket_expiration(Buggy(lambda: None), peer_entry, NOW)
    assert "instead of an Expiration" in caplog.text
    caplog.clear()
    with caplog.at_level(logging.WARNING), pytest.raises(InvalidTicket):
        ticket_expiration(Numbers(), peer_entry, NOW)
    assert not caplog.records


def test_validator_bug_logging_is_rate_limited(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(validator, "_quiet", RateLimitedLog(validator.log, interval=60.0))
    for _ in range(50):
        with pytest.raises(InvalidTicket):
            ticket_expiration(Buggy(raising(ValueError("bug"))), entry(*tickets(b"x")), NOW)
    assert len(caplog.records) == 1


def test_failing_class_property_rejects_ticket() -> None:
    class Broken(Numbers):
        @property
        def class_(self) -> Digest:
            raise RuntimeError("bug")

        @class_.setter
        def class_(self, value: Digest) -> None: ...

    with pytest.raises(InvalidTicket, match="Broken raised RuntimeError"):
        ticket_expiration(Broken(), entry(*tickets(b"5")), NOW)


@pytest.mark.parametrize("at", [NOW, NOW - 5, math.nan, math.inf, "soon", True, 10**400])
def test_invalid_retry_time_is_dropped(at: Any) -> None:
    broken = Buggy(raising(InvalidTicket("early", retry_at=at)))
    with pytest.raises(InvalidTicket) as error:
        ticket_expiration(broken, entry(*tickets(b"x")), NOW)
    assert error.value.retry_at is None


def test_ticket_that_crashes_validator_does_not_hide_valid_one() -> None:
    class Picky(Numbers):
        def validate(self, data: bytes, entry: PeerEntry, now: float) -> Any:
            if data == b"bomb":
                raise ValueError("bug")
            return super().validate(data, entry, now)

    assert ticket_expiration(Picky(), entry(*tickets(b"bomb", b"5")), NOW).seconds == NOW + 5


def test_validator_protocol_is_runtime_checkable() -> None:
    mine: TicketValidator = Numbers()
    theirs: TicketValidator = Jwt.with_key(HS)
    assert isinstance(mine, TicketValidator)
    assert isinstance(theirs, TicketValidator)
    assert not isinstance(object(), TicketValidator)


def test_watch_subscribes_to_every_changing_validator() -> None:
    calls: list[int] = []
    keys, more = Jwt.key_set("a", HS), Jwt.key_set("b", HS)
    validators: list[TicketValidator] = [
        Numbers(),
        keys,
        more,
        more.allow_issuer("a"),
        Jwt.with_key(HS),
    ]
    unwatch = watch_validators(validators, lambda: calls.append(1))
    keys.replace_keys(ED.verifying_key())
    assert len(calls) == 1
    more.replace_keys(ED.verifying_key())
    assert len(calls) == 3
    unwatch()
    more.replace_keys(HS)
    assert len(calls) == 3

"""The `Ticket` value type."""

import pickle
from typing import Any

import pytest

from mosaik.errors import ConfigError, InvalidTicket, MosaikError
from mosaik.primitives.ids import Digest
from mosaik.primitives.ticket import MAX_TICKET_SIZE, Ticket


def test_ticket_id_depends_on_class_and_data() -> None:
    ticket = Ticket(Digest("class"), b"data")
    assert ticket.id == Digest("class").derive(b"data")
    assert ticket == Ticket(Digest("class"), b"data")
    assert len({ticket, Ticket(Digest("class"), b"data"), Ticket(Digest("class"), b"else")}) == 2
    assert ticket.id != Ticket(Digest("other"), b"data").id


def test_tickets_sort_by_class_then_data() -> None:
    low, high = sorted([Digest("a"), Digest("b")])
    mixed = [Ticket(high, b"0"), Ticket(low, b"2"), Ticket(low, b"11"), Ticket(low, b"1")]
    assert sorted(mixed) == mixed[::-1]


def test_ticket_is_immutable_and_hides_its_data() -> None:
    ticket = Ticket(Digest("class"), b"secret-ish")
    with pytest.raises(AttributeError):
        ticket.data = b"x"  # type: ignore[misc]  # that is the point
    assert repr(ticket) == f"Ticket(class={Digest('class').short}, 10 bytes)"
    assert "secret" not in f"{ticket} {[ticket]}"


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        (b"k" * 32, b"data"),
        ("class", b"data"),
        (Digest("class"), "data"),
        (Digest("class"), bytearray(b"data")),
        (Digest("class"), bytes(MAX_TICKET_SIZE + 1)),
    ],
)
def test_ticket_with_invalid_fields_is_refused(kind: Any, data: Any) -> None:
    with pytest.raises(ConfigError, match="a ticket"):
        Ticket(kind, data)
    assert Ticket(Digest("class"), bytes(MAX_TICKET_SIZE)).data


def test_invalid_ticket_error_carries_reason_and_retry_time() -> None:
    for error in (InvalidTicket("too early", retry_at=12.5), InvalidTicket("expired")):
        assert isinstance(error, MosaikError)
        again = pickle.loads(pickle.dumps(error))
        assert (again.reason, again.retry_at) == (error.reason, error.retry_at)
        assert str(error) == error.reason
    assert InvalidTicket("expired").retry_at is None

"""A machine that returns a record of seven fields, as a web service would."""

from datetime import UTC, datetime
from decimal import Decimal

from pydantic import BaseModel

from mosaik import Machine, command, query


class Entry(BaseModel):
    """The result of each command: seven fields, and about 160 bytes as JSON."""

    event_id: str
    metric: str
    units: int
    tenant: str
    number: int
    at: datetime
    cost: Decimal


class Meter(Machine, name="meter"):
    """A machine whose state does not grow, so that only the keys do."""

    last_number: int = 0

    @command
    def record(self, event_id: str) -> Entry:
        """Number an event."""
        self.last_number += 1
        return Entry(
            event_id=event_id,
            metric="calls",
            units=3,
            tenant="acme",
            number=self.last_number,
            at=datetime.now(UTC),
            cost=Decimal("0.006"),
        )

    @query
    def count(self) -> int:
        """Return the number of events."""
        return self.last_number

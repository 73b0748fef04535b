"""A machine with times in its arguments. `test_fingerprints` has its bytes."""

from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import msgspec
import pydantic

from mosaik import Machine, command, query

BERLIN = ZoneInfo("Europe/Berlin")
REPEATED = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)
OFFSET = datetime(2026, 3, 1, 0, 30, tzinfo=timezone(timedelta(hours=2)))


@dataclass
class Slot:
    start: datetime
    end: Annotated[datetime, msgspec.Meta(tz=True)] | None = None


class Meeting(pydantic.BaseModel):
    at: pydantic.AwareDatetime
    title: str = ""


class Calendar(Machine, name="calendar"):
    booked: dict[str, datetime] = {}

    @command
    def book(self, name: str, at: datetime) -> datetime:
        self.booked[name] = at
        self.emit(name, {"at": at})
        return at

    @command
    def book_later(self, name: str, at: datetime, after: float) -> None:
        self.schedule(Calendar.book(name, at), after=after, key=name)

    @command
    def plan(
        self, slot: Slot, meeting: Meeting, days: set[datetime], daily: time, notes: dict[str, Any]
    ) -> None:
        pass

    @query
    def get(self, name: str) -> datetime | None:
        return self.booked.get(name)


COMMANDS = {
    "utc": Calendar.book("a", OFFSET.astimezone(UTC)),
    "naive": Calendar.book("a", REPEATED.replace(tzinfo=None)),
    "offset": Calendar.book("a", OFFSET),
    "zone": Calendar.book("a", REPEATED),
    "nested": Calendar.plan(
        Slot(OFFSET, REPEATED),
        Meeting(at=REPEATED),
        {OFFSET, OFFSET.astimezone(UTC) + timedelta(1), REPEATED},
        time(9, tzinfo=BERLIN),
        {"b": 1, "a": OFFSET.astimezone(UTC)},
    ),
}

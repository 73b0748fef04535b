"""Two versions of a machine that books seats."""

from dataclasses import dataclass, field
from typing import Annotated

import pydantic

from mosaik import Machine, Rejected, Since, command, query


@dataclass
class Booking:
    who: str
    extras: list[str] = field(default_factory=list[str])


class Taken(Rejected):
    def __init__(self, seat: str, booking: Booking) -> None:
        super().__init__(f"{seat} is taken")
        self.seat = seat
        self.booking = booking


class Seats(Machine, name="seats", rejections=[Taken]):
    taken: dict[str, Booking] = {}

    @command
    def reserve(self, seat: str, who: str = "guest") -> Booking:
        if seat in self.taken:
            raise Taken(seat, self.taken[seat])
        self.taken[seat] = Booking(who)
        return self.taken[seat]

    @command
    def add(self, seat: str, *, extra: str) -> int:
        self.taken[seat].extras.append(extra)
        return self.context.time_ms

    @query
    def booking(self, seat: str) -> Booking | None:
        return self.taken.get(seat)


class SeatsV2(Seats, version=2):
    count: int = 0

    @command
    def reserve(
        self, seat: str, who: str = "guest", meal: Annotated[str, Since(2)] = ""
    ) -> Booking:
        booking = super().reserve(seat, who)
        booking.extras += [meal] if meal else []
        self.count += self.context.version >= 2
        return booking

    @command(since=2)
    def release(self, seat: str) -> None:
        self.count -= self.taken.pop(seat, None) is not None

    def migrate(self, version: int) -> None:
        self.count = len(self.taken)


class Guest(pydantic.BaseModel):
    name: str

"""Version 2 of the service: it adds notes, cancellations and a limit of seats per guest."""

from collections import Counter

from pydantic import BaseModel, Field
from service import Replica, create_app

from mosaik import Machine, Rejected, command, query

SEATS_PER_GUEST = 4


class Order(BaseModel, extra="forbid", frozen=True):
    """A request for one seat."""

    seat: str = Field(min_length=1, max_length=16)
    guest: str = Field(min_length=1, max_length=64)
    note: str = Field(default="", max_length=200)


class Reservation(Order, frozen=True):
    """An accepted order, with its confirmation number."""

    number: int


class Seats(Machine, name="seats", version=2):
    """The replicated state, and the rules for changing it."""

    reservations: dict[str, Reservation] = {}
    last_number: int = 0
    seats_held: dict[str, int] = {}  # by guest; empty until version 2 is in force

    def migrate(self, version: int) -> None:
        if version == 2:
            self.seats_held = dict(Counter(each.guest for each in self.reservations.values()))

    @command
    def reserve(self, order: Order) -> Reservation:
        if order.seat in self.reservations:
            raise Rejected(f"{order.seat} is taken")
        if self.context.version >= 2:  # Until then, `seats_held` is not filled in.
            held = self.seats_held.get(order.guest, 0)
            if held >= SEATS_PER_GUEST:
                raise Rejected(f"{order.guest} already has {held} seats")
            self.seats_held[order.guest] = held + 1
        self.last_number += 1
        self.reservations[order.seat] = Reservation(number=self.last_number, **order.model_dump())
        return self.reservations[order.seat]

    @command(since=2)
    def release(self, seat: str) -> Reservation:
        if seat not in self.reservations:
            raise Rejected(f"{seat} is not reserved")
        self.seats_held[self.reservations[seat].guest] -= 1
        return self.reservations.pop(seat)

    @query
    def listing(self) -> list[Reservation]:
        return list(self.reservations.values())


app = create_app(Seats())


@app.post("/reservations", status_code=201)
async def reserve(order: Order, group: Replica) -> Reservation:
    """Reserve a seat. `execute` retries through a change of leader, and applies the order once."""
    return (await group.execute(Seats.reserve(order))).result


@app.delete("/reservations/{seat}")
async def cancel(seat: str, group: Replica) -> Reservation:
    """Cancel a reservation, and return it."""
    return (await group.execute(Seats.release(seat))).result


@app.get("/reservations")
async def listing(group: Replica) -> list[Reservation]:
    """List all reservations, including every one that any node has confirmed."""
    return await group.query(Seats.listing())

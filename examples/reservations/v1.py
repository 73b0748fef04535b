"""Version 1 of the service: guests reserve seats."""

from pydantic import BaseModel, Field
from service import Replica, create_app

from mosaik import Machine, Rejected, command, query


class Order(BaseModel, extra="forbid", frozen=True):
    """A request for one seat."""

    seat: str = Field(min_length=1, max_length=16)
    guest: str = Field(min_length=1, max_length=64)


class Reservation(Order, frozen=True):
    """An accepted order, with its confirmation number."""

    number: int


class Seats(Machine, name="seats"):
    """The replicated state, and the rules for changing it."""

    reservations: dict[str, Reservation] = {}
    last_number: int = 0

    @command
    def reserve(self, order: Order) -> Reservation:
        if order.seat in self.reservations:
            raise Rejected(f"{order.seat} is taken")
        self.last_number += 1
        self.reservations[order.seat] = Reservation(number=self.last_number, **order.model_dump())
        return self.reservations[order.seat]

    @query
    def listing(self) -> list[Reservation]:
        return list(self.reservations.values())


app = create_app(Seats())


@app.post("/reservations", status_code=201)
async def reserve(order: Order, group: Replica) -> Reservation:
    """Reserve a seat. `execute` retries through a change of leader, and applies the order once."""
    return (await group.execute(Seats.reserve(order))).result


@app.get("/reservations")
async def listing(group: Replica) -> list[Reservation]:
    """List all reservations, including every one that any node has confirmed."""
    return await group.query(Seats.listing())

"""The message of `IdempotencyConflict`."""

from dataclasses import dataclass, field
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field

from mosaik import IdempotencyConflict, Machine, command
from tests.support.members import SERVING, Members


@dataclass
class Line:
    id: UUID = field(default_factory=uuid4)
    tags: list[str] = field(default_factory=list[str])


class Order(BaseModel):
    lines: list[Line]
    id: UUID = Field(default_factory=uuid4)
    gift: Line = Line(UUID(int=0))


class Shop(Machine, name="shop"):
    @command
    def place(self, order: Order | None) -> None: ...


async def test_conflict_names_the_usual_cause_and_the_generated_fields(members: Members) -> None:
    member = await members.start(SERVING, machine=Shop)
    async with member.client(Shop()) as client:
        await client.execute(Shop.place(Order(lines=[Line()])), idempotency_key="k")
        for caller in member.group, client:
            with pytest.raises(IdempotencyConflict, match=r"value: Line\.id, Order\.id$"):
                await caller.execute(Shop.place(Order(lines=[Line()])), idempotency_key="k")
            with pytest.raises(IdempotencyConflict, match=r"Usually a retry .* new command$"):
                await caller.execute(Shop.place(None), idempotency_key="k")

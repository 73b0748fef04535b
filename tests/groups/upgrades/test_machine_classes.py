"""A `Machine` in a running group, across versions, sessions and snapshots."""

from enum import StrEnum
from typing import Annotated, Any

import pydantic
import pytest

from mosaik import Machine, Since, command
from mosaik.errors import VersionNotInForce
from tests.groups.upgrades.support import MANUAL_UPGRADE
from tests.support.members import Members


class Size(StrEnum):
    SMALL = "small"
    LARGE = "large"


class Patch(pydantic.BaseModel):
    name: str | None = None
    price: int | None = None


class Shop(Machine, name="shop"):
    price: int = 10

    @command
    def order(self, count: int) -> int:
        return count * self.price

    @command
    def patch(self, patch: Patch) -> list[str]:
        return list(patch.model_dump(exclude_unset=True))

    @command
    def first(self, counts: dict[str, int]) -> str:
        return next(iter(counts))


class ShopV2(Shop, version=2):
    discount: int = 0

    @command
    def order(
        self,
        count: int,
        size: Annotated[Size, Since(2)] = Size.SMALL,
        extras: Annotated[tuple[str, ...], Since(2)] = (),
    ) -> int:
        return count * self.price


class Repriced(ShopV2):
    price: int = 20


async def test_model_keeps_its_unset_fields_in_a_session(members: Members) -> None:
    member = await members.start(machine=Shop)
    patch = Shop.patch(Patch(price=3))
    assert (await member.group.execute(patch)).result == ["price"]
    assert (await member.group.execute(patch, idempotency_key="a")).result == ["price"]


async def test_execute_keeps_the_order_of_a_dict(members: Members) -> None:
    member = await members.start(machine=Shop)
    assert (await member.group.execute(Shop.first({"b": 1, "a": 2}))).result == "b"


async def test_new_argument_that_only_decodes_to_its_default_is_refused(members: Members) -> None:
    member = await members.start(machine=Shop, consensus=MANUAL_UPGRADE)
    group = await member.restart(machine=ShopV2)
    order: Any = ShopV2.order
    for call in (order(1, size="small"), order(1, extras=[])):
        for key in (None, "a"):
            with pytest.raises(VersionNotInForce, match=r"size|extras"):
                await group.execute(call, idempotency_key=key)
    await group.execute(order(1, size=Size.SMALL))
    assert (await (await member.restart(machine=Shop)).execute(Shop.order(2))).result == 20


@pytest.mark.slow_variants
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_changed_default_of_an_attribute_keeps_its_value(
    members: Members, has_snapshot: bool
) -> None:
    member = await members.start(machine=Shop)
    await member.group.execute(Shop.order(1))
    if has_snapshot:
        await member.group.snapshot()
    assert (await (await member.restart(machine=Repriced)).execute(Repriced.order(1))).result == 10

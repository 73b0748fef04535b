"""Scopes of idempotency keys, as the callers of a `Group` and of a `Client` see them."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from mosaik import Client, Machine, Rejected, TooManyKeys, command
from mosaik.errors import InvalidIdempotencyKey
from mosaik.web import http_error
from tests.support.fakes import KEY
from tests.support.members import SERVING, AnyGroup, Member, Members

Handle = AnyGroup | Client[Any, Any, Any]


class Shop(Machine, name="shop"):
    placed: int = 0

    @command
    def place(self, item: str) -> int:
        if item != "tea":
            raise Rejected("no such item")
        self.placed += 1
        return self.placed


@pytest.fixture
async def member(members: Members) -> Member:
    """A member with room for 10 keys, of which a scope may hold 3 and a credential 7."""
    member = await members.start(SERVING, machine=Shop)
    await member.group.reconfigure(max_idempotency_keys=10)
    return member


@pytest.fixture
async def web(member: Member) -> AsyncIterator[Handle]:
    async with member.client(Shop(), key=KEY.issue("web", role="write")) as client:
        yield client


async def place(handle: Handle, key: Any, item: str = "tea") -> int:
    return (await handle.execute(Shop.place(item), idempotency_key=key)).result


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["group", "client"])
async def test_same_key_is_a_repeat_only_within_its_scope(
    kind: str, member: Member, web: Handle
) -> None:
    handle = web if kind == "client" else member.group
    keys = ["a", ("ann", "a"), (7, "a"), ("ann", "a"), ("7", "a"), "a"]
    assert [await place(handle, key) for key in keys] == [1, 2, 3, 2, 3, 1]
    with pytest.raises(InvalidIdempotencyKey):
        await place(handle, ("ann", None))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["group", "client"])
async def test_full_scope_gets_429_at_once_and_blocks_no_repeat_or_other_scope(
    kind: str, member: Member, web: Handle
) -> None:
    handle = web if kind == "client" else member.group
    assert await place(handle, ("eve", 0)) == 1
    for number in 1, 2:
        with pytest.raises(Rejected):
            await place(handle, ("eve", number), "nothing")
    before = member.group.applied
    with pytest.raises(TooManyKeys, match="scope") as raised:
        await place(handle, ("eve", 3))
    await asyncio.sleep(1)
    assert member.group.applied == before + 1  # It was sent once.
    assert raised.value.commands == [Shop.place("tea")]
    assert http_error(raised.value).status == 429
    assert [await place(handle, key) for key in [("eve", 0), ("ann", 3)]] == [1, 2]
    await member.group.reconfigure(max_idempotency_keys=100)
    assert await place(handle, ("eve", 3)) == 3


async def test_full_credential_blocks_no_other_credential(member: Member, web: Handle) -> None:
    for customer in range(7):
        await place(web, (customer, "a"))
    with pytest.raises(TooManyKeys, match="credential"):
        await place(web, ("ann", "a"))
    async with member.client(Shop(), key=KEY.issue("office", role="write")) as office:
        assert await place(office, ("ann", "a")) == 8

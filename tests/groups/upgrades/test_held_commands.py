"""A command is held, and then refused, rather than acknowledged with a default that could still change."""

import asyncio
from collections.abc import Awaitable
from functools import partial
from typing import Any

import pytest

from mosaik.client.dispatch.other_code import OtherCode
from mosaik.errors import Offline, OutcomeUnknown
from tests.groups.upgrades.other_code import (
    BASE,
    CURRENCY,
    EUR,
    OLD,
    currency_after_correction,
    deploy,
    order,
    outcome,
    with_tax,
)
from tests.groups.upgrades.releases import field, release
from tests.planting import returns
from tests.support.fakes import KEY
from tests.support.members import Members, Settings

WEB = KEY.issue("web", role="write")
LARGE_FIELD = release(*BASE, field("currency: str = 'x' * 13_000"))
LARGE_ARGUMENT = release(*BASE, ("def pay(self)", "def pay(self, note: str = 'x' * 13_000)"))
NUMBERED = release(*BASE, field("currency: int = 978"))
ORDERS = OLD.read("len(self.orders)")


@pytest.fixture
def members(members: Members) -> Members:
    """Members with a data directory and the default snapshot policy."""
    members.defaults = Settings()
    return members


async def require_refused(sender: Any, command: Any, remedy: str, **options: Any) -> None:
    """Require that a command is held until its timeout, and is then refused as not applied."""
    clock = asyncio.get_running_loop().time
    started = clock()
    call: Awaitable[object] = sender.execute(command, timeout=0.5, **options)
    (error,) = await asyncio.gather(call, return_exceptions=True)
    assert isinstance(error, Offline)
    assert remedy in str(error)
    assert clock() - started >= 0.49


@pytest.mark.slow
async def test_client_with_a_credential_is_refused_until_a_member_has_its_code(
    members: Members,
) -> None:
    leader, canary, _ = await members.form(3, machine=OLD)
    async with leader.client(EUR(), key=WEB) as client:
        await require_refused(client, order(EUR), "on a member", idempotency_key="k")
        assert await leader.group.query(ORDERS) == "0"
        assert await outcome(client.execute(EUR.add(1), timeout=0.2)) == 11
        held = client.execute(order(EUR), idempotency_key="k", timeout=10)
        await asyncio.sleep(3)
        await deploy(EUR, canary)
        assert await outcome(held) is None
    assert await currency_after_correction(members) == "'EUR'"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["field", "argument", "result"])
async def test_command_with_a_default_above_the_limit_is_refused_until_the_schema_is_in_force(
    members: Members, kind: str
) -> None:
    large_result = with_tax("str = 'x' * 13_000")
    shop = {"field": LARGE_FIELD, "argument": LARGE_ARGUMENT}.get(kind, large_result)
    command = order(shop) if kind == "field" else shop.pay()
    leader, canary, other = await members.form(3, machine=OLD)
    await deploy(shop, canary)
    async with leader.client(shop()) as client:
        for sender in canary.group, client:
            await require_refused(sender, command, "12 KiB")
            assert isinstance(await outcome(sender.execute(shop.add(1), timeout=0.2)), int)
        assert await leader.group.query(ORDERS) == "0"
        held = [it.execute(command, timeout=30) for it in (canary.group, client)]
        await deploy(shop, other, leader)
        await asyncio.gather(*held)


@pytest.mark.slow
async def test_leader_stores_no_row_that_leaves_out_a_default_above_the_limit(
    members: Members,
) -> None:
    first, canary, _ = await members.form(3, machine=OLD)
    await first.group.execute(order(OLD))
    await deploy(LARGE_FIELD, canary)
    await first.group.transfer_leadership(canary.peer)
    reading = OLD.run("self.limit = self.orders['a'].cents")
    assert await outcome(first.group.execute(reading)) is None
    assert canary.group.is_leader
    storing = OLD.run("self.orders['b'] = Order(1, 'x' * 13_000)")
    # The canary hands over to the previous code, whose `Order` has no such field.
    assert await outcome(first.group.execute(storing)) == "CommandFailed"


@pytest.mark.slow
async def test_leader_stores_no_timer_that_leaves_out_a_default_above_the_limit(
    members: Members,
) -> None:
    first, canary, _ = await members.form(3, machine=OLD)
    await deploy(LARGE_ARGUMENT, canary)
    await first.group.transfer_leadership(canary.peer)
    timer = OLD.run("self.schedule(Shop.pay('x' * 13_000), after=100, key='t')")
    # The canary hands over to the previous code, whose `pay` has no such argument.
    assert await outcome(first.group.execute(timer)) == "CommandFailed"
    assert not canary.group.is_leader


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", ["field", "argument", "result"])
async def test_command_is_refused_if_another_release_has_recorded_a_default_of_another_type(
    members: Members, kind: str
) -> None:
    def with_note(of: str) -> Any:
        return release(*BASE, ("def pay(self)", f"def pay(self, note: {of})"))

    one, other = {
        "field": (EUR, NUMBERED),
        "argument": (with_note("str = 'a'"), with_note("int = 1")),
        "result": (with_tax("int = 7"), with_tax("str = 'none'")),
    }[kind]
    first, second = (order(it) if kind == "field" else it.pay() for it in (one, other))
    leader, canary, rival = await members.form(3, machine=OLD)
    await deploy(one, canary)
    await deploy(other, rival)
    await canary.group.execute(first)
    async with leader.client(other()) as client:
        for sender in rival.group, client:
            await require_refused(sender, second, "another name")
            assert isinstance(await outcome(sender.execute(other.add(1), timeout=0.2)), int)


@pytest.mark.slow
async def test_one_of_two_simultaneous_commands_with_defaults_of_different_types_is_refused(
    members: Members,
) -> None:
    _, canary, rival = await members.form(3, machine=OLD)
    await deploy(EUR, canary)
    await deploy(NUMBERED, rival)
    senders = (canary.group, EUR), (rival.group, NUMBERED)
    calls = [group.execute(order(shop), timeout=2) for group, shop in senders]
    calls += [group.execute(shop.add(1), timeout=1.5) for group, shop in senders]
    assert {*await asyncio.gather(*map(outcome, calls))} == {None, "Offline", 11, 12}


@pytest.mark.slow
async def test_field_with_another_name_ends_the_refusals(members: Members) -> None:
    _, canary, rival = await members.form(3, machine=OLD)
    await deploy(EUR, canary)
    await canary.group.execute(order(EUR))
    await deploy(renamed := release(*BASE, field("code: int = 978")), rival)
    assert await outcome(rival.group.execute(order(renamed))) is None
    assert await canary.group.query(EUR.read(CURRENCY)) == "'EUR'"


def note_end(ended: list[int], number: int, _: object) -> None:
    ended.append(number)


@pytest.mark.slow
@pytest.mark.parametrize("is_client", [False, True])
async def test_held_command_keeps_the_order_and_fails_no_other_command(
    members: Members, is_client: bool
) -> None:
    leader, canary, other = await members.form(3, machine=OLD)
    await deploy(shop := LARGE_FIELD, canary)
    async with leader.client(shop()) as client:
        sender: Any = client if is_client else canary.group
        commands = shop.add(1), order(shop), shop.add(1), order(shop), shop.add(1)
        calls = [sender.execute(each, timeout=600) for each in commands]
        ended: list[int] = []
        for number, call in enumerate(calls):
            call.add_done_callback(partial(note_end, ended, number))
        async with asyncio.timeout(30):  # The others wait for no part of that timeout.
            assert await asyncio.gather(*map(outcome, calls)) == [11, "Offline", 12, "Offline", 13]
        assert ended.index(1) < ended.index(2), "a held command could have been applied afterwards"
        commands = shop.add(1), order(shop), order(shop), order(shop), order(shop)
        calls = [sender.execute(each, timeout=60) for each in commands]
        await asyncio.sleep(2)
        async with canary.client(OLD()) as bystander:
            assert await outcome(bystander.execute(OLD.add(1), timeout=0.5)) == 15
        await deploy(shop, other, leader)
        indexes = await asyncio.gather(*calls)
        assert indexes == sorted(indexes)


@pytest.mark.slow
@pytest.mark.parametrize("is_client", [False, True])
async def test_batch_with_a_held_command_is_refused_as_a_whole(
    members: Members, is_client: bool
) -> None:
    leader, canary, _ = await members.form(3, machine=OLD)
    await deploy(shop := LARGE_FIELD, canary)
    async with leader.client(shop()) as client:
        sender: Any = client if is_client else canary.group
        batch = sender.execute_many([order(shop), *[shop.add(1)] * 300], timeout=0.5)
        later = sender.execute(shop.add(1), timeout=0.5)
        assert await outcome(later) == 11
        assert await outcome(batch) == "Offline"
    assert await leader.group.query(OLD.read("self.limit, self.orders")) == "(11, {})"


@pytest.mark.slow
async def test_feed_of_a_held_command_is_refused(members: Members) -> None:
    _, canary, _ = await members.form(3, machine=OLD, consensus={"forward_timeout": 1})
    await deploy(LARGE_FIELD, canary)
    assert await outcome(canary.group.feed(order(LARGE_FIELD))) == "Offline"


@pytest.mark.slow
async def test_member_refuses_for_a_client_that_does_not_hold_its_commands(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    returns(OtherCode._hold_reason, "").plant(monkeypatch)
    leader, canary, _ = await members.form(3, machine=OLD)
    await deploy(shop := LARGE_FIELD, canary)
    async with canary.client(shop()) as client:
        calls = client.execute(shop.add(1)), client.execute(order(shop), timeout=0.5)
        assert await outcome(canary.group.execute(shop.add(1), timeout=0.2)) == 11
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert not isinstance(outcomes[0], Exception)
        assert "12 KiB" in str(outcomes[1])
    assert await leader.group.query(ORDERS) == "0"


@pytest.mark.slow
async def test_client_with_a_credential_and_the_previous_code_is_not_held(members: Members) -> None:
    leader, *_ = await members.form(3, machine=EUR)
    retired = release(*BASE, field("currency: Annotated[str, Retired()] = 'EUR'"))
    for shop in retired, OLD:
        await deploy(shop, *members)
        await leader.group.upgrade()
        async with leader.client(EUR(), key=WEB) as client:
            assert await outcome(client.execute(order(EUR), timeout=2)) is None


@pytest.mark.slow
async def test_held_command_has_an_unknown_outcome_if_an_earlier_attempt_was_not_answered(
    members: Members,
) -> None:
    leader, canary, _ = await members.form(3, machine=OLD)
    await deploy(EUR, canary)
    await leader.group.transfer_leadership(canary.peer)
    async with canary.client(EUR(), key=WEB) as client:
        await client.execute(EUR.add(1))
        members.world.hub.partition([canary.peer], [it.peer for it in members if it is not canary])
        placed = client.execute(order(EUR), timeout=8)
        await asyncio.sleep(0.01)
        await canary.stop()
        with pytest.raises(OutcomeUnknown, match="on a member"):
            await placed

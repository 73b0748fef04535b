"""`Operator.apply_correction`, when the leader dies between the append and the answer."""

import asyncio
from collections.abc import Awaitable
from typing import Any

import pytest

from mosaik import Machine, command, query
from mosaik.client.corrections import RowEdit
from mosaik.errors import GroupTerminated, OutcomeUnknown, QueryOffline, Rejected
from mosaik.replica.requests.owner import Requests
from mosaik.services.operations import rows
from mosaik.services.server import handlers, operator_service
from tests.support.fakes import KEY
from tests.support.members import Member, Members

EDITS = [RowEdit("prices", "tea", value=2)]


class Prices(Machine, name="prices"):
    prices: dict[str, int] = {"tea": 1}

    @command
    def put(self, price: int) -> None:
        self.prices["tea"] = price

    @query
    def get(self) -> int:
        return self.prices["tea"]


async def form(members: Members) -> list[Member]:
    formed = await members.form(3, machine=Prices, network={"name": "app"}, memory_links=True)
    await formed[0].group.execute(Prices.put(1))
    return formed


@pytest.mark.slow
@pytest.mark.parametrize("then", ["nothing", "revert", "lose the quorum", "other keys"])
async def test_correction_whose_leader_dies_before_answering_is_applied_once(
    members: Members, monkeypatch: pytest.MonkeyPatch, then: str
) -> None:
    leader, second, third = await form(members)
    if then == "other keys":  # The next leader gives the repeated command other proofs.
        both = KEY.successor()
        for each in (second, third):
            await each.group.replace_key(both)
    correct_rows, indices, may_repeat = (
        vars(handlers)["correct_rows"],
        list[int](),
        asyncio.Event(),
    )
    has_died = asyncio.Event()

    async def die_before_answering(*arguments: Any) -> int:
        if indices:
            await may_repeat.wait()
            return int(await correct_rows(*arguments))
        indices.append(await correct_rows(*arguments))
        members.world.hub.crash(leader.peer)
        has_died.set()
        return await asyncio.Future[int]()

    monkeypatch.setattr(handlers, "correct_rows", die_before_answering)
    async with leader.operator(bootstrap=[each.addresses[0] for each in members]) as operator:
        preview = await operator.preview_correction(EDITS, reason="why")
        applying = asyncio.create_task(operator.apply_correction(preview))
        await has_died.wait()
        await leader.stop()  # Its links are cut, but it would dial the others again.
        if then == "lose the quorum":
            await third.stop()
        if then == "revert":
            await second.group.execute(Prices.put(1))
        may_repeat.set()
        if then in ("lose the quorum", "other keys"):
            with pytest.raises(OutcomeUnknown, match="Read `mosaik state history` before"):
                await applying
        else:
            assert [await applying] == indices
            assert await second.group.query(Prices.get()) == (1 if then == "revert" else 2)


@pytest.mark.slow
async def test_correction_of_a_row_that_changed_since_its_preview_stays_rejected(
    members: Members,
) -> None:
    leader, *_ = await form(members)
    async with leader.operator() as operator:
        preview = await operator.preview_correction(EDITS, reason="why")
        for price in (5, 1):
            await leader.group.execute(Prices.put(price))
            with pytest.raises(Rejected, match="changed since"):
                await operator.apply_correction(preview)
            assert await leader.group.query(Prices.get()) == price


@pytest.mark.slow
async def test_correction_whose_leader_is_closed_before_the_commit_learns_its_outcome(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, second, _ = await form(members)
    execute, is_lost = Requests.execute_in_session, [True]

    async def end_after(call: Awaitable[int]) -> int:
        await call
        raise GroupTerminated("its network was closed")

    def execute_and_end(*arguments: Any, **options: Any) -> Awaitable[int]:
        call = execute(*arguments, **options)
        return end_after(call) if is_lost and is_lost.pop() else call

    async with leader.operator() as operator:
        preview = await operator.preview_correction(EDITS, reason="why")
        monkeypatch.setattr(Requests, "execute_in_session", execute_and_end)
        assert await operator.apply_correction(preview)
    assert await second.group.query(Prices.get()) == 2


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["before it begins", "before it catches up", "before it reads"])
async def test_preview_goes_to_another_member_if_its_own_is_closed(members, monkeypatch, moment):
    leader, *_ = await form(members)
    module, name = (operator_service, "perform") if "begins" in moment else (rows, "catch_up")
    original = getattr(module, name)

    async def close_at_the_moment(*arguments):
        monkeypatch.setattr(module, name, original)
        if moment == "before it reads":
            await original(*arguments)
            return await leader.group.close()
        await leader.group.close()
        return await original(*arguments)

    monkeypatch.setattr(module, name, close_at_the_moment)
    async with leader.operator(bootstrap=[each.addresses[0] for each in members]) as operator:
        preview = await operator.preview_correction(EDITS, reason="why")
    assert getattr(module, name) is original
    assert [(each.before, each.after) for each in preview.changes] == [(1, 2)]


@pytest.mark.slow
async def test_change_whose_member_is_closed_meanwhile_has_an_unknown_outcome(members, monkeypatch):
    leader, *_ = await form(members)

    async def close_after(running):
        await upgrade(running)
        await leader.group.close()
        raise running.terminated()

    upgrade = handlers.upgrade
    monkeypatch.setattr(handlers, "upgrade", close_after)
    async with leader.operator() as operator:
        with pytest.raises(OutcomeUnknown, match="has ended on this node"):
            await operator.upgrade()


async def test_correction_that_reaches_a_closed_group_goes_to_another_member(members, monkeypatch):
    leader, second, _ = await form(members)
    correct_rows = handlers.correct_rows

    async def close_first(*arguments):
        monkeypatch.setattr(handlers, "correct_rows", correct_rows)
        await leader.group.close()
        return await correct_rows(*arguments)

    async with leader.operator(bootstrap=[each.addresses[0] for each in members]) as operator:
        preview = await operator.preview_correction(EDITS, reason="why")
        monkeypatch.setattr(handlers, "correct_rows", close_first)
        assert await operator.apply_correction(preview)
    assert await second.group.query(Prices.get()) == 2


@pytest.mark.slow
async def test_preview_outlasts_the_query_timeout_of_its_member(members, monkeypatch):
    leader, *_ = await form(members)
    catch_up = rows.catch_up

    async def time_out(_):
        monkeypatch.setattr(rows, "catch_up", catch_up)
        raise QueryOffline("query not served: timed out", None)

    monkeypatch.setattr(rows, "catch_up", time_out)
    async with leader.operator() as operator:
        preview = await operator.preview_correction(EDITS, reason="why")
    assert rows.catch_up is catch_up
    assert [(each.before, each.after) for each in preview.changes] == [(1, 2)]

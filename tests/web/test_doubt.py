"""After a group has ended, only a call that may have taken effect gets the answer that says so."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest

from mosaik import ConsensusConfig, GroupTerminated, Machine, command
from mosaik.coordination import KV, Put, Range
from mosaik.errors import Offline, OutcomeUnknown
from mosaik.groups import group as group_module
from mosaik.machines import Counter, KeyValue
from mosaik.machines.key_value.limits import MAX_PAGE_ITEMS
from mosaik.state_machine.protocol.events import EventRequest
from mosaik.web import HttpError, http_error
from tests.support.members import SERVING, STABLE, Members
from tests.support.probes import replica_of
from tests.waiting import turns

UNAVAILABLE = http_error(Offline(""))
UNKNOWN = http_error(OutcomeUnknown(""))
ONE = Counter.Increment(1)


class Idle(Machine, name="idle"):
    @command
    def rest(self) -> None:
        pass


async def answer_to(call: Callable[[], Awaitable[object]]) -> HttpError:
    with pytest.raises(GroupTerminated) as ended:
        await call()
    return http_error(ended.value)


async def answers_of(*calls: Awaitable[object]) -> list[HttpError]:
    return [await answer_to(partial(asyncio.ensure_future, each)) for each in calls]


async def test_calls_of_a_closed_group_or_client_are_unavailable(members: Members) -> None:
    member = await members.start(SERVING)
    async with member.client(Counter()) as client:
        pass
    await member.stop()
    handles: list[Any] = [member.group, client]
    for handle in handles:
        assert await answer_to(partial(handle.execute, ONE)) == UNAVAILABLE
        assert await answer_to(partial(handle.query, Counter.Value())) == UNAVAILABLE


async def test_unsent_commands_queries_and_waits_are_unavailable(members: Members) -> None:
    member = await members.join(SERVING, consensus=ConsensusConfig(bootstrap_expect=3))
    group = member.group
    calls: list[Awaitable[object]] = [
        group.feed(ONE),
        group.execute(ONE),
        group.execute_many([ONE]),
        group.query(Counter.Value()),
        group.when().online(),
    ]
    await member.stop()
    assert await answers_of(*calls) == [UNAVAILABLE] * len(calls)


async def test_watch_is_unavailable(members: Members) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    page = await member.group.read_events(EventRequest("key", wait=0))
    request = page.next_request(EventRequest("key", wait=30))
    reading = asyncio.create_task(member.group.read_events(request))
    await asyncio.sleep(0.1)
    await member.stop()
    assert await answers_of(reading) == [UNAVAILABLE]


@pytest.mark.slow
async def test_sent_commands_may_have_taken_effect(members: Members) -> None:
    _, follower, _ = await members.form(3, STABLE)
    group = follower.group
    members.world.hub.isolate(follower.peer)
    calls: list[Awaitable[object]] = [
        group.feed(ONE),
        group.execute(ONE),
        group.execute_many([ONE]),
    ]
    await turns(10)
    replica_of(group).requests.stop(replica_of(group).terminated)
    assert await answers_of(*calls) == [UNKNOWN] * len(calls)


async def test_transaction_has_taken_effect_if_only_reading_its_results_fails(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    kv, read = KV(member.group), KV._read_rest
    await asyncio.gather(*(kv.put(f"k{number}", b"") for number in range(MAX_PAGE_ITEMS + 1)))

    async def read_after_end(self: KV, rest: Range) -> Any:
        await member.stop()
        return await read(self, rest)

    monkeypatch.setattr(KV, "_read_rest", read_after_end)
    assert await answers_of(kv.transaction(then=[Put("a", b""), Range("k", "l")])) == [UNKNOWN]


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("method", "step"),
    [("upgrade", "upgrade"), ("reconfigure", "reconfigure"), ("purge", "follow_purge")],
)
async def test_change_may_have_taken_effect_if_a_wait_inside_it_fails(
    method: str, step: str, members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(machine=Idle)

    async def wait_until_end(*_: object) -> None:
        await member.stop()
        await member.group.when().committed().advanced()

    monkeypatch.setattr(group_module, step, wait_until_end)
    assert await answer_to(getattr(member.group, method)) == UNKNOWN

"""Handles whose history turns over before each of their requests."""

import asyncio
from typing import Any

import pytest

from mosaik.coordination import KV, Delete, Lock, Put, Range
from mosaik.machines import KeyValue
from mosaik.machines.key_value import KeyValueRejected
from mosaik.replica.apply.watchers import Watchers
from mosaik.state_machine.protocol.holds import HOLD_SECONDS
from tests.coordination.watching import take
from tests.support.members import SERVING, Members
from tests.waiting import until

OTHERS = [Put("other", b"")] * 3


async def test_watch_from_now_and_lock_outlast_turnovers(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue()) as client:
        read, written = Watchers.read, list[bytes]()

        async def read_late(self: Watchers, request: Any, push: Any = None) -> Any:
            if request.since is not None:
                written.append(b"%d" % len(written))
                await member.group.execute_many([*OTHERS, Put("é/1", written[-1]), *OTHERS])
            return await read(self, request, push)

        await KV(client).set_history(max_events=1)
        monkeypatch.setattr(Watchers, "read", read_late)
        assert [event.value for event in await take(KV(client).watch("é/"), 5)] == written
        async with Lock(member.group, "job"):
            waiter = asyncio.create_task(Lock(client, "job").acquire())
            await until(lambda: len(written) > 6)
        await (await waiter).release()


async def test_long_results_outlast_turnovers(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue()) as client:
        kv, read = KV(client), KV._read_rest

        async def read_late(self: KV, rest: Range) -> Any:
            await member.group.execute_many([Put("a8", b""), *OTHERS])
            return await read(self, rest)

        await kv.set_history(max_events=1)
        await member.group.execute_many([Put(f"a{n}", bytes(100_000)) for n in range(9)])
        before = tuple([item async for item in kv.items("a")])
        monkeypatch.setattr(KV, "_read_rest", read_late)
        assert (await kv.read(Range.prefix("a"))).items == before
        for step in (Range.prefix("a"), Delete.prefix("a", with_previous=True)):
            last = await kv.get("a8")
            assert (await kv.transaction(then=[step])).get("a8") == last


async def test_read_starts_again_if_its_hold_is_lost(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    member = await members.start(SERVING, machine=KeyValue(history_events=1))

    async def read_late(self: KV, rest: Range) -> Any:
        await member.group.execute_many(OTHERS)
        monkeypatch.undo()
        return await self._read_rest(rest)

    await member.group.execute_many([Put(f"a{n}", bytes(100_000)) for n in range(9)])
    monkeypatch.setattr("mosaik.state_machine.protocol.holds.HOLD_SECONDS", 0)
    monkeypatch.setattr(KV, "_read_rest", read_late)
    assert len((await KV(member.group).read(Range.prefix("a"))).items) == 9


@pytest.mark.slow
@pytest.mark.parametrize("through_client", [False, True])
@pytest.mark.parametrize(
    ("change", "is_slow", "is_refused"),
    [
        (Put("a8", b"new"), False, False),
        (Delete("a8"), False, False),
        (Put("a9", b"new"), False, False),
        (Put("a0", b"new"), True, False),
        (Put("a9", b"new"), True, False),
        (Put("a8", b"new"), True, True),
        (Delete("a8"), True, True),
    ],
)
async def test_items_shows_its_first_revision_or_is_refused(
    members, through_client, change, is_slow, is_refused
):
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue()) as client:
        kv = KV(client if through_client else member.group)
        await kv.set_history(max_events=1)
        await member.group.execute_many([Put(f"a{n}", bytes(100_000)) for n in range(9)])
        before, items = (await kv.read(Range.prefix("a"))).items, kv.items("a")
        first = await anext(items)
        if is_slow:
            await asyncio.sleep(2 * HOLD_SECONDS)
        await member.group.execute_many([change, *OTHERS])
        if is_refused:
            with pytest.raises(KeyValueRejected, match=r"cannot continue at 'a3'.*kv\.read"):
                _ = [item async for item in items]
        else:
            assert (first, *[item async for item in items]) == before

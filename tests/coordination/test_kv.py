"""`KV` on a group of three, in virtual time.

The tests use the simulator, because it makes races repeatable.
"""

import asyncio
from typing import Any

import pytest

from mosaik.coordination import KV, Delete, Item, Key, LeaseIsAlive, Put, Range
from mosaik.errors import ConfigError, Offline, OutcomeUnknown, Rejected
from mosaik.machines.key_value import Transaction
from mosaik.replica.sessions import session_table
from tests.coordination.cluster import simulated


def test_empty_prefix_is_refused_and_its_remedy_deletes_every_key() -> None:
    async def scenario(kv: KV) -> None:
        await kv.transaction(then=[Put("\0", b""), Put("a", b""), Put("é", b"")])
        with pytest.raises(ConfigError, match=r'then=\[Delete\("\\0", "\\0"\)\]'):
            await kv.delete_prefix("")
        with pytest.raises(ConfigError, match="would delete every key"):
            await kv.transaction(then=[Delete.prefix("")])
        assert await kv.count() == 3
        await kv.transaction(then=[Delete("\0", "\0")])
        assert await kv.count() == 0

    with simulated() as cluster:
        node = cluster.followers[0]
        cluster.run(node, scenario(KV(cluster.group(node))))


def test_kv_reads_what_it_wrote() -> None:
    async def scenario(kv: KV) -> None:
        assert await kv.put("a", b"1") == 2
        assert await kv.get("a") == Item("a", b"1", 2, 0, 2, 1)
        assert not await kv.compare_and_swap("a", None, b"2")
        assert await kv.compare_and_swap("a", b"1", b"2")
        assert not await kv.transaction(when=[Key("a").revision == 2], then=[Delete("a")])
        assert await kv.transaction(
            when=[Key("a").revision == 3], then=[Delete("a"), Put("b", b"")]
        )
        assert await kv.compare_and_swap("b", b"", None)
        assert not await kv.delete("b")
        assert await kv.revision() == 5

    with simulated() as cluster:
        node = cluster.followers[0]
        cluster.run(node, scenario(KV(cluster.group(node))))


@pytest.mark.slow
def test_items_and_delete_prefix_continue_past_one_page() -> None:
    keys = [f"k/{number:04}" for number in range(1100)]

    async def scenario(kv: KV) -> None:
        for start in range(0, len(keys), 100):
            await kv.transaction(then=[Put(key, b"") for key in keys[start : start + 100]])
        await kv.put("l", b"")
        assert [item.key async for item in kv.items("k/")] == keys
        assert [item.key for item in (await kv.read(Range.prefix("k/"))).items] == keys
        before = await kv.revision()
        await kv.put("l", b"new")
        assert [item.key async for item in kv.items(revision=2)] == keys[:100]
        assert await kv.delete_prefix("k/") == len(keys)
        assert [item.key async for item in kv.items("k/", revision=before)] == keys
        assert [item.key async for item in kv.items()] == ["l"]

    with simulated() as cluster:
        cluster.run(cluster.leader, scenario(KV(cluster.group(cluster.leader))))


@pytest.mark.slow
def test_page_of_the_past_continues_behind_a_step_of_later_keys() -> None:
    async def scenario(kv: KV) -> None:
        revision = await kv.put("z", b"", ttl=60)
        for batch in range(9):
            await kv.transaction(then=[Put(f"{batch}/{n}", b"") for n in range(128)])
        (item,) = [each async for each in kv.items(revision=revision)]
        await asyncio.sleep(2)
        info = await kv.lease_info(item.lease)
        assert info is not None
        assert (info.keys, info.ttl) == (("z",), 60)
        assert 50 < info.remaining < 58.1

    with simulated() as cluster:
        cluster.run(cluster.leader, scenario(KV(cluster.group(cluster.leader))))


@pytest.mark.slow
def test_released_lease_deletes_its_keys_and_fails_later_writes() -> None:
    async def scenario(kv: KV) -> None:
        async with await kv.lease(1) as lease:
            await kv.put("a", b"", lease=lease)
            await asyncio.sleep(3)
            assert await kv.get("a") == Item("a", b"", 2, lease.id, 2, 1)
        assert await kv.get("a") is None
        assert not await kv.transaction(when=[LeaseIsAlive(lease.id)], then=[Put("a", b"")])
        with pytest.raises(Rejected, match="has ended"):
            await kv.put("a", b"", lease=lease)

    with simulated() as cluster:
        node = cluster.followers[0]
        cluster.run(node, scenario(KV(cluster.group(node))))


@pytest.mark.slow
def test_puts_are_applied_exactly_once_through_leader_crashes() -> None:
    revisions: list[int] = []

    async def write(kv: KV) -> None:
        while True:
            revisions.append(await kv.put("a", b""))

    with simulated() as cluster:
        node = cluster.followers[0]
        group = cluster.group(node)
        writer = cluster.start(node, write(KV(group)))
        for _ in range(4):
            count = len(revisions) + 5
            cluster.run_until(lambda count=count: len(revisions) > count)  # type: ignore[misc]
            if cluster.leader is node:
                cluster.run(node, group.transfer_leadership())
            cluster.restart(cluster.leader)
        assert not writer.done()
    assert revisions == list(range(2, len(revisions) + 2))


def test_execute_without_quorum_says_whether_the_command_may_be_applied() -> None:
    command: Any = Transaction((), ())
    with simulated() as cluster:
        used, unused = cluster.followers
        cluster.execute(used, command)
        cluster.isolate(used)
        cluster.isolate(unused)
        with pytest.raises(OutcomeUnknown):
            cluster.execute(used, command, timeout=1)
        with pytest.raises(Offline):
            cluster.execute(unused, command, timeout=1)


def test_execute_replaces_an_evicted_session(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_table, "MAX_SESSIONS", 1)
    with simulated() as cluster:
        nodes = cluster.followers * 2
        revisions = [cluster.run(node, KV(cluster.group(node)).put("a", b"")) for node in nodes]
    assert revisions == [2, 3, 4, 5]

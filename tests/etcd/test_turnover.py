"""Calls whose history turns over between their steps."""

from typing import Any

import pytest

from mosaik.etcd import kv
from mosaik.etcd.watch import WatchStream
from mosaik.machines.key_value import Compact, Delete, Put, SetHistory
from tests.etcd.support import GrpcClient
from tests.support.members import Member

TURNOVER: list[Any] = [SetHistory(max_events=1), *[Put("other", b"")] * 3]
KEYS: dict[str, Any] = {"key": b"a", "range_end": b"b"}


def delayed(member: Member, step: Any) -> Any:
    async def run(*arguments: Any) -> Any:
        await member.group.execute_many(TURNOVER)
        return await step(*arguments)

    return run


async def test_long_replies_and_their_events_outlast_turnovers(
    member: Member, client: GrpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv, "_read_rest", delayed(member, kv._read_rest))
    monkeypatch.setattr(WatchStream, "_read", delayed(member, WatchStream._read))
    await member.group.execute_many([Put(f"a{n}", bytes(100_000)) for n in range(9)])
    watch = await client.watch(**KEYS)
    assert len((await client.call("Range", **KEYS)).kvs) == 9
    assert len((await client.call("DeleteRange", **KEYS, prev_kv=True)).prev_kvs) == 9
    assert len((await watch.receive()).events) == 9
    await member.group.execute_many([Put("a", b""), *TURNOVER])
    assert len((await watch.receive()).events) == 1


@pytest.mark.slow
async def test_lock_recipe_outlasts_a_turnover_between_its_range_and_its_watch(
    member: Member, client: GrpcClient
) -> None:
    await member.group.execute_many([Put("a1", b""), Put("a2", b"")])
    found = await client.call("Range", **KEYS, limit=1, max_create_revision=2)
    await member.group.execute_many([*TURNOVER, Delete("a1"), *TURNOVER])
    watch = await client.watch(key=b"a1", start_revision=found.header.revision)
    assert len((await watch.receive()).events) == 1


@pytest.mark.slow
async def test_watch_from_the_first_revision_after_a_compaction_is_canceled(
    member: Member, client: GrpcClient
) -> None:
    await member.group.execute_many([Put("a", b""), Compact(2)])
    watch = await client.watch(key=b"a", start_revision=1)
    assert (await watch.receive()).compact_revision == 2

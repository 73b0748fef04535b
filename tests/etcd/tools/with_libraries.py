"""Client libraries work with a follower: aetcd over gRPC, and etcd3gw through the JSON gateway."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tests.etcd.servers import address_of, mosaik_members


@pytest.fixture
async def follower(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[str, int]]:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    async with mosaik_members(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        host, port = address_of(next(node for node in cluster if node is not leader)).split(":")
        yield host, int(port)


async def test_aetcd_sees_a_key_expire_and_excludes_a_second_lock(
    follower: tuple[str, int],
) -> None:
    aetcd: Any = pytest.importorskip("aetcd", reason="pip install aetcd")
    async with aetcd.Client(*follower) as client:
        events = aiter(await client.watch(b"session"))
        await client.put(b"session", b"open", lease=await client.lease(5))
        assert [(await anext(events)).kind for _ in range(2)] == ["PUT", "DELETE"]
        async with client.lock(b"door", ttl=60):
            assert not await client.lock(b"door", ttl=60).acquire(timeout=0)
        assert len([member async for member in client.members()]) == 3


async def test_etcd3gw_creates_swaps_and_locks(follower: tuple[str, int]) -> None:
    etcd3gw: Any = pytest.importorskip("etcd3gw", reason="pip install etcd3gw")

    def use() -> None:
        client = etcd3gw.client(*follower)
        with client.session:
            assert [client.create("owner", name) for name in ("ann", "ben")] == [True, False]
            assert client.replace("owner", "ann", "cem")
            assert client.get("owner") == [b"cem"]
            with client.lock("door", ttl=60) as lock:
                assert lock.refresh() == 60
                assert not client.lock("door", ttl=60).acquire()
            assert client.delete_prefix("own")

    await asyncio.to_thread(use)

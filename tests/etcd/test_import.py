"""The importer, with another group's front as its source."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

pytest.importorskip("grpc")

from mosaik import GroupKey
from mosaik.coordination import KV
from mosaik.errors import Rejected
from mosaik.etcd import importer
from mosaik.etcd.source import Login, Source
from mosaik.machines.key_value import Grant, Item, Put, Range, key_from_bytes
from mosaik.machines.key_value.requests import BeginImport
from tests.etcd.support import Failed, GrpcClient, etcd_address, with_front
from tests.support.members import Member, Members

pytestmark = pytest.mark.real_time


@pytest.fixture
async def old(tmp_path: Path) -> AsyncIterator[Member]:
    async with Members(tmp_path / "old") as cluster:
        old = await cluster.start(with_front(), key=GroupKey.generate())
        await old.group.execute(Grant(600, id=7))
        keys = [key_from_bytes(bytes([byte])) for byte in (*range(256), 1)]
        await asyncio.gather(*(old.group.execute(Put(key, bytes(2000), lease=7)) for key in keys))
        yield old


async def move(old: Member, new: Member) -> importer.ImportReport:
    async with Source(etcd_address(old), Login()) as source:
        return await importer.import_etcd(source, new.group)


async def test_import_copies_everything_once_the_quota_allows(old: Member, member: Member) -> None:
    source, target = KV(old.group), KV(member.group)
    size = (await source.usage()).size
    await target.set_quota(size)
    with pytest.raises(Rejected, match="quota"):
        await move(old, member)
    assert await target.count() == 0
    await target.set_quota(size + 1)
    assert await move(old, member) == (256, 1, size, 258, 258)
    assert await target.read(Range.prefix("")) == await source.read(Range.prefix(""))


@pytest.mark.slow
@pytest.mark.parametrize("change", [Put("late", b""), Grant(600)], ids=["put", "grant"])
async def test_import_stays_unfinished_if_the_source_changes_at_the_end(
    old: Member, member: Member, client: GrpcClient, change: object
) -> None:
    class Changing(Source):
        async def leases(self, ids: Any) -> Any:
            await old.group.execute(change)
            return await super().leases(ids)

    async with Changing(etcd_address(old), Login()) as source:
        with pytest.raises(Rejected, match="source has changed"):
            await importer.import_etcd(source, member.group)
    with pytest.raises(Failed, match=r"14 .*unfinished"):
        await client.call("Range", key=b"a", serializable=True)
    await move(old, member)
    assert (await client.call("Range", key=b"a")).count == 1


@pytest.mark.slow
async def test_import_fails_if_the_copy_differs(
    old: Member, member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    def without_versions(items: list[Item]) -> list[tuple[Item, ...]]:
        return [tuple(replace(item, version=1) for item in items)]

    monkeypatch.setattr(importer, "_batches", without_versions)
    with pytest.raises(Rejected, match="differs"):
        await move(old, member)


@pytest.mark.slow
async def test_import_of_too_many_leases_writes_nothing(
    old: Member, member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(importer, "MAX_LEASES", 0)
    with pytest.raises(Rejected, match="1 leases"):
        await move(old, member)
    assert await KV(member.group).count() == 0


@pytest.mark.slow
async def test_watch_and_lock_are_unavailable_during_an_import(
    member: Member, client: GrpcClient
) -> None:
    await member.group.execute(BeginImport(1, 0))
    with pytest.raises(Failed, match=r"14 .*unfinished"):
        await client.watch(key=b"a")
    with pytest.raises(Failed, match=r"14 .*unfinished"):
        await client.call("Lock", name=b"a", lease=7)

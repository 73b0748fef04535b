"""The snapshot archive."""

import random
from collections.abc import AsyncGenerator
from pathlib import Path

import pytest
from blake3 import blake3
from msgspec.structs import replace

from mosaik.errors import InvalidSnapshot, SnapshotUnavailable
from mosaik.primitives.hard_state import LogId, SnapshotRef
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.file import FileSnapshotStore
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from tests.storage.snapshots.support import GROUP, LAST, METADATA, PEER, collect, encode, stream

CHUNKS = [b"first", random.Random(0).randbytes(1_500_000), b""]


@pytest.fixture
def archive(tmp_path: Path) -> SnapshotArchive:
    return SnapshotArchive(FileSnapshotStore(tmp_path), group=GROUP, peer=PEER)


async def write(archive: SnapshotArchive, index: int = LAST.index) -> SnapshotRef:
    return await archive.write(LAST._replace(index=index), METADATA, stream(*CHUNKS))


async def test_ref_describes_the_stored_file(archive: SnapshotArchive, tmp_path: Path) -> None:
    ref = await write(archive)
    data = (tmp_path / ref.name).read_bytes()
    assert ref == SnapshotRef(LAST, ref.name, len(data), blake3(data).digest(), METADATA)
    assert await collect(archive.read(ref)) == CHUNKS
    assert b"".join(await collect(archive.read_raw(ref, 7))) == data[7:]
    await archive.verify(ref)


async def test_second_snapshot_of_an_index_keeps_the_first(archive: SnapshotArchive) -> None:
    first = await write(archive)
    await archive.write(LAST, METADATA, stream(b"encoded differently"))
    await archive.verify(first)


async def test_write_stores_nothing_if_chunks_raise(
    archive: SnapshotArchive, tmp_path: Path
) -> None:
    async def failing() -> AsyncGenerator[bytes]:
        yield CHUNKS[1]
        raise KeyError("in snapshot()")

    with pytest.raises(KeyError):
        await archive.write(LAST, METADATA, failing())
    assert list(tmp_path.iterdir()) == []


async def test_read_never_yields_a_corrupt_chunk(archive: SnapshotArchive, tmp_path: Path) -> None:
    ref = await write(archive)
    path = tmp_path / ref.name
    path.write_bytes(path.read_bytes().replace(b"first", b"fir5t"))
    with pytest.raises(InvalidSnapshot, match=f"{ref.name} is corrupt.*{tmp_path.as_uri()}"):
        await anext(archive.read(ref))


async def test_read_and_verify_reject_truncated_file(
    archive: SnapshotArchive, tmp_path: Path
) -> None:
    ref = await write(archive)
    path = tmp_path / ref.name
    path.write_bytes(path.read_bytes()[:-1])
    for check in (archive.verify(ref), collect(archive.read(ref))):
        with pytest.raises(InvalidSnapshot, match=f"{ref.name} is truncated"):
            await check
    path.unlink()
    with pytest.raises(SnapshotUnavailable, match=ref.name):
        await archive.verify(ref)


async def test_snapshot_of_another_group_is_rejected_until_rewritten(
    archive: SnapshotArchive,
) -> None:
    ref = await write(archive)
    other = SnapshotArchive(archive.store, group=b"h" * 32, peer=PEER)
    for check in (other.verify(ref), other.write_raw(ref, archive.read_raw(ref))):
        with pytest.raises(InvalidSnapshot, match="belongs to group 6767"):
            await check
    moved = await other.write(LAST, replace(METADATA, cluster_id=b"new"), archive.read(ref))
    assert await collect(other.read(moved)) == CHUNKS


async def test_write_raw_stores_the_same_bytes_under_a_local_name(archive: SnapshotArchive) -> None:
    ref = await write(archive)
    receiver = SnapshotArchive(MemorySnapshotStore(), group=GROUP, peer=b"q" * 32)
    local = await receiver.write_raw(replace(ref, name="../ignored"), archive.read_raw(ref))
    assert local == replace(ref, name=local.name)
    assert await receiver.list() == [local]
    assert await collect(receiver.read(local)) == CHUNKS


FILE = encode(b"state")
REF = SnapshotRef(LAST, "remote", len(FILE), blake3(FILE).digest(), METADATA)
MISMATCHES = {
    "digest": (replace(REF, digest=bytes(32)), FILE, "size or digest differs"),
    "larger size": (replace(REF, size=REF.size + 1), FILE, "size or digest differs"),
    "smaller size": (replace(REF, size=REF.size - 1), FILE, "longer than the expected"),
    "last entry": (replace(REF, last_included=LogId(2, 41)), FILE, "last entry or metadata"),
    "metadata": (replace(REF, metadata=replace(METADATA, abandon=1)), FILE, "or metadata"),
    "truncated": (REF, FILE[:-1], "is truncated"),
}


@pytest.mark.parametrize("case", MISMATCHES)
async def test_write_raw_publishes_nothing_that_differs_from_ref(
    archive: SnapshotArchive, tmp_path: Path, case: str
) -> None:
    ref, data, reason = MISMATCHES[case]
    with pytest.raises(InvalidSnapshot, match=reason):
        await archive.write_raw(ref, stream(data))
    assert list(tmp_path.iterdir()) == []


async def test_list_is_oldest_first_and_skips_invalid_files(
    archive: SnapshotArchive, tmp_path: Path
) -> None:
    refs = {index: await write(archive, index) for index in (100, 9, 20)}
    (tmp_path / refs[20].name).write_bytes(b"")
    assert await archive.list() == [refs[9], refs[100]]


async def test_retain_deletes_only_this_logs_other_files(
    archive: SnapshotArchive, tmp_path: Path
) -> None:
    old, kept = await write(archive, 1), await write(archive, 2)
    others = [
        await write(SnapshotArchive(archive.store, group=group, peer=peer))
        for group, peer in ((GROUP, b"q" * 32), (b"h" * 32, PEER))
    ]
    for ref in (old, *others):
        (tmp_path / f"{ref.name}~partial-00").touch()
    await archive.retain([kept])
    assert {path.name for path in tmp_path.iterdir()} == {
        kept.name,
        *(ref.name + ending for ref in others for ending in ("", "~partial-00")),
    }

"""The objects of a continuous backup are what their names say, and none is deleted before its time."""

import asyncio
import random
from collections.abc import AsyncIterable

import pytest

from mosaik import ConfigError, EncryptionKey
from mosaik.errors import CorruptEntry, SnapshotUnavailable, StorageMismatch
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.run import Entries, Run, _encode, seal_runs
from mosaik.storage.backup.bucket.bucket import Bucket, ForkedBackup, open_bucket
from mosaik.storage.backup.bucket.coverage import path_from
from mosaik.storage.backup.bucket.names import BackupObject
from mosaik.storage.backup.bucket.run_format import RunHeader
from mosaik.storage.snapshots.memory import MemorySnapshotStore
from tests.planting import replaces
from tests.storage.backup.bucket.logs import (
    Log,
    coverage_of,
    cuts_of,
    overwrite,
    stored_bytes,
)
from tests.storage.backup.bucket.racing import Racing, decode_inline, pause

KEY = EncryptionKey(bytes(32))
LOG = Log()


@pytest.fixture(params=[(), (KEY,)], ids=["plain", "encrypted"])
def bucket(request: pytest.FixtureRequest) -> Bucket:
    return Bucket(MemorySnapshotStore(), request.param)


class _Garbling(MemorySnapshotStore):
    """A store that loses the end of each new object while ``is_faulty``."""

    is_faulty = False

    async def put(self, name: str, blocks: AsyncIterable[bytes]) -> None:
        await super().put(name, blocks)
        if self.is_faulty:
            self._objects[name] = [b"".join(self._objects[name])[:-1]]


async def indices_in(bucket: Bucket, path: list[BackupObject]) -> list[int]:
    batches = [each async for _, each in bucket.read_path(path) if isinstance(each, list | Entries)]
    return [entry.index for entries in batches for entry in entries]


async def test_overlapping_objects_yield_each_entry_once(bucket: Bucket) -> None:
    base = await LOG.put_base(bucket, 10, 20)
    await LOG.put_runs(bucket, (0, 25), (22, 30), (22, 40), (40, 41))
    assert await indices_in(bucket, path_from(base, await bucket.list())) == [*range(11, 42)]


async def test_objects_of_many_frames_and_blocks_are_read_back(bucket: Bucket) -> None:
    noise = random.Random(0).randbytes(700_000)
    log = Log(6, padding=noise)
    base = await log.put_base(bucket, 1, 2, [noise, noise])
    merged = await bucket.merge(await log.put_runs(bucket, (2, 4), (3, 6)))
    assert await indices_in(bucket, [base, *merged]) == [2, 3, 4, 5, 6]


async def test_listing_ignores_other_files_but_refuses_a_newer_format(bucket: Bucket) -> None:
    run = await LOG.put_run(bucket, 0, 5)
    await overwrite(bucket, "notes.txt", b"")
    assert await bucket.list() == [run]
    await overwrite(bucket, run.name.replace("-v1-", "-v2-"), b"")
    with pytest.raises(StorageMismatch, match="upgrade mosaik"):
        await bucket.list()


@pytest.mark.parametrize("is_base", [True, False])
async def test_object_under_any_other_name_is_corrupt(bucket: Bucket, is_base: bool) -> None:
    stored = await (LOG.put_base if is_base else LOG.put_run)(bucket, 10, 20)
    data = await stored_bytes(bucket, stored)
    fields = ("after", "last", "previous", "checksum", "start_ms", "end_ms")
    others = [stored._replace(**{field: getattr(stored, field) + 1}) for field in fields]
    others.append(stored._replace(chain=stored.chain._replace(cluster="0" * 16)))
    others.append(stored._replace(is_base=not is_base))
    for other in others:
        await overwrite(bucket, other.name, data)
        with pytest.raises(CorruptEntry):
            await bucket.verify(other)


async def test_run_that_is_truncated_or_has_a_flipped_bit_never_yields_other_entries(
    bucket: Bucket,
) -> None:
    run = await LOG.put_run(bucket, 0, 2)
    data = await stored_bytes(bucket, run)
    for at in range(0, len(data), 3):
        for wrong in (data[:at], data[:at] + bytes([data[at] ^ 4]) + data[at + 1 :]):
            await overwrite(bucket, run.name, wrong)
            try:
                contents = [each async for each in bucket.read(run)]
            except CorruptEntry:
                continue
            assert contents[1:] == [LOG.entries[:2]]  # zstd ignores some bits of its header.


async def test_encrypted_run_needs_its_key_and_hides_its_entries() -> None:
    store = MemorySnapshotStore()
    run = await LOG.put_run(Bucket(store, (KEY,)), 0, 1)
    assert b"<1>" not in await stored_bytes(Bucket(store), run)
    with pytest.raises(StorageMismatch, match=KEY.id):
        await Bucket(store).verify(run)
    await Bucket(store, (EncryptionKey.generate(), KEY)).verify(run)


async def test_merge_leaves_one_run_for_each_contiguous_stretch(bucket: Bucket) -> None:
    runs = await LOG.put_runs(bucket, (0, 5), (3, 8), (4, 6), (8, 9), (20, 30), (40, 41), (41, 42))
    assert await bucket.merge(runs) == await bucket.list()
    assert await cuts_of(bucket) == [(0, 9), (20, 30), (40, 42)]


async def test_merge_deletes_nothing_of_another_history(bucket: Bucket) -> None:
    other = Log(fork=4)
    runs = [*await LOG.put_runs(bucket, (0, 5), (5, 9)), await other.put_run(bucket, 3, 6)]
    await bucket.merge(runs)
    assert await cuts_of(bucket) == [(0, 9), (3, 6)]
    await other.put_run(bucket, 6, 12)
    with pytest.raises(ForkedBackup):
        await bucket.merge(await bucket.list())
    assert await cuts_of(bucket) == [(0, 9), (3, 6), (6, 12)]


async def test_merge_that_fails_its_verification_deletes_nothing_and_can_be_repeated() -> None:
    bucket = Bucket(store := _Garbling())
    runs = await LOG.put_runs(bucket, (0, 5), (5, 9))
    store.is_faulty = True
    with pytest.raises(CorruptEntry):
        await bucket.merge(runs)
    store.is_faulty = False
    await bucket.verify(*await bucket.merge(await bucket.list()))
    assert await cuts_of(bucket) == [(0, 9)]


async def test_coverage_has_the_ranges_gaps_and_forks_of_a_listing(bucket: Bucket) -> None:
    assert (await coverage_of(bucket)).end is None
    for cut in (5, 10), (15, 18), (40, 45):
        await LOG.put_base(bucket, *cut)
    await LOG.put_runs(bucket, (1, 3), (10, 20), (30, 35), (45, 50), (60, 70))
    found = await coverage_of(bucket)
    assert [(each.first.index, each.last.index) for each in found.ranges] == [(5, 20), (40, 50)]
    assert [(each.first.index, each.last.index) for each in found.gaps] == [(20, 40), (50, 70)]
    assert found.end is not None
    assert (found.end.end, found.forks) == ((50, 50_000), [])
    await Log(fork=48).put_run(bucket, 50, 55)
    assert (await coverage_of(bucket)).forks == [50]


@pytest.mark.parametrize("url", ["file", "memory", "/mnt/backups", "s3://"])
def test_url_without_a_location_is_refused(url: str) -> None:
    with pytest.raises(ConfigError):
        open_bucket(url)


# -- races -----------------------------------------------------------------------------------------


async def race(seed: int) -> None:
    """Let two members ship, merge and expire at once, each by a listing that may be out of date."""
    store = Racing(seed)
    bucket, choose = Bucket(store), store.random
    await LOG.put_base(bucket, 0, 1)

    async def ship() -> None:
        while (end := (await coverage_of(bucket)).end) and end.last < 30:
            last = end.last + choose.randint(1, 8)
            if choose.random() < 0.2:
                await LOG.put_base(bucket, choose.randint(1, end.last), last)
            else:
                await LOG.put_run(bucket, end.last, last)

    async def tidy() -> None:
        for _ in range(3):
            await pause(choose.uniform(0, 4))
            found = await coverage_of(bucket)
            try:
                await bucket.merge(found.runs)
                await bucket.verify(base := found.bases[-1])
                older = [each for each in await bucket.list() if each.after < base.after]
                await bucket.delete(each for each in older if each.last <= base.last)
            except SnapshotUnavailable:  # The other member has deleted an object.
                continue

    tasks = [ship(), ship(), tidy(), tidy()]
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if outcome is not None:
            raise outcome
    found = await coverage_of(bucket)
    indices = await indices_in(bucket, path_from(found.bases[-1], found.objects))
    assert indices[-1] == store.point


@pytest.fixture
def without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    decode_inline(monkeypatch)


@pytest.mark.usefixtures("without_threads")
@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 40), marks=pytest.mark.slow)])
async def test_recovery_point_never_moves_back_while_members_race(seeds: range) -> None:
    for seed in seeds:
        await race(seed)


async def _put_by_start(store: Racing, name: str, blocks: AsyncIterable[bytes]) -> None:
    """Replace the run that has the same start, as if names held only that."""
    data = [block async for block in blocks]
    await pause(store.random.expovariate(1))
    start = name.split("-")[:6]
    for other in [each for each in store._objects if each.split("-")[:6] == start]:
        if name.endswith(".run") and other.endswith(".run"):
            del store._objects[other]
    store._objects[name] = data
    store._check()


@pytest.mark.slow
@pytest.mark.usefixtures("without_threads")
async def test_race_catches_names_that_hold_only_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Racing, "put", _put_by_start)
    with pytest.raises(AssertionError, match="the recovery point moved back"):
        await test_recovery_point_never_moves_back_while_members_race(range(40))


async def test_merge_that_deletes_before_it_has_read_back_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    delete_contained = Bucket._delete_contained

    async def delete_first(bucket, merged, runs):
        await bucket.delete({*runs} - {merged})
        return await delete_contained(bucket, merged, runs)

    replaces(delete_contained, delete_first).plant(monkeypatch)
    with pytest.raises(CorruptEntry):
        await test_merge_that_fails_its_verification_deletes_nothing_and_can_be_repeated()


def batches_of(*sizes: int) -> Entries[object]:
    """Return a log whose entries were appended in batches of these sizes."""
    batches: list[Run] = []
    for size in sizes:
        last, checksum = (batches[-1].last, batches[-1].checksums[-1]) if batches else (0, 0)
        batches += seal_runs(EntryKind.COMMAND, last + 1, 1, 1, [b"x"] * size, checksum)
    return Entries(batches)


async def test_merge_splits_batches_at_an_overlap(bucket: Bucket) -> None:
    log, header = batches_of(5, 1, 6), RunHeader(bytes(32), bytes(16))
    runs = [await bucket.put_run(header, part) for part in (log[:3], log[1:8], log[:4], log[6:])]
    merged = await bucket.merge(runs)
    assert await bucket.list() == merged
    parts = [each async for _, each in bucket.read_path(merged) if isinstance(each, list | Entries)]
    assert [entry for part in parts for entry in part] == [*log]


async def test_batch_with_a_wrong_checksum_of_one_entry_is_corrupt(bucket: Bucket) -> None:
    (batch,) = batches_of(3).runs
    wrong = _encode(batch.kind, 1, 1, 1, 0, [b"x", b"y", b"x"], batch.checksums)
    run = await bucket.put_run(RunHeader(bytes(32), bytes(16)), Entries[object]([wrong]))
    with pytest.raises(CorruptEntry):
        await bucket.verify(run)

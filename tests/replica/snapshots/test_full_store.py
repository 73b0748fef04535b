"""A node whose log store is full prunes its own log."""

import asyncio
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import pytest

from mosaik import Digest
from mosaik.errors import StorageFull
from mosaik.machines import ApplyContext, Counter, StateMachine
from mosaik.storage import Batch
from mosaik.storage.backends.sqlite.store import SqliteLogStore
from tests.replica.snapshots.sole_voter import files, pruned_index, running
from tests.support.fakes import fast
from tests.support.members import AnyGroup, Members
from tests.waiting import until

pytest.importorskip("lmdb")

#: Thirty-two commands fill a mebibyte.
BLOCK: Final = bytes(32_000)


class Tally(StateMachine[bytes, None, int]):
    """A machine that counts its commands, which may be large."""

    def __init__(self) -> None:
        self.count = 0

    @property
    def command_type(self) -> Any:
        return bytes

    @property
    def query_type(self) -> Any:
        return type(None)

    @property
    def result_type(self) -> Any:
        return int

    def signature(self) -> Digest:
        return Counter().signature()

    def apply(self, command: bytes, context: ApplyContext) -> int:
        self.count += 1
        return self.count

    def query(self, query: None) -> int:
        return self.count

    def reset(self) -> None:
        self.count = 0

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.count]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.count = int(b"".join(chunks))


def small_map(directory: Path) -> str:
    return f"lmdb:///{directory}/log?map_size=2MiB&max_map_size=2MiB"


async def add(group: AnyGroup, count: int) -> None:
    for _ in range(count // 4):
        await group.execute_many([BLOCK] * 4)


@pytest.mark.slow
async def test_single_node_writes_several_times_its_map(tmp_path: Path) -> None:
    """The store is smaller than the policy's limits, so no snapshot would become due."""
    async with running(tmp_path, Tally(), small_map(tmp_path)) as group:
        await add(group, 240)
        assert await pruned_index(group) > 0
    async with running(tmp_path, machine := Tally(), small_map(tmp_path)) as group:
        await add(group, 4)
        assert machine.count == 244


@pytest.mark.slow
async def test_recorded_snapshot_is_used_before_new_one_is_taken(tmp_path: Path) -> None:
    async with running(tmp_path, Tally(), small_map(tmp_path)) as group:
        await add(group, 40)
        await group.snapshot()
        before = files(tmp_path)
        assert await pruned_index(group) == 0
        await add(group, 32)
        assert await pruned_index(group) > 40
        assert files(tmp_path) == before


@pytest.mark.slow_variants
@pytest.mark.parametrize("enabled", [False, True], ids=["snapshots disabled", "prune refused"])
async def test_node_that_cannot_free_space_goes_offline(
    tmp_path: Path, enabled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit, used = SqliteLogStore.write, 0

    def commit_until_full(engine: SqliteLogStore, batch: Batch) -> None:
        nonlocal used
        used += sum(len(data) for _, data in batch.entries)
        if used > 1 << 20:
            raise StorageFull("the disk is full")
        commit(engine, batch)

    monkeypatch.setattr(SqliteLogStore, "write", commit_until_full)
    url = f"sqlite:///{tmp_path}/log.db" if enabled else small_map(tmp_path)
    async with running(tmp_path, Tally(), url, enabled=enabled) as group:
        adding = asyncio.create_task(add(group, 240))
        await group.when().offline()
        assert (len(files(tmp_path)), await pruned_index(group)) == (int(enabled), 0)
        adding.cancel()
        await asyncio.gather(adding, return_exceptions=True)


@pytest.mark.slow
async def test_three_nodes_write_several_times_their_maps(members: Members, tmp_path: Path) -> None:
    async def run(count: int, total: int) -> None:
        await members.form(3)
        await add(members[0].group, count)
        await until(lambda: [member.machine.count for member in members] == [total] * 3)
        await members.stop()

    for name in "abc":
        (tmp_path / name).mkdir()
        await members.add(
            machine=Tally,
            directory=None,
            storage=small_map(tmp_path / name),
            snapshots={"url": f"file://{tmp_path}/{name}/snapshots"},
            consensus=fast(forward_timeout=20),
        )
    await run(240, total=240)
    await run(4, total=244)

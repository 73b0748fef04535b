"""Groups on real links and stores keep acknowledged commands across restarts."""

from __future__ import annotations

import importlib.util
from pathlib import Path

import pytest

from mosaik.errors import GroupTerminated, StorageError, StorageLocked, StorageMismatch
from mosaik.groups import GroupKey
from mosaik.machines import Counter
from mosaik.network import Network
from tests.replica.log.real_stores import join
from tests.support.fakes import fast

DRIVERS = {"sqlite": "sqlite3", "lmdb": "lmdb", "rocksdb": "rocksdict"}


@pytest.fixture(params=sorted(DRIVERS))
def backend(request: pytest.FixtureRequest) -> str:
    name = str(request.param)
    if importlib.util.find_spec(DRIVERS[name]) is None:
        pytest.skip(f"{DRIVERS[name]} is not installed")
    return name


async def test_acknowledged_commands_survive_restart(backend: str, tmp_path: Path) -> None:
    for start in range(3):
        async with Network("test", data_dir=tmp_path) as network, join(network, backend) as group:
            await group.when().online()
            assert await group.query(Counter.Value()) == start * 10
            await group.execute_many([Counter.Increment(1)] * 10)


@pytest.mark.slow
async def test_two_groups_share_one_store(backend: str, tmp_path: Path) -> None:
    keys = [GroupKey.generate(), GroupKey.generate()]
    for start in range(2):
        async with Network("test", data_dir=tmp_path) as network:
            groups = [join(network, backend, key) for key in keys]
            for number, group in enumerate(groups, 1):
                await group.when().online()
                assert await group.query(Counter.Value()) == start * number
                await group.execute(Counter.Increment(number))
            for group in groups:
                await group.close()


@pytest.mark.slow_variants
async def test_join_with_changed_parameter_is_refused(backend: str, tmp_path: Path) -> None:
    async with Network("test", data_dir=tmp_path) as network:
        async with join(network, backend) as group:
            await group.when().online()
            await group.execute(Counter.Increment(1))
        async with join(network, backend, config=fast(query_timeout=3)) as changed:
            with pytest.raises(GroupTerminated, match="query_timeout") as ended:
                await changed.when().online()
        assert isinstance(ended.value.__cause__, StorageMismatch)


@pytest.mark.slow
@pytest.mark.parametrize("other", ["sqlite", "lmdb", "memory"])
async def test_join_is_refused_after_the_backend_was_changed(
    backend: str, other: str, tmp_path: Path
) -> None:
    if other == backend:
        pytest.skip("that is the same store")
    async with Network("test", data_dir=tmp_path) as network:
        async with join(network, backend) as group:
            await group.when().online()
            await group.execute(Counter.Increment(7))
        async with join(network, other) as changed:
            with pytest.raises(GroupTerminated, match=f"expected in {backend}://{tmp_path}"):
                await changed.when().online()
        async with join(network, other, GroupKey.generate()) as another_group:
            await another_group.when().online()


async def test_store_of_another_node_is_refused(tmp_path: Path) -> None:
    pytest.importorskip("lmdb")
    url = f"lmdb://{tmp_path}/store"
    async with Network("test", data_dir=tmp_path / "one") as one, join(one, url) as group:
        await group.when().online()
        async with Network("test", data_dir=tmp_path / "two") as two, join(two, url) as thief:
            with pytest.raises(GroupTerminated) as ended:
                await thief.when().online()
            assert isinstance(ended.value.__cause__, StorageLocked)
    async with Network("test", data_dir=tmp_path / "two") as two, join(two, url) as thief:
        with pytest.raises(GroupTerminated) as ended:
            await thief.when().online()
        assert isinstance(ended.value.__cause__, StorageMismatch)


async def test_unknown_backend_error_lists_known_ones(tmp_path: Path) -> None:
    async with Network("test", data_dir=tmp_path) as network, join(network, "lmbd") as group:
        with pytest.raises(GroupTerminated, match="lmdb") as ended:
            await group.when().online()
        assert isinstance(ended.value.__cause__, StorageError)

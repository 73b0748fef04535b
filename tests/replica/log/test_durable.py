"""Groups on real links and stores keep acknowledged commands across restarts."""

import importlib.util
from pathlib import Path

import pytest

from mosaik.errors import GroupTerminated, StorageError, StorageLocked, StorageMismatch
from mosaik.groups import GroupKey
from mosaik.machines import Counter
from tests.support.fakes import FAST, fast
from tests.support.members import Members, Settings

DRIVERS = {"sqlite": "sqlite3", "lmdb": "lmdb", "rocksdb": "rocksdict"}


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults.update(Settings(network={}, consensus=FAST))
    return members


@pytest.fixture(params=sorted(DRIVERS))
def backend(request: pytest.FixtureRequest) -> str:
    name = str(request.param)
    if importlib.util.find_spec(DRIVERS[name]) is None:
        pytest.skip(f"{DRIVERS[name]} is not installed")
    return name


async def test_acknowledged_commands_survive_restart(members: Members, backend: str) -> None:
    member = await members.add(storage=backend)
    for start in range(3):
        group = await member.start()
        assert await group.query(Counter.Value()) == start * 10
        await group.execute_many([Counter.Increment(1)] * 10)
        await member.stop()


@pytest.mark.slow
async def test_two_groups_share_one_store(members: Members, backend: str) -> None:
    keys = [GroupKey.generate(), GroupKey.generate()]
    member = await members.add(storage=backend)
    for start in range(2):
        await member.open()
        groups = [member.join(key=key) for key in keys]
        for number, group in enumerate(groups, 1):
            await group.when().online()
            assert await group.query(Counter.Value()) == start * number
            await group.execute(Counter.Increment(number))
        for group in groups:
            await group.close()
        await member.stop()


@pytest.mark.slow
async def test_join_with_changed_parameter_is_refused(members: Members, backend: str) -> None:
    member = await members.add(storage=backend)
    async with member.join() as group:
        await group.when().online()
        await group.execute(Counter.Increment(1))
    async with member.join(consensus=fast(query_timeout=3)) as changed:
        with pytest.raises(GroupTerminated, match="query_timeout") as ended:
            await changed.when().online()
    assert isinstance(ended.value.__cause__, StorageMismatch)


@pytest.mark.slow
@pytest.mark.parametrize("other", ["sqlite", "lmdb", "memory"])
async def test_join_is_refused_after_the_backend_was_changed(
    members: Members, backend: str, other: str
) -> None:
    if other == backend:
        pytest.skip("that is the same store")
    member = await members.add(storage=backend)
    async with member.join() as group:
        await group.when().online()
        await group.execute(Counter.Increment(7))
    async with member.join(storage=other) as changed:
        with pytest.raises(GroupTerminated, match=f"expected in {backend}://{member.directory}"):
            await changed.when().online()
    async with member.join(storage=other, key=GroupKey.generate()) as another_group:
        await another_group.when().online()


@pytest.mark.slow
async def test_store_of_another_node_is_refused(members: Members, tmp_path: Path) -> None:
    pytest.importorskip("lmdb")
    url = f"lmdb://{tmp_path}/store"
    await members.start(storage=url)
    thief = await members.join(storage=url, network={"bootstrap": None})
    with pytest.raises(GroupTerminated) as ended:
        await thief.group.when().online()
    assert isinstance(ended.value.__cause__, StorageLocked)
    await members.stop()
    with pytest.raises(GroupTerminated) as ended:
        await thief.start()
    assert isinstance(ended.value.__cause__, StorageMismatch)


async def test_unknown_backend_error_lists_known_ones(members: Members) -> None:
    group = (await members.join(storage="lmbd")).group
    with pytest.raises(GroupTerminated, match="lmdb") as ended:
        await group.when().online()
    assert isinstance(ended.value.__cause__, StorageError)

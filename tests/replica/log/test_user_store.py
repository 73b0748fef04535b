"""Groups on a `Storage` instance."""

from pathlib import Path
from typing import Any

import pytest

from examples.journal import Journal
from mosaik import Consistency, GroupKey
from mosaik.errors import (
    ConfigError,
    GroupTerminated,
)
from mosaik.machines import Counter
from mosaik.storage import InMemoryLogStore, SqliteLogStore
from tests.storage.adapter.stores import DictStore
from tests.support.fakes import KEY, fast
from tests.support.members import AnyGroup, Members, Settings

OTHER_KEY = GroupKey.generate()
CONFIG = fast(bootstrap_expect=1)


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults.update(Settings(network={}, consensus=CONFIG))
    return members


async def increment(group: AnyGroup, by: int = 1) -> Any:
    await group.when().online()
    return (await group.execute(Counter.Increment(by))).result


@pytest.mark.slow
async def test_two_groups_share_storage_instance_across_restarts(
    members: Members, tmp_path: Path
) -> None:
    store = Journal(str(tmp_path / "journal"))
    member = await members.add(storage=store)
    for run in (1, 2):
        await member.open()
        async with member.join(key=KEY) as one, member.join(key=OTHER_KEY) as two:
            assert (await increment(one), await increment(two, 10)) == (run, 10 * run)
            await one.close()
            assert await increment(two, 0) == 10 * run
        await member.stop()


@pytest.mark.slow
async def test_group_reopens_its_store_after_a_failed_write(members: Members) -> None:
    store = DictStore()
    member = await members.join(storage=store)
    group = member.group
    await increment(group)
    store.calls.clear()
    store.failures.append(ConnectionError("the server went away"))
    await group.execute(Counter.Increment(100))
    assert await group.query(Counter.Value(), Consistency.STRONG) == 101
    await member.stop()
    assert store.calls == ["close", "open", "close"]


async def test_built_in_class_and_its_url_are_the_same_choice(
    members: Members, tmp_path: Path
) -> None:
    member = await members.add()
    async with (
        member.join(storage=SqliteLogStore(tmp_path / "raft.db")) as one,
        member.join(storage=f"sqlite://{tmp_path}/raft.db") as two,
    ):
        assert (await increment(one), await increment(two)) == (1, 2)
        with pytest.raises(ConfigError, match=r"class=examples\.journal:Journal"):
            member.join(storage=Journal(str(tmp_path / "other")))


async def test_in_memory_log_store_is_the_default(members: Members) -> None:
    member = await members.add(directory=None)
    async with member.join(storage=InMemoryLogStore()) as group:
        assert await increment(group) == 1
        assert await increment(member.join(storage=None)) == 2


async def test_durable_store_needs_a_durable_identity(members: Members) -> None:
    store = DictStore()
    member = await members.add(directory=None)
    with pytest.raises(ConfigError, match="data_dir"):
        member.join(storage=store)
    assert store.calls == []


async def test_volatile_store_needs_allow_volatile(members: Members) -> None:
    """The option belongs to the builder, so the second join uses that directly."""
    store = DictStore()
    store.durable = False
    member = await members.add(directory=None)
    async with member.join(storage=store) as refused:
        with pytest.raises(GroupTerminated, match="allow_volatile"):
            await refused.when().online()
    builder = member.network.groups().with_key(KEY).with_consensus_config(CONFIG)
    stage = builder.with_state_machine(Counter())
    async with stage.with_log_storage(store, allow_volatile=True).join() as group:
        assert await increment(group) == 1


@pytest.mark.parametrize(
    ("store", "message"),
    [
        (Journal, r"an instance, not a class; write Journal\(\.\.\.\)"),
        (Path("raft.db"), r"such as SqliteLogStore\(path\)"),
        (
            type("Empty", (), {})(),
            r"open\(\), state\(\), read\(first, last\), write\(batch\), close\(\)",
        ),
    ],
)
async def test_with_log_storage_refuses_argument_that_is_not_store(
    members: Members, store: Any, message: str
) -> None:
    """This uses the builder directly, because the harness would make an instance of a class."""
    member = await members.add(directory=None)
    stage = member.network.groups().with_key(KEY).with_state_machine(Counter())
    with pytest.raises(ConfigError, match=message):
        stage.with_log_storage(store).join()

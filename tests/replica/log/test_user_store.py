"""Groups on a `Storage` instance."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from examples.journal import Journal
from mosaik import Consistency, GroupKey, Network
from mosaik.errors import (
    ConfigError,
    GroupTerminated,
)
from mosaik.groups import Group
from mosaik.machines import Counter
from mosaik.storage import InMemoryLogStore, SqliteLogStore
from tests.storage.adapter.stores import DictStore
from tests.support.fakes import fast

KEY, OTHER_KEY = GroupKey.generate(), GroupKey.generate()


def join(network: Network, store: Any, key: GroupKey = KEY, **options: Any) -> Group[Any, Any, Any]:
    builder = network.groups().with_key(key).with_consensus_config(fast(bootstrap_expect=1))
    return builder.with_state_machine(Counter()).with_log_storage(store, **options).join()


async def increment(group: Group[Any, Any, Any], by: int = 1) -> Any:
    await group.when().online()
    return (await group.execute(Counter.Increment(by))).result


@pytest.mark.slow
async def test_two_groups_share_storage_instance_across_restarts(tmp_path: Path) -> None:
    store = Journal(str(tmp_path / "journal"))
    for run in (1, 2):
        async with (
            Network("test", data_dir=tmp_path / "node") as network,
            join(network, store) as one,
            join(network, store, OTHER_KEY) as two,
        ):
            assert (await increment(one), await increment(two, 10)) == (run, 10 * run)
            await one.close()
            assert await increment(two, 0) == 10 * run


async def test_group_reopens_its_store_after_a_failed_write(tmp_path: Path) -> None:
    store = DictStore()
    async with Network("test", data_dir=tmp_path) as network, join(network, store) as group:
        await increment(group)
        store.calls.clear()
        store.failures.append(ConnectionError("the server went away"))
        await group.execute(Counter.Increment(100))
        assert await group.query(Counter.Value(), Consistency.STRONG) == 101
    assert store.calls == ["close", "open", "close"]


async def test_built_in_class_and_its_url_are_the_same_choice(tmp_path: Path) -> None:
    async with (
        Network("test", data_dir=tmp_path) as network,
        join(network, SqliteLogStore(tmp_path / "raft.db")) as one,
        join(network, f"sqlite://{tmp_path}/raft.db") as two,
    ):
        assert (await increment(one), await increment(two)) == (1, 2)
        with pytest.raises(ConfigError, match=r"class=examples\.journal:Journal"):
            join(network, Journal(str(tmp_path / "other")))


async def test_in_memory_log_store_is_the_default() -> None:
    async with Network("test") as network, join(network, InMemoryLogStore()) as group:
        assert await increment(group) == 1
        builder = network.groups().with_key(KEY).with_consensus_config(fast(bootstrap_expect=1))
        async with builder.with_state_machine(Counter()).join() as default:
            assert await increment(default) == 2


async def test_durable_store_needs_a_durable_identity() -> None:
    store = DictStore()
    async with Network("test") as network:
        with pytest.raises(ConfigError, match="data_dir"):
            join(network, store)
    assert store.calls == []


async def test_volatile_store_needs_allow_volatile() -> None:
    store = DictStore()
    store.durable = False
    async with Network("test") as network:
        async with join(network, store) as refused:
            with pytest.raises(GroupTerminated, match="allow_volatile"):
                await refused.when().online()
        async with join(network, store, allow_volatile=True) as group:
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
    store: object, message: str
) -> None:
    async with Network("test") as network:
        with pytest.raises(ConfigError, match=message):
            join(network, store)

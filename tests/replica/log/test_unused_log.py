"""A log that was never used does not block a join with other parameters or validators; any other log does."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from examples.journal import Journal
from mosaik import GroupMismatch, GroupTerminated, Network
from mosaik.errors import StorageMismatch, UnexpectedStore
from mosaik.machines import Counter, NoOp
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.membership import next_store_id
from mosaik.storage import open_storage
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.framework.maintenance import reset_log
from mosaik.storage.offline import open_offline
from mosaik.tickets import Ticket
from tests.replica.bonds.discovering import AnyGroup, Nodes, nodes
from tests.replica.identity.validator import KIND
from tests.storage.adapter.stores import DictStore
from tests.storage.stores import require
from tests.support.fakes import fast
from tests.support.probes import view_of
from tests.waiting import until

__all__ = ["nodes"]

WRONG = fast(query_timeout=5)


async def failure(group: AnyGroup) -> BaseException | None:
    async with group:
        with pytest.raises(GroupTerminated) as ended:
            await group.when().online()
    return ended.value.__cause__


async def refused_node(nodes: Nodes, directory: Path, store: Any) -> Network:
    """Start a group that counts to 7, and a node that is refused for its other settings."""
    await nodes.running()
    network = await nodes.start(nodes.first, identity=None, data_dir=directory)
    group = nodes.join(network, WRONG, store=store)
    assert isinstance(await failure(group), GroupMismatch)
    return network


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb", "journal", "dict"])
async def test_refused_node_joins_once_its_parameters_are_corrected(
    nodes: Nodes, backend: str, tmp_path: Path
) -> None:
    stores = {"journal": Journal(str(tmp_path / "journal")), "dict": DictStore()}
    if backend not in stores:
        require(backend)
    store = stores.get(backend, backend)
    network = await refused_node(nodes, tmp_path / "node", store)
    for count in (8, 9):
        async with nodes.join(network, store=store) as group:
            await group.when().online()
            assert (await group.execute(Counter.Increment(1))).result == count
            [entry] = Manifest(tmp_path / "node").entries()
            assert entry.group == group.id.hex()
    assert isinstance(await failure(nodes.join(network, WRONG, store=store)), StorageMismatch)


@pytest.mark.slow
async def test_refused_node_joins_without_its_validator_while_the_store_stays_open(
    nodes: Nodes, tmp_path: Path
) -> None:
    await nodes.running()
    network = await nodes.start(nodes.first, identity=None, data_dir=tmp_path, ticket=b"a")
    nodes.first.discovery().add_ticket(Ticket(KIND, b"a"))
    with closing(open_storage("sqlite", peer=network.peer, data_dir=tmp_path)) as store:
        refused = nodes.join(network, store=store, requires=b"a")
        assert isinstance(await failure(refused), GroupMismatch)
        async with nodes.join(network, store=store) as group:
            await group.when().online()
            assert store.logs()[0].group == group.id


async def test_unused_log_is_not_taken_from_a_running_group_or_another_machine(
    nodes: Nodes, tmp_path: Path
) -> None:
    network = await nodes.start(identity=None, data_dir=tmp_path)
    async with nodes.join(network, fast(bootstrap_expect=3), store="sqlite") as waiting:
        await until(lambda: view_of(waiting) is not None)
        second = nodes.join(network, WRONG, store="sqlite")
        assert isinstance(await failure(second), StorageMismatch)
    async with nodes.join(network, store="sqlite", machine=NoOp()) as other:
        await other.when().online()
    with open_offline("sqlite", data_dir=tmp_path) as store:
        assert {each.group for each in store.logs()} == {waiting.id, other.id}


@pytest.mark.slow_variants
@pytest.mark.parametrize("past", ["term", "erased", "reset"])
async def test_empty_log_that_was_used_still_refuses_other_parameters(
    nodes: Nodes, past: str, tmp_path: Path
) -> None:
    network = await refused_node(nodes, tmp_path, "sqlite")
    with open_offline("sqlite", data_dir=tmp_path) as store:
        [identity] = store.logs()
        log = store.log(identity)
        store.commit([(log, WriteBatch(hard_state=HardState(term=1, store=log.hard_state.store)))])
        if past == "erased":  # As the core does when it becomes a new replica.
            fresh = HardState(store=next_store_id(log.hard_state.store, bytes(8)))
            store.commit([(log, WriteBatch(hard_state=fresh, reset_to=LogId()))])
    if past == "reset":
        with open_offline("sqlite", data_dir=tmp_path) as store:
            reset_log(store.shared, identity.group)
    error = await failure(nodes.join(network, store="sqlite"))
    assert isinstance(error, StorageMismatch)
    assert error.part == "query_timeout"


@pytest.mark.slow
async def test_unused_copy_in_place_of_the_used_log_is_refused_unchanged(
    nodes: Nodes, tmp_path: Path
) -> None:
    live, copy = tmp_path / "live", tmp_path / "copy"
    url = f"sqlite://{live}/raft.db"
    network = await refused_node(nodes, tmp_path / "node", url)
    shutil.copytree(live, copy)
    async with nodes.join(network, store=url) as group:
        await group.when().online()
    shutil.rmtree(live)
    assert isinstance(await failure(nodes.join(network, store=url)), UnexpectedStore)
    copy.rename(live)
    error = await failure(nodes.join(network, store=url))
    assert isinstance(error, UnexpectedStore)
    assert "an older copy" in error.found
    with open_offline(url) as store:
        assert store.logs()[0].group != group.id

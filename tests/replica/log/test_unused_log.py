"""A log that was never used does not block a join with other parameters or validators; any other log does."""

import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from examples.journal import Journal
from mosaik import GroupMismatch, GroupTerminated
from mosaik.errors import StorageMismatch, UnexpectedStore
from mosaik.machines import Counter, NoOp
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.membership import next_store_id
from mosaik.storage import open_storage
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.framework.maintenance import reset_log
from mosaik.storage.offline import open_offline
from mosaik.tickets import Ticket
from tests.protocol.identity.validator import KIND, Validator
from tests.replica.bonds.discovering import add_node, count_to_seven
from tests.storage.adapter.stores import DictStore
from tests.storage.stores import require
from tests.support.fakes import FAST, fast
from tests.support.members import AnyGroup, Member, Members
from tests.support.probes import view_of
from tests.tickets.steps import requiring
from tests.waiting import until

WRONG = fast(query_timeout=5)


async def failure(group: AnyGroup) -> BaseException | None:
    async with group:
        with pytest.raises(GroupTerminated) as ended:
            await group.when().online()
    return ended.value.__cause__


async def refused_node(members: Members, directory: Path, store: Any) -> Member:
    """Start a group that counts to 7, and a node that is refused for its other settings."""
    first = await count_to_seven(members)
    member = await add_node(members, first, identity=None, data_dir=directory)
    group = member.join(consensus=WRONG, storage=store)
    assert isinstance(await failure(group), GroupMismatch)
    return member


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb", "journal", "dict"])
async def test_refused_node_joins_once_its_parameters_are_corrected(
    members: Members, backend: str, tmp_path: Path
) -> None:
    stores = {"journal": Journal(str(tmp_path / "journal")), "dict": DictStore()}
    if backend not in stores:
        require(backend)
    store = stores.get(backend, backend)
    member = await refused_node(members, tmp_path / "node", store)
    for count in (8, 9):
        async with member.join(consensus=FAST) as group:
            await group.when().online()
            assert (await group.execute(Counter.Increment(1))).result == count
            [entry] = Manifest(tmp_path / "node").entries()
            assert entry.group == group.id.hex()
    assert isinstance(await failure(member.join(consensus=WRONG)), StorageMismatch)


@pytest.mark.slow
async def test_refused_node_joins_without_its_validator_while_the_store_stays_open(
    members: Members, tmp_path: Path
) -> None:
    first = await count_to_seven(members)
    member = await add_node(members, first, identity=None, data_dir=tmp_path, ticket=b"a")
    first.network.discovery().add_ticket(Ticket(KIND, b"a"))
    with closing(open_storage("sqlite", peer=member.peer, data_dir=tmp_path)) as store:
        refused = member.join(steps=requiring(Validator(b"a")), storage=store)
        assert isinstance(await failure(refused), GroupMismatch)
        async with member.join(steps=lambda builder: builder) as group:
            await group.when().online()
            assert store.logs()[0].group == group.id


async def test_unused_log_is_not_taken_from_a_running_group_or_another_machine(
    members: Members, tmp_path: Path
) -> None:
    member = await add_node(members, identity=None, data_dir=tmp_path)
    async with member.join(consensus=fast(bootstrap_expect=3), storage="sqlite") as waiting:
        await until(lambda: view_of(waiting) is not None)
        second = member.join(consensus=WRONG)
        assert isinstance(await failure(second), StorageMismatch)
    async with member.join(consensus=FAST, machine=NoOp()) as other:
        await other.when().online()
    with open_offline("sqlite", data_dir=tmp_path) as store:
        assert {each.group for each in store.logs()} == {waiting.id, other.id}


@pytest.mark.slow
@pytest.mark.parametrize("past", ["term", "erased", "reset"])
async def test_empty_log_that_was_used_still_refuses_other_parameters(
    members: Members, past: str, tmp_path: Path
) -> None:
    member = await refused_node(members, tmp_path, "sqlite")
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
    error = await failure(member.join(consensus=FAST))
    assert isinstance(error, StorageMismatch)
    assert error.part == "query_timeout"


@pytest.mark.slow
async def test_unused_copy_in_place_of_the_used_log_is_refused_unchanged(
    members: Members, tmp_path: Path
) -> None:
    live, copy = tmp_path / "live", tmp_path / "copy"
    url = f"sqlite://{live}/raft.db"
    member = await refused_node(members, tmp_path / "node", url)
    shutil.copytree(live, copy)
    async with member.join(consensus=FAST) as group:
        await group.when().online()
    shutil.rmtree(live)
    assert isinstance(await failure(member.join(consensus=FAST)), UnexpectedStore)
    copy.rename(live)
    error = await failure(member.join(consensus=FAST))
    assert isinstance(error, UnexpectedStore)
    assert "an older copy" in error.found
    with open_offline(url) as store:
        assert store.logs()[0].group != group.id

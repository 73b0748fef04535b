"""A store that declares ``conditional``: its batches, fencing, and writes with an unknown outcome."""

import shutil
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from mosaik.errors import (
    GroupTerminated,
    StorageError,
    StorageLocked,
    StorageLost,
    StorageMismatch,
    StoragePoisoned,
)
from mosaik.machines import Counter
from mosaik.storage import Batch, Store, open_storage
from mosaik.storage.adapter.engine import ConditionalStorageEngine as Engine
from mosaik.storage.adapter.engine import RemoteStorageEngine, StorageEngine
from mosaik.storage.framework.access import EngineAccess
from mosaik.storage.framework.open_logs import OpenLogs
from mosaik.storage.framework.store import EngineStore
from tests.planting import detection_test, replaces, skips, wraps
from tests.storage.adapter.conditional_stores import Conditional
from tests.storage.support import OTHER, PEER, entries, identity
from tests.support.members import Members
from tests.support.probes import replica_of


class Client(Conditional):
    """A connection to the store in a directory. ``send`` replaces its next write."""

    def __init__(self, directory: Path) -> None:
        super().__init__(str(directory / "server"))
        self.batches: list[Batch] = []
        self.send: Callable[[Batch], None] | None = None

    def write(self, batch: Batch) -> None:
        self.batches.append(batch)
        send = self.send or super().write
        self.send = None
        send(batch)

    def deliver(self, batch: Batch) -> None:
        """Let a batch arrive at the server on another connection."""
        with closing(Conditional(self.file)) as server:
            server.open()
            server.write(batch)


def time_out(batch: Batch) -> None:
    raise TimeoutError


def opened(client: Client, data_dir: Path | None = None) -> Store:
    return open_storage(client, peer=PEER, data_dir=data_dir)


def append(store: Store, count: int = 1) -> None:
    log = store.log(identity())
    log.append(entries(count, log.last_id))


def test_each_batch_names_the_state_of_the_one_before(tmp_path: Path) -> None:
    client = Client(tmp_path)
    for _ in range(2):
        with opened(client) as store:
            append(store)
    states = [batch.state for batch in client.batches]
    assert [batch.previous_state for batch in client.batches] == [None, *states[:-1]]
    assert msgspec.to_builtins(client.batches[-1]).keys() == {"delete", "entries", "state"}


@pytest.mark.parametrize(("conditional", "calls"), [(True, ["write"]), (False, ["state", "write"])])
def test_lone_commit_is_one_call_if_conditional(
    tmp_path: Path, conditional: bool, calls: list[str]
) -> None:
    client = Client(tmp_path)
    client.conditional = conditional
    with opened(client) as store:
        append(store)
        client.calls.clear()
        append(store)
        assert client.calls == calls


def test_store_stays_usable_with_and_without_the_declaration(tmp_path: Path) -> None:
    """Without it, the record is decoded as 0.13 does."""
    client = Client(tmp_path)
    for count, conditional in enumerate([True, False, True], 1):
        client.conditional = conditional
        with opened(client, tmp_path) as store:
            append(store)
            assert store.log(identity()).last_id.index == count


def test_periodic_check_notices_a_later_opener(tmp_path: Path) -> None:
    with opened(Client(tmp_path)) as earlier, opened(Client(tmp_path)) as later:
        earlier.shared.check()
        later.shared.fence()
        with pytest.raises(StorageLocked):
            earlier.shared.check()
        append(later)


def test_reader_and_another_node_do_not_fence(tmp_path: Path) -> None:
    other = Client(tmp_path)
    with opened(Client(tmp_path)) as running:
        append(running)
        with opened(other) as reader:
            reader.verify(reader.log(identity()))
        with pytest.raises(StorageMismatch):
            open_storage(other, peer=OTHER)
        append(running)
    assert other.batches == []


def test_reader_does_not_take_a_concurrent_prune_for_corruption(tmp_path: Path) -> None:
    with opened(Client(tmp_path)) as running:
        append(running, 5)
        with opened(Client(tmp_path)) as reader:
            log = reader.log(identity())
            running.log(identity()).prune_prefix(3)
            with pytest.raises(StorageLocked, match="has changed"):
                reader.verify(log)


def test_two_openers_of_one_record_write_different_ones(tmp_path: Path) -> None:
    opened(Client(tmp_path)).close()
    clients = Client(tmp_path), Client(tmp_path)
    with opened(clients[0]) as winner, opened(clients[1]) as loser:
        winner.shared.fence()
        with pytest.raises(StorageLocked):
            loser.shared.fence()
    assert clients[0].batches[0].state != clients[1].batches[0].state


def test_node_that_loses_a_new_store_during_its_self_test_is_told_so(tmp_path: Path) -> None:
    class Overtaken(Client):
        def read(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
            if self.batches:
                open_storage(Client(tmp_path), peer=OTHER).close()
            return super().read(first, last)

    with pytest.raises(StorageLocked):
        opened(Overtaken(tmp_path))


def test_batch_that_the_driver_repeats_has_an_unknown_outcome(tmp_path: Path) -> None:
    client = Client(tmp_path)

    def twice(batch: Batch) -> None:
        client.deliver(batch)
        client.deliver(batch)

    with opened(client) as store:
        append(store)
        client.send = twice
        with pytest.raises(StorageLost):
            append(store)
    with opened(client) as store:
        assert store.log(identity()).last_id.index == 2


def delay_truncation(client: Client, data_dir: Path) -> Batch:
    """Write five entries. Return a batch that would leave two, and has timed out."""
    with opened(client, data_dir) as store:
        append(store, 5)
        client.send = time_out
        with pytest.raises(StoragePoisoned):
            store.log(identity()).truncate(3)
    return client.batches[-1]


def test_delayed_write_is_refused_after_the_fence(tmp_path: Path) -> None:
    client = Client(tmp_path)
    delayed = delay_truncation(client, tmp_path)
    with opened(client, tmp_path) as store:
        store.shared.fence(store.log(identity()))
        with pytest.raises(StorageLocked):
            client.deliver(delayed)


def test_delayed_write_between_reopen_and_fence_only_costs_another_open(tmp_path: Path) -> None:
    client = Client(tmp_path)
    delayed = delay_truncation(client, tmp_path)
    with opened(client, tmp_path) as store:
        log = store.log(identity())
        client.deliver(delayed)
        with pytest.raises(StorageLocked) as caught:
            store.shared.fence(log)
        assert caught.value.is_transient
    with opened(client, tmp_path) as store:
        log = store.log(identity())
        assert (log.last_id.index, log.suspect) == (2, None)


def test_fence_puts_the_served_entries_under_the_watermark(tmp_path: Path) -> None:
    client = Client(tmp_path)
    delay_truncation(client, tmp_path)
    with opened(client, tmp_path) as store:
        store.shared.fence(store.log(identity()))
        store.idle()
        assert store.shared.catalog.mark(identity().group).last_id.index == 5


def test_server_that_lost_entries_is_not_fenced_so_the_complete_one_can_return(
    tmp_path: Path,
) -> None:
    client = Client(tmp_path)
    with opened(client, tmp_path) as store:
        append(store, 2)
        shutil.copy(client.file, tmp_path / "standby")
        append(store, 3)
        previous = store.log(identity())
    shutil.copy(client.file, tmp_path / "primary")
    shutil.copy(tmp_path / "standby", client.file)
    with opened(client, tmp_path) as store:
        store.shared.open_logs.resume(previous.slot)
        store.shared.fence(store.log(identity()))
    shutil.copy(tmp_path / "primary", client.file)
    with opened(client, tmp_path) as store:
        assert store.log(identity()).last_id.index == 5


def as_if_fenced(load):
    def wrong(*arguments):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(EngineAccess, "needs_fence", False)
            return load(*arguments)

    return wrong


def as_if_intact(fence):
    return lambda store, log=None: fence(
        store, log and SimpleNamespace(suspect=None, slot=log.slot)
    )


test_planted_bug_is_detected = detection_test(
    {
        "a later opener is overlooked": (
            test_periodic_check_notices_a_later_opener,
            skips(Engine.check),
        ),
        "there is no fence": (
            test_delayed_write_is_refused_after_the_fence,
            skips(EngineStore.fence),
        ),
        "a reader fences": (
            test_reader_and_another_node_do_not_fence,
            replaces(RemoteStorageEngine.sync, StorageEngine.sync),
        ),
        "a read ignores a prune": (
            test_reader_does_not_take_a_concurrent_prune_for_corruption,
            replaces(Engine._read, StorageEngine._read),
        ),
        "two openers write the same record": (
            test_two_openers_of_one_record_write_different_ones,
            replaces(Engine._next_state, StorageEngine._next_state),
        ),
        "a repeated batch is overlooked": (
            test_batch_that_the_driver_repeats_has_an_unknown_outcome,
            skips(Engine.check),
        ),
        "a log is loaded as if fenced": (
            test_delayed_write_between_reopen_and_fence_only_costs_another_open,
            wraps(OpenLogs._load, as_if_fenced),
        ),
        "a server that lost entries is fenced": (
            test_server_that_lost_entries_is_not_fenced_so_the_complete_one_can_return,
            wraps(EngineStore.fence, as_if_intact),
        ),
    },
    StorageError,
)


async def test_member_fences_before_it_serves(members: Members, tmp_path: Path) -> None:
    client = Client(tmp_path)
    member = await members.add(storage=client, consensus={"bootstrap_expect": 2})
    for _ in range(2):  # Alone, it has nothing else to write after its first start.
        client.batches.clear()
        await replica_of(member.join()).has_opened.wait()
        await member.stop()
    assert [(each.delete, each.entries) for each in client.batches] == [([], [])]


async def test_member_does_not_fence_a_stale_store(members: Members, tmp_path: Path) -> None:
    client = Client(tmp_path)
    (member,) = await members.form(1, storage=client)
    await member.stop()
    shutil.copy(client.file, tmp_path / "old")
    await (await member.start()).execute(Counter.Increment(1))
    await member.stop()
    shutil.copy(tmp_path / "old", client.file)
    for watermark in member.directory.glob("*.watermark"):
        watermark.unlink()  # That leaves the last of the checks, against the manifest.
    client.batches.clear()
    with pytest.raises(GroupTerminated, match="older"):
        await member.start()
    assert client.batches == []


@pytest.mark.slow
async def test_command_is_applied_once_if_its_write_lands_just_before_the_fence(
    members: Members, tmp_path: Path
) -> None:
    client = Client(tmp_path)
    (member,) = await members.form(1, storage=client)
    await member.group.execute(Counter.Increment(1))

    def delay(delayed: Batch) -> None:
        def overtake(fence: Batch) -> None:
            client.deliver(delayed)
            client.deliver(fence)

        client.send = overtake
        raise TimeoutError

    client.send = delay
    assert (await member.group.execute(Counter.Increment(1))).result == 2
    assert (await member.group.execute(Counter.Increment(1))).result == 3

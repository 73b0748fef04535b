"""`Batch.commands`: what a store sees of the commands that it is asked to write."""

import asyncio
import pickle
from contextlib import closing, suppress
from math import inf
from pathlib import Path
from typing import Any, assert_type
from unittest.mock import PropertyMock

import msgspec
import pytest

from examples.journal import Journal
from mosaik import Machine, command, query
from mosaik.errors import CommandFailed, Rejected
from mosaik.machines import Counter, Map
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap
from mosaik.protocol.calls import importing
from mosaik.storage import Batch, Storage, open_storage
from mosaik.storage.engine import Decoders
from tests.storage.adapter.stores import DictStore
from tests.storage.support import PEER, identity
from tests.support.fakes import fast
from tests.support.members import Members, Settings

SOLE = Settings(network={}, consensus=fast(bootstrap_expect=1))


class Transfer(msgspec.Struct, frozen=True):
    amount: int


class Audited(DictStore, Storage[Transfer]):
    def __init__(self) -> None:
        super().__init__()
        self.seen: list[tuple[int, Transfer]] = []

    def write(self, batch: Batch[Transfer]) -> None:
        self.seen += assert_type(list(batch.commands()), list[tuple[int, Transfer]])
        assert pickle.loads(pickle.dumps(batch)) == batch  # as a store with a redo record may
        assert msgspec.to_builtins(batch).keys() == {"delete", "entries", "state"}
        super().write(batch)


def test_commands_without_a_group_have_the_declared_type_and_omit_other_entries() -> None:
    store, one = Audited(), msgspec.msgpack.encode(Transfer(1))
    contents = [
        (EntryKind.CONFIG, one),
        (EntryKind.COMMAND, one),
        (EntryKind.COMMAND, wrap(SessionHeader(SessionOp.CLOSE, 7), one)),
        (EntryKind.COMMAND, msgspec.msgpack.encode("not a transfer")),
        (EntryKind.COMMAND, wrap(SessionHeader(SessionOp.COMMAND, 7, 1, 1), one)),
    ]
    with closing(open_storage(store, peer=PEER)) as handle:
        log = handle.log(identity())
        for index, (kind, payload) in enumerate(contents, 1):
            previous = log.last_id.checksum
            log.append([seal(kind, index, 1, 0, payload, previous)])
    assert store.seen == [(2, Transfer(1)), (5, Transfer(1))]


async def test_commands_of_groups_that_share_a_store_have_their_machines_types(
    members: Members,
) -> None:
    seen: list[object] = []

    class Untyped(DictStore):
        def write(self, batch: Batch) -> None:
            seen.extend(command for _, command in batch.commands())
            super().write(batch)

    store = Untyped()
    member = await members.add(SOLE)
    counter = member.join(machine=Counter(), storage=store)
    names = member.join(machine=Map(str, bytes), storage=store)
    await counter.when().online()
    await names.when().online()
    await counter.execute(Counter.Increment(3))
    await names.execute(Map.Insert("a", b"b"))
    await member.stop()
    assert seen == [Counter.Increment(3), Map.Insert("a", b"b")]


@pytest.mark.parametrize("is_packed", [False, True])
def test_commands_of_each_group_have_a_range_of_indexes_that_a_later_group_reuses(
    tmp_path: Path, is_packed: bool
) -> None:
    indexes: list[int] = []

    class Shared(Journal, Storage[Transfer]):
        packed = is_packed

        def write(self, batch: Batch[Transfer]) -> None:
            indexes.extend(index for index, _ in batch.commands())
            super().write(batch)

    store, payload = Shared(str(tmp_path / "shared.db")), msgspec.msgpack.encode(Transfer(1))
    with closing(open_storage(store, peer=PEER)) as handle:

        def append_to(name: str) -> None:
            handle.log(identity(name)).append([seal(EntryKind.COMMAND, 1, 1, 0, payload, 0)])

        append_to("first")
        append_to("second")
        handle.log(identity("first")).delete()
        append_to("third")
    assert indexes == [1, 2**48 + 1, 1]


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self, amount: int) -> None:
        if amount < 0:
            raise Rejected("negative")
        self.total += amount


@pytest.mark.slow
@pytest.mark.parametrize("is_leaders_store", [True, False])
async def test_commands_of_an_import_come_once_each_and_share_indexes_only_under_another_store(
    members: Members, is_leaders_store: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not is_leaders_store:
        monkeypatch.setattr(Decoders, "are_used", PropertyMock(return_value=False))
    monkeypatch.setattr(importing, "_ROUND_TIME", inf)
    store: Any = Audited()
    rows = [Tally.add(-1 if it == 20 else it) for it in range(200)]
    member = await members.add(SOLE)
    group = member.join(machine=Tally(), storage=store)
    await group.execute_each(rows, on_rejected=lambda _row, _error: None)
    await member.stop()
    assert [command for _, command in store.seen] == rows
    assert (len({index for index, _ in store.seen}) == len(rows)) == is_leaders_store


class Alarm(Machine, name="alarm"):
    rings: int = 0

    @command
    def set(self) -> None:
        self.schedule(Alarm.ring(), after=0.0, key="alarm")

    @command
    def ring(self) -> None:
        self.rings += 1

    @command
    def crash(self) -> None:
        raise ZeroDivisionError

    @query
    def count(self) -> int:
        return self.rings


@pytest.mark.slow
async def test_commands_omit_timers_and_include_those_with_a_key(members: Members) -> None:
    seen: list[object] = []

    class Untyped(DictStore):
        def write(self, batch: Batch) -> None:
            seen.extend(each for _, each in batch.commands())
            super().write(batch)

    member = await members.add(SOLE)
    async with asyncio.timeout(30):
        group = await member.start(machine=Alarm(), storage=Untyped())
        await group.execute(Alarm.set(), idempotency_key="once")
        while not await group.query(Alarm.count()):
            await asyncio.sleep(0.01)
        with suppress(CommandFailed):
            await group.execute(Alarm.crash())
    await member.stop()
    assert seen == [Alarm.set(), Alarm.crash()]

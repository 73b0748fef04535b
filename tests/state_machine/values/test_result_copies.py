"""A caller shares nothing mutable with a `StateMachine`, and an immutable result is not copied."""

import dataclasses
import enum
import threading
from collections import defaultdict, deque
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import uuid4

import msgspec
import pytest

from mosaik import Consistency, Digest, Machine, Rejected, Table, command, query
from mosaik.errors import CodecError, ResultUnavailable
from mosaik.machines import Map, StateMachine
from mosaik.state_machine.values.result_copies import copy_result
from mosaik.testing import MachineHarness
from tests.support.members import SERVING, Members


class Frozen(msgspec.Struct, frozen=True):
    part: Any


class Thawed(msgspec.Struct):
    part: Any


@dataclasses.dataclass(frozen=True)
class Record:
    part: Any


class Pair(NamedTuple):
    part: Any


class Color(enum.Enum):
    RED = 1


class Unknown(list):
    """A class that only `deepcopy` knows."""


HOLDERS = [Frozen, Record, Pair, lambda part: (part,), lambda part: Frozen((Record(part),))]
LEAVES = [1, "text", uuid4(), Decimal(1), datetime.now(UTC), Color.RED, frozenset([(1,)])]


def test_immutable_result_is_returned_itself() -> None:
    for value in [*LEAVES, *(hold(leaf) for hold in HOLDERS for leaf in LEAVES)]:
        assert copy_result(value) is value
        assert copy_result([value])[0] is value
        assert copy_result({"key": value})["key"] is value


def test_mutable_part_is_copied_at_any_depth() -> None:
    holders = [*HOLDERS, Thawed, lambda it: it, lambda it: [it], lambda it: {"key": it}]
    parts = [[1], {1}, {1: 2}, bytearray(b"a"), deque([1]), defaultdict(int, a=1), Unknown([1])]
    for hold in holders:
        for part in parts:
            own = part.copy() if type(part) is not Unknown else Unknown(part)
            copy = copy_result(hold(own))
            own.clear()
            assert copy == hold(part)


def test_frozen_object_that_contains_itself_is_returned() -> None:
    record = Record(None)
    object.__setattr__(record, "part", (record,))
    assert copy_result(record) is record


@dataclasses.dataclass(frozen=True)
class Price:
    cents: int


class Offer(Price):
    discount = 0


class Point(NamedTuple):
    cents: int


class MarkedPoint(Point):
    discount = 0


class Shop(Machine, name="shop"):
    offers: Table[int, Offer]
    points: Table[int, MarkedPoint]

    @command
    def load(self) -> None:
        self.offers[1], self.points[1] = Offer(1), MarkedPoint(1)

    @command
    def discount(self) -> None:
        self.offers[1].discount = 5

    @query
    def get(self) -> tuple[Offer, MarkedPoint]:
        return self.offers[1], self.points[1]


@pytest.mark.slow
@pytest.mark.parametrize("cls", [Offer, MarkedPoint])
async def test_result_that_only_derives_from_a_frozen_class_is_copied(cls, members):
    value = cls(1)
    assert copy_result(value) is not value
    assert copy_result((Record(value),))[0].part is not value
    group = (await members.start(machine=Map(cls, cls))).group
    await group.execute(Map.Insert(value, value))
    (await group.query(Map.Get(value))).discount = 50
    next(iter(await group.query(Map.Items()))).discount = 50
    assert [(a.discount, b.discount) for a, b in (await group.query(Map.Items())).items()] == [
        (0, 0)
    ]


@pytest.mark.slow
async def test_row_that_only_derives_from_a_frozen_class_is_not_shared_with_the_cache(members):
    group = (await members.start(machine=Shop)).group
    await group.execute(Shop.load())
    for _ in range(3):
        for row in await group.query(Shop.get()):
            assert row.discount == 0
            row.discount = 50
    await group.execute(Shop.discount())
    assert [row.discount for row in await group.query(Shop.get())] == [5, 0]


class Jobs(StateMachine[str, str, Any]):
    """Returns its own list in every way."""

    command_type = query_type = str
    result_type = Any

    def __init__(self) -> None:
        self.jobs: list[str] = []

    def signature(self) -> Digest:
        return Digest("jobs")

    def reset(self) -> None:
        self.jobs = []

    def apply(self, command, context):
        if command == "refuse":
            raise Rejected(self.jobs)
        self.jobs.append(command)
        return self.query(command)

    def query(self, query):
        return threading.Lock() if query == "lock" else self.jobs


class InTransaction(Jobs):
    def apply_batch(self, commands):
        return super().apply_batch(commands)


class OwnBatches(Jobs):
    def apply_batch(self, commands):
        self.jobs += [command for command, _ in commands if command != "refuse"]
        return [Rejected(self.jobs) if it == "refuse" else self.query(it) for it, _ in commands]


@pytest.mark.parametrize("machine", [Jobs, InTransaction, OwnBatches])
async def test_caller_cannot_change_the_state_through_any_result(members: Members, machine) -> None:
    member = await members.start(SERVING, machine=machine)
    group = member.group
    (await group.execute("a")).result.clear()
    for result in (await group.execute_many(["b", "c"])).results:
        result.clear()
    for _ in range(3):  # The first result, and twice the one that was kept.
        result = (await group.execute("d", idempotency_key="key")).result
        assert result == ["a", "b", "c", "d"]
        result.clear()
    for consistency in Consistency:
        (await group.query("", consistency)).clear()
        (await group.query_at("", consistency)).result.clear()
    with pytest.raises(Rejected) as refusal:
        await group.execute("refuse")
    refusal.value.args[0].clear()
    assert member.machine.jobs == ["a", "b", "c", "d"]


@pytest.mark.parametrize("machine", [Jobs, InTransaction])
async def test_later_command_does_not_change_an_earlier_result(members: Members, machine) -> None:
    member = await members.start(SERVING, machine=machine)
    assert [*(await member.group.execute_many(["a", "b"])).results] == [["a"], ["a", "b"]]
    async with member.client(machine()) as client:
        results = (await client.execute_many(["c", "d"])).results
    assert [result[-1] for result in results] == ["c", "d"]


@pytest.mark.parametrize("machine", [Jobs, InTransaction])
async def test_result_that_cannot_be_copied_fails_only_its_call(members: Members, machine) -> None:
    member = await members.start(SERVING, machine=machine)
    with pytest.raises(CodecError, match=r"class lock, cannot be copied.*Return plain data"):
        await member.group.query("lock")
    async with member.client(machine()) as client:
        for caller in (member.group, client):
            with pytest.raises(ResultUnavailable, match=r"was applied.*cannot be copied"):
                await caller.execute("lock")
    assert await member.group.query("") == ["lock", "lock"]


async def test_subclass_of_a_built_in_machine_has_its_results_copied(members: Members) -> None:
    class Leaking(Map[str, list[int]]):
        def query(self, query):
            return self._items.get(query.key)

    group = (await members.start(SERVING, machine=Leaking(str, list[int]))).group
    await group.execute(Map.Insert("key", [1]))
    (await group.query(Map.Get("key"))).clear()
    assert await group.query(Map.Get("key")) == [1]


def test_harness_returns_copies_as_a_group_does() -> None:
    harness = MachineHarness(Jobs)
    harness.execute("a").clear()
    harness.query("").clear()
    assert harness.machine.jobs == ["a"]

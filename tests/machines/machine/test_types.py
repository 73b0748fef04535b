"""The types of calls and results.

mypy and basedpyright check this file. Both report an ignore comment that suppresses nothing, so each
one asserts that its line is an error.
"""

from typing import Any, assert_type

from mosaik import Client, Machine, Network, command, query
from mosaik.groups import GroupKey
from mosaik.machines import Command, Counter, Map, Query
from mosaik.testing import MachineHarness


class Seats(Machine, name="seats", version=2):
    taken: dict[str, str] = {}

    @command
    def reserve(self, seat: str, who: str = "guest") -> int:
        self.taken[seat] = who
        return len(self.taken)

    @command(since=2)
    def release(self, *, seat: str) -> None:
        del self.taken[seat]

    @query
    def owner(self, seat: str) -> str | None:
        return self.taken.get(seat)


class SeatsV3(Seats, version=3):
    @command
    def reserve(self, seat: str, who: str = "guest") -> int:
        return super().reserve(seat, who.title())


def test_class_access_builds_a_call_and_instance_access_runs_the_method() -> None:
    assert isinstance(assert_type(Seats.reserve("A1"), Command[int]), Command)
    assert isinstance(assert_type(Seats.owner("A1"), Query[str | None]), Query)
    assert assert_type(SeatsV3().reserve("A1"), int) == 1
    assert assert_type(MachineHarness(Seats).execute(Seats.reserve("A1")), int) == 1


def check_harness(seats: MachineHarness[Seats]) -> None:
    assert_type(MachineHarness(Seats), MachineHarness[Seats])
    assert_type(seats.machine.taken, dict[str, str])
    assert_type(seats.execute(Seats.reserve("A1")), int)
    assert_type(seats.query(Seats.owner("A1")), str | None)
    check_harness(MachineHarness(SeatsV3))

    seats.execute(Seats.owner("A1"))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]
    seats.query(Seats.reserve("A1"))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]


def check_harness_of_state_machine(numbers: MachineHarness[Map[str, int]]) -> None:
    assert_type(numbers.execute(Map.Insert("a", 1)), int | None)
    assert_type(numbers.query(Map.Size()), int)

    numbers.execute(Map.Insert("a", "b"))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]


async def check_machine(network: Network, key: GroupKey) -> None:
    group = network.groups().with_key(key).with_state_machine(Seats()).join()
    assert_type((await group.execute(Seats.reserve("A1", "ann"))).result, int)
    assert_type((await group.execute(Seats.release(seat="A1"))).result, None)
    assert_type((await group.execute_many([Seats.reserve("A1")])).results, list[int])
    assert_type((await group.execute(Seats.reserve("A1"), idempotency_key="a")).result, int)
    assert_type(await group.query(Seats.owner("A1")), str | None)

    Seats.reserve(1)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    Seats.reserve("A1", name="ann")  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    Seats.release("A1")  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    group.execute(Seats.owner("A1"))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]
    group.query(Seats.reserve("A1"))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]


async def check_map(network: Network, key: GroupKey) -> None:
    group = network.groups().with_key(key).with_state_machine(Map(str, int)).join()
    assert_type((await group.execute(Map.Insert("a", 1))).result, int | None)
    assert_type((await group.execute(Map.Remove("a"))).result, int | None)
    assert_type((await group.execute(Map.Exchange("a", None, 1))).result, bool)
    assert_type((await group.execute(Map.Clear())).result, int)
    assert_type((await group.execute(Map.Insert("a", 1))).result, int | None)
    assert_type((await group.execute(Map.Exchange("a", 1, None))).result, bool)
    assert_type(await group.query(Map.Get("a")), int | None)
    assert_type(await group.query(Map.Size()), int)
    assert_type(await group.query(Map.Items()), dict[Any, Any])

    group.execute(Map.Insert("a", "b"))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]
    group.execute(Map.Exchange("a", "b", "c"))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]
    group.execute(Map.Insert("a", None))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]
    group.query(Map.Get(1))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]
    group.execute(Seats.reserve("A1"))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]


async def check_counter(network: Network, key: GroupKey) -> None:
    group = network.groups().with_key(key).with_state_machine(Counter()).join()
    assert_type((await group.execute(Counter.Increment(2))).result, int)
    assert_type(await group.query(Counter.Value()), int)

    Counter.Increment("2")  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    group.execute(Map.Clear())  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]


async def check_client(key: GroupKey) -> None:
    seats = Client("app", bootstrap=[], key=key, machine=Seats())
    assert_type((await seats.execute(Seats.reserve("A1"))).result, int)
    assert_type(await seats.query(Seats.owner("A1")), str | None)
    numbers = Client("app", bootstrap=[], key=key, machine=Map(str, int))
    assert_type((await numbers.execute(Map.Insert("a", 1))).result, int | None)
    assert_type(await numbers.query(Map.Size()), int)
    assert_type(await numbers.query(Map.Items()), dict[Any, Any])

    numbers.execute(Map.Insert("a", "b"))  # type: ignore[arg-type]  # pyright: ignore[reportCallIssue, reportArgumentType]

"""Reading the state from Python: everyday types, callers, roles, keys and bad input."""

import asyncio
import os
import tempfile
from collections import defaultdict, deque
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, Flag
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import pydantic
import pytest

from mosaik import Machine, Table, command
from mosaik.admin.state import NoValue, StateReader
from mosaik.errors import ConfigError, CorruptEntry, GroupMismatch, NotRetained, PermissionDenied
from mosaik.machines import KeyValue
from mosaik.machines.machine.inspection.text import to_json
from tests.replica.snapshots.sole_voter import running
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members


class Color(Enum):
    RED = 1


class Mode(Flag):
    READ = 1
    WRITE = 2


@dataclass(frozen=True)
class Id:
    number: int


class Point(NamedTuple):
    x: int
    y: int


class Event(pydantic.BaseModel):
    at: datetime


@dataclass
class Link:
    next: "Link | None" = None


loop = Link()
loop.next = loop
TIME = "2026-03-01T14:30:00+02:00"
SAMPLES: list[tuple[Any, Any]] = [
    ((Color.RED, Mode.READ | Mode.WRITE, Mode(0)), ["RED", "READ|WRITE", 0]),
    ({Id(2), Id(1)}, [{"@": "Id", "number": 1}, {"@": "Id", "number": 2}]),
    (Point(1, 2), {"@": "Point", "x": 1, "y": 2}),
    (Event.model_validate({"at": TIME}), {"@": "Event", "at": TIME}),
    (loop, {"@": "Link", "next": "..."}),
    (Table({Color.RED: Decimal("1.50")}), {"RED": "1.50"}),
    (defaultdict(Link, {1: Link()}), {"1": {"@": "Link", "next": None}}),
    ({1: b"\xff", "1": float("inf")}, [[1, "0xff"], ["1", "inf"]]),
    ([2**70, 2**20000, "\ud800"], [2**70, hex(2**20000), "\ud800"]),
]
KEYS: list[tuple[Any, str]] = [
    (7, "7"),
    ("8", "8"),
    (Color.RED, "RED"),
    (("a", 1), '["a",1]'),
    (b"\1", "0x01"),
    (date(2026, 3, 1), "2026-03-01"),
    (UUID(int=1), str(UUID(int=1))),
]


class Zoo(Machine, name="zoo"):
    values: dict[int, Color | Mode | Id | Point | Event | Link | Any] = {}
    keyed: dict[int | str | Color | tuple[str, int] | bytes | date | UUID, str] = {}
    stock: dict[str, int] = {"hay": 5}
    queue: deque[str] = deque()
    visits: int = 0

    @command
    def fill(self) -> None:
        self.values = {number: value for number, (value, _) in enumerate(SAMPLES)}
        self.keyed = dict(KEYS)

    @command
    def enter(self, who: str) -> None:
        self.visits += 1
        self.stock["hay"] -= 1
        self.queue.append(who)
        self.schedule(Zoo.leave(), after=1, key=who)

    @command
    def leave(self) -> None:
        self.queue.popleft()


async def test_state_shows_everyday_values_and_finds_keys_by_value_or_text(
    members: Members,
) -> None:
    member = await members.start(SERVING, machine=Zoo)
    async with member.operator() as operator:
        await member.group.execute(Zoo.fill())
        state = await operator.state()
    await member.stop()
    assert [to_json(value) for _, value in state.rows("values")] == [shown for _, shown in SAMPLES]
    for key, text in KEYS:
        assert [value for it in (key, text) for _, value in state.rows("keyed", it)] == [text, text]
    assert [*state.rows("stock")] == [("hay", 5)]
    with pytest.raises(ConfigError, match="leave out the key"):
        state.rows("visits", 1)
    with pytest.raises(ConfigError, match="it has keyed, queue, stock, values, visits"):
        state.rows("@headers")


async def test_history_names_callers_and_timers_and_leaves_no_file(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    credential = KEY.issue("admin", role="operator")
    member = await members.start(SERVING, machine=Zoo)
    async with member.operator(key=credential) as operator:
        async with member.client(Zoo(), key=credential) as client:
            await client.execute(Zoo.enter("ann"))
            await client.execute(Zoo.enter("bob"))
        await asyncio.sleep(2)
        changes = [each async for each in operator.state_history("queue")]
        assert [
            (it.caller, it.timer, it.command, it.key, it.before, it.after) for it in changes
        ] == [
            ("admin", None, "enter", 0, NoValue.ABSENT, "ann"),
            ("admin", None, "enter", 1, NoValue.ABSENT, "bob"),
            (None, "ann", "leave", 0, "ann", NoValue.ABSENT),
            (None, "bob", "leave", 0, "bob", NoValue.ABSENT),
        ]
        assert (await operator.state(changes[1].time)).count("queue") == 2
        stock = [(it.before, it.after) async for it in operator.state_history("stock", "hay")]
        assert stock == [(5, 4), (4, 3)]
        with pytest.raises(ConfigError, match="it has keyed"):
            await anext(operator.state_history("stok"))
    await member.stop()
    assert not os.listdir(tmp_path)


async def test_state_is_denied_below_the_operator_role(members: Members) -> None:
    credential = KEY.issue("app", role="write")
    member = await members.start(SERVING, machine=Zoo)
    async with member.operator(key=credential) as operator:
        with pytest.raises(PermissionDenied):
            await operator.state()
        with pytest.raises(PermissionDenied):
            await anext(operator.state_history("queue"))


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_state_of_key_value_points_to_its_command(
    members: Members, has_snapshot: bool
) -> None:
    member = await members.start(SERVING, machine=KeyValue)
    async with member.operator() as operator:
        if has_snapshot:
            await member.group.snapshot()
        with pytest.raises(GroupMismatch, match="mosaik kv"):
            await operator.state()


async def test_reader_refuses_a_point_outside_the_backup_and_a_truncated_file(
    tmp_path: Path,
) -> None:
    file = tmp_path / "backup"
    async with running(tmp_path / "node", Zoo()) as group:
        await group.execute(Zoo.fill())
        first = (await group.snapshot()).index
        await group.execute(Zoo.fill())
        await group.backup(file)
    for point in (first - 1, first + 2, datetime(2000, 1, 1, tzinfo=UTC)):
        with pytest.raises(NotRetained, match=f"from index {first} .* to index {first + 1} "):
            StateReader(file).state(point)
    file.write_bytes(file.read_bytes()[:-1])
    with pytest.raises(CorruptEntry):
        StateReader(file)

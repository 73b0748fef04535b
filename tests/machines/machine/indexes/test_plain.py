"""The indexes of a machine in no group, which must always equal a scan of its records."""

from dataclasses import dataclass
from datetime import datetime
from enum import IntEnum
from random import Random
from typing import Annotated, Generic, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from mosaik import DuplicateKey, IndexOf, Machine, Table, command
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.indexes import plain
from mosaik.machines.machine.indexes.entries import entries_of, scan

T = TypeVar("T")
#: Equal in their zone, but an hour apart.
TIMES = [datetime(2026, 10, 25, 2, fold=it, tzinfo=ZoneInfo("Europe/Berlin")) for it in (0, 1)]


class Level(IntEnum):
    LOW = 1


@dataclass
class Owner:
    seats: set[int]


@dataclass
class Row:
    code: int | None
    level: Level | int = 1
    at: datetime | None = None
    tags: list[str | None] | None = None
    owner: Owner | None = None
    pair: tuple[int, int] = (0, 0)


class Rows(Machine, name="rows"):
    rows: Table[int, Row]
    by_code: Annotated[Table[int, int], IndexOf("rows", "code", unique=True)]
    by_both: Annotated[
        Table[tuple[Level | int, str, int], int], IndexOf("rows", "level", "tags", skip_none=True)
    ]
    by_time: Annotated[Table[tuple[datetime, int], int], IndexOf("rows", "at", skip_none=True)]
    by_pair: Annotated[Table[tuple[tuple[int, int], int], int], IndexOf("rows", "pair")]
    by_seat: Annotated[Table[int, int], IndexOf("rows", "owner.seats", unique=True)]

    @command
    def put(self, key: int, code: int) -> None:
        self.rows[key] = Row(code)


def edit(machine, random):
    rows, key, kind = machine.rows, random.randrange(8), random.randrange(14)
    row = rows.setdefault(key, Row(random.randrange(60), tags=["a"], owner=Owner(set())))
    if kind == 0:
        del rows[key]
    elif kind == 1:
        rows[random.randrange(8)] = rows.pop(key)
    elif kind == 2:
        machine.rows = Table(random.sample([*rows.items()], len(rows)))
    elif kind == 3:
        other = random.choice([*rows.values()])
        row.code, other.code = other.code, row.code
    elif kind == 4:
        row.code = random.choice([None, object(), *range(20)])
    elif kind == 5:
        row.level = random.choice([1, Level.LOW, True, 2])
    elif kind == 6:
        row.at = random.choice([None, *TIMES])
    elif kind == 7:
        row.tags = random.choice([None, [], ["b", None, "b"]])
    elif kind == 8 and row.tags is not None:
        row.tags.insert(0, random.choice("abc"))
    elif kind == 9 and row.tags:
        row.tags[-1] = random.choice("abc")
    elif kind == 10:
        row.owner.seats ^= {random.randrange(20)}
    elif kind == 11:
        row.pair = random.choice([(0, 1), (1, 0), [0, 0]])
    elif isinstance(row.pair, list):
        row.pair[0] += 1


def outcome(read, *arguments):
    try:
        return repr(read(*arguments))
    except (DuplicateKey, TypeError) as error:
        return type(error), str(error)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_index_equals_a_scan_after_any_edits_in_place(seed):
    random, machine = Random(seed), Rows()
    for _ in range(150):
        for _ in range(random.randrange(4)):
            edit(machine, random)
        for name, index in runner_of(machine).definition.state.indexes.items():
            assert outcome(getattr, machine, name) == outcome(scan, index, machine.rows)


def test_index_that_was_read_keeps_its_entries():
    (machine := Rows()).put(1, 10)
    before = machine.by_code
    machine.put(2, 20)
    assert (before, machine.by_code) == ({10: 1}, {10: 1, 20: 2})


def test_only_changed_records_get_new_entries(monkeypatch):
    machine = Rows()
    machine.rows = Table({key: Row(key, owner=Owner({key})) for key in range(20)})
    machine.put(20, 20)
    computed = []

    def counting(index, key, record):
        computed.append((index.name, key))
        return entries_of(index, key, record)

    monkeypatch.setattr(plain, "entries_of", counting)
    monkeypatch.delattr(plain, "scan")
    del machine.rows[2]
    machine.rows[9].owner.seats.add(99)
    machine.put(17, 2)
    assert (machine.by_code[2], machine.by_seat[99]) == (17, 9)
    assert computed == [("by_code", 17), ("by_seat", 9), ("by_seat", 17)]


@dataclass
class Account(Generic[T]):
    code: int
    notes: list[T]


class Accounts(Machine, name="accounts"):
    accounts: dict[UUID, Account[str]] = {}
    by_code: Annotated[Table[int, UUID], IndexOf("accounts", "code", unique=True)]

    @command
    def merge(self) -> None:
        for account in self.accounts.values():
            account.code = 0
            account.notes.append("merged")


@pytest.mark.parametrize("cls", [Account, Account[str]], ids=["bare", "subscripted"])
def test_duplicate_undoes_edits_within_many_records(cls):
    machine = Accounts()
    machine.accounts = {UUID(int=code): cls(code, []) for code in range(5)}
    with pytest.raises(DuplicateKey):
        machine.merge()
    assert [*machine.accounts.values()] == [Account(code, []) for code in range(5)]

"""Indexes with drawn fields, directions and rules for None have the rows and the order of SQLite's."""

import sqlite3
import types
from contextlib import closing
from dataclasses import make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from math import inf
from random import Random
from typing import Annotated, Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from mosaik import IndexOf, Table
from mosaik.machines.machine.rows import collection, paged
from mosaik.machines.machine.rows.pool import PagePool
from mosaik.primitives.page_file import PageFile
from mosaik.testing import MachineHarness
from tests.machines.machine.evaluation.replicas import Scripted


class Color(Enum):
    RED = "r"
    GREEN = "g"
    GREY = "gr"


NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
TIMES = [NOON + timedelta(microseconds=it) for it in (0, 1, 255, -(10**12))]
TEXTS = ["", "a", "a\0", "a\0b", "a\1", "ab", "é", "\U0010ffff"]
#: Each field's type and values. Many are neighbours whose sort keys begin alike.
FIELDS: dict[str, tuple[Any, list[Any]]] = {
    "whole": (int, [-(2**62), -256, -1, 0, 1, 255, 256, 2**62]),
    "real": (float, [-inf, -1.5, -1.0, 0.0, 1e-300, 1.0, 1.5, inf]),
    "money": (Decimal, [*map(Decimal, ["-0.1", "0", "0.1", "0.11", "0.5", "0.51", "1", "10"])]),
    "flag": (bool, [False, True]),
    "text": (str, TEXTS),
    "blob": (bytes, [b"", b"\0", b"\0\xff", b"\1", b"\xff", b"\xff\0", b"\xff\xff"]),
    "uuid": (UUID, [UUID(int=it) for it in (0, 255, 2**128 - 1)]),
    "day": (date, [date.min, date(2026, 3, 1), date(2026, 3, 2), date.max]),
    "naive": (datetime, [it.replace(tzinfo=None) for it in TIMES]),
    "aware": (datetime, [*TIMES[1:], NOON.astimezone(ZoneInfo("Asia/Tokyo"))]),
    "color": (Color, [*Color]),
    "pair": (tuple[str, int], [(text, it) for text in TEXTS[:4] for it in (-1, 0)]),
}
Row = make_dataclass(
    "Row", [(name, of | None) for name, (of, _) in FIELDS.items()], module=__name__
)


def columns(name, value):
    """Return a value as SQLite's columns. A pair has two, or one if it is the beginning of a pair."""
    match value:
        case None:
            return [None] * (2 if name == "pair" else 1)
        case tuple():
            return [*value]
        case Decimal():
            return [int(value * 100)]
        case datetime():
            return [(value.replace(tzinfo=value.tzinfo or UTC) - NOON) // timedelta.resolution]
        case date() | UUID():
            return [str(value)]
        case Color():
            return [value.value]
    return [value]


class Part(NamedTuple):
    name: str
    is_descending: bool
    keeps_none: bool

    def draw(self, random):
        return (
            None
            if self.keeps_none and random.random() < 0.2
            else random.choice(FIELDS[self.name][1])
        )


def annotation(parts):
    key = [FIELDS[it.name][0] | None if it.keeps_none else FIELDS[it.name][0] for it in parts]
    names = ["-" * it.is_descending + it.name for it in parts]
    mark = IndexOf("rows", *names, skip_none=not all(it.keeps_none for it in parts))
    return Annotated[Table[tuple[*key, int], int], mark]


class Reference:
    """Answers for an index what SQLite does. A bound is one more row, which SQLite ranks among the others."""

    def __init__(self, database, parts, records):
        self.database, self.names = database, [*(it.name for it in parts), "key"]
        self.keys = {
            key: (*(getattr(it, p.name) for p in parts), key) for key, it in records.items()
        }
        self.order, skipped = [], ["0"]
        for part in [*parts, Part("key", False, True)]:
            skipped += [] if part.keeps_none else [f"c{len(self.order)} IS NULL"]
            for _ in columns(part.name, None):
                direction = "DESC NULLS FIRST" if part.is_descending else "ASC NULLS LAST"
                self.order.append(f"c{len(self.order)} {direction}")
        self.marks = ", ".join("?" * (len(self.order) + 1))
        database.execute(f"CREATE TABLE t (id, {', '.join(it.split()[0] for it in self.order)})")
        rows = [[key, *self.flat(it)] for key, it in self.keys.items()]
        database.executemany(f"INSERT INTO t VALUES ({self.marks})", rows)
        database.execute(f"DELETE FROM t WHERE {' OR '.join(skipped)}")

    def flat(self, key):
        return [
            it for name, value in zip(self.names, key, strict=False) for it in columns(name, value)
        ]

    def range(self, reverse, **bounds):
        conditions, arguments = ["1"], []
        operators = {"start": ">=", "stop": "<", "prefix": "=", "after": "<" if reverse else ">"}
        for name, bound in bounds.items():
            flat = self.flat(bound)
            conditions.append(f"""id IN (
                WITH ranked AS (
                    SELECT id, dense_rank() OVER (ORDER BY {", ".join(self.order[: len(flat)])}) AS place
                    FROM (SELECT * FROM t UNION ALL VALUES ({self.marks}))
                ) SELECT id FROM ranked
                WHERE place {operators[name]} (SELECT place FROM ranked WHERE id = 'bound'))""")
            arguments += ["bound", *flat, *[None] * (len(self.order) - len(flat))]
        query = (
            f"SELECT id FROM t WHERE {' AND '.join(conditions)} ORDER BY {', '.join(self.order)}"
        )
        found = [(self.keys[key], key) for (key,) in self.database.execute(query, arguments)]
        return found[::-1] if reverse else found


def draw_bound(random, parts, keys, *, is_whole):
    key = (*(it.draw(random) for it in parts), random.randrange(60))
    key = random.choice(keys) if keys and random.random() < 0.5 else key
    if is_whole:
        return key
    *first, last = key[: random.randint(1, len(key))]
    return *first, last[:1] if isinstance(last, tuple) and random.random() < 0.5 else last


def compare(random, index, parts, records):
    with closing(sqlite3.connect(":memory:")) as database:
        reference = Reference(database, parts, records)
        everything = reference.range(False)
        keys = [key for key, _ in everything]
        assert [*index.items()] == [*index.copy().items()] == everything
        assert not any(
            isinstance(getattr(it, "tzinfo", 0), ZoneInfo) for key in index for it in key
        )
        for _ in range(8):
            key = draw_bound(random, parts, keys, is_whole=True)
            assert index.get(key) == (key[-1] if key in keys else None)
            names = random.sample(["start", "stop", "prefix", "after"], random.randint(1, 2))
            given = {it: draw_bound(random, parts, keys, is_whole=it == "after") for it in names}
            given["reverse"] = random.random() < 0.5
            expected = reference.range(**given)
            offset, limit = random.choice([0, 0, 1, 5]), random.choice([None, None, 1, 7])
            assert index.count(**given) == len(expected), (parts, given)
            found = [*index.range(**given, offset=offset, limit=limit)]
            assert found == expected[offset:][:limit], (parts, given)


def change(random, rows, records):
    """Make the same changes to a machine's rows and to plain records, some of them in place."""
    for key in random.sample(range(60), 25):
        values = {name: Part(name, False, True).draw(random) for name in FIELDS}
        if key not in records or random.random() < 0.2:
            rows[key], records[key] = Row(**values), Row(**values)
        elif random.random() < 0.2:
            del rows[key], records[key]
        else:
            for name in random.sample([*FIELDS], 4):
                setattr(rows[key], name, values[name])
                setattr(records[key], name, values[name])


@pytest.mark.parametrize("place", ["plain", "memory", "disk"])
@pytest.mark.parametrize(
    "seed",
    [
        *(pytest.param(it, marks=pytest.mark.slow) for it in range(2)),
        *(pytest.param(it, marks=pytest.mark.campaign) for it in range(2, 20)),
    ],
)
def test_index_agrees_with_sqlite(seed, place, tmp_path, monkeypatch):
    monkeypatch.setattr(collection, "_LEAF_ROWS", 4)
    monkeypatch.setattr(paged, "_PAGE_ROWS", 4)
    random, records = Random(seed), {}
    indexes = {
        f"by_{first}": [
            Part(name, random.random() < 0.6, random.random() < 0.6)
            for name in [first, *random.sample([*FIELDS], random.randrange(3))]
        ]
        for first in FIELDS
    }
    declared = {"rows": Table[int, Row]} | {name: annotation(it) for name, it in indexes.items()}
    cls: Any = types.new_class(
        "Indexed", (Scripted,), {}, lambda it: it.update(__annotations__=declared)
    )

    def check(machine):
        for name, parts in indexes.items():
            compare(random, getattr(machine, name), parts, records)

    def change_and_check(machine):
        change(random, machine.rows, records)
        check(machine)

    monkeypatch.setattr(Scripted, "bodies", {"write": change_and_check, "read": check})
    if place == "plain":
        machine = cls()
        for _ in range(3):
            machine.write()
        return
    harness: Any = MachineHarness(cls)
    if place == "disk":
        harness.machine._mosaik_runner.next_pool = PagePool(PageFile(tmp_path / "p", None), 5000)
    for _ in range(3):
        harness.machine.restore(iter([*harness.machine.snapshot()]))
        harness.execute(cls.write())
        harness.query(cls.read())
    check(harness.machine)
    assert (tmp_path / "p").exists() == (place == "disk")

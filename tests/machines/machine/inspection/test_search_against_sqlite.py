"""A search finds the rows that `sqlite3` does, for drawn records, indexes and conditions."""

import json
import random
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from pathlib import Path
from types import new_class
from typing import Annotated, Any

import pytest

from mosaik import IndexOf, Machine, Table, command
from mosaik.client.operator import search_member
from mosaik.protocol.operators.operations import FindRows
from mosaik.protocol.operators.row_messages import RowPage, parse_condition
from tests.client.settings import OVER_TLS
from tests.support.members import Members

pytestmark = pytest.mark.real_time


class Stage(Enum):
    WAITING = "waiting"
    RUNNING = "running"
    DONE = "done"


class Level(IntEnum):
    LOW = 1
    HIGH = 3


@dataclass
class Owner:
    city: str


@dataclass
class Job:
    priority: int
    attempt: int | None
    queue: str
    stage: Stage
    level: Level | None
    due: date | None
    ratio: float
    price: Decimal
    created: datetime
    is_paid: bool
    owner: Owner | None


NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)
TEXTS = ["", "a", "a\0", "a\0b", "ab", "b", "1", "é"]
#: The type of each field without None, and the values that rows and conditions have.
FIELDS: dict[str, tuple[Any, list[Any]]] = {
    "priority": (int, [-300, -1, 0, 1, 2, 256, 2**40]),
    "attempt": (int, [None, 0, 1, 2]),
    "queue": (str, TEXTS),
    "stage": (Stage, [*Stage]),
    "level": (Level, [None, *Level]),
    "due": (date, [None, date(2026, 12, 31), date(2027, 1, 1), date(2027, 3, 1)]),
    "ratio": (float, [-1.5, 0.0, 0.1, 1.0, 2.5, float("inf")]),
    "price": (Decimal, [*map(Decimal, ["-2", "0.1", "0.10", "0.11", "1", "10.50"])]),
    "created": (
        datetime,
        [NOON, NOON.astimezone(timezone(timedelta(hours=2))), NOON + timedelta(microseconds=1)],
    ),
    "is_paid": (bool, [False, True]),
    "owner.city": (str, [None, "Oslo", "Rome"]),
}
#: The type of an attribute's keys, and the key of each row by its number.
KEYS: list[tuple[Any, Any]] = [
    (int, lambda number: number * 37 % 401 - 50),
    (str, lambda number: f"k{number * 37 % 401}"),
    (tuple[Stage, int], lambda number: ([*Stage][number % 3], number * 37 % 401)),
]
ROWS = 300
OPERATORS = {"=": "IS", "!=": "IS NOT", "<": "<", "<=": "<=", ">": ">", ">=": ">="}


def draw_records(seed: int) -> list[dict[str, Any]]:
    draw = random.Random(seed)
    return [{name: draw.choice(it) for name, (_, it) in FIELDS.items()} for _ in range(ROWS)]


def draw_index(draw: random.Random, key: Any) -> tuple[list[str], Any]:
    names = draw.sample([*FIELDS], draw.randint(1, 3))
    optional = [it for it in names if None in FIELDS[it][1]]
    kept = [it for it in optional if draw.random() < 0.6]
    parts = [FIELDS[it][0] | None if it in kept else FIELDS[it][0] for it in names]
    fields = [draw.choice(["", "-"]) + it for it in names]
    mark = IndexOf("jobs", *fields, skip_none=kept != optional)
    return names, Annotated[Table[tuple[(*parts, key)], key], mark]


def define(container: Any, key: tuple[Any, Any], indexes: list[Any]) -> Any:
    def fill(self: Any, seed: int) -> None:
        for number, fields in enumerate(draw_records(seed)):
            city = fields.pop("owner.city")
            self.jobs[key[1](number)] = Job(**fields, owner=city and Owner(city))

    annotations = {"jobs": container[key[0], Job]}
    annotations |= {f"index{at}": it for at, it in enumerate(indexes)}
    body = {"__annotations__": annotations, "__module__": __name__, "fill": command(fill)}
    body |= {"jobs": {}} if container is dict else {}
    return new_class("Jobs", (Machine,), {"name": "jobs"}, lambda it: it.update(body))


def in_sql(value: Any) -> Any:
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, datetime):
        return (value - NOON) / timedelta(microseconds=1)
    if isinstance(value, date):
        return value.toordinal()
    return float(value) if isinstance(value, Decimal) else value


def as_text(value: Any, draw: random.Random) -> str:
    if isinstance(value, Enum):
        return draw.choice([value.name, str(value.value)])
    if isinstance(value, date):
        return value.isoformat()
    return str(value) if isinstance(value, Decimal | float) else json.dumps(value)


def parts_of(key: Any) -> dict[str, Any]:
    return {"_key.0": key[0], "_key.1": key[1]} if isinstance(key, tuple) else {"_key": key}


@pytest.mark.parametrize("storage", ["memory", "file"])
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(it, marks=pytest.mark.slow if it < 3 else pytest.mark.campaign)
        for it in range(30)
    ],
)
async def test_search_finds_the_rows_that_sqlite_does(
    members: Members, tmp_path: Path, seed: int, storage: str
) -> None:
    draw = random.Random(seed)
    container, key = [Table, dict][seed % 2], KEYS[seed % 3]
    indexed, indexes = zip(*(draw_index(draw, key[0]) for _ in range(4)), strict=True)
    machine = define(container, key, [*indexes])
    member = await members.add(OVER_TLS, network={"name": "app"}, directory=tmp_path)
    group = await member.start(
        machine=machine, storage="sqlite", steps=lambda it: it.with_row_storage(storage)
    )
    await group.execute(machine.fill(seed))
    records = [it | parts_of(key[1](at)) for at, it in enumerate(draw_records(seed))]
    columns = ", ".join(f'"{it}"' for it in records[0])
    keys = [*parts_of(key[1](0))]
    selected = ", ".join(f'"{it}"' for it in keys)
    order = selected if container is Table else "rowid"
    narrowed = 0
    with closing(sqlite3.connect(":memory:")) as sql:
        sql.execute(f"CREATE TABLE jobs ({columns})")
        insert = f"INSERT INTO jobs VALUES ({', '.join('?' * len(records[0]))})"
        sql.executemany(insert, [[*map(in_sql, it.values())] for it in records])
        async with member.operator() as operator:
            state = await operator.state()
            for _ in range(60):
                names = [*draw.choice([*indexed, keys])]
                names = names[: draw.randint(1, 3)] + draw.sample(
                    [*FIELDS, *names], draw.randint(0, 1)
                )
                texts, clauses, values = list[str](), list[str](), list[Any]()
                for name in names:
                    value = draw.choice(records)[name]
                    sign = draw.choice(["=", "=", "!="] + [*OPERATORS] * (value is not None))
                    if name == "priority" and sign not in ("=", "!="):
                        value += draw.choice([0, 0.5])
                    texts.append(f"{name}{sign}{as_text(value, draw)}")
                    clauses.append(f'"{name}" {OPERATORS[sign]} ?')
                    values.append(in_sql(value))
                limit = draw.choice([None, None, 1, 7])
                query = f"SELECT {selected} FROM jobs WHERE {' AND '.join(clauses)} ORDER BY {order} LIMIT ?"
                expected = sql.execute(query, [*values, limit or -1]).fetchall()

                pages: list[RowPage] = []
                request = FindRows("jobs", tuple(map(parse_condition, texts)), limit)
                rows = [*(await search_member(operator, request, on_page=pages.append)).rows()]
                found = [parts_of(it).values() for it, _ in rows]
                plain = [tuple(getattr(it, "value", it) for it in each) for each in found]
                assert plain == expected, (texts, limit, indexes)
                assert state.find_rows("jobs", *texts, limit=limit) == rows
                narrowed += limit is None and sum(it.tested for it in pages) < ROWS
    assert narrowed, "no search has used the key or an index"

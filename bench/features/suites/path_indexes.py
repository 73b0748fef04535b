"""An index over a nested field, and one over the items of a list."""

from dataclasses import dataclass
from itertools import count
from typing import Annotated

from bench.features.member import one_member
from bench.features.row import Rows
from bench.features.sql import BesideSql, database
from bench.features.twins import Twin
from mosaik import IndexOf, Table, command, query


@dataclass
class Owner:
    country: str


@dataclass
class Licence:
    tags: list[str]
    owner: Owner


def _tags(number: int) -> list[str]:
    return [f"plan{number % 10}", f"region{number % 50}"]


class Licences(Twin, name="licences"):
    rows: Table[int, Licence]
    by_tag: Annotated[Table[tuple[str, int], int], IndexOf("rows", "tags")]
    by_country: Annotated[Table[tuple[str, int], int], IndexOf("rows", "owner.country")]

    @command
    def add(self, start: int) -> int:
        for number in range(start, start + 500):
            self.rows[number] = Licence(_tags(number), Owner(f"c{number % 100}"))
        return self.by_country.count(prefix=("c7",))

    @query
    def tagged(self, tag: str) -> list[int]:
        return [number for _, number in self.by_tag.range(prefix=(tag,), limit=100)]


async def rows() -> Rows:
    db = database("""
        CREATE TABLE licences (id INTEGER PRIMARY KEY, country TEXT);
        CREATE INDEX by_country ON licences (country, id);
        CREATE TABLE tags (tag TEXT, id INT, PRIMARY KEY (tag, id)) WITHOUT ROWID;
    """)
    ours, theirs = count(0, 500), count(0, 500)

    def add() -> object:
        ids = range(start := next(theirs), start + 500)
        with db:
            db.executemany("INSERT INTO licences VALUES (?, ?)", ((n, f"c{n % 100}") for n in ids))
            db.executemany(
                "INSERT INTO tags VALUES (?, ?)", ((t, n) for n in ids for t in _tags(n))
            )
        return db.execute("SELECT count(*) FROM licences WHERE country = 'c7'").fetchone()[0]

    def tagged() -> object:
        return [n for (n,) in db.execute("SELECT id FROM tags WHERE tag = 'plan7' LIMIT 100")]

    async with one_member(Licences()) as group:
        for _ in range(20):
            await group.execute(Licences.add(next(ours)))
            add()
        both = BesideSql(Licences, group)
        yield both.query("page-of-100", lambda: Licences.tagged("plan7"), tagged)
        yield both.command("insert-500", lambda: Licences.add(next(ours)), add)

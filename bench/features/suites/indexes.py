"""A table with two indexes: in a group, and in a user's unit tests."""

from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Annotated, Final

from bench.features.member import one_member
from bench.features.row import Row, Rows
from bench.features.sql import AGAINST, BesideSql, database
from bench.features.twins import Twin
from mosaik import IndexOf, Table, command, query
from mosaik.testing import MachineHarness, MemoryGroup

_SIZE: Final = 20_000


@dataclass
class User:
    email: str
    team: str
    logins: int


def _email(number: int) -> str:
    return f"{number}@example.org"


class Directory(Twin, name="directory"):
    users: Table[int, User]
    by_email: Annotated[Table[str, int], IndexOf("users", "email", unique=True)]
    by_team: Annotated[Table[tuple[str, int], int], IndexOf("users", "team")]

    @command
    def add(self, start: int, stop: int) -> None:
        for number in range(start, stop):
            self.users[number] = User(_email(number), f"team{number % 100}", number % 7)

    @command
    def replace_oldest(self, start: int) -> int:
        self.add(start, start + 500)
        return self.users.delete_range(stop=start + 500 - _SIZE) + self.by_email[_email(start)]

    @query
    def find(self, email: str) -> list[User]:
        return [self.users[self.by_email[email]]]

    @query
    def team(self, team: str) -> list[User]:
        return [self.users[n] for _, n in self.by_team.range(prefix=(team,), limit=100)]

    @query
    def team_size(self, team: str) -> int:
        return self.by_team.count(prefix=(team,))

    @query
    def page(self, offset: int) -> list[User]:
        return [user for _, user in self.users.range(offset=offset, limit=50)]

    @query
    def most_active(self) -> list[User]:
        return sorted(self.users.values(), key=lambda user: (-user.logins, user.email))[:10]


class _SqlDirectory:
    def __init__(self) -> None:
        self.db = database("""
            CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT UNIQUE, team TEXT, logins INT);
            CREATE INDEX by_team ON users (team, id);
        """)

    def add(self, start: int, stop: int) -> None:
        users = ((n, _email(n), f"team{n % 100}", n % 7) for n in range(start, stop))
        with self.db:
            self.db.executemany("INSERT INTO users VALUES (?, ?, ?, ?)", users)

    def replace_oldest(self, start: int) -> int:
        self.add(start, start + 500)
        with self.db:
            deleted = self.db.execute("DELETE FROM users WHERE id < ?", (start + 500 - _SIZE,))
        return deleted.rowcount + self.number("id", "email = ?", _email(start))

    def number(self, column: str, condition: str, *values: object) -> int:
        found = self.db.execute(f"SELECT {column} FROM users WHERE {condition}", values)
        return int(found.fetchone()[0])

    def select(self, clauses: str, *values: object) -> list[User]:
        found = self.db.execute(f"SELECT email, team, logins FROM users {clauses}", values)
        return [User(*row) for row in found]

    def find(self, email: str) -> list[User]:
        return self.select("WHERE email = ?", email)


async def in_group() -> Rows:
    sql, email = _SqlDirectory(), _email(777)
    async with one_member(Directory()) as group:
        for start in range(0, _SIZE, 2000):
            await group.execute(Directory.add(start, start + 2000))
            sql.add(start, start + 2000)
        both = BesideSql(Directory, group)
        yield both.query("unique-lookup", lambda: Directory.find(email), partial(sql.find, email))
        team = partial(sql.select, "WHERE team = 'team7' ORDER BY id LIMIT 100")
        yield both.query("page-of-100", lambda: Directory.team("team7"), team)
        size = partial(sql.number, "count(*)", "team = 'team7'")
        yield both.query("count-200", lambda: Directory.team_size("team7"), size)
        page = partial(sql.select, "ORDER BY id LIMIT 50 OFFSET 10000")
        yield both.query("offset-10k", lambda: Directory.page(10_000), page)
        top = partial(sql.select, "ORDER BY logins DESC, email LIMIT 10")
        yield both.query("long-query-20k", Directory.most_active, top)
        ours, theirs = count(_SIZE, 500), count(_SIZE, 500)
        yield both.command(
            "insert-delete-500",
            lambda: Directory.replace_oldest(next(ours)),
            lambda: sql.replace_oldest(next(theirs)),
        )


class _InHarness:
    def __init__(self) -> None:
        self.harness = MachineHarness(Directory)

    def add(self, start: int, stop: int) -> None:
        self.harness.execute(Directory.add(start, stop))

    def find(self, email: str) -> list[User]:
        return self.harness.query(Directory.find(email))


type _Subject = Directory | _InHarness | _SqlDirectory


def _insert(kind: type[_Subject], users: int) -> list[User]:
    """Do what a test does: begin empty, insert users one by one, and look one up."""
    subject = kind()
    for number in range(users):
        subject.add(number, number + 1)
    return subject.find(_email(users - 1))


async def _in_memory_group() -> list[User]:
    async with MemoryGroup(Directory) as group:
        await group.execute(Directory.add(0, 1))
        return await group.query(Directory.find(_email(0)))


async def in_unit_tests() -> Rows:
    kinds: dict[str, type[_Subject]] = {"plain": Directory, "harness": _InHarness}
    for name, kind in kinds.items():
        for users in 1, 1000:
            sides = partial(_insert, kind, users), partial(_insert, _SqlDirectory, users)
            yield Row(f"{name}-insert-{users}", *sides, AGAINST)
        subject, sql = kind(), _SqlDirectory()
        subject.add(0, 1000)
        sql.add(0, 1000)
        sides = partial(subject.find, _email(777)), partial(sql.find, _email(777))
        yield Row(f"{name}-lookup-in-1000", *sides, AGAINST)
    yield Row("new-memory-group", _in_memory_group, partial(_insert, _SqlDirectory, 1), AGAINST)

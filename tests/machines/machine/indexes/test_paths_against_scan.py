"""Random commands, after and within which indexes on nested fields and items must equal a recomputation."""

import copy
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Annotated

import pytest

from mosaik import DuplicateKey, IndexOf, Machine, Rejected, Table, command, query
from mosaik.errors import VersionNotInForce
from mosaik.machines.machine.sweeps import store
from mosaik.testing import MachineHarness
from tests.groups.upgrades.support import record_without_sweeping

TAGS = ["a", "b", "c", None]
COUNTRIES = ["de", "se", None]


@dataclass
class Owner:
    country: str | None
    seats: set[int]


@dataclass
class Licence:
    tags: list[str | None] | None
    owner: Owner | None


def random_licence(random):
    tags = random.choices(TAGS, k=random.randrange(5))
    owner = Owner(random.choice(COUNTRIES), {*random.sample(range(30), random.randrange(3))})
    return Licence(tags if random.randrange(6) else None, owner if random.randrange(6) else None)


def edit(licence, random):
    kind, new, tags, owner = (
        random.randrange(9),
        random_licence(random),
        licence.tags,
        licence.owner,
    )
    if kind == 0:
        licence.tags = new.tags
    elif kind == 1:
        licence.owner = new.owner
    elif kind == 2 and tags is not None:
        tags.append(random.choice(TAGS))
    elif kind == 3 and tags:
        tags[random.randrange(len(tags))] = random.choice(TAGS)
    elif kind == 4 and tags:
        tags.pop(0)
    elif kind == 5 and tags:
        tags.reverse()
    elif kind == 6 and owner:
        owner.country = random.choice(COUNTRIES)
    elif owner:
        owner.seats ^= {random.randrange(30)}


class Plain(Machine, name="licences"):
    rows: Table[int, Licence]

    @command
    def run(self, seed: float, repairs: bool) -> None:
        self.steps(Random(seed))
        for seat in self.shared_seats() if repairs else ():
            for owner in self.owners().values():
                owner.seats.discard(seat)

    @command
    def inner(self, seed: float, fails: bool) -> None:
        self.steps(Random(seed))
        if fails:
            raise Rejected("undone")

    def steps(self, random):
        held = []
        for _ in range(random.randrange(1, 12)):
            kind, key = random.randrange(40), random.randrange(8)
            if kind < 6:
                self.rows[key] = random_licence(random)
            elif kind < 26 and key in self.rows:
                held.append(self.rows[key])
                edit(random.choice(held), random)
            elif 26 <= kind < 34:
                self.compare()
            elif 34 <= kind < 37:
                with suppress(Rejected):
                    self.inner(random.random(), fails=key < 5)
            elif kind == 37 and key in self.rows:
                self.rows[key // 2] = self.rows.pop(key)
            elif kind == 38:
                self.rows.pop(key, None)
            elif kind == 39 and key < 2:
                self.rows = Table(item for item in self.rows.items() if item[0] != key)

    def owners(self):
        return {key: it.owner for key, it in self.rows.items() if it.owner}

    def shared_seats(self):
        counts = Counter(seat for owner in self.owners().values() for seat in owner.seats)
        return [seat for seat, count in counts.items() if count > 1]

    def compare(self):
        pass


class Indexed(Plain):
    by_tag: Annotated[Table[tuple[str, int], int], IndexOf("rows", "tags", skip_none=True)]
    by_both: Annotated[
        Table[tuple[str, str, int], int], IndexOf("rows", "owner.country", "tags", skip_none=True)
    ]
    by_seat: Annotated[Table[int, int], IndexOf("rows", "owner.seats", unique=True)]

    def compare(self):
        with suppress(VersionNotInForce):
            assert self.matches()

    @query
    def matches(self) -> bool:
        # The indexes come first, because the scan shows every record to them.
        found = [[*self.by_tag.items()], [*self.by_both.items()]]
        try:
            found.append([*self.by_seat.items()])
        except DuplicateKey:
            return bool(self.shared_seats())
        tags = {(tag, key) for key, it in self.rows.items() for tag in it.tags or () if tag}
        countries = {key: it.country for key, it in self.owners().items() if it.country}
        return found == [
            sorted(((tag, key), key) for tag, key in tags),
            sorted(((countries[key], tag, key), key) for tag, key in tags if key in countries),
            sorted((seat, key) for key, it in self.owners().items() for seat in it.seats),
        ]


def check(seed, rounds=3, commands=60):
    """Build the indexes between commands, use them and remove them, several times."""
    harness, random, rejected = MachineHarness(Plain), Random(seed), 0
    for _ in range(rounds):
        while len(harness.machine.rows) < 5:
            harness.execute(Plain.run(random.random(), True))
        record_without_sweeping(harness, Indexed)
        while store.count_sweeps(harness.machine._mosaik_runner.rows):
            harness.run_backfills(rows=2)
            harness.execute(Indexed.run(random.random(), True))
        for number in range(commands):
            assert harness.query(Indexed.matches())
            try:
                harness.execute(Indexed.run(random.random(), number % 3 == 0))
            except DuplicateKey:
                assert number % 3
                rejected += 1
        assert copy.deepcopy(harness.machine).matches()
        harness.restart(Plain)
    assert rejected


@pytest.fixture(autouse=True)
def sliced(monkeypatch):
    """Let a sweep build even the index of a few rows."""
    monkeypatch.setattr(store, "_SMALL_ROWS", 0)


def test_indexes_equal_a_recomputation_within_and_after_each_command():
    check(seed=1)

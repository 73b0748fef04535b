"""A member's search: what it reads, what it hides, and how its answer arrives."""

from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field, SecretStr

from mosaik import ConfigError, IndexOf, Machine, Table, command
from mosaik.client.operator import search_member
from mosaik.machines.machine.inspection import search
from mosaik.machines.machine.rows.store import DELETE, DROP
from mosaik.protocol.operators.operations import FindRows
from mosaik.protocol.operators.row_messages import RowPage, parse_condition
from tests.client.settings import OVER_TLS

pytestmark = pytest.mark.real_time


class Queue(StrEnum):
    MAIL = "mail"


@dataclass
class Job:
    queue: str
    priority: int
    due: datetime | None
    usual: Queue = Queue.MAIL


@dataclass
class Login:
    name: str
    pin: SecretStr


@dataclass
class Route:
    start: Login | None
    end: Login | None
    stops: int


@dataclass
class Tour(Route):
    guide: str


class Account(BaseModel):
    login: Login
    token: str = Field(exclude=True)
    extra: dict[str, Any]


class Jobs(Machine, name="jobs"):
    jobs: Table[int, Job]
    by_queue: Annotated[Table[tuple[str, int, int], int], IndexOf("jobs", "queue", "-priority")]
    by_due: Annotated[Table[tuple[datetime, int], int], IndexOf("jobs", "due", skip_none=True)]
    accounts: dict[str, Account] = {}
    by_token: Annotated[Table[str, str], IndexOf("accounts", "token", unique=True)]
    routes: Table[str, Route]
    best: Tour | None = None
    texts: dict[int, str] = {}

    @command
    def fill(self) -> None:
        for at in range(20):
            due = datetime(2027, 1, at, tzinfo=UTC) if at % 2 else None
            self.jobs[at] = Job(f"q{at % 4}" if at else Queue.MAIL, at, due)
        pin = SecretStr("hunter2")
        ann, bob = Login("ann", pin), Login("bob", pin)
        self.routes["round"] = Tour(ann, ann, 1, "eve")
        self.routes["away"] = Route(Login("ann", SecretStr("a")), bob, 2)
        self.routes["flat"] = Route(None, None, 2)
        for name in "ann", "bob":
            self.accounts[name] = Account(login=Login(name, pin), token=name, extra={"pin": pin})

    @command
    def add_repeated_hour(self) -> None:
        for fold in 0, 1:
            due = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=fold)
            self.jobs[100 + fold] = Job("late", 0, due)

    @command
    def write(self, key: int, length: int) -> None:
        self.texts[key] = "x" * length


@pytest.fixture
async def operator(members):
    member = await members.add(OVER_TLS, network={"name": "app"})
    await (await member.start(machine=Jobs)).execute(Jobs.fill())
    async with member.operator() as operator:
        yield operator


async def ids_and_reads(operator, attribute: str, *conditions: str) -> tuple[list[Any], int]:
    pages: list[RowPage] = []
    request = FindRows(attribute, tuple(map(parse_condition, conditions)))
    found = await search_member(operator, request, on_page=pages.append)
    return [key for key, _ in found.rows()], sum(each.tested for each in pages)


@pytest.mark.parametrize(
    ("conditions", "keys", "reads"),
    [
        (["queue=q1"], [1, 5, 9, 13, 17], 5),
        (["queue=q1", "priority>=9", "priority<=13"], [9, 13], 2),
        (["queue=MAIL"], [0], 1),  # The row holds the member of an enum, and is printed so.
        (["_key>=18"], [18, 19], 2),
        (["due>=2027-01-17T00:00:00Z"], [17, 19], 2),
        (["due!=null", "priority<4"], [1, 3], 10),
        (["due=null", "priority<4"], [0, 2], 20),
        (["due!=2027-01-01T00:00:00Z", "priority<4"], [0, 2, 3], 20),
    ],
)
async def test_search_reads_only_the_rows_that_an_index_or_the_key_allows(
    operator, conditions, keys, reads
):
    assert await ids_and_reads(operator, "jobs", *conditions) == (keys, reads)


async def test_index_that_is_being_built_is_not_used(operator):
    state = await operator.state()
    rows = state._attributes.rows
    index = rows.collections["by_queue"]
    rows.apply([(DROP, "@index by_queue"), (DELETE, "by_queue", index.end(-1))])
    assert [key for key, _ in state.find_rows("jobs", "queue=q3")] == [3, 7, 11, 15, 19]


async def test_key_of_a_dict_is_looked_up(operator):
    assert await ids_and_reads(operator, "accounts", "_key=bob") == (["bob"], 1)


async def test_field_is_tested_although_it_shares_an_object_or_a_class_with_an_earlier_one(
    operator,
):
    for condition, keys in {
        "end.name=ann": ["round"],
        "end.name=bob": ["away"],
        "end.name=null": ["flat"],
        "guide!=null": ["round"],
        "stops=1": ["round"],
        "stops=2": ["away", "flat"],
    }.items():
        assert (await ids_and_reads(operator, "routes", condition))[0] == keys


async def test_time_in_a_repeated_hour_is_compared_as_its_instant(members, operator):
    await next(iter(members)).group.execute(Jobs.add_repeated_hour())
    for sign, keys in {"=": [100], "!=": [101], "<=": [100], ">=": [100, 101], ">": [101]}.items():
        conditions = "_key>=100", f"due{sign}2026-10-25T00:30:00Z"
        assert (await ids_and_reads(operator, "jobs", *conditions))[0] == keys


async def test_pythons_none_is_refused_where_it_could_be_a_text(operator):
    with pytest.raises(ConfigError, match='write null for no value, or "None"'):
        await operator.count_rows("routes", "end.name!=None")
    assert await operator.count_rows("routes", 'end.name!="None"') == 3
    assert await operator.count_rows("jobs", "queue=None") == 0


async def test_naive_time_is_refused_beside_an_index_of_aware_ones(operator):
    with pytest.raises(ConfigError, match="with a time zone"):
        await operator.count_rows("jobs", "due>2027-01-01T00:00:00")


@pytest.mark.slow
async def test_right_and_wrong_guess_of_a_hidden_value_get_the_same_answer(operator):
    for attribute, condition, error in [
        ("accounts", "login.pin=%s", "is a secret"),
        ("accounts", "login.pin.value>%s", "is a secret"),
        ("accounts", "extra.pin!=%s", "is a secret"),
        ("accounts", "token=%s", "no row has the field 'token'"),
        ("by_token", "_key>=%s", "is a secret"),
    ]:
        for guess in "hunter2", "ann", "zzz":
            with pytest.raises(ConfigError, match=error):
                await operator.count_rows(attribute, condition % guess)
    assert await operator.count_rows("accounts", 'login={"name": "ann", "pin": "hunter2"}') == 0
    assert "hunter2" not in repr(await operator.find_rows("accounts", "login.name=ann"))


@pytest.mark.slow
async def test_pages_are_of_one_index_and_may_be_larger_than_a_block(
    members, operator, monkeypatch
):
    monkeypatch.setattr(search, "_PAGE_BYTES", 0)
    lengths = [600_000, 1, *[300_000] * 20]
    for key, length in enumerate(lengths):
        await members[0].group.execute(Jobs.write(key, length))
    writes = []

    def on_page(_page: RowPage) -> None:
        writes.append(members[0].group.execute(Jobs.write(len(lengths) - 1, 0)))

    found = await search_member(operator, FindRows("texts"), on_page=on_page)
    for each in writes:
        await each
    assert [len(text) for _, text in found.rows()] == lengths


async def test_limit_must_be_a_number_of_rows(operator):
    with pytest.raises(ConfigError, match="limit is -1"):
        await operator.find_rows("jobs", limit=-1)

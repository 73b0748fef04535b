"""``mosaik state show --where`` reads a value as the declared type of its field."""

import csv
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum
from pathlib import Path
from typing import Any, Literal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from mosaik import ConfigError, Machine, Table, command
from mosaik.machines.machine.inspection.text import key_text, value_text
from mosaik.primitives.ids import Digest
from tests.client.settings import OVER_TLS

pytestmark = pytest.mark.real_time


class Status(Enum):
    ACTIVE = "active"
    SUSPENDED = "suspended"
    CLOSED = "closed"


class Level(IntEnum):
    LOW = 1
    HIGH = 3


class Crossed(Enum):
    A = "B"
    B = "A"


class Right(Flag):
    READ = 1
    WRITE = 2


@dataclass
class Line:
    status: Status
    price: Decimal


@dataclass
class Licence:
    status: Status = Status.SUSPENDED
    level: Level = Level.LOW
    rights: Right = Right.READ
    channel: Literal["sms", "mail", "fax"] = "mail"
    price: Decimal = Decimal("sNaN")
    seats: int = 1
    ratio: float = 1.5
    is_paid: bool = False
    code: str = "7"
    note: str | None = "x"
    limit: int | None = 5
    either: int | str = 12
    blob: bytes = b"\xd3\x1d\x34"  # In Base64, it is 0x00.
    id: UUID = field(default=UUID(int=0))
    day: date = date(2026, 1, 1)
    hour: time = time(1)
    since: datetime = datetime(2026, 1, 1, tzinfo=UTC)
    wait: timedelta = timedelta(0)
    path: Path = Path("a")
    digest: Digest = field(default_factory=lambda: Digest.hash(b"a"))
    lines: list[Line] = field(default_factory=list[Line])
    extra: dict[str, Any] = field(default_factory=dict[str, Any])
    crossed: Crossed = Crossed.B


TEXTS = [None, "", "null", "=x", "'=x", '"=x"']
WANTED = Licence(
    Status.ACTIVE,
    Level.HIGH,
    Right.READ | Right.WRITE,
    "sms",
    Decimal("10.50"),
    0,
    float("inf"),
    True,
    "=1+1",
    None,
    None,
    "12",
    b"\x00",
    UUID(int=0xAB),
    date(2026, 3, 1),
    time(14, 30),
    datetime(2026, 3, 1, 15, 30, tzinfo=ZoneInfo("Europe/Oslo")),
    timedelta(seconds=90),
    Path("b"),
    Digest.hash(b"b"),
    [Line(Status.ACTIVE, Decimal("1.0"))],
    {"fee": Decimal("2.50")},
    Crossed.A,
)


class Licences(Machine, name="licences"):
    rows: Table[str, Licence]
    empty: dict[str, Licence] = {}
    whole: list[Line] = []
    texts: dict[int, str | None] = {}

    @command
    def fill(self) -> None:
        self.rows.update(wanted=replace(WANTED), other=Licence())
        self.whole.append(Line(Status.ACTIVE, Decimal(1)))
        self.texts.update(enumerate(TEXTS))


@pytest.fixture
async def state(members):
    member = await members.add(OVER_TLS, network={"name": "app"})
    await (await member.start(machine=Licences)).execute(Licences.fill())
    async with member.operator() as operator:
        return await operator.state()


def find(state, condition, attribute="rows"):
    return [key for key, _ in state.find_rows(attribute, condition)]


async def test_value_is_found_as_the_table_prints_it_and_as_an_export_writes_it(state, tmp_path):
    (path,) = state.export(tmp_path / "export", "rows", format="csv")
    cells = {row["_key"]: row for row in csv.DictReader(path.read_text("utf-8-sig").splitlines())}
    for name, value in dict(state.rows("rows"))["wanted"].fields.items():
        assert find(state, f"{name}={value_text(value)}") == ["wanted"], name
        if name != "either":  # Without quotes, it stands for the number too.
            assert find(state, f"{name}={key_text(value)}") == ["wanted"], name
        if name != "crossed":  # There, the cell is also what the table prints for another.
            assert find(state, f"{name}={cells['wanted'][name]}") == ["wanted"], name


@pytest.mark.slow
async def test_other_spelling_of_an_equal_value_is_found(state):
    for condition in (
        "price=10.5",
        "is_paid=TRUE",
        f"id={str(WANTED.id).upper()}",
        "since=2026-03-01T14:30:00Z",
        "lines.0.status=active",
        "lines.0.price=1",
        "extra.fee=2.5",
    ):
        assert find(state, condition) == ["wanted"], condition
    assert find(state, "0.status=active", "whole") == [None]


async def test_possible_value_that_no_row_has_finds_nothing(state):
    for condition in (
        *("status=closed", "status=CLOSED", "rights=WRITE", "rights=0", "channel=fax", "code=007"),
        *("wait=0:00:01", "blob=0x01", "limit=6", "ratio=nan", "price=NaN", "lines=[1]", "path=c"),
    ):
        assert find(state, condition) == [], condition


async def test_impossible_value_is_refused_with_what_the_field_takes(state):
    for condition, expected in {
        "status=activ": "active, closed, suspended",
        "level=2": "3, 1",
        "rights=EXECUTE": "1, 2",
        "channel=post": "sms",
        "price=10,5": "Decimal such as 10.50",
        "price=1,050": "Decimal such as 10.50",
        "seats=1.000.000": "int such as 12",
        "seats=false": "int such as 12",
        "limit=many": "null",
        "is_paid=maybe": "bool",
        "day=01/02/2026": "2026-03-01",
        "since=2026-03-01T14:30:00": "with a time zone",
        "lines=a": "JSON",
        "lines.0.status=open": "active",
    }.items():
        with pytest.raises(ConfigError, match=f"cannot be .*; write .*{expected}"):
            find(state, condition)
    with pytest.raises(ConfigError, match="cannot be"):
        find(state, "seats=x", "empty")


async def test_one_text_means_one_value(state):
    for text, expected in {
        "": None,
        "null": None,
        '""': "",
        '"null"': "null",
        "=x": "=x",
        "'=x": "=x",
        '"=x"': "=x",
        "''=x": "'=x",
        '"\'=x"': "'=x",
    }.items():
        assert find(state, f"_value={text}", "texts") == [TEXTS.index(expected)], text


async def test_order_is_that_of_the_values_and_never_holds_for_none(state):
    for condition in (
        *("level>LOW", "level>=3", "status<closed", "price>10", "seats<0.5", "ratio>1e300"),
        *("blob<0x01", "wait>0:01:00", "wait>=PT90S", "hour>14:00:00", "path>a", "is_paid>false"),
        *("since>2026-03-01T15:29:00+01:00", "_key>p", "limit!=5", "extra.fee != null"),
    ):
        assert find(state, condition) == ["wanted"], condition
    for condition in "limit<9", "note<z", "limit<>null", "extra.fee=null", "lines.0.price=null":
        assert find(state, condition) == ["other"], condition


async def test_mistaken_condition_is_refused_even_without_rows(state):
    for condition, expected in {
        "stauts=active": "did you mean status",
        "lines.0.prize>1": "did you mean lines.0.price",
        "lines.price>1": "no row has the field",
        "seats.count=1": "has no fields",
        "status!=activ": "active, closed, suspended",
        "seats>many": "int such as 12",
        "seats==1": "int such as 12",
        "limit>null": "use = or !=",
        "lines>[]": "use = or !=",
        "=1": "FIELD=VALUE",
    }.items():
        with pytest.raises(ConfigError, match=expected):
            find(state, condition, "empty")
    for condition in "since>2026-03-01T14:30:00", "since!=2026-03-01T14:30:00":
        with pytest.raises(ConfigError, match="with a time zone"):
            find(state, condition)
    with pytest.raises(ConfigError, match=r"did you mean extra\.fee"):
        find(state, "extra.fe!=1")

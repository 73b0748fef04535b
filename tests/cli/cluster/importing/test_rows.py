"""``mosaik execute --rows``, also with the files of ``mosaik state export``."""

import asyncio
import json
import sys
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from io import BytesIO
from math import inf
from pathlib import Path
from typing import Any, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest

from mosaik import Machine, Operator, Rejected, Table, command, query
from mosaik.cli import main
from mosaik.cli.cluster.importing import files
from mosaik.cli.cluster.importing.commands import CommandBuilder
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import AnyGroup, Members

T = TypeVar("T")


class Color(Enum):
    RED = "1"


class Level(IntEnum):
    HIGH = 2


class Point(NamedTuple):
    y: int
    x: int


@dataclass
class Cat:
    __tag__ = "Kitten"
    name: str


@dataclass
class Dog:
    name: str


class Box(pydantic.BaseModel, Generic[T]):
    item: T


class Account(pydantic.BaseModel):
    name: str
    digest: str = pydantic.Field(default="", exclude=True)


class Item(pydantic.BaseModel, extra="allow"):
    id: pydantic.PositiveInt
    text: str = "default"
    note: str | None = "default"
    ok: bool = True
    ratio: float = 1
    price: Decimal = Decimal("1.10")
    blob: bytes = b"\x00\xff"
    uuid: UUID = UUID(int=7)
    at: datetime = datetime(2026, 3, 1, 0, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    naive: datetime | None = datetime.fromisoformat("2026-03-01T00:30:00.000001")
    day: date = date(2026, 3, 1)
    clock: time = time(12, 30)
    took: timedelta = timedelta(days=-1, microseconds=1)
    color: Color = Color.RED
    level: Level = Level.HIGH
    size: Literal["1", "2"] = "1"
    url: pydantic.HttpUrl = pydantic.HttpUrl("https://a.example/x")
    either: int | str = "007"
    body: pydantic.JsonValue = "true"
    tags: set[str] = {"a", "b"}
    by_id: dict[int, list[bytes]] = {1: [b"x"]}
    point: Point = Point(1, 2)
    pet: Cat | Dog = Cat("tom")
    box: Box[Dog] = Box[Dog](item=Dog("rex"))


ITEMS = [
    Item(id=1),
    Item(id=2, text="", note="", ratio=-inf, blob=b"", either=7, body={"a": [None]}, pet=Dog("")),
    Item(id=3, text=' a,"b"\r\n\0é', note=None, ok=False, naive=None, either="", body=None),
    Item.model_validate({"id": 4, "text": "null", "note": "null", "more": "12"}),
]


class Store(Machine, name="store"):
    items: Table[int, Item]
    names: dict[int, str] = {}

    @command
    def add(self, item: Item) -> None:
        self.items[item.id] = item

    @command
    def put(self, key: int, value: str) -> None:
        if key in self.names:
            raise Rejected("taken")
        self.names[key] = value

    @command
    def clear(self) -> None:
        self.items.clear()
        self.names.clear()

    @query
    def all(self) -> tuple[list[Item], dict[int, str]]:
        return [*self.items.values()], dict(self.names)


class Node(NamedTuple):
    group: AnyGroup
    capsys: pytest.CaptureFixture[str]

    async def run(self, line: str, status: int = 0) -> tuple[str, str]:
        assert await asyncio.to_thread(main, line.split()) == status, self.capsys.readouterr()
        return self.capsys.readouterr()


@pytest.fixture
async def node(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    members: Members,
) -> Node:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setitem(sys.modules, "store", sys.modules[__name__])
    monkeypatch.setenv("MOSAIK_CLIENTS__TIMEOUT", "60")
    KEY.write_file("group.key")
    member = await members.add(OVER_TLS)
    Path("mosaik.toml").write_text(
        f'[network]\nname = "app"\nlisten = "{member.addresses[0]}"\n'
        '[group]\nkey_file = "group.key"\nmachine = "store:Store"\n'
    )
    group = await member.start(machine=Store)
    return Node(group, capsys)


@pytest.mark.real_time
async def test_export_of_each_format_imports_as_the_same_rows(node: Node) -> None:
    full = await node.group.execute_many([*map(Store.add, ITEMS), Store.put(5, "007")])
    for format in ("parquet", "csv", "jsonl"):
        await node.group.execute(Store.clear())
        output, _ = await node.run(
            f"state export {format} --format {format} --at {full.end} --json"
        )
        assert [each["rows"] for each in json.loads(output)["files"]] == [4, 1]
        await node.run(f"execute add --rows {format}/items.{format}")
        await node.run(f"execute put --rows {format}/names.{format}")
        assert await node.group.query(Store.all()) == (ITEMS, {5: "007"}), format


@pytest.mark.real_time
async def test_stopped_import_names_the_line_and_its_advice_works(node: Node) -> None:
    Path("a.csv").write_text('key,value\n1,"a\nb"\n\n1,again\n2,b\n3,c\nx,d\n3,again\n4,e\n')
    _, errors = await node.run("execute put --rows a.csv", 1)
    assert "a.csv, line 5 (row 2): Rejected: taken" in errors
    assert "Continue with --skip 3. That does not repeat row 2" in errors
    output, errors = await node.run("execute put --rows a.csv --skip 3 --json", 1)
    assert "line 8 (row 5): key: expected int" in errors
    report = json.loads(output)
    assert (report["applied"], report["skip"], report["failed"][0]["line"]) == (1, 4, 8)
    output, errors = await node.run("execute put --rows a.csv --skip 5 --keep-going", 1)
    assert (output, "line 9 (row 6)" in errors) == ("1 row applied, and 1 rejected\n", True)
    assert [*(await node.group.query(Store.all()))[1]] == [1, 2, 3, 4]


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("content", "error"),
    [
        (b"key,vaule\n1,a\n", "unknown column 'vaule'"),
        (b"key\n1\n", "Missing required argument 'value'"),
        (b"key,key\n1,1\n", "2 columns have the name"),
        (b"key,valu\xe9\n1,a\n", "the text is not UTF-8"),
    ],
)
@pytest.mark.slow_variants
async def test_import_with_a_bad_header_advises_to_correct_it_and_not_to_skip(
    node: Node, content: bytes, error: str
) -> None:
    Path("a.csv").write_bytes(content)
    _, errors = await node.run("execute put --rows a.csv", 1)
    assert f"a.csv, header: {error}" in errors
    assert "No row was applied. Correct the header" in errors
    assert "--skip" not in errors


@pytest.mark.real_time
async def test_export_starts_again_when_its_member_is_lost(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_blocks = Operator._read_blocks

    def lose(operator: Operator, contact: Any) -> Any:
        monkeypatch.setattr(Operator, "_read_blocks", read_blocks)
        contact.link.close()
        return read_blocks(operator, contact)

    await node.group.execute(Store.put(1, "a"))
    monkeypatch.setattr(Operator, "_read_blocks", lose)
    assert "trying again" in (await node.run("state export out names --format csv"))[1]
    assert Path("out/names.csv").read_text() == "_key,value\n1,a\n"


def read(content: bytes, *arguments: Any, suffix: str = "csv") -> list[Any]:
    file = files.format_of(Path(f"a.{suffix}"))(BytesIO(content))
    builder = CommandBuilder("call", make_dataclass("Call", arguments), is_text=file.is_text)
    return [[*builder.build(file.cells(row)).__dict__.values()] for row in file.rows()]


def test_parquet_of_another_writer_is_read_by_the_declared_types(tmp_path: Path) -> None:
    columns = "1.5 a, [{'name': 'rex'}] b, MAP {1: DATE '2026-03-01'} c, '[1]'::JSON d, 'x'::BLOB e"
    with pytest.importorskip("duckdb").connect(config={"threads": 1}) as database:
        database.sql(f"COPY (SELECT {columns}) TO '{tmp_path / 'a.parquet'}'")
    content = (tmp_path / "a.parquet").read_bytes()
    arguments = [("a", float), ("b", list[Dog]), ("c", dict[int, date]), ("d", set[int])]
    rows = read(content, *arguments, ("e", bytes), suffix="parquet")
    assert rows == [[1.5, [Dog("rex")], {1: date(2026, 3, 1)}, {1}, b"x"]]
    with pytest.raises(ValueError, match="e: the file has bytes"):
        read(content, *arguments, ("e", str), suffix="parquet")


class Partial(TypedDict):
    a: NotRequired[int]
    b: int


@pytest.mark.parametrize(
    ("content", "arguments", "expected"),
    [
        (b"\xef\xbb\xbfa,b\r\n007,TRUE\r\n", [("a", str), ("b", bool)], ["007", True]),
        (b'a,b,c\n"""","",', [(it, str | None) for it in "abc"], ['"', "", None]),
        (b"a,b\n,", [("a", str, "x"), ("b", int, 5)], ["", 5]),
        (b"a\n\n", [("a", int | None)], [None]),
        (b"_key,name\n1,rex", [("key", int), ("dog", Dog)], [1, Dog("rex")]),
        (b"name\nrex", [("name", str), ("dog", Dog)], ["rex", Dog("rex")]),
        (b'dog\n"{""name"": ""rex""}"', [("dog", Dog)], [Dog("rex")]),
        (b"x,y\n1,2", [("x", Point)], [Point(2, 1)]),
        (b"a,b\n,2", [("row", Partial)], [{"b": 2}]),
    ],
)
def test_csv_cells_are_read_by_the_declared_types(
    content: bytes, arguments: list[Any], expected: list[Any]
) -> None:
    assert read(content, *arguments) == [expected]


@pytest.mark.parametrize(
    ("content", "of", "error"),
    [
        (b"a\n1.5", int, "a: Expected `int`"),
        (b"a\n1", bool, "a: Expected `bool`"),
        (b"a\n01/02/2026", date, "a: Invalid RFC3339"),
        (b"a\nann", int | str, "as in JSON"),
        (b"a\n\n", int, "the cell is empty"),
        (b"a\n**********", pydantic.SecretStr | None, "masked"),
        (b"a\n**********", str, "masked"),
        (b'a\n"[""**********""]"', list[str], "masked"),
        (b"name\nann", Account, "Account.digest is missing"),
        (b'a\n"[{""name"": ""ann""}]"', list[Account], "Account.digest is missing"),
        (b"a,b\n1,2", int, "unknown column 'b'; call takes the columns: a"),
        (b"a;b\n1;2", int, "separate the columns with commas"),
        (b"a\tb\n1\t2", int, "separate the columns with commas"),
        (b"a,a\n1,2", int, "2 columns have the name"),
        (b"a\n1,2", int, "has 2 cells"),
        (b'a\n"open\n', str, "check the quotes"),
        (b"a\n\xe9", str, "not UTF-8"),
        (b"id\n0", Item, "^id: Input should be greater than 0$"),
        (b"x\n1", Point, "missing.*'y'"),
        (b'{"a": "1"}', int, "a: Expected `int`"),
        (b'{"a": null}', str, "the cell is empty"),
        (b'{"a": "' + b"x" * 200_000 + b'"}', str, "more than 200000 bytes"),
    ],
    ids=lambda value: repr(value[:12]) if isinstance(value, bytes) else None,
)
def test_row_that_would_need_a_guess_is_refused(
    monkeypatch: pytest.MonkeyPatch, content: bytes, of: Any, error: str
) -> None:
    monkeypatch.setattr(files, "_MAX_ROW_BYTES", 200_000)
    with pytest.raises(ValueError, match=error):
        read(content, ("a", of), suffix="jsonl" if content.startswith(b"{") else "csv")

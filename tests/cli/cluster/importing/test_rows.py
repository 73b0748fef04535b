"""``mosaik execute --rows``, also with the files of ``mosaik state export``."""

import asyncio
import json
import os
import sys
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from math import inf
from pathlib import Path
from typing import Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import click
import pydantic
import pytest

from mosaik import Machine, Operator, Rejected, Table, command, query
from mosaik.cli import main
from mosaik.cli.cluster.calls import execute
from mosaik.cli.cluster.importing.options import refuse_row_options
from mosaik.cli.cluster.importing.survey import open_seekable
from tests.cli.cluster.importing.reading import Dog, Point
from tests.client.settings import OVER_TLS
from tests.support.fakes import KEY
from tests.support.members import AnyGroup, Members

T = TypeVar("T")


class Color(Enum):
    RED = "1"


class Level(IntEnum):
    HIGH = 2


@dataclass
class Cat:
    __tag__ = "Kitten"
    name: str


class Box(pydantic.BaseModel, Generic[T]):
    item: T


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
    Item(id=5, text="=1+1", note="'-x", blob=b"\xf8", price=Decimal("-1.10")),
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
    def cut_emoji(self, key: int) -> None:
        self.names[key] = "see you \ud83d"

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
        assert [each["rows"] for each in json.loads(output)["files"]] == [5, 1]
        await node.run(f"execute add --rows {format}/items.{format}")
        await node.run(f"execute put --rows {format}/names.{format}")
        assert await node.group.query(Store.all()) == (ITEMS, {5: "007"}), format


@pytest.mark.real_time
async def test_lone_surrogate_is_exported_as_json_and_otherwise_named(node: Node) -> None:
    await node.group.execute_many([Store.put(1, "\u00e9"), Store.cut_emoji(2), Store.put(3, "c")])
    for format in ("parquet", "csv"):
        _, errors = await node.run(f"state export out --format {format}", 1)
        assert "the column 'value' of the row 2 has a lone surrogate" in errors
    await node.run("state export out --format jsonl")
    lines = Path("out/names.jsonl").read_text(encoding="utf-8").splitlines()
    assert [json.loads(it)["value"] for it in lines] == ["\u00e9", "see you \ud83d", "c"]
    output, errors = await node.run("execute put --rows out/names.jsonl --dry-run", 1)
    assert output == "Nothing was sent. 2 rows valid, and 1 invalid\n"
    assert "line 2 (row 2)" in errors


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
    assert output == "1 row applied, and 1 rejected; skipped 1 empty row\n"
    assert "line 9 (row 6)" in errors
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
@pytest.mark.slow
async def test_import_with_a_bad_header_advises_to_correct_it_and_not_to_skip(
    node: Node, content: bytes, error: str
) -> None:
    Path("a.csv").write_bytes(content)
    _, errors = await node.run("execute put --rows a.csv", 1)
    assert f"a.csv, header: {error}" in errors
    assert "No row was applied. Correct the header" in errors
    assert "--skip" not in errors


@pytest.mark.slow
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


@pytest.mark.real_time
async def test_dirty_file_is_checked_without_a_member_and_imported_in_one_run(node: Node) -> None:
    rows = ["Names", "Key;Value", "1;a", "x;b", ";", f"3;{'x' * (5 << 20)}", "1;again", "5", "6;f"]
    Path("a.csv").write_text("\r\n".join(rows), encoding="utf-16")
    output, errors = await node.run("execute put --rows a.csv --dry-run --network other --json", 1)
    report = json.loads(output)
    assert (report["valid"], report["invalid"], report["without_data"]) == (3, 3, 2)
    assert [(each["row"], each["line"]) for each in report["failed"]] == [(2, 4), (3, 6), (5, 8)]
    assert "a.csv, line 4 (row 2): key: expected int" in errors
    assert await node.group.query(Store.all()) == ([], {})
    output, errors = await node.run("execute put --rows a.csv --keep-going", 1)
    assert (
        output == "2 rows applied, 3 invalid, and 1 rejected; skipped 1 title line, 1 empty row\n"
    )
    assert "a.csv, line 7 (row 4): Rejected: taken" in errors
    assert await node.group.query(Store.all()) == ([], {1: "a", 6: "f"})

    Path("b.csv").write_text("key,value\n7,g\nx,h\n8,i\ny,j\nvalue,key\nk,9\n")
    output, errors = await node.run("execute put --rows b.csv --skip 1 --keep-going --json", 1)
    report = json.loads(output)
    assert (report["applied"], report["invalid"], report["skip"]) == (1, 2, 4)
    assert "line 6 (row 5): this is a header with the columns in another order" in errors
    assert "to leave it out" not in errors

    Path("c.csv").write_text('id,ratio,at\n1,1.500,2026-12-31T23:59:59.9999999Z\n2,"2,50",\n')
    output, errors = await node.run("execute add --rows c.csv --keep-going --json", 1)
    report = json.loads(output)
    assert (report["applied"], report["skip"], report["failed"][0]["line"]) == (0, 0, 3)
    assert (
        "line 3 (row 2): ratio: '2,50' needs --decimal-mark comma, but '1.500' in line 2" in errors
    )
    assert (await node.group.query(Store.all()))[0] == []
    output, _ = await node.run("execute add --rows c.csv --keep-going --decimal-mark point", 1)
    assert output == "1 row applied, and 1 invalid; cut 1 timestamp to microseconds\n"
    output, _ = await node.run("execute add --rows c.csv --decimal-mark point --json", 1)
    assert json.loads(output)["cut_times"] == 1


@pytest.mark.real_time
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no named pipes in the file system")
async def test_pipe_is_read_twice_and_its_skipped_rows_vote(node: Node) -> None:
    os.mkfifo("a.tsv")
    text = "Number\tPrice (\u20ac)\n1\t12,50\n2\t1.250\n"
    await asyncio.gather(
        asyncio.to_thread(Path("a.tsv").write_text, text, encoding="utf-8"),
        node.run("execute add --rows a.tsv --skip 1 --column number=id"),
    )
    assert await node.group.query(Store.all()) == ([Item(id=2, price=Decimal(1250))], {})


@pytest.mark.real_time
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no named pipes in the file system")
async def test_wait_for_a_silent_pipe_can_be_cancelled(tmp_path: Path) -> None:
    os.mkfifo(path := tmp_path / "a.csv")
    opening = asyncio.create_task(open_seekable(path).__aenter__())
    with await asyncio.to_thread(path.open, "wb") as pipe:
        await asyncio.to_thread(pipe.write, bytes(1 << 20))  # It returns once the copy has begun.
        opening.cancel()
        with pytest.raises(asyncio.CancelledError):
            await opening


@pytest.mark.parametrize("option", ["--dry-run", "--skip 1", "--encoding latin1"])
def test_option_of_an_import_needs_rows(option: str) -> None:
    context = execute.make_context("execute", ["put", *option.split()])
    with context, pytest.raises(click.UsageError, match=f"{option.split()[0]} needs --rows"):
        refuse_row_options(["skip", "dry_run", "encoding"])

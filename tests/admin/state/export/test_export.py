"""`State.export`, with DuckDB as the reader."""

import sys
from collections import deque
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal
from uuid import UUID

import pydantic
import pytest

from mosaik import ConfigError, IndexOf, Machine, StoredAs, Table, command
from mosaik.admin.state import State, StateReader
from mosaik.admin.state.export import table
from mosaik.cli import main
from mosaik.errors import CodecError
from mosaik.machines.machine.sweeps.planning import start_sweeps
from mosaik.machines.machine.sweeps.store import Sweep, SweepKind
from mosaik.machines.schema.model import Schema
from tests.platforms import needs_posix
from tests.support.members import SERVING, Members

SECRET = pydantic.SecretStr("hunter2")
AT = datetime(2026, 3, 1, tzinfo=UTC)


@dataclass
class Order:
    who: Annotated[str, StoredAs("name")]
    price: Decimal
    at: datetime = AT
    id: UUID = UUID(int=1)  # noqa: RUF009 - it is immutable
    due: date | None = None
    token: pydantic.SecretStr = SECRET
    older: tuple[pydantic.SecretStr, ...] = (SECRET,)


class Shop(Machine, name="shop"):
    orders: Table[int, Order]
    by_who: Annotated[Table[tuple[str, int], int], IndexOf("orders", "who")]
    none: dict[str, Order] = {}
    total: int = 7
    tags: set[str] = {"b", "a"}
    queue: deque[float] = deque([0.5])
    listed: list[bool] = [True, False]
    numbers: dict[int, int] = {}
    times: dict[int, datetime] = {}
    unending: list[Any] = []

    @command
    def fill(self) -> None:
        self.orders[1] = Order("ann", Decimal("1.5"))
        self.orders[2] = Order("bob", Decimal("0.125"))
        self.numbers.update({1: 1, 2: 2**70})
        self.times.update({1: AT, 2: AT.replace(tzinfo=None)})

    @command
    def tangle(self) -> None:
        self.unending.append(self.unending)


@pytest.fixture
async def reader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, members: Members) -> StateReader:
    monkeypatch.chdir(tmp_path)
    member = await members.start(SERVING, machine=Shop)
    await member.group.execute_many([Shop.fill(), Shop.tangle()])
    await member.group.backup("backup")
    await member.stop()
    return StateReader("backup")


def filled(reader: StateReader) -> State:
    return reader.state(reader.last_index - 1)


def sql(text: str) -> list[Any]:
    with pytest.importorskip("duckdb").connect(config={"threads": 1}) as database:
        return list(database.sql(text).fetchall())


def types(name: str) -> dict[str, str]:
    return dict(row[:2] for row in sql(f"DESCRIBE 'out/{name}.parquet'"))


@pytest.mark.slow
async def test_columns_have_their_declared_types_and_widen_for_later_rows(
    reader: StateReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table, "_BATCH_ROWS", 1)
    filled(reader).export("out")
    expected = {
        "_key": "BIGINT",
        "who": "VARCHAR",
        "price": "DECIMAL(38,3)",
        "at": "TIMESTAMP WITH TIME ZONE",
        "id": "UUID",
        "due": "DATE",
        "token": "VARCHAR",
        "older": "JSON",
    }
    assert [*types("orders").items()] == [*expected.items()]
    assert types("none") == expected | {"_key": "VARCHAR", "price": "DECIMAL(38,0)"}
    assert sql("SELECT sum(price) FROM 'out/orders.parquet'") == [(Decimal("1.625"),)]
    for name, rows in {
        "by_who": [('["ann",1]', 1), ('["bob",2]', 2)],
        "total": [(7,)],
        "tags": [("a",), ("b",)],
        "queue": [(0, 0.5)],
        "listed": [(0, True), (1, False)],
        "numbers": [(1, "1"), (2, str(2**70))],
        "times": [(1, "2026-03-01T00:00:00+00:00"), (2, "2026-03-01T00:00:00")],
    }.items():
        assert sql(f"FROM 'out/{name}.parquet'") == rows


@pytest.mark.slow
@pytest.mark.parametrize("format", ["parquet", "csv", "jsonl"])
async def test_secrets_are_masked(
    reader: StateReader, format: Literal["parquet", "csv", "jsonl"]
) -> None:
    assert filled(reader).export("out", "orders", format=format) == {
        Path(f"out/orders.{format}"): 2
    }
    rows = str(sql(f"SELECT token, older FROM 'out/orders.{format}'"))
    assert (rows.count("**********"), "hunter2" in rows) == (4, False)


async def test_columns_follow_the_values_without_a_recorded_schema(
    reader: StateReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = filled(reader)
    monkeypatch.setattr(state._attributes.classes, "schema", Schema())
    state.export("out")
    assert types("orders").items() > {("_key", "BIGINT"), ("price", "DECIMAL(38,3)")}


@pytest.mark.slow
async def test_unfinished_index_is_not_exported(reader: StateReader) -> None:
    state = filled(reader)
    rows = state._attributes.rows
    rows.apply(start_sweeps(rows, [Sweep(SweepKind.INDEX, "by_who", "orders", 1)], 0))
    assert Path("out/by_who.csv") not in state.export("out", format="csv")


@pytest.mark.slow
@needs_posix("file modes")
async def test_exported_file_is_private_to_its_owner(reader: StateReader) -> None:
    (path,) = reader.state().export("out", "total")
    assert path.stat().st_mode & 0o077 == 0


async def test_failed_export_leaves_no_file_and_replaces_none(
    reader: StateReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = reader.state()
    with pytest.raises(CodecError, match="unending cannot be exported: a value contains itself"):
        state.export("out")
    assert not [*Path("out").iterdir()]
    with pytest.raises(ConfigError, match="no attribute 'order'"):
        state.export("out", "order")
    state.export("out", "total")
    with pytest.raises(ConfigError, match="not an empty directory"):
        state.export("out", "total")
    with pytest.raises(ConfigError, match="choose the format csv"):
        state.export("total.csv", "total")
    monkeypatch.setitem(sys.modules, "pyarrow.parquet", None)
    with pytest.raises(ConfigError, match=r"mosaik-raft\[arrow\]"):
        state.export("other")


class Sheet(Machine, name="sheet"):
    texts: dict[str, str] = {"=key": "=1+1", "b": " @a", "c": "a=b", "d": "'-x", "e": "'t Hooft"}
    numbers: dict[int, Decimal] = {-1: Decimal("-1.5"), -2: Decimal("-1E+50")}
    nothing: int | None = None


@pytest.mark.slow
async def test_csv_export_writes_no_text_as_a_formula_unless_it_is_raw(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    member = await members.start(SERVING, machine=Sheet)
    await member.group.backup("backup")
    await member.stop()
    export = ["state", "export", "--from", "backup"]
    assert main([*export, "safe", "--format=csv"]) == 0
    assert Path("safe/texts.csv").read_text() == (
        "_key,value\n'=key,'=1+1\nb,' @a\nc,a=b\nd,''-x\ne,'t Hooft\n"
    )
    assert Path("safe/numbers.csv").read_text() == "_key,value\n-1,-1.5\n-2,-1E+50\n"
    assert Path("safe/nothing.csv").read_text() == 'value\n""\n'
    assert main([*export, "raw", "--format=csv", "--raw"]) == 0
    assert Path("raw/texts.csv").read_text() == (
        "_key,value\n=key,=1+1\nb, @a\nc,a=b\nd,'-x\ne,'t Hooft\n"
    )
    assert main([*export, "other", "--format=jsonl", "--raw"]) == 1

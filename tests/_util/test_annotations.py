"""Annotations mean what they say, and a name that only type checkers know fails only where it is needed.

Each test runs with ``from __future__ import annotations``, and also without that line.
"""

import sys
from collections.abc import Callable, Iterator
from datetime import date, datetime
from itertools import count
from pathlib import Path
from types import ModuleType
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import msgspec
import pytest

from mosaik.encoding.codec import Codec
from mosaik.encoding.records import fields_of
from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine.returned.rejections import rejection_fields
from mosaik.machines.schema.constant_defaults import constant_default
from mosaik.state_machine.values.copying import declared_types
from mosaik.state_machine.values.shapes import UnsupportedValue
from mosaik.storage import StorageURL
from mosaik.storage.adapter.plugin import instance_url, opens_by_url
from mosaik.storage.options import keywords_of, options_struct, parameters_of, read_options
from mosaik.storage.protocol import require_storage
from mosaik.testing import MachineHarness

Load = Callable[[str], Any]

HEADER = """
import xml
from dataclasses import dataclass, field
from datetime import date
from typing import *

import attrs
import msgspec

from mosaik import Local, Machine, Rejected, command, query
from mosaik.machines import backfill, task
from tests.storage.adapter.stores import DictStore

if TYPE_CHECKING:
    import xml.hidden
    from logging import Logger
    from pathlib import Path

    from mosaik import Since
    from mosaik.machines import TaskRun
    from mosaik.storage import Batch
"""
_NUMBERS = count()


@pytest.fixture(params=["future", "lazy"])
def load(request: pytest.FixtureRequest) -> Iterator[Load]:
    """Give a function that runs some code as a module."""
    first_line = "from __future__ import annotations" if request.param == "future" else ""
    module = ModuleType(f"annotated_{next(_NUMBERS)}")
    sys.modules[module.__name__] = module

    def run(source: str) -> ModuleType:
        exec(first_line + HEADER + source, vars(module))
        return module

    yield run
    del sys.modules[module.__name__]


STORE = """
class Mine(DictStore):
    durable = True

    def __init__(
        self, path: Path, *, ca: Path | None = None, log: xml.hidden.Log = None, tries: int | None = None
    ) -> None:
        super().__init__()
        self.path = path

    def write(self, batch: Batch) -> None: ...
"""


def test_store_with_hidden_names_is_accepted(load: Load, tmp_path: Path) -> None:
    store = load(STORE).Mine(tmp_path / "log")
    require_storage(store)
    assert opens_by_url(StorageURL.parse(instance_url(store)))


def test_options_with_hidden_names_keep_their_types(load: Load) -> None:
    location, *options = parameters_of(load(STORE).Mine)
    url = StorageURL(scheme="x", query={"ca": "ca.pem", "tries": "3"})
    keywords = keywords_of(read_options(url, options_struct(options, msgspec.Struct)))
    assert location.annotation is Path
    assert keywords == {"ca": Path("ca.pem"), "log": None, "tries": 3}


MACHINE = """
def report(error: Logger, *, amount: Logger) -> Logger: ...

@task(on_failure=report)
def notify(run: TaskRun, *, amount: Later) -> Logger | None: ...

Later = int

class Base(Machine):
    audit: Local[Logger | None] = None
    if TYPE_CHECKING:
        unseen: Logger

class Tally(Base, name="tally", tasks=[notify]):
    counts: dict[str, int] = {}
    log: Local[Logger | None] = None
    parser: Local[xml.hidden.Parser | None] = None
    root: ClassVar[Logger | None] = None
    home: Final[Path | None] = None

    @command
    def add(self: Tally, key: str, *, amount: int = 1) -> int:
        self.counts[key] = amount
        notify.enqueue(amount=amount)
        self.context.start(Tally.scale(factor=2), key="scale")
        return amount

    @backfill(over="counts")
    def scale(self, key: Logger, row: Logger, *, factor: int) -> None:
        self.counts[key] = row * factor

    def helper(self, log: Logger) -> None: ...
"""


def test_machine_and_task_with_hidden_names_run(load: Load) -> None:
    tally = load(MACHINE).Tally
    harness = MachineHarness[Any](tally)
    assert harness.execute(tally.add("a", amount=3)) == 3
    harness.run_backfills()
    assert (harness.run_tasks(), harness.machine.counts) == (1, {"a": 6})


REJECTION = """
@dataclass
class Order:
    number: int

class Late(Rejected):
    root: ClassVar[Logger | None] = None
    days: int = 0

    def __init__(self, order: Order, log: Logger | None = None) -> None:
        self.order = order

class Shop(Machine, name="shop", rejections=[Late]):
    @command
    def place(self) -> None:
        raise Late(Order(7))
"""


def test_rejection_with_hidden_names_keeps_its_other_types(load: Load) -> None:
    module = load(REJECTION)
    with pytest.raises(module.Late) as raised:
        MachineHarness[Any](module.Shop).execute(module.Shop.place())
    assert raised.value.order == module.Order(7)
    assert module.Order in declared_types(module.Late)


ROW = "@dataclass\nclass Row:\n    it: Path\n"
STRUCT = "class Row(msgspec.Struct):\n    it: Path\n"
NEEDED = {
    "attribute": "class M(Machine):\n    it: Path | None = None",
    "mark": "class M(Machine, version=2):\n    it: Annotated[int, Since(2)] = 0",
    "argument": "class M(Machine):\n    @command\n    def run(self, it: Path) -> None: ...",
    "result": "class M(Machine):\n    @query\n    def run(self) -> Path: ...",
    "task": "@task\ndef t(run: TaskRun, it: Path) -> None: ...\nclass M(Machine, tasks=[t]): ...",
    "rejection": "class No(Rejected):\n    it: Path\nclass M(Machine, rejections=[No]): ...",
    "row": ROW + "class M(Machine):\n    rows: list[Row] = []",
    "field": STRUCT + "class M(Machine):\n    @command\n    def run(self, it: Row) -> None: ...",
    "method": "class M(Machine):\n    it: list[Path] = []\n    def Path(self): ...",
    "event": ROW + "class M(Machine, events=[Row]): ...",
}
EXPLAINED = r"'(Path|Since)' is not defined.* needs its value at run time.* not under TYPE_CHECKING"


@pytest.mark.parametrize("place", NEEDED)
def test_machine_that_needs_a_hidden_name_is_refused_with_the_reason(
    load: Load, place: str
) -> None:
    with pytest.raises(ConfigError, match=EXPLAINED):
        load(NEEDED[place])


@pytest.mark.parametrize("source", [ROW, STRUCT], ids=["dataclass", "struct"])
def test_codec_that_needs_a_hidden_name_is_refused_with_the_reason(load: Load, source: str) -> None:
    with pytest.raises(CodecError, match=EXPLAINED):
        Codec[Any](load(source).Row)


DAY = date(2020, 1, 2)
needs_315 = pytest.mark.skipif(sys.version_info < (3, 15), reason="this needs Python 3.15")
HIDING = """
@task
def remind[T: date](run: TaskRun, day: T) -> None: ...

class Closed(Rejected):
    others: list[date]

    def __init__(self, day: date) -> None:
        self.day = day

    def date(self): ...

class Sales(Machine, name="sales", tasks=[remind], rejections=[Closed]):
    totals: dict[date, int] = {}
    days: list[date] = []
    set: int | None = None

    @command
    def sell(self, day: date, others: set[date]) -> list[date]:
        self.totals[day] = 1
        remind.enqueue(day)
        return [*others]

    @command
    def misplace(self) -> None:
        self.totals["today"] = 1

    @query
    def date(self) -> date | None:
        return max(self.totals, default=None)

    def list(self): ...
"""


def test_member_of_a_machine_or_rejection_hides_no_type(load: Load) -> None:
    module = load(HIDING)
    sales, harness = module.Sales, MachineHarness[Any](module.Sales)
    assert harness.execute(sales.sell(DAY, {DAY})) == [DAY]
    assert (harness.query(sales.date()), harness.run_tasks()) == (DAY, 1)
    with pytest.raises(CodecError, match="the annotation does not allow"):
        harness.execute(sales.misplace())
    fields = {it.name: it.annotation for it in rejection_fields(module.Closed)}
    assert fields.items() >= {"day": date, "others": list[date]}.items()


RECORDS = {
    "dataclass": "@dataclass\nclass Sale:",
    "slots": "@dataclass(slots=True)\nclass Sale:",
    "attrs": "@attrs.define\nclass Sale:",
    "struct": "class Sale(msgspec.Struct):",
    "tuple": "class Sale(NamedTuple):",
}
SALE = """
    days: list[date]
    data: dict[str, bytes]
    date: date | None = None
    bytes: int = 0

    def list(self): ...

class Sales(Machine, name="sales", events=[Sale]):
    sales: dict[int, Sale] = {}

    @command
    def sell(self, sale: Sale) -> Sale:
        self.sales[1] = sale
        self.emit("sale", sale)
        return sale
"""


@pytest.mark.parametrize("kind", RECORDS)
def test_member_of_a_record_hides_no_type(load: Load, kind: str) -> None:
    module = load(RECORDS[kind] + SALE)
    types = [it.annotation for it in fields_of(module.Sale)]
    assert types == [list[date], dict[str, bytes], date | None, int]
    sale, harness = module.Sale([DAY], {"a": b"1"}, DAY), MachineHarness[Any](module.Sales)
    assert harness.execute(module.Sales.sell(sale)) == sale
    assert harness.machine.sales == {1: sale}
    assert harness.machine.event_revision == 1


def test_constant_of_a_record_is_still_read_beside_a_hidden_type(load: Load) -> None:
    source = "@dataclass\nclass Row:\n    MARK = 5\n    date: Annotated[date | None, MARK] = None"
    (field,) = fields_of(load(source).Row)
    assert field.annotation == Annotated[date | None, 5]


def test_alias_in_which_a_method_hides_a_type_is_refused(load: Load) -> None:
    body = "type Days = list[date]\n    days: Days = []\n    def date(self): ..."
    with pytest.raises(ConfigError, match="a method hides a type of the same name"):
        load(f"class M(Machine):\n    {body}")


NEWER = """
class Row(TypedDict):
    a: ReadOnly[int]
    b: ReadOnly[NotRequired[date]]
    c: Annotated[NotRequired[int], "mark"]

def define():
    type Key = str

    class M(Machine, name="m"):
        type Rows = dict[Key, Row]
        rows: Rows = {}

        @command
        def put[T: str](self, key: T, row: Row) -> T:
            self.rows[key] = row
            return key

    return M
"""


def test_aliases_type_parameters_and_read_only_keys_are_read(load: Load) -> None:
    machine = load(NEWER).define()
    harness, rows = MachineHarness[Any](machine), {"x": {"a": 1}, "y": {"a": 1, "b": DAY, "c": 2}}
    assert [harness.execute(machine.put(*each)) for each in rows.items()] == ["x", "y"]
    assert harness.machine.rows == rows


TIMED = """
from datetime import datetime

class Visit(TypedDict):
    at: datetime
    guests: NotRequired[int]

class M(Machine, name="m"):
    @command
    def note(self, visit: Visit) -> Visit:
        return visit
"""


def test_argument_with_a_time_may_lack_its_optional_key(load: Load) -> None:
    machine, visit = load(TIMED).M, {"at": datetime(2020, 1, 2, tzinfo=ZoneInfo("Europe/Berlin"))}
    assert MachineHarness[Any](machine).execute(machine.note(visit)) == visit


EXTRA = """
from typing_extensions import TypedDict

@dataclass
class Item:
    number: int

class Base(TypedDict, extra_items=ReadOnly[Item]): ...

class Row(Base):
    a: int

class M(Machine, name="m"):
    rows: dict[str, Row] = {}

    @command
    def put(self) -> Row:
        self.rows["a"] = {"a": 1, "z": Item(1)}
        return self.rows["a"]
"""


def test_class_of_extra_items_is_stored_and_returned(load: Load) -> None:
    module = load(EXTRA)
    harness, row = MachineHarness[Any](module.M), {"a": 1, "z": module.Item(1)}
    assert harness.execute(module.M.put()) == row
    harness.restart(module.M)
    assert harness.machine.rows == {"a": row}


FROZEN = """
class M(Machine, name="m"):
    MISSING = sentinel("MISSING")

    @command
    def put(self) -> frozendict[str, int]:
        return frozendict(a=1)

    @query
    def get(self) -> list[frozendict[str, int]]:
        return [frozendict(b=2)]
"""


@needs_315
def test_machine_with_a_sentinel_returns_a_frozendict(load: Load) -> None:
    machine = load(FROZEN).M
    harness = MachineHarness[Any](machine)
    results = [harness.execute(machine.put()), *harness.query(machine.get())]
    assert [*map(repr, results)] == ["frozendict({'a': 1})", "frozendict({'b': 2})"]


SENTINEL = """
MISSING = sentinel("MISSING")

class M(Machine, name="m"):
    rows: dict[int, Any] = {{}}

    @command
    def put(self, value: {}) -> None:
        self.rows[1] = MISSING
"""


@needs_315
def test_sentinel_is_neither_sent_nor_stored(load: Load) -> None:
    remedy = "cannot be sent or stored; use None or a member of an enum"
    with pytest.raises(ConfigError, match=f"the sentinel MISSING {remedy}"):
        load(SENTINEL.format("int | MISSING"))
    machine = load(SENTINEL.format("int")).M
    with pytest.raises(UnsupportedValue, match=f"a sentinel {remedy}"):
        MachineHarness[Any](machine).execute(machine.put(1))


LAZY = """
lazy from fractions import Fraction

@dataclass
class Row:
    parts: list[Any] = field(default_factory=lambda: [Fraction(1, 2)])
"""


@needs_315
def test_default_behind_a_lazy_import_is_a_constant(load: Load) -> None:
    (field,) = fields_of(load(LAZY).Row)
    assert constant_default(field) == [0.5]

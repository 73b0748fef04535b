"""A name that is imported only for type checkers fails only where mosaik needs its value.

Each test runs with ``from __future__ import annotations``, and also without that line.
"""

import sys
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec
import pytest

from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError, ConfigError
from mosaik.state_machine.values.copying import declared_types
from mosaik.storage import StorageURL
from mosaik.storage.adapter.plugin import instance_url, opens_by_url
from mosaik.storage.options import keywords_of, options_struct, parameters_of, read_options
from mosaik.storage.protocol import require_storage
from mosaik.testing import MachineHarness

Load = Callable[[str], Any]

HEADER = """
import xml
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, ClassVar, Final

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

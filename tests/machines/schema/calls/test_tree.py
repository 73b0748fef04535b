"""The paths of a `Tree`. The log has defaults and retirements by them, so they must never change."""

import pytest

from mosaik.encoding.schema import describe_schema, described_fields
from mosaik.errors import CodecError
from mosaik.machines.machine.base import runner_of
from mosaik.machines.schema.calls import tree
from mosaik.machines.schema.contents import SpecContents
from mosaik.machines.schema.model import Call, Class, ClassKind, Schema
from mosaik.machines.schema.spec import require_well_formed, with_contents
from mosaik.machines.schema.wire import Form, Nested, Slot
from mosaik.primitives.machine_spec import MachineSpec
from tests.machines.schema.calls.support import release

SOURCE = """
from collections import Counter, OrderedDict, deque
from collections.abc import Sequence
from datetime import date, datetime
from typing import Any, Generic, TypeVar
from mosaik import StoredAs
T = TypeVar("T")
class Kind(enum.Enum):
    A = "a"
@dataclass
class Leaf:
    size: Annotated[int, StoredAs("weight")]
    note: Annotated[str, Since(2)] = ""
@dataclass
class Node:
    left: "Node | Leaf"
    right: "list[Node] | dict[str, Node]"
    other: "Other | None"
@dataclass
class Other:
    back: Node
@dataclass
class Box(Generic[T]):
    item: T
class Page(BaseModel, Generic[T], extra="allow"):
    items: list[T]
class Row(msgspec.Struct, array_like=True, tag=7, omit_defaults=True):
    leaf: Leaf
    count: int = 0
class Camel(msgspec.Struct, rename="camel", tag="c"):
    first_leaf: Leaf
class Pair(NamedTuple):
    node: Node
class Tags(TypedDict):
    leaf: NotRequired[Leaf]
class Shop(Machine, name="shop", version=2):
    @command
    def put(self, z: Other, a: TYPE, m: Node) -> None: ...
"""
TYPES = [
    "Node",
    "Other | Leaf | list[Node]",
    "Pair | dict[str, Other]",
    "tuple[Box[Leaf], Box[Node], Box[Box[int]], int, int, int, int, int, int, int, Node]",
    "dict[str, Page[Leaf] | None] | list[Page[Box[Page[int]]]]",
    "tuple[Row | None, Camel]",
    "tuple[Tags, Sequence[Leaf], Sequence[Node], deque[Leaf], OrderedDict[str, Leaf], Counter[str]]",
    "Kind | uuid.UUID | date | Literal['x'] | Leaf",
]


@pytest.mark.slow_variants
@pytest.mark.parametrize("of", TYPES)
@pytest.mark.parametrize("version", [1, 2])
def test_tree_has_the_paths_of_the_frozen_text(of: str, version: int) -> None:
    shop = release(SOURCE, ("TYPE", of)).Shop
    runner = runner_of(shop())
    assert runner is not None
    calls = runner.definition.trees(version).commands
    fields = {part.path for record in calls.records for part in record.fields.values()}
    assert fields == described_fields(shop.put, version).keys()
    text = describe_schema(shop.put, version)
    references = {path for path, shape in text.items() if shape.startswith("same as")}
    paths = {*calls.parts, *(record.path for record in calls.records)}
    assert text.keys() - references <= paths <= text.keys()


@pytest.mark.slow
def test_peer_cannot_describe_calls_that_take_exponential_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tree, "MAX_PARTS", 1000)
    slots = [Slot(records=(Nested(str(depth)),)) for depth in range(41)]
    forms = [*(Form({"a": each, "b": each}) for each in slots[1:]), Form()]
    classes = {str(at): Class(ClassKind.RECORD, wire=(form,)) for at, form in enumerate(forms)}
    schema = Schema(classes=classes, calls={"put": Call(wire={"a": slots[0]})})
    with pytest.raises(CodecError, match="more than 1000 arguments"):
        require_well_formed(with_contents(MachineSpec(), SpecContents(schema)))

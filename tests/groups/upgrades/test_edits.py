"""Edits whose effect on stored values is easy to miss: each keeps them, or is refused."""

from typing import Any

import pytest
from msgspec.structs import replace

from mosaik.errors import CodecError, ConfigError, VersionNotInForce
from mosaik.machines.schema.contents import EncodedDefaults
from mosaik.machines.schema.model import Attribute, Container, Reference, Schema
from mosaik.machines.schema.spec import contents_of, require_well_formed, with_contents
from mosaik.primitives.ids import PeerId
from mosaik.replica.apply.versions.rollout import Rollout
from mosaik.testing import MachineHarness
from tests.groups.upgrades.releases import Edit, attribute, field, release, version

Harness = MachineHarness[Any]
MODEL = "@dataclass\nclass Order:", "import pydantic\nclass Order(pydantic.BaseModel):"


def classes(source: str) -> Edit:
    return "class Shop", f"{source}\n\nclass Shop"


@pytest.mark.slow_variants
@pytest.mark.parametrize("argument", ["Order", "list[Order]"])
def test_timer_keeps_the_default_of_a_field_without_init(argument: str) -> None:
    take = f"    @command\n    def take(self, it: {argument}) -> None: self.seen = repr(it)\n"
    edits = attribute("seen: str = ''"), ("    @query\n", f"{take}    @query\n")
    old, new = (release(*edits, field(f"it: int = field(default={n}, init=False)")) for n in (1, 2))
    value = "Order(5)" if argument == "Order" else "[Order(5)]"
    harness: Harness = MachineHarness(old)
    harness.execute(old.run(f"self.schedule(Shop.take({value}), after=1, key='a')"))
    harness.restart(new)
    harness.advance(2)
    assert "Order(cents=5, it=1)" in harness.machine.seen


@pytest.mark.slow
@pytest.mark.parametrize("rollout", [False, True])
def test_rows_keep_the_first_default_of_an_added_private_attribute(rollout: bool) -> None:
    pytest.importorskip("pydantic")
    old = release(MODEL)
    added, edited = (release(MODEL, field(f"_seen: list[int] = [{n}]")) for n in (1, 2))
    harness: Harness = MachineHarness(old)
    harness.execute(old.run("self.orders.update(a=Order(cents=1), b=Order(cents=2))"))
    harness.restart(added, rollout=rollout)
    harness.execute(added.run("self.orders['b']._seen.append(7)"))
    harness.restart(edited)
    harness.execute(edited.run("self.orders['c'] = Order(cents=3)"))
    harness.restart(edited)
    assert [each._seen for each in harness.machine.orders.values()] == [[1], [1, 7], [2]]


def test_added_private_attribute_whose_default_varies_is_refused() -> None:
    pytest.importorskip("pydantic")
    varying = release(MODEL, field("_id: UUID = pydantic.PrivateAttr(default_factory=uuid4)"))
    MachineHarness(varying).restart(varying)
    with pytest.raises(ConfigError, match=r"Order\._id was added"):
        MachineHarness(release(MODEL)).restart(varying)


CASH = classes("@dataclass\nclass Cash:\n    cents: bytes")
JOINED = CASH, ("dict[str, Order]", "dict[str, Order | Cash]")
BOXED = (
    classes("@dataclass\nclass Box:\n    last: Order | None = None"),
    ("dict[str, Order]", "dict[str, Box]"),
)
MOVES: dict[str, tuple[tuple[Edit, ...], tuple[Edit, ...]]] = {
    "joins a union": ((), JOINED),
    "occurs earlier": (BOXED, (*BOXED, ("    last:", "    first: Order | None = None\n    last:"))),
}


@pytest.mark.parametrize("move", MOVES)
def test_retyped_field_is_refused_although_its_path_changes(move: str) -> None:
    before, after = MOVES[move]
    harness: Harness = MachineHarness(release(*before))
    with pytest.raises(ConfigError, match="cents was changed from int to str"):
        harness.restart(release(*after, ("cents: int", "cents: str")))
    harness.restart(release(*after))


def test_widened_field_of_a_class_that_joins_a_union_waits_for_the_spec() -> None:
    new = release(*JOINED, ("cents: int", "cents: int | None"))
    harness: Harness = MachineHarness(release())
    harness.restart(new, rollout=True)
    with pytest.raises(VersionNotInForce, match="None"):
        harness.execute(new.run("self.orders['a'] = Order(None)"))


@pytest.mark.slow
def test_former_name_of_an_enum_member_is_refused_for_another_value() -> None:
    def sized(**members: str) -> Any:
        return release(classes(f"Size = Enum('Size', {members})"), attribute("it: list[Size] = []"))

    old = sized(BIG="very big")
    harness: Harness = MachineHarness(old)
    harness.execute(old.run("self.it.append(Size.BIG)"))
    harness.restart(sized(LARGE="very big", BIG="very big"))
    harness.restart(sized(LARGE="very big"))
    harness.restart(sized(LARGE="very big", SMALL="small"))
    with pytest.raises(ConfigError, match=r"Size\.BIG.*'very big'"):
        harness.restart(sized(LARGE="very big", SMALL="small", BIG="big"))
    assert harness.machine.it[0].value == "very big"


@pytest.mark.slow
@pytest.mark.parametrize("default", ["None", "'ab'", "[1, 1]"])
@pytest.mark.parametrize(("of", "value"), [("set[int]", "{1}"), ("Table[int, int]", "{1: 2}")])
def test_attribute_that_was_any_narrows_only_once_its_default_is_replaced(
    default: str, of: str, value: str
) -> None:
    names = classes("from typing import Any\nfrom mosaik import Table")
    new = release(names, attribute(f"it: {of} = {value}"))
    harness: Harness = MachineHarness(release(names, attribute(f"it: Any = {default}")))
    with pytest.raises(ConfigError, match=r"Shop\.it holds"):
        harness.restart(new)
    with pytest.raises(CodecError, match="its earlier default"):
        harness.query(new.read("self.it"))
    harness.execute(new.run(f"self.it = {value}"))
    harness.restart(new)
    assert [*harness.machine.it] == [1]


@pytest.mark.parametrize(
    "parts",
    [
        {"schema": Schema({"orders": Attribute((Container("heap"),))})},
        {"schema": Schema({"orders": Attribute((Reference("Missing"),))})},
        {"defaults": EncodedDefaults({"limit": bytes(3)})},
        {"defaults": EncodedDefaults(fields={"Order": {"cents": b"\xc1"}})},
        {},
    ],
)
def test_malformed_declaration_of_a_peer_is_an_obstacle(parts: dict[str, Any]) -> None:
    code = MachineHarness(release(attribute("it: Plan = Plan.FREE")))._code
    own = code.declaration
    assert own is not None
    other = with_contents(own, replace(contents_of(own), **parts))
    other = replace(other, schema=(*own.schema, ("run.statement", "str, since x, default y")))
    require_well_formed(other)
    peer = PeerId.from_bytes(bytes(32))
    assert (
        peer.short
        in Rollout(code, own, {PeerId.from_bytes(b"a" * 32): own, peer: other}).describe_obstacles()
    )


def test_query_of_an_empty_deque_changes_nothing_after_an_edit_of_maxlen() -> None:
    old, new = (release(attribute(f"it: deque[int] = deque(maxlen={n})")) for n in (2, 3))
    harness: Harness = MachineHarness(old)
    harness.restart(new)
    assert harness.query(new.read("self.it.maxlen")) == "3"


def test_value_stored_during_a_rollout_is_kept_until_its_version_retires_it() -> None:
    added = release(field("it: str = 'EUR'"), attribute("it: str = 'EUR'"))
    line = "it: Annotated[str, Retired(2)] = 'USD'"
    retired = release(field(line), attribute(line), version(2))
    harness: Harness = MachineHarness(release())
    harness.restart(added, rollout=True)
    harness.execute(added.run("self.orders['a'] = Order(1, self.it)"))
    harness.restart(retired, rollout=True)
    assert harness.query(retired.read("self.orders['a'].it + self.it")) == "'EUREUR'"

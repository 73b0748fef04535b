"""`str` becomes a `StrEnum`, and `dict` a `Table`, in one release and without `migrate`."""

from datetime import datetime
from typing import Any, Final

import pytest

from mosaik.errors import CodecError, ConfigError, VersionNotInForce
from mosaik.testing import MachineHarness
from tests.groups.upgrades.harness_calls import Harness, read, run
from tests.groups.upgrades.releases import (
    Edit,
    attribute,
    backfill,
    field,
    migration,
    release,
    version,
)
from tests.support.members import Members

CLASSES: Final = (
    "class Plan",
    """
import enum, pydantic, typing
class Kind(enum.StrEnum):
    WEB = "web"
    SHOP = "shop"
T = typing.TypeVar("T")
@dataclass(frozen=True)
class Box(typing.Generic[T]):
    item: T
class Model(pydantic.BaseModel):
    kind: K
    note: str = "web"
class Typed(typing.TypedDict):
    kind: K
    note: str
class Plan""",
)
#: The type, default and contents of an attribute. `K` is the edited type, and `k` makes a value of it.
PLACES: Final = [
    ("K", "k('web')", "k('shop')"),
    ("K | None", "None", "k('web')"),
    ("dict[K, str]", "{}", "{k('web'): 'web', k('shop'): 'shop'}"),
    ("dict[str, K]", "{'a': k('web')}", "{'web': k('web')}"),
    ("Table[tuple[str, K], K]", "{}", "{('web', k('web')): k('shop')}"),
    ("set[K]", "set()", "{k('web')}"),
    ("deque[K]", "deque()", "deque([k('web'), k('shop')])"),
    ("list[tuple[K, str, frozenset[K]]]", "[]", "[(k('web'), 'web', frozenset([k('shop')]))]"),
    ("dict[int, Box[K]]", "{}", "{1: Box(k('web'))}"),
    ("dict[int, Model]", "{}", "{1: Model(kind=k('shop'))}"),
    ("list[Typed]", "[]", "[{'kind': k('shop'), 'note': 'web'}]"),
]
TABLE: Final = "dict[str, Order] = {}", "Table[str, Order]"
INDEX: Final = attribute("by: Annotated[Table[tuple[int, str], str], IndexOf('orders', 'cents')]")
COUNT: Final = backfill("row.cents += 1")


def code(of: str, *changes: Edit) -> Any:
    make = "Kind" if of == "Kind" else "str"
    return release(CLASSES, ("T = typing", f"K, k = {of}, {make}\nT = typing"), *changes)


def shown(harness: Harness) -> str:
    return str(read(harness, "self.it"))


def check_place(of: str, default: str, contents: str, old: str = "str") -> None:
    line, assignment = attribute(f"it: {of} = {default}"), f"self.it = {contents}"
    expected: dict[str, list[str]] = {}
    for name in old, "Kind":
        fresh: Harness = MachineHarness(code(name, line))
        expected[name] = [shown(fresh)]
        run(fresh, assignment)
        expected[name].append(shown(fresh))
    harness: Harness = MachineHarness(code(old, line))
    for step, statement in enumerate(["", assignment]):
        harness.restart(code("Kind", line), rollout=True)
        run(harness, statement)
        assert shown(harness) == expected["Kind"][step]
        harness.restart(code(old, line))
        assert shown(harness) == expected[old][step]
    untouched: Harness = MachineHarness(code(old, line))
    for step, each in enumerate([untouched, harness]):
        each.restart(code("Kind", line))
        assert shown(each) == expected["Kind"][step]


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES, ids=lambda it: it[0])
def test_text_is_a_member_for_new_code_and_stays_text_for_old(place: tuple[str, str, str]) -> None:
    check_place(*place)


@pytest.mark.slow
def test_literal_becomes_a_member_too() -> None:
    check_place(*PLACES[2], old="typing.Literal['web', 'shop']")


KIND: Final = field("kind: K = k('web')")
BY_KIND: Final = attribute("by: Annotated[Table[tuple[K, str], str], IndexOf('orders', 'kind')]")


def with_rows(old: Any, count: int) -> Harness:
    harness: Harness = MachineHarness(old)
    run(harness, f"self.orders = {{f'{{it:03}}': Order(it) for it in reversed(range({count}))}}")
    return harness


@pytest.mark.slow
@pytest.mark.parametrize("count", [3, pytest.param(600, marks=pytest.mark.slow)])
def test_indexed_field_and_its_earlier_default_become_members(count: int) -> None:
    harness = with_rows(code("str"), count)
    harness.restart(code("str", KIND, BY_KIND))
    harness.restart(code("Kind", KIND, BY_KIND), rollout=True)
    run(harness, "self.orders['001'].kind = Kind.SHOP; self.orders['002'].cents += 1")
    for _ in range(2):
        assert read(harness, "[*self.by.range(limit=2)]") == (
            "[((<Kind.SHOP: 'shop'>, '001'), '001'), ((<Kind.WEB: 'web'>, '000'), '000')]"
        )
        assert read(harness, "{type(it.kind) for it in self.orders.values()}") == "{<enum 'Kind'>}"
        harness.upgrade()


@pytest.mark.parametrize("count", [3, pytest.param(600, marks=pytest.mark.slow)])
def test_text_that_is_no_member_keeps_the_old_schema_until_it_is_replaced(count: int) -> None:
    harness = with_rows(code("str", KIND, BY_KIND), count)
    run(harness, "self.orders['001'].kind = 'fax'")
    with pytest.raises(ConfigError, match=r"orders\['001'\] holds str in Order.kind"):
        harness.restart(code("Kind", KIND, BY_KIND))
    with pytest.raises(CodecError, match="which this code does not allow"):
        read(harness, "self.orders['001']")
    run(harness, "self.orders['001'] = Order(1, Kind.SHOP)")
    harness.upgrade()
    assert read(harness, "[*self.by][0]") == "(<Kind.SHOP: 'shop'>, '001')"
    assert len(harness.machine.by) == count


PUT: Final = (
    "    @query\n",
    "    @command\n    def put(self, key: str, order: Order) -> Order:\n"
    "        self.orders[key] = order\n        return order\n\n    @query\n",
)


def test_class_that_is_also_passed_and_returned_needs_one_release() -> None:
    harness: Harness = MachineHarness(code("str", KIND, BY_KIND, PUT))
    for key in "shop", "fax":
        run(harness, f"self.schedule(Shop.put('a', Order(1, {key!r})), after=1, key={key!r})")
    with pytest.raises(ConfigError, match="the timer 'fax' holds"):
        harness.restart(code("Kind", KIND, BY_KIND, PUT, TABLE))
    run(harness, "self.cancel('fax')")
    harness.upgrade()
    harness.advance(2)
    assert read(harness, "[*self.orders.range()], self.by['shop', 'a']") == (
        "([('a', Order(cents=1, kind=<Kind.SHOP: 'shop'>))], 'a')"
    )


def test_member_is_not_stored_as_text_where_new_code_allows_both() -> None:
    harness = with_rows(code("str", KIND, field("other: str = ''")), 1)
    harness.restart(code("Kind", KIND, field("other: str | Kind = ''")), rollout=True)
    with pytest.raises(VersionNotInForce):
        run(harness, "self.orders['000'].other = Kind.WEB")


def test_migration_gets_the_converted_values_and_repairs_the_others() -> None:
    harness = with_rows(code("str", KIND), 2)
    run(harness, "self.orders['001'].kind = 'fax'")
    repair = migration("self.orders['001'] = Order(len(self.orders['000'].kind.name), Kind.SHOP)")
    harness.restart(code("Kind", KIND, TABLE, version(2), repair))
    harness.upgrade()
    assert read(harness, "[it.cents for _, it in self.orders.range()]") == "[0, 3]"


@pytest.mark.parametrize("count", [0, 3, pytest.param(600, marks=pytest.mark.slow)])
def test_dict_is_a_table_for_new_code_and_keeps_its_order_for_old(count: int) -> None:
    harness = with_rows(release(INDEX), count)
    keys = [*harness.machine.orders, "b", "a"]
    harness.restart(release(INDEX, TABLE), rollout=True)
    run(harness, "self.orders['b'] = Order(-1); self.orders['a'] = Order(-2)")
    assert read(harness, "[*self.orders]") == repr(sorted(keys))
    assert read(harness, "[*self.orders.range(start='b')]") == "[('b', Order(cents=-1))]"
    harness.restart(release(INDEX))
    assert [*harness.machine.orders] == keys
    harness.restart(release(INDEX, TABLE))
    assert read(harness, "type(self.orders).__name__, [*self.orders]") == repr(
        ("TableView", sorted(keys))
    )
    run(harness, "self.orders['a'].cents = 1000")
    assert [*harness.machine.by.values()] == ["b", *sorted(keys)[:-2], "a"]


@pytest.mark.parametrize(
    ("of", "contents"),
    [
        ("{}[datetime, int]", "{datetime(2020, 1, 2): 1, datetime(2020, 1, 1): 2}"),
        ("dict[int, {}[int, int]]", "{1: {2: 0, 1: 0}}"),
    ],
)
def test_dict_within_one_row_becomes_a_table(of: str, contents: str) -> None:
    old, new = (release(attribute(f"it: {of.format(it)} = {{}}")) for it in ("dict", "Table"))
    harness: Harness = MachineHarness(old)
    run(harness, f"self.it = {contents}")
    harness.restart(new, rollout=True)
    pending = shown(harness)
    harness.upgrade()
    assert "Table({" in pending
    assert shown(harness) == pending
    assert read(harness, f"self.it == {contents}") == "True"


@pytest.mark.parametrize(
    ("of", "key"), [("dict[{}, int] = {{}}", "{}: 0"), ("set[{}] = set()", "{}")]
)
def test_widened_keys_can_be_stored_although_they_need_one_row(of: str, key: str) -> None:
    old, new = (release(attribute(f"it: {of.format(it)}")) for it in ("int", "int | datetime"))
    harness: Harness = MachineHarness(old)
    run(harness, f"self.it = {{{key.format(1)}}}")
    harness.restart(new)
    run(harness, f"self.it |= {{{key.format('datetime.min')}}}")
    assert set(harness.machine.it) == {1, datetime.min}  # noqa: DTZ901


@pytest.mark.slow
async def test_group_takes_reads_and_writes_at_each_step_of_the_rollout(members: Members) -> None:
    old, new = code("str", KIND, BY_KIND), code("Kind", KIND, BY_KIND, TABLE)
    await members.form(3, machine=old)
    codes = [old] * 3
    for step, restarted in enumerate(members):
        await restarted.restart(machine=new)
        codes[step] = new
        for at, (member, own) in enumerate(zip(members, codes, strict=True)):
            await member.group.execute(own.run(f"self.orders['{step}{at}'] = Order(1, k('shop'))"))
            seen = await member.group.query(
                own.read("{type(it.kind) is K for it in self.orders.values()}")
            )
            assert seen == "{True}"
    await members[0].group.upgrade()
    assert (
        await members[1].group.query(new.read("type(self.orders).__name__, len(self.by)"))
        == "('TableView', 9)"
    )


def test_backfill_over_the_dict_ends_before_that_becomes_a_table() -> None:
    harness = with_rows(release(COUNT), 5)
    harness.restart(release(COUNT, TABLE), rollout=True)
    run(harness, "self.context.start(Shop.each(), key='k')")
    harness.run_backfills(rows=2)
    harness.upgrade()
    harness.run_backfills()
    assert [it.cents for it in harness.machine.orders.values()] == [1, 2, 3, 4, 5]


def test_unfinished_index_is_built_again_over_the_table() -> None:
    unique = attribute("by: Annotated[Table[int, str], IndexOf('orders', 'cents', unique=True)]")
    harness = with_rows(release(), 600)
    run(harness, "self.orders['100'].cents = 101")
    with pytest.raises(Exception, match="is unique"):
        harness.restart(release(unique))
    run(harness, "self.orders['100'].cents = 100")
    harness.restart(release(unique, TABLE))
    assert len(harness.machine.by) == 600

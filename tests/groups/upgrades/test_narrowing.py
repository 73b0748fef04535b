"""Removals, narrower types and other containers take effect only if no stored value changes."""

from typing import Any

import pytest

from mosaik.errors import CodecError, ConfigError, DuplicateKey, VersionNotInForce
from mosaik.machines.schema import compare
from mosaik.machines.schema.history import History
from mosaik.machines.schema.model import Attribute, Schema
from mosaik.machines.schema.verdicts import judge
from mosaik.state_machine.protocol.schema_change import Verdict
from tests.groups.upgrades.class_edits import declared
from tests.groups.upgrades.harness_calls import Harness, deploy, read, run, started
from tests.groups.upgrades.indexes import BY_CENTS, UNIQUE
from tests.groups.upgrades.releases import Edit, attribute, field, version

READS = ["self.it['a']", "[*self.it.values()]", "dict(self.it)", "self.it.copy()"]


@pytest.mark.slow_variants
@pytest.mark.parametrize("expression", READS)
def test_narrower_code_fails_only_the_calls_that_meet_a_wide_value(expression: str) -> None:
    harness = started("self.it.update(a=None, b=1)", attribute("it: dict[str, int | None] = {}"))
    deploy(harness, attribute("it: dict[str, int] = {}"), rollout=True)
    for call in read, run:
        with pytest.raises(CodecError, match=r"Shop\.it holds None"):
            call(harness, expression)
    assert read(harness, "self.it['b'], [*self.it]") == "(1, ['a', 'b'])"
    with pytest.raises(ConfigError, match=r"Shop\.it\['a'\] holds None"):
        harness.upgrade()
    run(harness, "self.it['a'] = 0")
    harness.upgrade()


@pytest.mark.slow
def test_recorded_default_counts_as_a_stored_value_until_migrate_replaces_it() -> None:
    harness = started("self.orders['a'] = Order(1)")
    deploy(harness, field("note: str | None = None"))
    with pytest.raises(ConfigError, match=r"orders\['a'\] holds None in Order\.note"):
        deploy(harness, field("note: str = 'new'"))
    with pytest.raises(CodecError, match="earlier default"):
        read(harness, "self.orders['a']")
    fill = "    def migrate(self, version): self.orders['a'].note = 'old'\n\n    @query\n"
    deploy(harness, field("note: str = 'new'"), version(2), ("    @query\n", fill))
    harness.upgrade()
    assert read(harness, "self.orders['a'].note") == "'old'"


@pytest.mark.slow
def test_retired_values_stay_until_all_agree_and_are_then_deleted() -> None:
    old = field("fax: str = ''"), attribute("sent: int = 0")
    marks = (
        (": str = ''", ": Annotated[str, Retired()] = ''"),
        ("int = 0", "Annotated[int, Retired()] = 0"),
    )
    harness = started("self.orders['a'] = Order(1, 'secret'); self.sent = 1", *old)
    deploy(harness, *old, *marks, rollout=True)
    run(harness, "self.orders['a'].cents += 1")
    with pytest.raises(ConfigError, match=r"Retired\(\)"):
        deploy(harness)
    deploy(harness, *old)
    assert read(harness, "self.orders['a'].fax, self.sent") == "('secret', 1)"
    deploy(harness, *old, *marks)
    assert b"secret" not in b"".join(harness.machine.snapshot())
    for statement in "self.orders['a'].fax = 'b'", "self.sent = 2":
        with pytest.raises(CodecError, match="is retired"):
            run(harness, statement)
    deploy(harness)
    assert read(harness, "self.orders['a']") == "Order(cents=2)"


def sizes(members: str) -> tuple[Edit, Edit]:
    return declared(f"Size = Enum('Size', {members!r})"), attribute("it: list[Size] = []")


@pytest.mark.slow
def test_value_of_a_removed_member_stays_reserved() -> None:
    harness = started("self.it.append(Size.A)", *sizes("A B"))
    deploy(harness, *sizes("A"))
    with pytest.raises(ConfigError, match=r"Size\.C has the value of the removed B"):
        deploy(harness, *sizes("A C"))
    deploy(harness, *sizes("A B C"))


def indexed_without_a_held_member() -> Harness:
    index = attribute(
        "by_cents: Annotated[Table[tuple[int, str], str], IndexOf('orders', 'cents')]"
    )
    changes = field("plan: Plan = Plan.FREE"), index
    harness = started("self.orders.update(a=Order(1, Plan.PRO), b=Order(2))", *changes)
    deploy(harness, *changes, ("    PRO = (20, 10)\n", ""), rollout=True)
    return harness


def test_narrower_code_maintains_an_index() -> None:
    harness = indexed_without_a_held_member()
    run(harness, "self.orders['b'].cents = 0")
    assert read(harness, "[*self.by_cents]") == "[(0, 'b'), (1, 'a')]"


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["del self.orders['a']", "self.orders['a'] = Order(3)"])
def test_narrower_code_removes_an_indexed_row_that_it_cannot_read(statement: str) -> None:
    harness = indexed_without_a_held_member()
    run(harness, statement)
    harness.upgrade()
    scan = read(harness, "sorted((it.cents, key) for key, it in self.orders.items())")
    assert read(harness, "[*self.by_cents]") == scan


def test_class_of_a_union_is_not_taken_for_renamed_by_another_position() -> None:
    def states(name: str) -> tuple[Edit, ...]:
        places = attribute(f"all: list[Order | {name}] = []"), attribute(f"it: list[{name}] = []")
        return declared(f"@dataclass\nclass {name}:\n    at: int"), *places

    harness = started("self.all.append(Shipped(5))", *states("Shipped"))
    with pytest.raises(ConfigError, match="__tag__ = 'Shipped'"):
        deploy(harness, *states("Delivered"))


def test_smaller_maxlen_takes_effect_only_if_it_drops_nothing() -> None:
    harness = started("self.it.extend('abc')", attribute("it: deque[str] = deque()"))
    with pytest.raises(ConfigError, match=r"Shop\.it has 3 items"):
        deploy(harness, attribute("it: deque[str] = deque(maxlen=2)"))
    deploy(harness, attribute("it: deque[str] = deque(maxlen=3)"))
    run(harness, "self.it.append('d')")
    assert read(harness, "''.join(self.it)") == "'bcd'"


def test_items_of_a_default_outlive_a_change_of_its_container() -> None:
    harness = started("pass", attribute("it: dict[str, int] = {'a': 1}"))
    deploy(harness, attribute("it: defaultdict[str, int] = defaultdict(int)"))
    run(harness, "self.it['b'] += 2")
    assert read(harness, "dict(self.it)") == "{'a': 1, 'b': 2}"


def test_attribute_keeps_its_factory_when_another_stops_sharing_it() -> None:
    shared = declared("def zero(): return 0"), attribute("it: dict[str, int] = defaultdict(zero)")
    harness = started("self.it['a']", *shared, attribute("a: dict[str, int] = defaultdict(zero)"))
    deploy(harness, *shared, attribute("a: dict[str, int] = defaultdict(lambda: 9)"), rollout=True)
    run(harness, "self.it['b']")
    harness.upgrade()
    assert read(harness, "self.it['b'], self.it['c'], self.a['c']") == "(0, 0, 9)"


@pytest.mark.parametrize("base", ["Enum", "enum.StrEnum"])
def test_use_enum_values_may_only_be_added_and_only_if_members_equal_values(base: str) -> None:
    old = declared(f"class Size({base}): A = 'a'"), field("size: Size")
    model = "@dataclass\nclass Order", "class Order(pydantic.BaseModel, use_enum_values=True)"
    harness = started("self.orders['a'] = Order(1, Size.A)", *old)
    if base != "Enum":
        deploy(harness, *old, model)
    with pytest.raises(ConfigError, match="use_enum_values"):
        deploy(harness, *old, *([model] if base == "Enum" else []))


def test_leader_maintains_the_recorded_index_whatever_it_declares() -> None:
    harness = started("self.orders['a'] = Order(1)", BY_CENTS)
    deploy(harness, rollout=True)
    run(harness, "self.orders['b'] = Order(1)")
    deploy(harness, UNIQUE, rollout=True)
    run(harness, "self.orders['c'] = Order(1)")
    with pytest.raises(VersionNotInForce, match="changed index"):
        read(harness, "self.by")
    with pytest.raises(DuplicateKey):
        harness.upgrade()
    rows: Any = harness.machine._mosaik_runner.rows
    assert rows.collections["by"].count == 3
    run(harness, "del self.orders['a'], self.orders['b']")
    harness.upgrade()
    assert read(harness, "self.by") == "Table({1: 'c'})"


def test_property_for_which_no_rule_exists_is_refused() -> None:
    old, new = (Schema({"it": Attribute(is_optional=each)}) for each in (False, True))
    (change,) = compare.compare("Shop", old, new, History(), 1)
    assert judge(change, 1, lambda _tag, _name: "").verdict is Verdict.NEEDS_MARK

"""No edit of a default changes the state."""

from typing import Any

import pytest

from mosaik.errors import ConfigError, VersionNotInForce
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.testing import MachineHarness
from tests.groups.upgrades.harness_calls import Harness, read, run
from tests.groups.upgrades.releases import attribute, field, release, version

ATTRIBUTES = {
    "number": ("int", "1", "2"),
    "enum of tuples": ("Plan", "Plan.FREE", "Plan.PRO"),
    "record": ("Order", "Order(1)", "Order(2)"),
    "dict": ("dict[str, int]", "{'a': 1}", "{}"),
    "many rows": ("set[int]", "set(range(200))", "set()"),
    "one large row": ("str", "'a' * 20_000", "''"),
    "becomes large": ("set[int]", "set()", "set(range(200))"),
    "computed": ("UUID", "uuid4()", "uuid4()"),
}


@pytest.mark.slow
@pytest.mark.parametrize("is_added", [False, True])
@pytest.mark.parametrize("kind", ATTRIBUTES)
def test_attribute_keeps_its_value_when_its_default_is_edited(kind: str, is_added: bool) -> None:
    of, old, new = ATTRIBUTES[kind]
    first, edited = (release(attribute(f"it: {of} = {each}")) for each in (old, new))
    harness: Harness = MachineHarness(release() if is_added else first)
    harness.restart(first)
    value = read(harness, "self.it")
    # The value passes through both defaults, which could remove its rows.
    for code in (edited, release(attribute(f"it: {of} = {new}"), version(2))):
        harness.restart(code)
        harness.upgrade()
        assert read(harness, "self.it") == value
    run(harness, f"self.it = {new}")
    value = read(harness, "self.it")
    harness.restart(release(attribute(f"it: {of} = {old}"), version(2)))
    assert read(harness, "self.it") == value
    assert MachineHarness(edited).machine.it == edited().it


FIELDS = {
    "text": ("str = 'EUR'", "str = 'USD'", "'EUR'"),
    "enum of tuples": ("Plan = Plan.FREE", "Plan = Plan.PRO", "Plan.FREE"),
    "factory": ("list[int] = field(default_factory=list)", "list[int] | None = None", "[]"),
    "no init": ("int = field(default=1, init=False)", "int = field(default=2, init=False)", "1"),
    "becomes required": ("int = 1", "int", "1"),
    "starts to vary": ("UUID | None = None", "UUID | None = field(default_factory=uuid4)", "None"),
    "Since": ("Annotated[int, Since(2)] = 1", "Annotated[int, Since(2)] = 2", "1"),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", FIELDS)
def test_field_keeps_its_value_when_its_default_is_edited(kind: str) -> None:
    old, new, value = FIELDS[kind]
    harness: Harness = MachineHarness(release(attribute("one: Order | None = None")))
    run(harness, "self.orders['before'] = Order(1)")
    kept = attribute("one: Order | None = None"), version(2)
    harness.restart(release(field(f"it: {old}"), *kept))
    run(harness, "self.orders['during'] = Order(2)")
    harness.upgrade()
    run(harness, "self.orders['after'] = Order(3)")
    harness.restart(release(field(f"it: {new}"), attribute("more: int = 0"), *kept))
    assert read(harness, f"[each.it == {value} for each in self.orders.values()]") == str(
        [True] * 3
    )


def test_default_that_is_not_in_force_is_kept_when_it_is_edited() -> None:
    harness: Harness = MachineHarness(release())
    harness.restart(release(field("it: str = 'EUR'"), attribute("it: int = 1")), rollout=True)
    run(harness, "self.orders['a'] = Order(1, 'EUR'); self.it = 1")
    harness.restart(release(field("it: str = 'USD'"), attribute("it: int = 2")), rollout=True)
    with pytest.raises(VersionNotInForce, match=r"Order\.it"):
        run(harness, "self.orders['b'] = Order(1)")
    harness.upgrade()
    assert read(harness, "self.orders['a'].it, self.it") == "('EUR', 1)"


@pytest.mark.slow
def test_default_on_which_a_row_depends_outlives_a_rollback_and_other_changes() -> None:
    harness: Harness = MachineHarness(release())
    harness.restart(release(field("it: str = 'EUR'")), rollout=True)
    run(harness, "self.orders['a'] = Order(1, 'EUR')")
    harness.restart(release())
    harness.restart(release(("Order", "Sale")))
    harness.restart(release(field("it: str = 'USD'"), ("Order", "Sale")))
    assert read(harness, "self.orders['a']") == "Sale(cents=1, it='EUR')"


def test_field_default_that_is_too_large_to_record_is_written_into_the_rows() -> None:
    harness: Harness = MachineHarness(release())
    run(harness, "self.orders['a'] = Order(1)")
    for each in "ab":
        harness.restart(release(field(f"it: str = '{each}' * 20_000")))
        assert read(harness, "set(self.orders['a'].it)") == "{'a'}"


@pytest.mark.slow
@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_default_of_an_abandoned_addition_binds_no_later_one(is_rolled_back: bool) -> None:
    harness: Harness = MachineHarness(release())
    run(harness, "self.orders['a'] = Order(1)")
    harness.restart(release(field("it: int = 1"), attribute("it: int = 1")), rollout=True)
    if is_rolled_back:
        harness.restart(release())
    line = "it: int = 2" if is_rolled_back else "it: str = '2'"
    harness.restart(release(field(line), attribute(line)))
    assert read(harness, "int(self.orders['a'].it), int(self.it)") == "(2, 2)"


def test_recorded_default_follows_its_class_through_later_changes() -> None:
    one = attribute("one: Order = Order(1, 'a')")
    harness: Harness = MachineHarness(release(field("fax: str = ''"), one))
    other = attribute("one: Order = Order(2, it=7)")
    retired = field("fax: Annotated[str, Retired(2)] = ''"), version(2)
    harness.restart(release(field("it: int = 5"), *retired, other))
    harness.upgrade()
    harness.restart(release(field("it: int = 6"), version(2), other, ("Order", "Sale")))
    assert read(harness, "self.one") == "Sale(cents=1, it=5)"


@pytest.mark.slow
@pytest.mark.parametrize("line", ["id: UUID = field(default_factory=uuid4)", "id: UUID"])
def test_added_field_without_a_fixed_default_is_refused_with_a_remedy_that_works(line: str) -> None:
    harness: Harness = MachineHarness(release())
    run(harness, "self.orders['a'] = Order(1)")
    with pytest.raises(ConfigError, match=r"field Order\.id.*None = None.*migrate\(\).*version=2"):
        harness.restart(release(field(line)))
    fill = "    def migrate(self, version):\n        self.orders['a'].id = uuid4()\n\n    @query\n"
    harness.restart(release(field("id: UUID | None = None"), version(2), ("    @query\n", fill)))
    harness.upgrade()
    harness.restart(release(field(line.replace("UUID", "UUID | None")), version(2)))
    assert read(harness, "type(self.orders['a'].id) is UUID") == "True"


def test_comparison_lists_an_edited_default_with_both_values() -> None:
    recorded = kind_of(release()()).code.declaration
    assert recorded is not None
    (change,) = kind_of(release(("= 10", "= 20"))()).code.compare(recorded)
    assert (change.verdict, str(change)) == (
        "free",
        "default of Shop.limit: 10 -> 20 (new groups only)",
    )


@pytest.mark.slow
@pytest.mark.parametrize("line", ["it: Plan = Plan.FREE", "it: Plan | None = Plan.FREE"])
def test_default_of_an_abandoned_addition_is_not_taken_for_another_type(line: str) -> None:
    harness: Harness = MachineHarness(release())
    run(harness, "self.orders['a'] = Order(1)")
    harness.restart(release(field("it: str = ''"), attribute("it: str = ''")), rollout=True)
    harness.restart(release(field(line), attribute(line)))
    assert read(harness, "self.orders['a'].it is self.it is Plan.FREE") == "True"


def test_dict_is_read_after_its_default_has_lost_its_factory() -> None:
    imports = "import deque", "import defaultdict, deque"
    counts = attribute("it: dict[str, int] = defaultdict(lambda: 5)")
    harness: Harness = MachineHarness(release(imports, counts))
    run(harness, "self.it['a'] += 1")
    harness.restart(release(attribute("it: dict[str, int] | None = None")))
    assert read(harness, "dict(self.it)") == "{'a': 6}"


def test_added_field_whose_default_cannot_be_saved_is_refused() -> None:
    harness: Harness = MachineHarness(release())
    with pytest.raises(ConfigError, match=r"field Order\.it.*cannot be saved"):
        harness.restart(release(field("it: object = object()")), rollout=True)


@pytest.mark.slow
@pytest.mark.parametrize(("add", "path"), [(field, "self.orders['a'].it"), (attribute, "self.it")])
def test_type_that_lacks_a_used_pending_default_is_refused(add: Any, path: str) -> None:
    harness: Harness = MachineHarness(release())
    harness.restart(release(add("it: int = 5")), rollout=True)
    run(harness, f"self.orders['a'] = Order(1); {path} = 5")
    harness.restart(release())
    with pytest.raises(ConfigError, match=r'\.it does not allow .* StoredAs\("it_2"\)'):
        harness.restart(release(add("it: str = 'x'")))
    harness.restart(release(add("it: int | str = 'x'")), rollout=True)
    assert read(harness, path) == "5"
    harness.restart(release(add("it: Annotated[str, StoredAs('it_2')] = 'x'")))
    assert read(harness, path) == "'x'"


def test_code_whose_pending_default_is_not_of_its_type_can_restart() -> None:
    harness: Harness = MachineHarness(release())
    for _ in range(2):
        harness.restart(release(field("it: str = None")), rollout=True)
        run(harness, "self.orders['a'] = Order(1)")
    assert read(harness, "self.orders['a'].it") == "None"


@pytest.mark.slow
def test_used_default_that_is_not_of_its_type_is_kept_when_edited() -> None:
    harness: Harness = MachineHarness(release())
    harness.restart(release(field("it: str = 5")), rollout=True)
    run(harness, "self.orders['a'] = Order(1)")
    for rollout in True, False:
        harness.restart(release(field("it: str = 6")), rollout=rollout)
        assert read(harness, "self.orders['a'].it") == "5"


def test_other_container_replaces_a_used_default_only_with_the_same_items() -> None:
    harness: Harness = MachineHarness(release())
    harness.restart(release(attribute("it: deque[int] = deque([1], 2)")), rollout=True)
    run(harness, "self.it[0] = 1")
    with pytest.raises(ConfigError, match=r"Shop\.it does not allow the default"):
        harness.restart(release(attribute("it: deque[int] = deque([7], 3)")))
    harness.restart(release(attribute("it: deque[int] = deque([1], 3)")))
    assert read(harness, "[*self.it], self.it.maxlen") == "([1], 3)"

"""Edits that meet another feature, another edit or a rollback keep what was acknowledged."""

import pytest

from mosaik.errors import CodecError, ConfigError, VersionNotInForce
from tests.groups.upgrades.class_edits import declared, status
from tests.groups.upgrades.harness_calls import deploy, read, run, started
from tests.groups.upgrades.indexes import BY_CENTS, TWINS, UNIQUE
from tests.groups.upgrades.member_calls import run as run_on
from tests.groups.upgrades.releases import Edit, attribute, field, migration, release, version
from tests.groups.upgrades.support import CONSENSUS
from tests.support.members import Members

MODEL = "@dataclass\nclass Order", "class Order(pydantic.BaseModel, extra='allow')"
COUNT, RETIRED = field("count: int = 0"), field("count: Annotated[int, Retired()] = 0")
MODIFY = "self.orders['a'].cents += 1"


def put(argument: str, body: str) -> Edit:
    return (
        "    @query\n",
        f"    @command\n    def put(self, {argument}) -> None: {body}\n\n    @query\n",
    )


PUT_ORDER = put("order: Order", "self.orders['a'] = order")


@pytest.mark.slow
def test_indexed_rows_that_do_not_fit_can_be_replaced_and_deleted() -> None:
    old = field("plan: Plan = Plan.FREE"), BY_CENTS
    harness = started("self.orders.update(a=Order(1), b=Order(3, Plan.PRO))", *old)
    run(harness, "self.orders['c'] = Order(4, Plan.PRO)")
    deploy(harness, *old, ("PRO = (20, 10)", ""), rollout=True)
    run(harness, MODIFY)
    run(harness, "self.orders['b'] = Order(5); del self.orders['c']")
    harness.upgrade()
    assert read(harness, "[*self.by]") == "[(2, 'a'), (5, 'b')]"


def test_indexed_row_whose_key_does_not_fit_can_be_deleted() -> None:
    wide = ("[str, Order", "[str | int, Order"), ("[int, str]", "[int, str | int]")
    harness = started("self.orders[7] = Order(1)", UNIQUE, *wide)
    deploy(harness, UNIQUE, rollout=True)
    run(harness, "del self.orders[7]")
    harness.upgrade()
    assert read(harness, "len(self.by)") == "0"


def test_call_that_catches_the_error_of_a_wide_value_still_fails() -> None:
    harness = started("self.it['a'] = '500'", attribute("it: dict[str, int | str] = {}"))
    lenient = declared("def get(it):\n    try: return it['a']\n    except ValueError: return 0")
    deploy(harness, lenient, attribute("it: dict[str, int] = {}"), rollout=True)
    with pytest.raises(CodecError, match="holds str"):
        run(harness, "self.it['a'] = get(self.it) + 1")
    with pytest.raises(CodecError, match="holds str"):
        read(harness, "get(self.it)")


@pytest.mark.parametrize("default", ["{}", "defaultdict(int)"])
def test_factory_is_kept_when_a_release_without_it_is_rolled_back(default: str) -> None:
    old = attribute("it: dict[str, int] = defaultdict(lambda: 5)")
    harness = started("pass", old)
    deploy(harness, attribute(f"it: dict[str, int] = {default}"), rollout=True)
    run(harness, "self.it['a'] = 1")
    deploy(harness, old)
    assert read(harness, "self.it['a'], self.it['b']") == "(1, 5)"


def test_corrected_container_of_a_pending_attribute_takes_effect() -> None:
    harness = started("pass")
    deploy(harness, attribute("it: deque[int] = deque(maxlen=1)"), rollout=True)
    run(harness, "len(self.it)")
    deploy(harness, attribute("it: deque[int] = deque(maxlen=5)"))
    run(harness, "self.it.extend([1, 2])")
    assert read(harness, "[*self.it]") == "[1, 2]"


def test_model_in_a_command_is_told_to_keep_its_extra_fields() -> None:
    harness = started("pass", MODEL, PUT_ORDER)
    with pytest.raises(ConfigError, match="Keep extra='allow'"):
        deploy(harness, PUT_ORDER)


@pytest.mark.slow_variants
@pytest.mark.parametrize("factory", ["functools.partial(int, 5)", "Start.five"])
def test_factory_may_become_a_partial_or_a_method(factory: str) -> None:
    harness = started("pass", attribute("it: dict[str, int] = defaultdict(lambda: 5)"))
    names = declared("import functools\nclass Start: five = classmethod(lambda cls: 5)")
    deploy(harness, names, attribute(f"it: dict[str, int] = defaultdict({factory})"))
    run(harness, "self.it['a'] += 1")
    assert read(harness, "self.it['a']") == "6"


def test_query_of_an_empty_container_whose_type_has_changed_is_not_reported() -> None:
    harness = started("pass", attribute("it: list[str] = []"))
    union = attribute("it: list[str] | deque[str] = deque()")
    deploy(harness, union, version(2), migration("self.it = deque(self.it)"))
    harness.upgrade()
    assert read(harness, "self.it") == "deque([])"


@pytest.mark.slow
@pytest.mark.parametrize("form", [(), (MODEL,)], ids=["attribute", "extra"])
def test_undeclared_value_that_equals_a_pending_default_is_kept(form: tuple[Edit, ...]) -> None:
    harness = started("it = self.orders['a'] = Order(cents=1); it.count = 0", *form)
    deploy(harness, *form, COUNT, rollout=True)
    assert read(harness, "self.orders['a'].count") == "0"
    with pytest.raises(VersionNotInForce, match=r"Order\.count"):
        run(harness, MODIFY)
    deploy(harness, *form)
    assert read(harness, "self.orders['a'].count") == "0"
    deploy(harness, *form, COUNT)
    run(harness, MODIFY)


@pytest.mark.parametrize("form", [(), (MODEL,)], ids=["attribute", "extra"])
def test_retiring_deletes_a_value_from_before_its_declaration(form: tuple[Edit, ...]) -> None:
    harness = started("it = self.orders['a'] = Order(cents=1); it.count = 3", *form)
    deploy(harness, *form, COUNT)
    deploy(harness, *form, RETIRED)
    run(harness, MODIFY)
    deploy(harness, *form)
    assert read(harness, "hasattr(self.orders['a'], 'count')") == "False"


def test_extra_field_in_a_timer_keeps_its_value_when_it_is_declared() -> None:
    schedule = "self.schedule(Shop.put(Order(cents=1, count=3, other=4)), after=5, key='k')"
    harness = started(schedule, MODEL, PUT_ORDER)
    deploy(harness, MODEL, PUT_ORDER, COUNT)
    deploy(harness, MODEL, PUT_ORDER, field("count: int = 9"))
    harness.advance(5)
    given = read(harness, "self.orders['a'].model_dump(exclude_unset=True)")
    assert given == "{'cents': 1, 'count': 3, 'other': 4}"


def test_renamed_private_attribute_is_refused() -> None:
    harness = started("pass", MODEL, field("_paid: int = 0"))
    with pytest.raises(ConfigError, match=r"Order\._paid was removed or renamed"):
        deploy(harness, MODEL, field("_total: int = 0"))
    deploy(harness, MODEL, field("_paid: int = 0"), field("_total: int = 0"))
    deploy(harness, MODEL, field("_total: int = 0"))


def test_enum_of_calls_cannot_be_renumbered_under_another_name() -> None:
    def levels(name: str, members: str) -> tuple[Edit, Edit]:
        return declared(f"{name} = Enum({name!r}, {members!r})"), put(f"it: {name}", "pass")

    harness = started("pass", *levels("Level", "LOW HIGH"))
    with pytest.raises(ConfigError, match=r"Level\.LOW .* Urgency\.NONE"):
        deploy(harness, *levels("Urgency", "NONE LOW HIGH"))
    deploy(harness, *levels("Urgency", "LOW HIGH NONE"))


def test_rows_are_read_under_a_new_tag_with_a_colon() -> None:
    harness = started("self.orders['a'] = Order(1)")
    deploy(harness, field("__tag__ = 'shop:order'"))
    assert read(harness, "self.orders['a']") == "Order(cents=1)"


def test_class_that_shared_its_name_is_found_by_the_tag_with_its_module() -> None:
    home = "class Shop(", "A.Status.__module__ = B.Status.__module__ = 'app'\n\nclass Shop("
    old = *status("A", "OPEN"), *status("B", "OPEN"), home
    harness = started("self.of_A['a'] = A.Status.OPEN", *old)
    deploy(
        harness, *old, ("'app'", "'moved'; A.Status.__tag__ = 'app.A.Status:Status'"), rollout=True
    )
    run(harness, "self.of_A['b'] = self.of_A['a']")
    deploy(harness, *old)
    assert read(harness, "self.of_A['b'] is A.Status.OPEN") == "True"


async def test_status_names_the_rows_that_prevent_a_unique_index(members: Members) -> None:
    old = release(BY_CENTS)
    member = await members.start(machine=old)
    await member.group.execute(old.run(TWINS))
    await member.restart(machine=release(UNIQUE))
    assert "'a' and 'b'" in str((await member.group.inspect()).problems)


MARKS = {
    "tag": field("__tag__ = 'Order'"),
    "retired": ("cents: int", "cents: Annotated[int, Retired()] = 0"),
}


@pytest.mark.slow
@pytest.mark.parametrize("mark", MARKS)
@pytest.mark.parametrize("marked", [0, 1])
@pytest.mark.timeout(60)
async def test_group_starts_from_code_with_and_without_a_mark(
    members: Members, mark: str, marked: int
) -> None:
    old, new = release(PUT_ORDER), release(PUT_ORDER, MARKS[mark])
    by_peer = sorted([await members.add(), await members.add()], key=lambda it: it.peer)
    for at, member in enumerate(by_peer):
        member.join(
            machine=new if at == marked else old,
            consensus=CONSENSUS | {"bootstrap_expect": 2, "election_timeout": 1.0},
        )
    for member in by_peer:
        await member.group.when().online()
        await run_on(member, "self.orders['a'] = Order(1)")


@pytest.mark.slow
@pytest.mark.parametrize("newer", [0, 1])
@pytest.mark.timeout(60)
async def test_first_migration_stores_no_attribute_that_a_member_lacks(
    members: Members, newer: int
) -> None:
    shared = version(2), migration("getattr(self, 'it', 0)")
    old, new = release(*shared), release(*shared, attribute("it: int = 1"))
    by_peer = sorted([await members.add(), await members.add()], key=lambda it: it.peer)
    for at, member in enumerate(by_peer):
        member.join(
            machine=new if at == newer else old,
            consensus=CONSENSUS | {"bootstrap_expect": 2, "election_timeout": 1.0},
        )
    for member in by_peer:
        await member.group.when().online()
        await run_on(member, "pass")
        assert "it" not in member.machine._mosaik_runner.rows.heads

"""Indexes on nested fields, and on the items of lists and sets."""

from datetime import timedelta

import pytest

from mosaik import ConfigError, DuplicateKey, MosaikError
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.state_machine.values import keys
from tests.groups.upgrades.member_calls import lead, read, run
from tests.groups.upgrades.releases import attribute, field, migration, release, version
from tests.machines.machine.indexes.shops import harness_with, owner


def index(key, *fields, unique=False):
    mark = f"IndexOf('orders', {', '.join(map(repr, fields))}, unique={unique}, skip_none=True)"
    return attribute(f"by: Annotated[Table[{key}, str], {mark}]")


@pytest.mark.parametrize(
    ("line", "fields", "message"),
    [
        ("owner: Owner", ["owner.land"], r"Owner\.land, which is no field. There are: country"),
        ("owner: Owner", ["owner"], "Name one of its fields, as in 'owner.country'"),
        ("owner: Owner", ["owner."], "no field. There are: country"),
        ("owner: Owner", ["owner.country.code"], "not always a record. End the path there"),
        ("owner: Owner | str", ["owner.country"], "not always a record"),
        ("owner: Owner", ["owner.fax"], r"needs Owner\.fax, which is retired; remove the index"),
        ("owner: Annotated[Owner | None, Retired(2)] = None", ["owner.country"], "is retired"),
        ("owners: list[Owner]", ["owners.country"], "is a container.* a field of their own"),
        ("owners: dict[str, Owner]", ["owners.a"], "is a container"),
        ("owners: list[Owner]", ["owners"], "items cannot be keys of a Table. Use a list or set"),
        ("tags: list[list[str]]", ["tags"], "items cannot be keys"),
        ("tags: list", ["tags"], "items cannot be keys"),
        ("tags: list[str] | str", ["tags"], "not always a list or a set. Declare it as one"),
        ("a: list[str]; b: set[str]", ["a", "b"], "both 'a' and 'b'.* an index for each"),
        ("tags: set[int]", ["tags"], r"declare it as Table\[tuple\[int, str\], str\]"),
    ],
)
def test_mistaken_path_is_refused_with_a_remedy(line, fields, message):
    declared = owner("country: str", "fax: Annotated[str, Retired(2)] = ''")
    with pytest.raises(ConfigError, match=message):
        release(declared, field(line), version(2), index("tuple[str, str]", *fields))


@pytest.mark.parametrize(
    "base", ["typing.TypedDict", "typing.NamedTuple", "msgspec.Struct", "pydantic.BaseModel"]
)
def test_path_leads_through_each_kind_of_record(base):
    _, keys_after = harness_with(
        owner("country: str", "tags: frozenset[int]", head=f"class Owner({base})"),
        field("owner: Owner | None"),
        index("tuple[int, str, str]", "owner.tags", "owner.country"),
    )
    order = "Order(1, Owner(country='se', tags=frozenset([2, 1])))"
    assert keys_after(f"self.orders['a'] = {order}") == [(1, "se", "a"), (2, "se", "a")]
    assert keys_after("self.orders['a'].owner = None") == []


def test_tuple_and_key_with_a_dot_are_each_one_value():
    order = "Order = typing.TypedDict('Order', {'a.b': tuple[int, ...]})"
    _, keys_after = harness_with(
        ("@dataclass\nclass Order:\n    cents: int", order),
        index("tuple[int, ...]", "a.b", unique=True),
    )
    assert keys_after("self.orders['a'] = {'a.b': (1, 2)}") == [(1, 2)]


def test_unique_index_lets_a_record_repeat_an_item_but_not_share_it():
    edits = field("codes: list[Decimal]"), index("Decimal", "codes", unique=True)
    harness, keys_after = harness_with(*edits)
    first = "self.orders['a'] = Order(1, [Decimal('1.0'), Decimal(2), 1])"
    second = "self.orders['b'] = Order(1, [3, 2])"
    assert keys_after(first) == [1, 2]
    (plain := type(harness.machine)()).run(first)
    for execute in keys_after, plain.run:
        with pytest.raises(DuplicateKey, match=r"orders\['a'\] and orders\['b'\] both have"):
            execute(second)
    assert keys_after(f"{second}; del self.orders['a'].codes[:2]") == [1, 2, 3]
    assert [*harness.machine.by.values()] == ["a", "b", "b"]


@pytest.mark.parametrize("value", ["'abc'", "5", "[5]", "[['a']]"])
def test_wrong_value_for_a_list_fails_the_command_and_names_the_record(value):
    _, keys_after = harness_with(field("tags: list[str]"), index("tuple[str, str]", "tags"))
    keys_after("self.orders['a'] = Order(1, ['x'])")
    with pytest.raises((MosaikError, TypeError), match=r"Shop\.by cannot hold orders\['a'\]"):
        keys_after(f"it = self.orders['a']; len(self.by); it.tags = {value}")
    assert keys_after("pass") == [("x", "a")]


def test_items_of_a_model_with_enum_values_are_indexed_as_members():
    _, keys_after = harness_with(
        owner(
            "model_config = {'use_enum_values': True}",
            "sizes: list[Size]",
            head="class Size(Enum):\n    S = 's'\n\nclass Owner(pydantic.BaseModel)",
        ),
        field("owner: Owner"),
        index("Size", "owner.sizes", unique=True),
    )
    (size,) = keys_after("self.orders['a'] = Order(1, Owner(sizes=[Size.S]))")
    assert size.name == "S"


def test_entries_are_removed_although_their_times_have_moved(monkeypatch):
    harness, keys_after = harness_with(
        field("days: list[datetime]"), index("datetime", "days", unique=True)
    )
    keys_after("self.orders['a'] = Order(1, [datetime(2040, 1, it) for it in (1, 3, 5)])")
    keys_after("self.orders['b'] = Order(1, [datetime(2040, 2, 1)])")
    sort_key_of = keys._moment
    monkeypatch.setattr(keys, "_moment", lambda moment: sort_key_of(moment + timedelta(days=1)))
    keys_after("self.orders['a'].days.pop()")
    assert [*harness.machine.by.values()] == ["a", "a", "b"]


def test_index_that_moves_from_a_tuple_to_a_list_is_built_again():
    harness, keys_after = harness_with(
        field("tags: tuple[str, ...]"), index("tuple[str, ...]", "tags", unique=True)
    )
    assert keys_after("self.orders['a'] = Order(1, ('x', 'y'))") == [("x", "y")]
    both = field("tags: tuple[str, ...]; labels: list[str] = field(default_factory=list)")
    convert = migration("self.orders['a'].labels += self.orders['a'].tags")
    harness.restart(release(both, index("str", "labels", unique=True), convert, version(2)))
    harness.upgrade()
    assert [*harness.machine.by] == ["x", "y"]


def test_only_members_of_protocol_9_are_sent_a_path():
    edits = field("tags: list[str]"), index("tuple[str, str]", "tags")
    code, without = (kind_of(release(*it)()).code for it in (edits, edits[:1]))
    own, older = code.declaration_for(9), code.declaration_for(8)
    assert b'"steps"' in own.contents
    for spec in older, code.spec_for_clients(own), code.declare_to_clients(1, own)[0]:
        assert b'"steps"' not in spec.contents
    # An older leader must see that a change is pending.
    assert code.structure_of(older) != code.structure_of(without.declaration)


@pytest.mark.slow
async def test_leader_without_the_index_keeps_it_under_other_names_for_its_steps(members):
    indexed = release(
        owner("tags: list[str]"), field("owner: Owner"), index("tuple[str, str]", "owner.tags")
    )
    renames = (
        owner("labels: Annotated[list[str], StoredAs('tags')]"),
        field("holder: Annotated[Owner, StoredAs('owner')]"),
    )
    await members.form(2, machine=indexed)
    old, new = members
    await run(old, "self.orders['a'] = Order(1, Owner(['x', 'y']))")
    await new.restart(machine=release(*renames))
    await lead(new, members)
    await run(new, "self.orders['a'].holder.labels[0] = 'z'")
    expected = "[('y', 'a'), ('z', 'a')]"
    assert await read(old, "[*self.by]") == expected
    # A rename is no other index, so the new code reads it at once.
    await new.restart(machine=release(*renames, index("tuple[str, str]", "holder.labels")))
    assert await read(new, "[*self.by]") == expected

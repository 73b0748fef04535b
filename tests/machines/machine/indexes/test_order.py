"""Descending fields, and the records that have None in an indexed field."""

from copy import deepcopy

import pytest

from mosaik import Table
from mosaik.client.operator import fetch_rows
from mosaik.errors import ConfigError, DuplicateKey, QueryOffline
from mosaik.machines.machine.rows.store import PUT
from mosaik.machines.schema.model import FieldPath, Index, OrderedField
from mosaik.protocol.operators.operations import ReadRow
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.testing import MachineHarness
from tests.client.settings import OVER_TLS
from tests.groups.upgrades.member_calls import lead, read, run
from tests.groups.upgrades.releases import attribute, field, release
from tests.machines.machine.indexes.shops import IMPORTS, harness_with, owner

DUE = field("due: int | None = None")
FILL = "self.orders.update(a=Order(1, due=2), b=Order(5), c=Order(5, due=1), d=Order(5))"


def index(key, arguments):
    return attribute(f"by: Annotated[Table[{key}, str], IndexOf('orders', {arguments})]")


SKIPPING = index("tuple[int, str]", "'due', skip_none=True")
KEEPING = index("tuple[int | None, str]", "'due'")
DESCENDING = index("tuple[int | None, str]", "'-due'")


@pytest.mark.parametrize(
    ("declared", "expected"),
    [
        (index("tuple[int, str]", "'-cents'"), [(5, "b"), (5, "c"), (5, "d"), (1, "a")]),
        (SKIPPING, [(1, "c"), (2, "a")]),
        (KEEPING, [(1, "c"), (2, "a"), (None, "b"), (None, "d")]),
        (DESCENDING, [(None, "b"), (None, "d"), (2, "a"), (1, "c")]),
        (index("int", "'-due', unique=True"), [2, 1]),
        (index("tuple[int, int]", "'-cents', 'due', unique=True"), [(5, 1), (1, 2)]),
    ],
)
def test_order_of_the_keys(declared, expected):
    _, keys_after = harness_with(DUE, declared)
    assert keys_after(FILL) == expected


def test_field_whose_default_is_none_is_optional_whatever_its_type():
    sloppy = field("due: int = None")
    with pytest.raises(ConfigError, match="may be None"):
        harness_with(sloppy, index("tuple[int, str]", "'due'"))
    assert harness_with(sloppy, SKIPPING)[1](FILL) == [(1, "c"), (2, "a")]
    harness, keys_after = harness_with(sloppy, DESCENDING)
    assert keys_after(FILL) == [(None, "b"), (None, "d"), (2, "a"), (1, "c")]
    assert [*harness.machine.by.range(prefix=(None,))] == [((None, "b"), "b"), ((None, "d"), "d")]
    assert harness.machine.by.count(start=(99,)) == 2


def test_each_optional_field_has_its_own_rule():
    declared = index("tuple[str, int | None, str]", "'runner', 'due', skip_none=True")
    _, keys_after = harness_with(DUE, field("runner: str | None = None"), declared)
    assert keys_after(f"{FILL}; self.orders['b'].runner = 'r'") == [("r", None, "b")]


def test_missing_step_and_missing_list_count_as_none():
    _, keys_after = harness_with(
        owner("tags: list[str | None]"),
        field("owner: Owner | None = None"),
        index("tuple[str | None, str]", "'-owner.tags'"),
    )
    orders = "a=Order(1), b=Order(1, owner=Owner(['x', None, 'y'])), c=Order(1, owner=Owner([]))"
    found = keys_after(f"self.orders.update({orders})")
    assert found == [(None, "a"), (None, "b"), ("y", "b"), ("x", "b")]
    assert keys_after("self.orders['b'].owner = None") == [(None, "a"), (None, "b")]


@pytest.mark.parametrize(
    ("edits", "message"),
    [
        (
            [index("tuple[int, str]", "'-due'")],
            r"'-due', which may be None.* skip_none=True.* Table\[tuple\[int \| None, str\], str\]",
        ),
        ([field("x: typing.Literal[1, None] = 1"), index("tuple[int, str]", "'x'")], "may be None"),
        (
            [
                owner("n: typing.NotRequired[int]", head="class Owner(typing.TypedDict)"),
                field("owner: Owner"),
                index("tuple[int, str]", "'owner.n'"),
            ],
            "may be None",
        ),
        ([index("tuple[int | None, str]", "'due', skip_none=True")], "remove one of the two"),
        (
            [index("int | None", "'due', unique=True")],
            r"Table\[int, str\]. A unique index leaves out",
        ),
        (
            [index("tuple[int | None, str]", "'cents'")],
            r"declare it as Table\[tuple\[int, str\], str\]",
        ),
        ([index("tuple[int, str]", "'-cent'")], r"Order\.cent, which is no field"),
    ],
)
def test_unclear_declaration_is_refused_with_a_remedy(edits, message):
    with pytest.raises(ConfigError, match=message):
        release(IMPORTS, DUE, *edits)


def test_key_of_a_typed_dict_may_begin_with_a_minus_sign():
    _, keys_after = harness_with(
        ("class Plan(", "Row = typing.TypedDict('Row', {'-n': int})\nclass Plan("),
        attribute("rows: dict[str, Row] = {}"),
        attribute("by: Annotated[Table[int, str], IndexOf('rows', '-n', unique=True)]"),
    )
    assert keys_after("self.rows.update(a={'-n': 2}, b={'-n': 1})") == [1, 2]


@pytest.mark.parametrize(
    ("of", "values", "prefixes"),
    [
        ("str", ["", "a", "a\0", "a\0b", "ab", "b"], ["", "a", "a\0", "c"]),
        ("bytes", [b"", b"\0", b"\0\xff", b"\1", b"\xff", b"\xff\xff"], [b"", b"\0", b"\xff"]),
        ("tuple[str, int]", [("a", 1), ("a", 2), ("a\0", 1), ("b", 1)], [(), ("a",), ("a", 1)]),
        ("tuple[int, ...]", [(), (1,), (1, 0), (1, 2), (2,)], [(), (1,), (1, 2)]),
    ],
)
def test_prefix_within_the_only_field_of_a_unique_index(of, values, prefixes):
    harness, keys_after = harness_with(field(f"x: {of}"), index(of, "'-x', unique=True"))
    assert keys_after(f"for it in {values}: self.orders[repr(it)] = Order(1, x=it)") == values[::-1]
    for prefix in prefixes:
        found = [key for key, _ in harness.machine.by.range(prefix=prefix)]
        assert found == [it for it in values[::-1] if it[: len(prefix)] == prefix]
    assert [key for key, _ in harness.machine.by.range(start=values[1])] == values[1::-1]
    with pytest.raises(DuplicateKey):
        keys_after(f"self.orders['twin'] = Order(1, x={values[1]!r})")


def test_naive_bound_among_descending_aware_times_is_refused():
    harness, keys_after = harness_with(
        field("at: datetime"), index("tuple[datetime, str]", "'-at'")
    )
    keys_after("self.orders['a'] = Order(1, at=datetime.fromisoformat('2026-03-01T12:00Z'))")
    with pytest.raises(TypeError, match=r"has a naive datetime where the key .* an aware datetime"):
        harness.query(type(harness.machine).read("self.by.count(start=(datetime.min,))"))


def test_copy_keeps_the_order_until_it_is_stored():
    harness, keys_after = harness_with(
        DUE, DESCENDING, attribute("saved: Table[tuple[int | None, str], str]")
    )
    keys = keys_after(f"{FILL}; self.saved = self.by.copy(); del self.saved[2, 'a']")
    assert [*harness.machine.saved] == [(None, "b"), (None, "d"), (1, "c")]
    assert repr(harness.machine.by) == f"Table({ {key: key[1] for key in keys} })"
    copy = harness.machine.by.copy()
    copy[3, "e"] = "e"
    assert [*copy] == [*keys[:2], (3, "e"), *keys[2:]]
    assert deepcopy(copy) == Table(copy) == copy


def test_stored_bytes_are_fixed():
    path = FieldPath(("n",))
    order = Index("rows", (OrderedField(path, True, True), OrderedField(path, False, True))).order
    assert order.sort_key((1, None, "a")).hex(" ") == "f6 0d 7f fe fe ff ff fc f5 61 00 00"
    assert order.sort_key((None, 1, "a")).hex(" ") == "f6 03 ff f2 80 01 01 00 f5 61 00 00"


def test_skipping_none_is_the_definition_that_earlier_releases_stored():
    stored = release(DUE, SKIPPING)()._mosaik_runner.definition.state.indexes["by"]
    assert stored.definition == Index("orders", ("due",))
    assert stored.text == "IndexOf('orders', 'due') by declared types"


@pytest.mark.parametrize("declared", [KEEPING, index("tuple[int, str]", "'-cents'")])
def test_only_members_of_protocol_10_are_sent_an_order(declared):
    code, without = (kind_of(release(DUE, *it)()).code for it in ([declared], []))
    own, older = code.declaration_for(10), code.declaration_for(9)
    assert b'"index"' in own.contents
    for spec in older, code.declaration_for(8), code.spec_for_clients(own):
        assert b'"index"' not in spec.contents
    assert code.structure_of(older) != code.structure_of(without.declaration)


@pytest.mark.slow
@pytest.mark.real_time
async def test_operator_finds_one_entry_by_its_printed_key(members):
    member = await members.add(OVER_TLS)
    await member.start(machine=release(DUE, DESCENDING))
    await run(member, FILL)
    async with member.operator() as operator:
        for key, expected in ('[null, "b"]', ["b"]), ('[2, "a"]', ["a"]), ('[3, "a"]', []):
            excerpt = await fetch_rows(operator, ReadRow("by", key))
            assert [it[-1] for it in excerpt.rows if tuple(it[:2]) == (PUT, "by")] == expected


@pytest.mark.slow
@pytest.mark.parametrize("rows", [0, 3000])
def test_another_direction_or_rule_builds_the_index_again(rows):
    harness = MachineHarness(first := release(DUE, SKIPPING))
    harness.execute(
        first.run(f"{FILL}; self.orders.update((str(it), Order(1, due=0)) for it in range({rows}))")
    )
    for declared, expected in (KEEPING, "cabd"), (DESCENDING, "bdac"), (SKIPPING, "ca"):
        harness.restart(release(DUE, declared))
        harness.upgrade()
        found = "".join(key for key in harness.machine.by.values() if key.isalpha())
        assert (found, len(harness.machine.by)) == (expected, len(expected) + rows)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "old_order", "new_order"),
    [(SKIPPING, DESCENDING, "ca", "bdac"), (DESCENDING, KEEPING, "bdac", "cabd")],
)
async def test_leader_keeps_the_order_in_force_during_a_rollout(
    members, before, after, old_order, new_order
):
    await members.form(3, machine=release(DUE, before))
    new, other, old = members
    for member in new, other:
        await member.restart(machine=release(DUE, after))
    await lead(new, members)
    await run(new, f"{FILL}; self.orders['e'] = Order(1)")
    await run(new, "del self.orders['e']")
    assert await read(old, "''.join(self.by.values())") == repr(old_order)
    with pytest.raises(QueryOffline, match="not in force yet"):
        await read(new, "self.by")
    await old.restart(machine=release(DUE, after))
    await old.group.upgrade()
    assert await read(new, "''.join(self.by.values())") == repr(new_order)

"""`Table` and the order of keys, against `sorted`."""

# ruff: noqa: DTZ901 - naive times are keys too

from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from itertools import product
from math import inf, nan
from typing import Any, Final, cast
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from mosaik import Machine, Table, query
from mosaik.errors import ConfigError
from mosaik.state_machine.values.keys import sort_key_of, table_sort_key_of
from mosaik.testing import MachineHarness
from tests.machines.machine.evaluation.replicas import Replicas
from tests.state_machine.values.everyday import Plan

TEXTS: Final = ["", "\0", "a", "a\0", "a\0b", "a\1", "ab", "é", "\udc80", "\U0010ffff"]
KEYS: Final[dict[str, list[Any]]] = {
    "text": TEXTS,
    "bytes": [b"", b"\0", b"\0\xff", b"\1", b"a", b"a\xfe", b"a\xff", b"a\xff\0", b"b", b"\xff"],
    "numbers": [-inf, -(2**70), -256, -255, -1.5, -1.25, -1, -1e-300, 0, 0.25, 0.5, 255, 256, inf],
    "tuples": [(), ("a",), *product(TEXTS[2:5], (-1, 0, 300)), ("b", 1, b"")],
    "dates": [date.min, date(2020, 1, 2), date.max],
    "naive": [datetime.min, datetime.min + timedelta.resolution, datetime.max],
    "aware": [
        each.replace(tzinfo=timezone(timedelta(hours=hours)))
        for each, hours in product((datetime.min, datetime.max), (-23, 0, 23))
    ],
    "decimals": [*map(Decimal, ("-Inf", "-1.1", "-1", "0.09", "0.1", "0.50", "2", "1E+3"))],
    "UUIDs": [UUID(int=1), UUID(int=256)],
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", KEYS)
def test_range_selects_what_comparisons_select(kind: str) -> None:
    keys = sorted(KEYS[kind])
    prefixes = [None, *(keys if kind in ("text", "bytes", "tuples") else ())]

    def check(table: Table[Any, int]) -> None:
        assert list(table) == keys
        for start, stop, prefix in product(keys[::2], [None, *keys[1::2]], prefixes):
            expected = [
                (key, 0)
                for key in keys
                if start <= key and (stop is None or key < stop)
                if prefix is None or key[: len(prefix)] == prefix
            ]
            bounds: Any = {"start": start, "stop": stop, "prefix": prefix}
            assert list(table.range(**bounds)) == expected
            assert list(table.range(**bounds, reverse=True, limit=2)) == expected[::-1][:2]
            rest = table.copy()
            assert rest.delete_range(**bounds, limit=2) == len(expected[:2])
            assert [*rest] == [key for key in keys if (key, 0) not in expected[:2]]
            after = keys[len(keys) // 2]
            assert [*table.range(**bounds, after=after)] == [it for it in expected if it[0] > after]
            earlier = [it for it in reversed(expected) if it[0] < after]
            assert [*table.range(**bounds, after=after, reverse=True)] == earlier

    check(table := Table(dict.fromkeys(reversed(keys), 0)))
    Replicas(a=(Table, table)).read(lambda it: check(it.a))


def test_table_needs_no_default_and_takes_a_dict() -> None:
    class Shop(Machine, name="shop"):
        orders: Table[int, str]

    shop: Any = Shop()
    assert shop.orders == {}
    shop.orders = {2: "b", 1: "a"}
    assert repr(shop.orders) == "Table({1: 'a', 2: 'b'})"


def test_mistaken_key_or_bound_raises_with_a_remedy() -> None:
    table = Table[Any, int]({("ann", 1): 0})
    with pytest.raises(TypeError, match=r"\(item,\)"):
        table.range(prefix="ann")
    with pytest.raises(TypeError, match="NaN cannot be a key"):
        table[nan] = 0
    one, other = (cast("Any", Enum)(name, "A") for name in ("One", "Other"))
    table[one.A] = 0
    with pytest.raises(TypeError, match="members of one enum"):
        table[other.A] = 0
    with pytest.raises(ConfigError, match="the keys of a Table must be"):
        Replicas(a=(Table[timedelta, int], {}))
    for text in "NaN", "sNaN", "1E+999999", "1E-999999":
        with pytest.raises(TypeError, match="cannot be a key"):
            table[Decimal(text)] = 0
    for bound in datetime.min, date.min:
        with pytest.raises(TypeError, match=r"where the key .* has an aware datetime"):
            Table[Any, int]({("ann", datetime.now(UTC)): 0}).range(start=("ann", bound))


@pytest.mark.parametrize(
    ("of", "key", "bound", "message"),
    [
        (int, 7, "7", "has text where the key .* has a number"),
        (str, "7", 7, "has a number where the key .* has text"),
        (UUID, UUID(int=1), str(UUID(int=1)), "has text where the key .* has a UUID"),
        (tuple[str, date], ("a", date.min), ("a", "2020"), "has text where the key .* has a date"),
        (tuple[int, ...], (1, 2), (1, b""), "has bytes where the key .* has a number"),
    ],
)
def test_range_refuses_a_bound_of_another_kind(of: Any, key: Any, bound: Any, message: str) -> None:
    def check(table: Table[Any, int]) -> None:
        for name in "start", "stop", "prefix", "after":
            with pytest.raises(TypeError, match=f"{name}=.* ({message}|does not fit the type)"):
                table.range(**{name: bound})

    check(Table({key: 0}))
    for rows in {}, {key: 0}:
        replicas = Replicas(a=(Table[of, int], rows))
        replicas.read(lambda it: check(it.a))
        replicas.changes(lambda it: check(it.a))


def test_range_takes_each_declared_kind_whatever_the_rows_are() -> None:
    def check(table: Table[Any, int]) -> None:
        assert [*table.range(prefix=("a",))] == []
        assert [*table.range(start=(0.5, None), stop=(1, inf))] == [((1, 2), 0)]

    declared: Any = Table[tuple[int | str, int], int]
    for of in declared, declared | None:
        Replicas(a=(of, Table({(1, 2): 0}))).read(lambda it: check(it.a))
    check(Table({(1, 2): 0, ("b", 1): 0}))


def test_migration_of_an_empty_table_takes_a_bound_of_the_earlier_type() -> None:
    class Shop(Machine, name="shop", version=2):
        orders: Table[str, int]
        is_migrated: bool = False

        def migrate(self, version: int) -> None:
            earlier: Any = self.orders
            self.orders = Table({str(key): value for key, value in earlier.range(start=100)})
            self.is_migrated = True

        @query
        def is_ready(self) -> bool:
            return self.is_migrated

    assert MachineHarness(Shop).query(Shop.is_ready())


def test_decimal_is_sorted_exactly_among_the_other_numbers() -> None:
    tails = (
        "",
        ".0",
        ".1",
        ".10",
        ".5",
        ".5" + "0" * 30 + "1",
        "." + "9" * 40,
        "." + "0" * 400 + "1",
    )
    texts = [*map("".join, product("+-", ("0", "1", str(2**53 + 1), "9" * 400), tails))]
    numbers: list[Any] = [
        *map(Decimal, texts),
        *(float(it) for it in texts if "9" * 400 not in it),
        2**53 + 1,
    ]
    keys = [*product(numbers, ("", "z"))]
    table = Table((key, 0) for key in keys)
    expected = sorted({(Fraction(number), text) for number, text in keys})
    assert [(Fraction(number), text) for number, text in table] == expected
    assert all(len([*table.range(prefix=(number,))]) == 2 for number in numbers)


def test_both_occurrences_of_a_repeated_hour_are_keys() -> None:
    first = datetime(2025, 10, 26, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    times = first, first.replace(fold=1)

    def check(table: Table[Any, int]) -> None:
        assert [table.copy()[each] for each in times] == [0, 1]
        assert [table[each.astimezone(UTC)] for each in times] == [0, 1]
        assert [each.isoformat() for each in table] == [each.isoformat() for each in times]

    check(table := Table((each, each.fold) for each in times))
    Replicas(a=(Table[datetime, int], table)).read(lambda it: check(it.a))


def test_key_keeps_the_bytes_under_which_stored_rows_are_found() -> None:
    key = (None, -1.5, 300, b"\0", "é", UUID(int=1), date(2020, 1, 2), Plan.FREE)
    assert sort_key_of(key).hex() == (
        "f6f0f27ffffe014008000000000000f28002012c00f400ff00f5c3a900f70000"
        "0000000000000000000000000001f80b4092f9f5667265650000"
    )
    assert table_sort_key_of(key) == sort_key_of(key)
    later = Decimal("-1.1"), datetime.max, datetime(2020, 1, 2, tzinfo=UTC)
    assert table_sort_key_of(later).hex() == (
        "f6f27ffffe01400e666666666666ff3900fa0461041fe9767ffffb00e25b2ffcd4c00000"
    )


def test_range_continues_after_a_cursor_that_json_has_made_a_list() -> None:
    cursor: Any = ["a", 1]
    assert list(Table[Any, int]({("a", 1): 1, ("a", 2): 2}).range(after=cursor)) == [(("a", 2), 2)]

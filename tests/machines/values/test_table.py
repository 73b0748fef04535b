"""`Table` and the order of keys, against `sorted`."""

from datetime import date, datetime
from enum import Enum
from itertools import product
from math import inf, nan
from typing import Any, Final, cast
from uuid import UUID

import pytest

from mosaik import Machine, Table
from mosaik.errors import ConfigError
from mosaik.machines.values.keys import place_of
from tests.machines.machine.evaluation.replicas import Replicas
from tests.machines.values.everyday import Plan

TEXTS: Final = ["", "\0", "a", "a\0", "a\0b", "a\1", "ab", "é", "\udc80", "\U0010ffff"]
KEYS: Final[dict[str, list[Any]]] = {
    "text": TEXTS,
    "bytes": [b"", b"\0", b"\0\xff", b"\1", b"a", b"a\xfe", b"a\xff", b"a\xff\0", b"b", b"\xff"],
    "numbers": [-inf, -(2**70), -256, -255, -1.5, -1.25, -1, -1e-300, 0, 0.25, 0.5, 255, 256, inf],
    "tuples": [(), ("a",), *product(TEXTS[2:5], (-1, 0, 300)), ("b", 1, b"")],
    "dates": [date.min, date(2020, 1, 2), date.max],
    "UUIDs": [UUID(int=1), UUID(int=256)],
}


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
    with pytest.raises(ConfigError, match="use its timestamp"):
        Replicas(a=(Table[datetime, int], {}))


def test_key_keeps_the_bytes_under_which_stored_rows_are_found() -> None:
    key = (None, -1.5, 300, b"\0", "é", UUID(int=1), date(2020, 1, 2), Plan.FREE)
    assert place_of(key).hex() == (
        "f6f0f27ffffe014008000000000000f28002012c00f400ff00f5c3a900f70000"
        "0000000000000000000000000001f80b4092f9f5667265650000"
    )

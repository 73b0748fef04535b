"""`Table.count` and the `offset` of `Table.range` act alike on a real table and on each of its views."""

from dataclasses import dataclass
from random import Random
from typing import Annotated
from unittest.mock import Mock

import pytest

from mosaik import IndexOf, Table
from mosaik.machines.machine.cells import CellCodec
from mosaik.machines.machine.indexes.view import IndexView
from mosaik.machines.machine.rows import collection, paged
from mosaik.machines.machine.rows.pool import PagePool
from mosaik.machines.machine.views.converted import UnsortedTableView
from mosaik.primitives.page_file import PageFile
from mosaik.testing import MachineHarness
from tests.machines.machine.evaluation.replicas import Scripted

ENTRIES = Table[tuple[str, int], int]


@dataclass
class Order:
    customer: str


class Earlier(Scripted, name="shop"):
    entries: dict[tuple[str, int], int] = {}


class Converting(Scripted, name="shop"):
    entries: ENTRIES


class Shop(Scripted, name="shop"):
    entries: ENTRIES
    orders: dict[int, Order] = {}
    by_customer: Annotated[ENTRIES, IndexOf("orders", "customer")]


@pytest.fixture(autouse=True)
def tiny_leaves(monkeypatch):
    monkeypatch.setattr(collection, "_LEAF_ROWS", 4)
    monkeypatch.setattr(collection, "_STRIDE", 3)
    monkeypatch.setattr(paged, "_PAGE_ROWS", 4)


def write(harness, body):
    Scripted.bodies["write"] = body
    harness.execute(harness.machine.__class__.write())


def read(harness, body):
    Scripted.bodies["read"] = body
    return harness.query(harness.machine.__class__.read())


def converting():
    harness = MachineHarness(Earlier)
    write(harness, "self.entries['a', 0] = 0")
    harness.restart(Converting, rollout=True)
    assert read(harness, lambda it: type(it.entries) is UnsortedTableView)
    return harness


def change(random, table, model):
    for _ in range(30):
        key = random.choice("abc"), random.randrange(40)
        if random.random() < 0.7:
            table[key] = model[key] = key[1]
        else:
            assert table.pop(key, None) == model.pop(key, None)


def compare(random, table, model):
    def maybe():
        return random.choice([None, None, (random.choice("abcd"), random.randrange(40))])

    for _ in range(20):
        start, stop, after, reverse = maybe(), maybe(), maybe(), random.random() < 0.5
        prefix = random.choice([None, None, ("b",)])
        expected = [
            (key, value)
            for key, value in sorted(model.items(), reverse=reverse)
            if (start is None or key >= start) and (stop is None or key < stop)
            if prefix in (None, key[:1])
            if after is None or (key < after if reverse else key > after)
        ]
        given = {"start": start, "stop": stop, "prefix": prefix, "after": after, "reverse": reverse}
        assert table.count(**given) == len(expected)
        for offset in 0, random.randrange(len(expected) + 2), len(expected), 10**30:
            limit = random.choice([None, 0, 1, 7])
            assert [*table.range(**given, offset=offset, limit=limit)] == expected[offset:][:limit]


def test_real_table_agrees_with_a_sorted_list():
    random, table, model = Random(1), Table(), {}
    for _ in range(10):
        compare(random, table, model)
        change(random, table, model)


@pytest.mark.slow
@pytest.mark.parametrize("is_on_disk", [False, True])
def test_table_and_index_agree_with_a_sorted_list_in_commands_and_queries(is_on_disk, tmp_path):
    random, harness, entries, index = Random(2), MachineHarness(Shop), {}, {}
    if is_on_disk:
        harness.machine._mosaik_runner.next_pool = PagePool(PageFile(tmp_path / "p", None), 5000)
        harness.machine.restore(iter([*harness.machine.snapshot()]))

    def check(shop):
        compare(random, shop.by_customer, index)
        compare(random, shop.entries, entries)

    def change_and_check(shop):
        assert type(shop.by_customer) is IndexView
        change(random, shop.entries, entries)
        for number in random.sample(range(60), 20):
            shop.orders.setdefault(number, Order("a")).customer = random.choice("abc")
        shop.orders.pop(random.randrange(60), None)
        index.clear()
        index.update({(order.customer, number): number for number, order in shop.orders.items()})
        assert shop.by_customer.count() == len(index)
        check(shop)

    for _ in range(8):
        read(harness, check)
        write(harness, change_and_check)
    assert (tmp_path / "p").exists() == is_on_disk


@pytest.mark.slow
def test_dict_that_is_becoming_a_table_agrees_with_a_sorted_list():
    random, harness, model = Random(3), converting(), {("a", 0): 0}
    for _ in range(2):
        write(
            harness,
            lambda it: change(random, it.entries, model) or compare(random, it.entries, model),
        )
        read(harness, lambda it: compare(random, it.entries, model))


def test_page_of_an_index_stays_the_same_while_its_records_change():
    harness = MachineHarness(Shop)
    write(harness, lambda it: it.orders.update({number: Order("b") for number in range(50)}))

    def rename(shop):
        seen = []
        for _, number in shop.by_customer.range(offset=10, limit=20):
            shop.orders[number + 1].customer = "a"
            seen.append((number, shop.by_customer.count(prefix=("a",))))
        assert seen == [(number, number - 9) for number in range(10, 30)]

    write(harness, rename)


def test_count_and_offset_decode_no_row(monkeypatch):
    harness = MachineHarness(Shop)
    write(harness, lambda it: it.entries.update({("a", number): number for number in range(50)}))

    def check(shop):
        entries = shop.entries
        with monkeypatch.context() as patch:
            patch.setattr(CellCodec, "decode", Mock(side_effect=AssertionError))
            assert entries.count(prefix=("a",)) == 50
            last = entries.range(prefix=("a",), offset=49)
        assert [*last] == [(("a", 49), 49)]

    read(harness, check)
    write(harness, check)


def test_bad_arguments_are_refused_at_the_call():
    def check(table):
        for name in "offset", "limit":
            with pytest.raises(ValueError, match=f"{name} must be 0 or more, not -1"):
                table.range(**{name: -1})
            for wrong in "20", 1.5, 0.0:
                with pytest.raises(TypeError, match=f"{name} must be an integer, not {wrong!r}"):
                    table.range(**{name: wrong})
        with pytest.raises(TypeError, match="unexpected keyword argument 'limit'"):
            table.count(limit=1)
        with pytest.raises(TypeError, match="start="):
            table.count(start=(5,))

    def check_writable(table):
        table["a", 0] = 0
        check(table)
        with pytest.raises(TypeError, match="unexpected keyword argument 'offset'"):
            table.delete_range(offset=1)

    check_writable(Table())
    for harness in MachineHarness(Shop), converting():
        write(harness, lambda it: check_writable(it.entries))
    write(MachineHarness(Shop), lambda it: check(it.by_customer))

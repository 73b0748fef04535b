"""What a `Machine` may keep outside its rows: immutable settings, and what is marked as `Local`."""

from __future__ import annotations  # as in many applications

import copy
import inspect
import logging
import math
import operator
import pickle
import random
import re
import sys
import threading
import types
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from functools import cached_property, lru_cache, partial
from http import HTTPStatus
from ipaddress import ip_address, ip_network
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal, Protocol, assert_type
from unittest.mock import patch
from urllib.parse import urlsplit
from uuid import uuid4
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from mosaik import ConfigError, Digest, Index, Local, Machine, Rejected, command, query
from mosaik.machines.machine.evaluation.settings import SettingsGuard
from mosaik.testing import MachineHarness
from mosaik.testing.checks.digest import digest_of

if TYPE_CHECKING:
    from queue import Queue


@dataclass(frozen=True, eq=False)
class Record:
    it: Any

    @cached_property
    def items(self) -> list[Any]:
        return [self.it]


@attrs.frozen
class Attrs:
    it: Any


class Struct(msgspec.Struct, frozen=True):
    it: Any


class Model(pydantic.BaseModel, frozen=True, extra="allow"):
    it: Any = None


class Private(pydantic.BaseModel, frozen=True):
    _calls: int = 0


@dataclass(unsafe_hash=True)
class Hashable:
    it: int = 0

    def bump(self) -> None:
        self.it += 1


class Tagged(str):
    def __init__(self) -> None:
        self.uses = 0


def closure_over(value: object) -> Any:
    return lambda: value


def counting_function() -> Any:
    last = 0

    def take() -> int:
        nonlocal last
        last += 1
        return last

    return take


class Holder(Machine, name="holder"):
    def __init__(self, value: object = None) -> None:
        self.it = value

    @command
    def run(self) -> None: ...


def derive(*bases: type, **body: Any) -> Any:
    return types.new_class("Derived", (*bases, Holder), {}, lambda it: it.update(body))


def numbered(values: list[Any]) -> list[str]:
    return [f"{at}-{type(value).__name__}" for at, value in enumerate(values)]


IMMUTABLE: Final[list[Any]] = [
    *(None, True, 1j, "a", b"a", range(3), slice(1), object(), Decimal(1), Fraction(1, 2)),
    *(datetime.now(UTC), date.min, timedelta(1), UTC, ZoneInfo("UTC"), Path("a"), uuid4()),
    *(HTTPStatus.OK, re.compile("a"), re.compile("a").match, ip_address("::1"), ip_network("::/0")),
    *(logging.getLogger("a"), logging.getLogger("a").info, urlsplit("a"), Digest("a"), Index(1)),
    *(math, Hashable, list[int], int | None, Literal[1], len, uuid4, datetime.now, str.upper),
    *(random.random, random.choice, partial(round, ndigits=2), operator.itemgetter(1)),
    *(closure_over(Decimal(1)), types.MappingProxyType({"a": (1,)})),
    *(Record((Attrs(Struct(Model(it=frozenset({1})))),)), pydantic.SecretStr("a")),
    pydantic.HttpUrl("https://example.com"),
]
MUTABLE: Final[list[Any]] = [
    *(count(), iter("a"), bytearray(), threading.Lock(), random.Random(1), types.SimpleNamespace()),
    *(Hashable(), Tagged(), Private(), ([],), frozenset({Hashable()})),
    *(Record([]), Attrs({}), Struct([]), Model(it=[]), Model.model_validate({"extra": []})),
    *(types.MappingProxyType({"a": list[int]()}), count().__next__, [1].pop, Hashable().bump),
    *(partial(next, count()), partial(max, default=[1]), partial(counting_function())),
]


@pytest.mark.parametrize("value", IMMUTABLE, ids=numbered(IMMUTABLE))
def test_immutable_setting_needs_no_mark_on_the_instance_or_the_class(value: object) -> None:
    MachineHarness(partial(derive(constant=value), value)).execute(Holder.run())


def test_frozen_record_is_accepted_with_a_filled_cache() -> None:
    record = Record(1)
    assert record.items == [1]
    assert Holder(record).it is record


@pytest.mark.slow_variants
@pytest.mark.parametrize("value", MUTABLE, ids=numbered(MUTABLE))
def test_mutable_setting_is_refused_wherever_it_is_put(value: object) -> None:
    mixin = type("Mixin", (), {"it": value})
    for put in (
        lambda: Holder(value),
        lambda: Holder(closure_over(value)),
        lambda: derive(it=value),
        lambda: derive(it=staticmethod(value)),  # type: ignore[arg-type]
        lambda: derive(it=value, __annotations__={"it": ClassVar[Any]}),
        lambda: derive(it=value, __annotations__={"it": "Final"}),
        lambda: derive(mixin),
        lambda: derive(__slots__=("it",))(value),
        lambda: setattr(derive(), "it", value),
    ):
        with pytest.raises(
            ConfigError, match=r"\.it is not declared as state.*`it: Local\[TYPE\]`"
        ):
            put()


def test_setting_may_refer_to_the_machine_but_not_cache_its_method() -> None:
    holder = Holder()
    holder.it = (holder.run, closure_over(holder), lru_cache(numbered))
    with pytest.raises(ConfigError, match="not declared as state"):
        holder.it = lru_cache(holder.run)


@pytest.mark.parametrize("slots", [(), ("it",)])
def test_mutable_setting_that_bypassed_setattr_is_refused_at_the_join(slots: Any) -> None:
    holder = derive(__slots__=slots)()
    object.__setattr__(holder, "it", count())
    with pytest.raises(ConfigError, match=r"Derived\.it is not declared as state"):
        MachineHarness(lambda: holder)


class Orders(Machine, name="orders"):
    orders: dict[int, str] = {}
    last: int = 0
    serial: ClassVar[int] = 0
    runs: ClassVar[Local[int]] = 0
    calls: Local[int] = 0
    lock: Local[threading.Lock]
    queue: Local[Queue[int]] | None = None

    def __init__(self) -> None:
        self.fee = 1
        self.lock = threading.Lock()

    @command
    def run(self, code: str) -> None:
        exec(code, {**globals(), "self": self})

    @query
    def price(self) -> int:
        return self.surcharge() + self.fee

    def surcharge(self) -> int:
        return 0


@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("Orders.last += 1", "cannot be assigned on the class"),
        ("del Orders.last", "cannot be assigned on the class"),
        ("Orders.orders[1] = 'ann'", r"use self\.orders"),
        ("type(self).serial += 1", "on the class, which is not replicated"),
        ("Orders.new = 1", "on the class, which is not replicated"),
        ("self.fee += 1", "is not declared"),
        ("del self.fee", "is not declared"),
        ("self.surcharge = lambda: 1", "is not declared"),
    ],
)
def test_command_that_keeps_state_outside_the_rows_fails(code: str, message: str) -> None:
    orders = MachineHarness(Orders)
    with pytest.raises(ConfigError, match=message):
        orders.execute(Orders.run(code))
    assert (Orders.orders, Orders.last, Orders.serial) == ({}, 0, 0)
    assert orders.query(Orders.price()) == 1


def test_declared_attribute_cannot_be_assigned_on_a_subclass_outside_commands() -> None:
    class Later(Orders):
        pass

    with pytest.raises(ConfigError, match=r"Later\.last is state"):
        Later.last = 1


def test_setting_cannot_be_assigned_after_the_join_on_any_thread() -> None:
    machine = MachineHarness(Orders).machine
    with ThreadPoolExecutor() as pool, pytest.raises(ConfigError, match="before the join"):
        pool.submit(setattr, machine, "fee", 2).result()


def test_methods_and_constants_can_be_patched() -> None:
    orders = MachineHarness(Orders)
    for target in (Orders, orders.machine):
        with patch.object(target, "surcharge", return_value=2), patch.object(Orders, "serial", 1):
            assert orders.query(Orders.price()) == 3
    assert orders.query(Orders.price()) == 1


def test_local_attribute_is_neither_saved_nor_undone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Orders, "runs", 0)
    orders = MachineHarness(Orders)
    before = [*orders.machine.snapshot()]
    orders.execute(Orders.run("self.calls += 1; Orders.runs += 1; self.queue = []"))
    with pytest.raises(Rejected):
        orders.execute(Orders.run("self.calls += 1; raise Rejected('no')"))
    queue: Any = orders.machine.queue  # The command has stored another type.
    assert (orders.machine.calls, Orders.runs, queue) == (2, 1, [])
    assert [*orders.machine.snapshot()] == before
    assert digest_of(orders.machine) == digest_of(MachineHarness(Orders).machine)


def test_copy_shares_local_values_and_pickle_omits_them() -> None:
    orders = Orders()
    assert_type(orders.calls, int)
    orders.calls = orders.last = 2
    assert copy.copy(orders).lock is copy.deepcopy(orders).lock is orders.lock
    loaded = pickle.loads(pickle.dumps(orders))
    assert (loaded.last, loaded.fee, loaded.calls, hasattr(loaded, "lock")) == (2, 1, 0, False)


def test_copy_keeps_a_setting_in_a_slot() -> None:
    assert copy.copy(derive(__slots__=("it",))(5)).it == 5


MARK: Final[Any] = Local


@pytest.mark.parametrize("of", [MARK[Any], MARK[int] | None, "ClassVar[Local[Gone]]"])
def test_local_marks_an_inherited_attribute_and_is_inherited(of: Any) -> None:
    ids, mixin = count(), type("Mixin", (), {"it": []})

    class Marked(mixin, Holder):  # type: ignore[valid-type,misc]
        __annotations__ = {"it": of}

    assert derive(Marked)(ids).it is ids


def test_local_is_refused_within_state_and_in_place_of_inherited_state() -> None:
    with pytest.raises(ConfigError, match="no part of it can be Local"):
        derive(it={}, __annotations__={"it": dict[str, Local[int]]})
    with pytest.raises(ConfigError, match="is state in Orders, but Local"):
        derive(Orders, __annotations__={"last": Local[int]})


def test_machine_may_derive_from_a_protocol() -> None:
    class Named(Protocol):
        def name(self) -> str: ...

    assert isinstance(derive(Named)(), Machine)


def test_local_attribute_may_be_assigned_by_a_thread_at_any_point_of_a_command() -> None:
    orders = MachineHarness(Orders)
    assigned = count(1)

    def interrupt(frame: types.FrameType, _event: str, _argument: object) -> Any:
        if frame.f_code.co_filename != inspect.getfile(SettingsGuard):
            return None
        pool.submit(setattr, orders.machine, "calls", next(assigned)).result()
        return interrupt

    with ThreadPoolExecutor(1) as pool:
        previous = sys.gettrace()
        sys.settrace(interrupt)
        try:
            orders.execute(Orders.run("pass"))
        finally:
            sys.settrace(previous)
    assert 0 < orders.machine.calls == next(assigned) - 1


@pytest.mark.parametrize(
    ("decorate", "declare"), [(dataclass, field), (attrs.define(slots=False), attrs.field)]
)
def test_settings_may_be_the_fields_of_a_decorated_class(decorate: Any, declare: Any) -> None:
    cls = decorate(derive(fee=declare(default=1), __annotations__={"fee": "Final[int]"}))
    assert MachineHarness(partial(cls, fee=3)).machine.fee == 3
    with pytest.raises(ConfigError, match="holds a list"):
        cls(fee=[])


def test_commands_queries_and_settings_can_be_mocked() -> None:
    orders = MachineHarness(Orders)
    call = Orders.run("self.last = self.price(); self.run('1 / 0')")
    for target in (Orders, orders.machine):
        with patch.object(target, "price", return_value=7), patch.object(target, "run") as inner:
            orders.execute(call)
        assert (orders.machine.last, inner.call_count) == (7, 1)
    logged = derive(log=logging.getLogger("a"))
    with patch.object(logged, "log") as log:
        assert logged().log is log

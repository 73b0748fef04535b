"""No payload that a member admits makes a built-in machine raise, which would halt the group.

Payloads are generated as plain MessagePack, so they bypass the checks of handles and clients.
"""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import product
from math import inf, nan
from random import Random
from typing import Any

import pytest
from msgspec import inspect
from msgspec.msgpack import Ext, encode

from mosaik import Cursor, Digest, Rejected
from mosaik.collections.replica.elements import Priorities
from mosaik.collections.replica.machine import CollectionMachine
from mosaik.collections.replica.queue import Queue
from mosaik.collections.replica.table import Table
from mosaik.collections.replica.vector import Vector
from mosaik.errors import CodecError
from mosaik.machines import ApplyContext, Counter, KeyValue, Map, StateMachine
from mosaik.protocol.calls.command_codec import CommandCodec

INTEGERS = [-(2**63), -2, -1, 2**31, 2**63 - 1, 2**63, 2**64 - 1, *[0, 0, 0, 1, 1, 2, 3] * 3]
FLOATS = [nan, inf, -inf, -0.0, 0.1, 1.0, 5, 9e9, 1e308]
STRINGS = ["", "", "\0", "a", "a", "b", "c", "a\0", "é", "\U0010ff80", "\U0010ffff", "\U0010ff00"]
TIMES = [
    *("0001-01-01T00:00:00+23:59", "9999-12-31T23:59:59.999999-23:59", "2020-01-01T00:00:00"),
    *(datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC), "2020-01-01T00:00:00Z"),
]
SCALARS: dict[type, list[Any]] = {
    inspect.NoneType: [None],
    inspect.BoolType: [False, False, True],
    inspect.IntType: INTEGERS,
    inspect.FloatType: FLOATS,
    inspect.StrType: STRINGS,
    inspect.DateTimeType: TIMES,
    inspect.DateType: ["0001-01-01", "9999-12-31"],
    inspect.TimeDeltaType: ["P0D", "-P999999999D", "P999999999DT86399.999999S"],
    inspect.DecimalType: ["NaN", "sNaN", "-Inf", "1", "1.0", "1e999999999999999999", 0.1, nan],
    inspect.AnyType: [None, nan, [[1]], {(1, 2): 3}, {nan: 1}, Ext(5, b"x"), *TIMES],
}


class Payloads:
    """A source of extreme values. Most byte strings are an encoded ``element``."""

    def __init__(self, seed: int, element: Any) -> None:
        self.rng = Random(seed)
        self._element = inspect.type_info(element)

    def draw(self, of: inspect.Type, depth: int = 0) -> Any:
        rng, draw = self.rng, partial(self.draw, depth=depth + 1)
        match of:
            case inspect.UnionType():
                return draw(rng.choice(of.types))
            case inspect.StructType():
                count = rng.randint(sum(each.required for each in of.fields), len(of.fields))
                return [of.tag, *(draw(each.type) for each in of.fields[:count])]
            case inspect.DataclassType():
                return {each.name: draw(each.type) for each in of.fields}
            case inspect.TupleType():
                return [*map(draw, of.item_types)]
            case inspect.CollectionType():
                return [draw(of.item_type) for _ in range(rng.randrange(4) if depth < 8 else 0)]
            case inspect.BytesType():
                return rng.choice([b"", b"\xc1", b"\xc0", *[encode(draw(self._element))] * 20])
            case inspect.LiteralType():
                return rng.choice(of.values)
            case _:
                return rng.choice(SCALARS[type(of)])


@dataclass
class Visit:
    at: datetime
    lasts: timedelta
    prices: set[Decimal]


Create = Callable[[], StateMachine[Any, Any, Any]]


def collection(contents: Callable[[], Any]) -> Create:
    return lambda: CollectionMachine(Digest("test"), contents)


def queue(priority: Any, capacity: int | None) -> tuple[Create, Any]:
    return collection(lambda: Queue(Priorities(priority), capacity)), priority


def table(key: Any, value: Any) -> tuple[Create, Any]:
    return lambda: Map[Any, Any](key, value), int


MACHINES: dict[str, tuple[Create, Any]] = {
    "KeyValue": (KeyValue, int),
    "KeyValue with a short history": (partial(KeyValue, history_events=2), int),
    "Counter": (Counter, int),
    "Map of strings": table(str, str),
    "Map of anything": table(float, Any),
    "Map of decimals": table(Decimal, Decimal),
    "Map of times": table(datetime, date),
    "Map of records": table(tuple[bool, float], Visit),
    "Dict": (collection(Table), int),
    "Vec": (collection(Vector), int),
    "queue of floats": queue(float, None),
    "queue of times": queue(datetime, 3),
    "queue of tuples": queue(tuple[float, ...], 1),
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", MACHINES)
@pytest.mark.parametrize("seeds", [1, pytest.param(20, marks=pytest.mark.slow)])
async def test_admitted_payload_is_applied_or_rejected_and_state_stays_restorable(
    name: str, seeds: int
) -> None:
    create, element = MACHINES[name]
    codec, commands = CommandCodec(create()), inspect.type_info(create().command_type)
    assert isinstance(commands, inspect.UnionType)
    applied = set[Any]()
    # An import needs an empty store and then shuts out the other commands, so each also runs alone.
    imports = tuple(each for each in commands.types if "Import" in str(getattr(each, "tag", "")))
    others = tuple(each for each in commands.types if each not in imports)
    mixes = [others, imports, commands.types] if imports else [others]
    for seed, mix in product(range(seeds), map(inspect.UnionType, mixes)):
        machine, payloads = create(), Payloads(seed, element)
        for index in range(1, 500):
            caller = payloads.rng.choice([None, None, None, "ann", "bob"])
            context = ApplyContext(Cursor(1, index), index, b"", caller=caller)
            if index == 400:
                machine.on_new_cluster(context, seed)
            try:
                command = codec.check(encode(payloads.draw(mix)))
            except CodecError:
                continue
            before = [*machine.snapshot()]
            if index % 10 == 0:
                machine.restore(before)
                before = [*machine.snapshot()]
            try:
                machine.apply(command, context)
                applied.add(command.__class__)
            except Rejected:
                assert [*machine.snapshot()] == before, command
    assert len(applied) == len(commands.types)

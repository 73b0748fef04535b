"""Compares the CPU time that a large call of a `Machine` costs with Pydantic's for the same data."""

import gc
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from math import inf
from types import new_class
from typing import Annotated, Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
from pydantic import BaseModel, Field, create_model, field_validator

from bench.alternation import in_turns
from bench.report import table
from mosaik import Machine, command
from mosaik.protocol.calls.command_codec import CommandCodec

__all__ = ["run"]


class _Model(BaseModel):
    sku: str
    quantity: int


class _Defaults(BaseModel):
    quantity: int = 1
    note: str = ""
    tags: list[str] = []


class _Validated(BaseModel):
    sku: Annotated[str, Field(min_length=1, pattern="^[a-z0-9]+$")]
    quantity: Annotated[int, Field(gt=0)]

    @field_validator("sku")
    @classmethod
    def _strip(cls, sku: str) -> str:
        return sku.strip()


class _Node(BaseModel):
    number: int
    child: _Node | None = None


class _Payment(BaseModel):
    id: UUID
    amount: Decimal
    at: datetime


@dataclass
class _Dataclass:
    sku: str
    quantity: int


@dataclass
class _Reading:
    at: datetime
    value: float


@dataclass
class _Tagged:
    sku: str
    tags: set[str]


class _Struct(msgspec.Struct):
    sku: str
    quantity: int


def _chain(length: int) -> _Node:
    return _Node(number=length, child=_chain(length - 1) if length > 1 else None)


def _payment(number: int, zone: Any) -> _Payment:
    at = datetime(2027, 1, 1, tzinfo=zone) + timedelta(seconds=number)
    return _Payment(id=UUID(int=number), amount=Decimal(number) / 100, at=at)


#: The type of an argument, and a function that makes one from a range of numbers.
SHAPES: Final[dict[str, tuple[Any, Callable[[range], Any]]]] = {
    "small models": (list[_Model], lambda it: [_Model(sku=f"a{n}", quantity=n) for n in it]),
    "models with all fields unset": (list[_Defaults], lambda it: [_Defaults() for _ in it]),
    "models with validators": (
        list[_Validated],
        lambda it: [_Validated(sku=f"a{n}", quantity=n + 1) for n in it],
    ),
    "models nested 50 deep": (list[_Node], lambda it: [_chain(50) for _ in it[::50]]),
    "models with a UUID, a decimal and a time": (
        list[_Payment],
        lambda it: [_payment(n, UTC) for n in it],
    ),
    "the same, in a named time zone": (
        list[_Payment],
        lambda it: [_payment(n, ZoneInfo("Europe/Berlin")) for n in it],
    ),
    "dataclasses": (list[_Dataclass], lambda it: [_Dataclass(f"a{n}", n) for n in it]),
    "dataclasses with a time": (
        list[_Reading],
        lambda it: [_Reading(datetime.fromtimestamp(n, UTC), n / 2) for n in it],
    ),
    "dataclasses with a set": (
        list[_Tagged],
        lambda it: [_Tagged(f"a{n}", {f"{tag}{n}" for tag in "abc"}) for n in it],
    ),
    "structs": (list[_Struct], lambda it: [_Struct(f"a{n}", n) for n in it]),
    "a set of texts": (set[str], lambda it: {f"a{n}" for n in it}),
    "a dict of numbers": (dict[str, int], lambda it: {f"a{n}": n for n in it}),
    "untyped dicts": (
        list[dict[str, Any]],
        lambda it: [{"sku": f"a{n}", "quantity": n} for n in it],
    ),
    "texts of 10 KB": (list[str], lambda it: [f"{n:10}" * 1000 for n in it[::100]]),
}

#: The size of each call. The costliest shape is then near the limit on the values in a call.
_ITEMS: Final = 2500


def _cpu_microseconds(function: Callable[[], object]) -> float:
    """Return the time for each item, with that of the garbage collections which the function causes."""
    function()  # warms up the caches and the allocator
    gc.collect()
    started = time.thread_time()
    function()
    return (time.thread_time() - started) * 1e6 / _ITEMS


def _row(name: str, of: Any, value: Any, turns: int) -> list[str]:
    def put(self: Machine, items: Any) -> None:
        pass

    put.__annotations__["items"] = of
    cls: Any = new_class(
        "Sink", (Machine,), {"name": "sink"}, lambda it: it.update(put=command(put))
    )
    machine, call = cls(), cls.put(value)
    codec = CommandCodec(machine)
    payload = codec.encode_checked(call)
    # Pydantic has no structs, so it reads their JSON as dataclasses.
    body = create_model("Body", items=(list[_Dataclass] if of == list[_Struct] else of, ...))
    plain = msgspec.to_builtins(value) if of == list[_Struct] else value
    text = body(items=plain).model_dump_json(exclude_unset=True)
    runner = machine._mosaik_runner

    def receive() -> None:
        codec.check_command(payload)
        runner.commands.admit(payload, runner.take_checked(payload))

    steps = (
        lambda: body.model_validate_json(text),
        receive,
        lambda: runner.commands.admit(payload),
        lambda: codec.encode_key("key", codec.encode_checked(call)),
    )
    fastest = dict.fromkeys(steps, inf)
    for _, step in in_turns(steps, turns):
        fastest[step] = min(fastest[step], _cpu_microseconds(step))
    pydantic, member, decode, sender = fastest.values()
    ratio = member / pydantic
    return [
        name,
        f"{pydantic:.2f}",
        f"{member:.2f}",
        f"{ratio:.1f}",
        f"{decode:.2f}",
        f"{sender:.2f}",
    ]


def run(turns: int) -> str:
    """Measure each shape in turns with Pydantic, and return a table of the fastest turns."""
    gc.freeze()  # Otherwise the collections between the measurements take most of the run.
    try:
        rows = [_row(name, of, make(range(_ITEMS)), turns) for name, (of, make) in SHAPES.items()]
    finally:
        gc.unfreeze()
    titles = ["CPU µs per item", "Pydantic", "member", "ratio", "decoding alone", "sender"]
    return table([titles, *rows], labels=1)

"""A `Machine` with type parameters."""

import pickle
from dataclasses import dataclass
from fractions import Fraction
from typing import Any, Generic, TypeVar, assert_type

import pydantic
import pytest

from mosaik import Machine, Table, command, query
from mosaik.errors import CodecError, ConfigError
from mosaik.testing import MachineHarness
from tests.support.members import SERVING, Members

K = TypeVar("K")
V = TypeVar("V")


class Cache(Machine, Generic[K, V], name="cache"):
    rows: Table[K, V]

    @command
    def put(self, key: K, *, value: V) -> V:
        return self.rows.setdefault(key, value)

    @command
    def put_later(self, key: K, value: V) -> None:
        self.schedule(Cache[K, V].put(key, value=value), after=1, key="put")

    @query
    def get(self, key: K) -> V | None:
        return self.rows.get(key)


@dataclass
class Point:
    x: int


class Guest(pydantic.BaseModel):
    name: str


class Points(Cache[str, Point]): ...


@pytest.mark.parametrize(
    ("cls", "value"),
    [(Points, Point(1)), (Cache[str, Point], Point(1)), (Cache[str, Guest], Guest(name="ann"))],
)
def test_generic_machine_takes_its_types_from_a_subscript_or_a_base(cls: Any, value: Any) -> None:
    cache = MachineHarness[Any](cls)
    assert cache.execute(cls.put("a", value=value)) == value
    cache.execute(cls.put_later("b", value))
    cache.restart()
    cache.advance(1)
    assert cache.query(cls.get("b")) == value
    with pytest.raises(CodecError):
        cache.execute(cls.put("c", value=5))
    copy = pickle.loads(pickle.dumps(cache.machine))
    assert (copy.command_type, copy.get("a")) == (cache.machine.command_type, value)


async def test_generic_machine_serves_a_client(members: Members) -> None:
    member = await members.start(SERVING, machine=Cache[str, Point])
    async with member.client(Points()) as client:
        assert (await client.execute(Points.put("a", value=Point(1)))).result == Point(1)


def test_generic_machine_refuses_other_and_unsupported_types() -> None:
    cache = MachineHarness(Cache[str, int])
    assert assert_type(cache.execute(Cache[str, int].put("a", value=2)), int) == 2
    with pytest.raises(ConfigError, match=r"put\(value\)"):
        cache.restart(Cache[str, str])
    with pytest.raises(ConfigError, match="Fraction"):
        Cache[str, Fraction]()

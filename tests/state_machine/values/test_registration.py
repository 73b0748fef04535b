"""Classes that `register_type` adds."""

import io
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Annotated, Any

import numpy as np
import pytest
from numpy.typing import NDArray

from mosaik import Machine, Rejected, Since, command, query
from mosaik.coordination import watch
from mosaik.encoding.codec import decode_json
from mosaik.errors import CodecError, ConfigError
from mosaik.machines import register_type
from mosaik.testing import MachineHarness
from tests.support.members import SERVING, Members


def save(array: Any) -> bytes:
    np.save(file := io.BytesIO(), array)
    return file.getvalue()


register_type(np.ndarray, encode=save, decode=lambda data: np.load(io.BytesIO(data)))
register_type(IPv4Address, encode=lambda address: address.packed, decode=IPv4Address)
Vector = NDArray[np.float64]
HOST = IPv4Address("127.0.0.1")


@dataclass
class Pair:
    one: Vector
    other: Vector | None = None


class Sums(Machine, name="sums", events=[Vector]):
    total: Vector = np.zeros(2)
    rows: dict[str, Vector] = {}
    pairs: dict[IPv4Address, Pair] = {}

    @command
    def add(self, vector: Vector) -> Vector:
        self.total += vector
        self.rows.setdefault("a", np.zeros(2))[:] += vector
        self.emit("added", vector)
        if self.total.min() < 0:
            raise Rejected("negative")
        return self.total

    @command
    def share(self, host: IPv4Address, pair: Pair, across_rows: bool) -> None:
        self.pairs[host] = Pair(pair.one, self.total if across_rows else pair.one)

    @query
    def scaled(self, by: Vector) -> Vector:
        return self.rows["a"] * by

    @query
    def scale(self, by: Vector) -> None:
        self.rows["a"][:] *= by


@pytest.mark.slow
async def test_registered_array_is_an_argument_state_a_result_and_an_event(
    members: Members,
) -> None:
    vector = np.array([1.0, 2.0])
    member = await members.start(SERVING, machine=Sums)
    async with member.client(Sums()) as client:
        await client.execute(Sums.add(vector), idempotency_key="a")
        with pytest.raises(Rejected):
            await client.execute(Sums.add(-2 * vector))
        assert (await client.execute(Sums.add(vector))).result.tolist() == [2, 4]
        with pytest.raises(ConfigError, match=r"a query modified Sums\.rows"):
            await client.query(Sums.scale(vector))
        assert (await client.query(Sums.scaled(vector))).tolist() == [2, 8]
        assert (await anext(watch(client, type=Vector, since=0))).value.tolist() == [1, 2]


def test_registered_mutable_value_is_shared_only_within_a_row() -> None:
    sums = MachineHarness(Sums)
    sums.execute(Sums.share(HOST, Pair(np.ones(2), np.ones(3)), across_rows=False))
    sums.restart()
    pair = sums.machine.pairs[HOST]
    assert pair.one is pair.other
    with pytest.raises(CodecError, match="one object is in both"):
        sums.execute(Sums.share(HOST, pair, across_rows=True))


def test_registered_value_is_base64_in_json() -> None:
    assert decode_json(b'"fwAAAQ=="', IPv4Address) == HOST


@pytest.mark.parametrize("cls", [int, Pair, Vector, type("Names", (list,), {})])
def test_register_type_refuses_what_has_an_encoding_or_is_no_class(cls: Any) -> None:
    with pytest.raises(ConfigError):
        register_type(cls, encode=bytes, decode=cls)


def test_array_as_default_of_a_later_field_is_refused_with_a_remedy() -> None:
    @dataclass
    class Item:
        vector: Annotated[Vector, Since(2)] = field(default_factory=lambda: np.zeros(2))

    with pytest.raises(ConfigError, match="cannot be compared; use None"):
        type("Items", (Sums,), {"__annotations__": {"items": list[Item]}, "items": []}, version=2)

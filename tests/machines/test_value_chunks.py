"""The hash of a `Machine`'s values, which ignores which objects are shared."""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import product
from typing import Annotated, Any

import pytest
from pydantic import BaseModel

from mosaik import Machine, Since
from mosaik.machines.state_machine import internals_of

pytestmark = pytest.mark.slow


@dataclass
class Row:
    size: int = field(init=False)
    tags: Annotated[list[int], Since(2)] = field(default_factory=list[int])

    def __post_init__(self) -> None:
        self.size = len(self.tags)  # It is set last here, but first by a restore.


class Model(BaseModel):
    size: Annotated[int, Since(2)] = 0


@dataclass(frozen=True)
class Tree:
    children: "tuple[Tree, ...]" = ()
    size: int = 0


class Holder(Machine, name="holder", version=2):
    value: Any = None
    pair: list[list[int]] = [[0]] * 2
    declared: tuple[Row, Model, Tree] | None = None


def holding(value: Any) -> Holder:
    machine = Holder()
    machine.value = value
    return machine


def hashed(machine: Machine) -> bytes:
    chunks = internals_of(machine).value_chunks
    assert chunks is not None
    return b"".join(chunks())


def ring(*items: int) -> list[Any]:
    nodes: list[list[Any]] = [[it] for it in items]
    for at, node in enumerate(nodes):
        nodes[at - 1].append(node)
    return nodes[0]


PLACES: dict[str, tuple[Callable[[], Any], Callable[[Any, Any], Any]]] = {
    "dict": (lambda: [1], lambda a, b: {1: a, 2: b}),
    "Since field": (list, lambda a, b: [a, Row(b)]),
    "cycle entered twice": (lambda: ring(1, 2), lambda a, b: [a, b[1]]),
    "set": (Tree, lambda a, b: {Tree((a, b), 2), Tree((Tree(), Tree()), 1)}),
}


@pytest.mark.parametrize("place", PLACES)
def test_hash_of_shared_object_equals_that_of_copies(place: str) -> None:
    new, build = PLACES[place]
    one = new()
    assert hashed(holding(build(one, one))) == hashed(holding(build(new(), new())))


def test_hashes_of_different_values_differ() -> None:
    values: list[Any] = [None, 1, 1.0, 2**70, "\ud800", [1], (1,), {1}, {2}, [[1], 2], [[1, 2]]]
    values += [*product([[1], [2], ring(1, 2), ring(2, 1)], repeat=3)]
    values += [ring(*range(50), it, *range(50)) for it in (-1, -2)]
    values += [Row(), Row([1]), Model(), Model(size=1)]
    assert len({hashed(holding(it)) for it in values}) == len(values)


def test_hash_survives_restore() -> None:
    doubled: list[Any] = []
    for _ in range(2000):
        doubled = [doubled, doubled]
    source = holding([doubled, ring(1, 2), Row(), Model(size=0), defaultdict[int, Row](Row)])
    target = Holder()
    target.restore(source.snapshot())
    assert hashed(source) == hashed(target)


@pytest.mark.parametrize("is_shared", [False, True])
def test_snapshot_notices_sharing_within_omitted_default(is_shared: bool) -> None:
    machine = Holder()
    machine.pair = [[0]] * 2 if is_shared else [[0], [0]]
    list(machine.snapshot())
    assert internals_of(machine).has_shared() == is_shared
    assert hashed(machine) == hashed(Holder())

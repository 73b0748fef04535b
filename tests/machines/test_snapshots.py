"""Snapshots of the built-in state machines."""

from collections.abc import Iterable
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any, cast
from uuid import UUID

import msgspec
import pydantic
import pytest

from mosaik import Since
from mosaik.errors import CodecError
from mosaik.machines import ApplyContext, Counter, Map, NoOp, StateMachine
from mosaik.primitives.ids import Digest
from mosaik.primitives.position import Cursor
from mosaik.testing import assert_snapshot_equivalent

CONTEXT = ApplyContext(Cursor(1, 1), 0, bytes(32))


class Point(msgspec.Struct, frozen=True):
    x: int


def test_counter_and_noop_restore_exactly() -> None:
    commands = [Counter.Increment(5), Counter.Reset(2**63 - 1), Counter.Increment()]
    assert_snapshot_equivalent(Counter, commands, [Counter.Value()])
    assert_snapshot_equivalent(NoOp, [None], [None])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "keys", "value", "values"),
    [
        (str, ["b", "a"], list[int], [[1], [2, 3]]),
        (tuple[int, bytes], [(2, b""), (1, b"x")], Any, [{"a": [1]}, None]),
        (Point, [Point(2), Point(1)], bytearray, [bytearray(b"a"), bytearray(b"b")]),
        (UUID, [UUID(int=2), UUID(int=1)], Decimal, [Decimal("1.10"), Decimal("sNaN")]),
        (Digest, [Digest("b"), Digest("a")], datetime, [datetime(2020, 1, 1, tzinfo=UTC)] * 2),
        (float, [float("nan"), -0.0], set[int], [{1}, {2}]),
    ],
    ids=["list", "any", "struct", "decimal", "digest", "nan"],
)
def test_map_restores_exactly(key: Any, keys: list[Any], value: Any, values: list[Any]) -> None:
    (one, two), (old, new) = keys, values
    commands = [
        *(Map.Insert(one, old), Map.Insert(two, old), Map.Insert(one, new), Map.Remove(one)),
        *(Map.Insert(one, old), Map.Exchange(two, old, None), Map.Remove(one), Map.Clear()),
        Map.Insert(two, new),
    ]
    assert_snapshot_equivalent(lambda: Map(key, value), commands, [Map.Items()], snapshots=10)


@pytest.mark.slow_variants
@pytest.mark.parametrize("removed", [0, 3000])
def test_map_keeps_insertion_order_across_chunks(removed: int) -> None:
    machine, restored = Map(int, int), Map(int, int)
    for key in range(7500, 0, -1):
        machine.apply(Map.Insert(key, -key), CONTEXT)
    for key in range(removed):
        machine.apply(Map.Remove(2 * key), CONTEXT)
    expected = list(machine.query(Map.Items()).items())
    snapshot = machine.snapshot()
    machine.apply(Map.Clear(), CONTEXT)
    chunks = list(snapshot)
    assert max(len(msgspec.msgpack.decode(chunk)) for chunk in chunks[1:]) == 2000
    restored.restore(chunks)
    assert list(restored.query(Map.Items()).items()) == expected


def test_map_bounds_chunks_of_large_values_in_bytes() -> None:
    machine = Map(int, bytes)
    for key in range(20):
        machine.apply(Map.Insert(key, bytes(100_000)), CONTEXT)
    assert max(map(len, machine.snapshot())) < 400_000


def test_restore_rejects_missing_or_foreign_chunks() -> None:
    machine = Map(str, int)
    machine.apply(Map.Insert("a", 1), CONTEXT)
    chunks = list(machine.snapshot())
    for target, invalid in (
        (machine, chunks[:1]),
        (machine, chunks[:0]),
        (Map(str, str), chunks),
        (Counter(), chunks),
        (Counter(), chunks[:0]),
    ):
        with pytest.raises(CodecError):
            target.restore(invalid)


class BindsTypes(Map[str, int]):
    def __init__(self) -> None:
        super().__init__(str, int)


class AddsAttribute(BindsTypes):
    def __init__(self) -> None:
        super().__init__()
        self.history: list[str] = []


class AddsSlot(NoOp):
    __slots__ = ("seen",)


class OverridesApply(Counter):
    def apply(self, command: Any, context: ApplyContext) -> int:
        self.last = command
        return super().apply(command, context)


class OverridesSnapshot(OverridesApply):
    def snapshot(self) -> Iterable[bytes]:
        return super().snapshot()


class OverridesBatchAfterSnapshot(OverridesSnapshot):
    def apply_batch(self, commands: Any) -> Any:
        return super().apply_batch(commands)


@pytest.mark.parametrize(
    ("machine", "supported"),
    [
        (Map[str, int](str, int), True),
        (BindsTypes(), True),
        (OverridesSnapshot(), True),
        (AddsAttribute(), False),
        (AddsSlot(), False),
        (OverridesApply(), False),
        (OverridesBatchAfterSnapshot(), False),
    ],
    ids=lambda value: type(value).__name__,
)
def test_subclass_supports_snapshots_only_if_they_are_complete(
    machine: StateMachine[Any, Any, Any], supported: bool
) -> None:
    assert machine.supports_snapshots is supported


class _Guest(pydantic.BaseModel):
    name: str
    note: Annotated[str, Since(2)] = ""


def test_map_of_models_is_restored_by_code_that_lacks_an_unused_field() -> None:
    new = Map(str, _Guest)
    new.apply(Map.Insert("A1", _Guest(name="ann")), cast("Any", None))
    old = Map(str, pydantic.create_model("Guest", name=(str, ...)))
    old.restore(new.snapshot())
    assert old.query(Map.Get("A1")).model_dump() == {"name": "ann"}
    new.apply(Map.Insert("A2", _Guest(name="bob", note="aisle")), cast("Any", None))
    with pytest.raises(CodecError, match="unknown field `note`"):
        old.restore(new.snapshot())

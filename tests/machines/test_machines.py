"""The built-in state machines."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any, NamedTuple, TypeVar
from uuid import UUID

import msgspec
import pytest

from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError, ConfigError
from mosaik.machines import ApplyContext, Counter, Map, NoOp
from mosaik.primitives.position import Cursor
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.state_machine import StateMachine


def run(machine: StateMachine[Any, Any, Any], *commands: Any) -> Any:
    """Encode, decode and apply commands, as a node does."""
    codec: Codec[Any] = Codec(machine.command_type)
    return machine.apply_batch(
        [
            (codec.decode(codec.encode(command)), ApplyContext(Cursor(1, index), 0, bytes(32)))
            for index, command in enumerate(commands, 1)
        ]
    )


def test_counter_increments_and_resets() -> None:
    counter = Counter()
    assert run(counter, Counter.Increment(5), Counter.Increment(-2), Counter.Reset(7)) == [5, 3, 7]
    assert counter.query(Counter.Value()) == 7
    counter.reset()
    assert counter.query(Counter.Value()) == 0


def test_counter_wraps_around_at_64_bits() -> None:
    counter = Counter()
    assert run(counter, Counter.Reset(2**63 - 1), Counter.Increment(1)) == [2**63 - 1, -(2**63)]
    Codec[int](counter.result_type).encode(counter.query(Counter.Value()))


def test_map_inserts_in_one_pass_as_it_does_one_by_one() -> None:
    inserts = [Map.Insert(key, value) for value, key in enumerate("abaca")]
    together, singly = Map(str, int), Map(str, int)
    apply_plain = internals_of(together).apply_plain
    assert apply_plain is not None
    assert apply_plain([*inserts, Map.Remove("a"), Map.Insert("d", 1)]) == run(singly, *inserts)
    assert list(together.snapshot()) == list(singly.snapshot())


def test_map_with_own_apply_or_mutable_values_inserts_one_by_one() -> None:
    class Ignoring(Map[str, int]):
        def apply(self, command: Any, context: ApplyContext) -> None:
            return None

    assert internals_of(Ignoring(str, int)).apply_plain is None
    assert internals_of(Map(str, list[int])).apply_plain is None


def test_map_commands_return_the_previous_value() -> None:
    table = Map(str, int)
    commands = [
        Map.Insert("a", 1),
        Map.Insert("a", 2),
        Map.Remove("b"),
        Map.Exchange("a", 1, 9),
        Map.Exchange("a", 2, 3),
        Map.Exchange("b", None, 4),
    ]
    assert run(table, *commands) == [None, 1, None, False, True, True]
    assert table.query(Map.Items()) == {"a": 3, "b": 4}
    assert table.query(Map.Get("a")) == 3
    assert run(table, Map.Exchange("b", 4, None), Map.Clear()) == [True, 1]
    assert table.query(Map.Size()) == 0


def test_map_does_not_raise_for_incomparable_values() -> None:
    """An exception would halt the group."""
    nan, one = Decimal("sNaN"), Decimal(1)
    values = Map(str, Decimal)
    commands = [Map.Insert("a", nan), Map.Exchange("a", one, one), Map.Exchange("a", nan, one)]
    assert run(values, *commands) == [None, False, False]


def test_map_command_with_unhashable_key_is_refused_when_created_and_decoded() -> None:
    with pytest.raises(CodecError, match="hashable"):
        Map.Insert(Decimal("sNaN"), 1)
    codec: Codec[Any] = Codec(Map(Decimal, int).command_type)
    for command in (Map.Insert("sNaN", 1), Map.Remove("sNaN"), Map.Exchange("sNaN", None, 1)):
        with pytest.raises(CodecError, match="hashable"):
            codec.decode(codec.encode(command))


def test_map_command_with_wrong_types_is_refused_when_decoded() -> None:
    codec: Codec[Any] = Codec(Map(str, int).command_type)
    with pytest.raises(ValueError, match="Expected `int`"):
        codec.decode(msgspec.msgpack.encode([1, "a", "not a number"]))


def test_map_items_returns_a_copy() -> None:
    table = Map(str, int)
    run(table, Map.Insert("a", 1))
    table.query(Map.Items())["a"] = 2
    assert table.query(Map.Get("a")) == 1


class Open(msgspec.Struct):
    number: int


class Frozen(msgspec.Struct, frozen=True):
    numbers: tuple[int, ...]
    name: str | None = None


class Holding(msgspec.Struct, frozen=True):
    numbers: list[int]


class ByIdentity(msgspec.Struct, frozen=True, eq=False):
    number: int


@dataclass
class OpenData:
    number: int


@dataclass(frozen=True)
class FrozenData:
    frozen: Frozen


@dataclass(frozen=True, eq=False)
class DataByIdentity:
    number: int


class Pair(NamedTuple):
    left: int
    right: Frozen


UNHASHABLE: list[Any] = [
    list,
    dict,
    set,
    object,
    Any,
    bytearray,
    msgspec.Raw,
    TypeVar("T"),
    list[int] | str,
    tuple[list[int], ...],
    tuple[int, dict[str, int]],
    tuple[Any, ...],
    Open,
    Holding,
    ByIdentity,
    OpenData,
    DataByIdentity,
    Frozen | Open,
    str | set[int],
    tuple[Holding, ...],
    frozenset[Open],
    Annotated[list[int], msgspec.Meta(max_length=2)],
]


@pytest.mark.parametrize("key", UNHASHABLE, ids=repr)
def test_map_refuses_unhashable_key_types(key: Any) -> None:
    with pytest.raises(ConfigError):
        Map(key, int)


KEYS: list[Any] = [
    "text",
    b"bytes",
    7,
    1.5,
    None,
    True,
    (1, ("a", None)),
    frozenset({1, 2}),
    Frozen((1, 2)),
    FrozenData(Frozen((1,), "a")),
    Pair(1, Frozen(())),
    UUID(int=7),
]
TYPES: list[Any] = [
    str,
    bytes,
    int,
    float,
    int | None,
    bool,
    tuple[int, tuple[str, None]],
    frozenset[int],
    Frozen,
    FrozenData,
    Pair,
    UUID,
]


@pytest.mark.parametrize(("key", "of"), list(zip(KEYS, TYPES, strict=True)), ids=repr)
def test_map_accepts_hashable_key_types(key: Any, of: Any) -> None:
    table: Map[Any, int] = Map(of, int)
    assert run(table, Map.Insert(key, 1), Map.Insert(key, 2)) == [None, 1]


def test_map_is_unchanged_when_the_caller_modifies_a_result() -> None:
    table: Map[str, list[int]] = Map(str, list[int])
    run(table, Map.Insert("a", [1]))
    table.query(Map.Get("a")).append(2)
    table.query(Map.Items())["a"].append(3)
    assert table.query(Map.Get("a")) == [1]


def test_different_machines_have_different_signatures() -> None:
    machines: list[StateMachine[Any, Any, Any]] = [
        NoOp(),
        Counter(),
        Map(str, int),
        Map(str, bytes),
        Map(int, str),
    ]
    assert len({machine.signature() for machine in machines}) == len(machines)
    assert Map(str, int).signature() == Map(str, int).signature()


def test_noop_applies_and_queries_none() -> None:
    assert run(NoOp(), None, None) == [None, None]

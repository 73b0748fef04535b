"""An attrs instance arrives exactly, wherever it is used, or is refused."""

from functools import cached_property
from typing import Annotated, Any, Generic, TypeVar
from uuid import UUID, uuid4

import attrs
import pytest

from mosaik import ConfigError, Machine, Since, command
from mosaik.collections import Dict
from mosaik.coordination import watch
from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError
from mosaik.testing import MachineHarness
from tests.blocking.support import ALONE, KEY
from tests.state_machine.values.holders import holding, machine_with, restored
from tests.support.members import SERVING, Members

T = TypeVar("T")


def bracket(text: str) -> str:
    return f"<{text}>"


def length(line: Any) -> int:
    return len(line.sku)


@attrs.frozen(cache_hash=True)
class Line:
    sku: str = attrs.field(converter=bracket)
    _cost: int = attrs.field(default=0, alias="cost")
    id: UUID = attrs.Factory(uuid4)
    size: int = attrs.Factory(length, takes_self=True)

    @cached_property
    def label(self) -> str:
        return self.sku.upper()


@attrs.frozen(cache_hash=True, slots=False)
class Box(Generic[T]):
    content: T


class Cart(Machine, name="cart", events=[Line]):
    lines: dict[Line, int] = {}
    boxes: list[Box[int]] = []

    @command
    def add(self, line: Line) -> list[Line]:
        self.lines[line] = 1
        self.boxes += {Box(len(line.label))}  # This fills both kinds of cache.
        self.emit("added", line)
        return list(self.lines)


def make(**fields: Any) -> Any:
    return attrs.make_class("Record", fields)


def sent(of: Any, value: Any) -> Any:
    codec = Codec[Any](of, strict=True)
    return codec.decode(codec.encode_checked(value))


async def test_value_arrives_in_commands_results_events_streams_and_collections(
    members: Members,
) -> None:
    line = Line("tea", cost=3)
    harness = MachineHarness(Cart)
    assert [harness.execute(Cart.add(line)) for _ in range(2)] == [[line]] * 2
    member = await members.start(SERVING, consensus=ALONE, machine=Cart, key=KEY)
    node, group = member.network, member.group
    assert (await group.execute(Cart.add(line))).result == [line]
    assert (await anext(watch(group, type=Line, since=0))).value == line

    boxes = Dict.writer(node, "boxes", Line, Box[Line], key=KEY, consensus=ALONE)
    await boxes.insert(line, Box(line))
    assert dict(boxes) == {line: Box(line)}

    producer = node.streams().produce(Line, name="lines", key=KEY)
    consumer = node.streams().consume(Line, name="lines", key=KEY)
    await producer.when().subscribed()
    await producer.send(line)
    assert {await consumer.recv()} == {line}
    await boxes.close()


def test_members_of_a_union_arrive_hashable() -> None:
    values = {Line("tea", cost=3), Box(1)}
    assert sent(set[Line | Box[int]], values) == values


def test_validator_runs_only_at_the_caller() -> None:
    seen: list[int] = []

    def record(_instance: object, _field: object, value: int) -> None:
        seen.append(value)

    cls = make(number=attrs.field(type=int, validator=record))
    assert sent(cls, cls(1)).number == 1
    assert seen == [1]


def test_snapshot_holds_no_cached_hash_or_property() -> None:
    box = Box(Line("tea", cost=3))
    machine = holding(list[Box[Line]], [], [box])
    before = list(machine.snapshot())
    boxes = {box}
    assert box.content.label == "<TEA>"
    assert list(machine.snapshot()) == before
    assert set(restored(machine).it) == boxes


def test_cached_property_of_a_mutable_class_with_slots_is_refused_in_state() -> None:
    @attrs.define
    class Order:
        @cached_property
        def total(self) -> int:
            return 0

    with pytest.raises(ConfigError, match=r"Order\.total is a cached_property"):
        machine_with(list[Order], [])


@pytest.mark.parametrize("converter", [bracket, attrs.Converter(bracket)])
@pytest.mark.parametrize("default", ["", attrs.Factory(str)])
def test_added_field_gets_its_converted_default(default: Any, converter: Any) -> None:
    of: Any = Annotated[str, Since(2)]
    old = make()
    new = make(note=attrs.field(type=of, default=default, converter=converter))
    assert Codec[Any](new).encode(new()) == Codec[Any](old).encode(old())
    assert sent(new, new()).note == "<>"


def test_field_without_a_type_takes_only_plain_values() -> None:
    cls = make(content=attrs.field())
    assert sent(cls, cls([1])) == cls([1])
    with pytest.raises(CodecError, match="at content, a tuple would arrive as a list"):
        sent(cls, cls((1,)))


def test_post_init_that_changes_a_field_again_is_refused() -> None:
    @attrs.define
    class Price:
        cents: int

        def __attrs_post_init__(self) -> None:
            self.cents *= 100

    with pytest.raises(CodecError, match="100 would arrive as 10000"):
        sent(Price, Price(1))


@pytest.mark.parametrize("name", ["_type", "_unset"])
def test_reserved_field_name_is_refused(name: str) -> None:
    with pytest.raises(CodecError, match=f"{name} is reserved; rename it"):
        Codec[Any](make(**{name: attrs.field(type=int)}))

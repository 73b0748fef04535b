"""What a snapshot of a `Machine` preserves, what it refuses, and how classes may change."""

# These values may be of any class, so `isinstance` narrows them to containers of unknown items.
# pyright: reportUnknownArgumentType=false, reportUnknownLambdaType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timedelta, tzinfo
from enum import Enum
from fractions import Fraction
from functools import cached_property
from typing import Annotated, Any, Final, Literal

import attrs
import pydantic
import pytest

from mosaik import Machine, Rejected, Since, command, query
from mosaik.errors import CodecError, ConfigError
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.state_machine.values.copying import copy_value, detach
from mosaik.state_machine.values.result_codec import ResultCodec
from mosaik.testing import MachineHarness
from tests.machines.machine.digests import digest
from tests.state_machine.values.everyday import Declared, Node, Plan, Price, Stock, Ticket, describe
from tests.state_machine.values.holders import holding, machine_with, restored


@dataclass
class Animal:
    name: str


@dataclass
class Dog(Animal):
    tricks: int = 0


@dataclass(unsafe_hash=True)
class Mutable:
    number: int


@dataclass(frozen=True)
class Indexed:
    names: tuple[str, ...]

    def __post_init__(self) -> None:
        object.__setattr__(self, "index", {name: at for at, name in enumerate(self.names)})


@dataclass(frozen=True)
class Frozen:
    number: int


@dataclass(frozen=True)
class Team:
    members: list[Team]


@dataclass
class Cart:
    @cached_property
    def total(self) -> int:
        return 0


@pydantic.dataclasses.dataclass
class Meeting:
    at: datetime


@attrs.frozen(cache_hash=True)
class Name:
    text: str


@dataclass
class Table(dict[str, int]):
    title: str = ""


class Zone(tzinfo):
    def utcoffset(self, dt: datetime | None) -> timedelta:
        return timedelta(0)

    def dst(self, dt: datetime | None) -> None: ...
    def tzname(self, dt: datetime | None) -> None: ...


def labelled() -> Any:
    value: Any = OrderedDict()
    value.label = "x"
    return value


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("of", "value"),
    [
        (dict[int, str], {1: None}),
        (dict[int, tuple[int, ...]], {1: [1]}),
        (dict[int, Frozen], {1: Frozen([1])}),  # type: ignore[arg-type]  # the mistake
        (dict[int, float], {1: 1, 2: 2**70, 3: float("nan")}),
        (dict[int, Any], {1: (1, 2), 2: {"a"}, 3: Counter("aab")}),
        (dict[int, Sequence[int]], {1: (1,), 2: [1]}),
        (dict[int, Animal | Dog], {1: Dog("rex", 2), 2: Animal("tom")}),
        (dict[int, Declared], {number: Stock(number) for number in range(3000)}),
        (dict[int, Counter[str]], {1: Counter[str]("ab")}),
        (dict[int, Indexed], {1: Indexed(("a", "b"))}),
        (dict[int, Meeting], {1: pydantic.TypeAdapter(Meeting).validate_json('{"at": 1}')}),
        (dict[int, Literal[Plan.FREE]], {1: Plan.FREE}),
        (dict[Name, int], {Name("a"): 1}),
        (dict[int, bytes], dict.fromkeys(range(40), bytes(100_000))),
    ],
)
def test_restore_rebuilds_the_values_and_not_their_annotation(of: Any, value: Any) -> None:
    machine = holding(of, {}, value)
    assert describe(restored(machine).it) == describe(value)
    assert max(map(len, machine.snapshot())) < 300_000


@pytest.mark.slow
def test_linked_list_is_restored_and_returned_at_any_depth() -> None:
    first = last = Node[Any](None)
    for _ in range(5000):
        first = Node[Any](first)
    last.content = first
    found = start = restored(holding(Node[Any] | None, None, first)).it
    for _ in range(5001):
        found = found.content
    assert found is start is not first


def test_frozen_record_with_mutable_content_stays_one_object() -> None:
    team = Team([])
    team.members.append(team)
    first, second = restored(holding(list[Team], [], [team, team])).it
    assert first is second is first.members[0]


def test_cycle_through_a_field_with_since_is_restored() -> None:
    node: Any = Node(None)
    node.later = (node,)
    found = restored(holding(Node[Any] | None, None, node)).it
    assert found.later[0] is found


def test_restore_leaves_a_constant_that_the_state_referred_to() -> None:
    constant = {"a": 1}
    machine = holding(dict[str, int], {}, constant)
    machine.restore(list(machine.snapshot()))
    assert constant == machine.it == {"a": 1}


def test_emptied_dict_is_no_part_of_a_snapshot() -> None:
    machine = holding(dict[int, list[int]], {}, {key: [] for key in range(300)})
    list(machine.snapshot())
    machine.it.clear()
    assert digest(machine) == digest(machine.__class__())


def test_restore_gives_a_new_private_attribute_its_default() -> None:
    old = type("User", (pydantic.BaseModel,), {})
    new = type("User", (pydantic.BaseModel,), {"_visits": pydantic.PrivateAttr(default=[1])})
    assert restored(
        holding(old | None, None, old()), machine_with(new | None, None)
    ).it._visits == [1]


REFUSED: Final = {
    r"it\[value\] cannot be saved: the class Dog is not declared": (Animal, Dog("rex")),
    r"it\[value\]\.name cannot be saved: a Fraction is not": (Animal, Animal(Fraction())),  # type: ignore[arg-type]  # the mistake
    r"it\[value\]\[key\] cannot be saved: a Mutable is mutable": (Any | Mutable, {Mutable(1): 1}),
    r"it\[value\]\.default_factory cannot be saved": (Any, defaultdict[int, int](lambda: 1)),
    r"it\[value\] cannot be saved: a Zone is not": (datetime, datetime(1, 1, 1, tzinfo=Zone())),
    r"it\[value\] cannot be saved: the attribute 'label'": (Any, labelled()),
}


@pytest.mark.parametrize("size", [1, 300])
@pytest.mark.parametrize("message", REFUSED)
def test_snapshot_refuses_a_value_with_its_path(message: str, size: int) -> None:
    of, value = REFUSED[message]
    machine = holding(dict[int, of], {}, dict.fromkeys(range(size), value))  # type: ignore[valid-type]  # known at run time
    with pytest.raises(CodecError, match=rf"Holder\.{message}"):
        list(machine.snapshot())


@pytest.mark.parametrize(
    ("of", "message"),
    [
        (deque[tuple[int, Fraction]], r"at \[item\]\[1\]: fractions.Fraction cannot be saved"),
        (list[Cart], r"Cart\.total is a cached_property"),
        (dict[str, Table], r"at \[value\]: .*Table cannot be saved"),
        (dict[str, set[Mutable]], r"at \[value\]: .*make Mutable frozen"),
        (pydantic.create_model("Site", share=Fraction), r"at Site\.share: .*cannot be saved"),
    ],
)
def test_class_definition_refuses_an_annotation_that_cannot_be_saved(of: Any, message: str) -> None:
    with pytest.raises(ConfigError, match=rf"Holder\.it: {message}"):
        machine_with(of | None, None)


def test_digest_differs_in_a_field_that_an_initializer_sets() -> None:
    one, other = (holding(list[Stock], [], [Stock("a")]) for _ in range(2))
    other.it[0].used = 1
    assert digest(one) != digest(other)


def test_digest_ignores_a_cache_that_a_query_filled() -> None:
    one, other = (holding(list[Price], [], [Price(1)]) for _ in range(2))
    assert other.it[0].text
    assert digest(one) == digest(other)


class Late(Rejected):
    def __init__(self, ticket: Ticket) -> None:
        super().__init__("late")
        self.ticket = ticket


class Shop(Machine, name="shop", rejections=[Late]):
    current: dict[int, list[int]] = {}
    previous: dict[int, list[int]] = {}
    visits: defaultdict[str, list[int]] = defaultdict(list)
    tags: frozenset[int] = frozenset()

    @command
    def share(self, size: int) -> None:
        self.previous = self.current = {key: [] for key in range(size)}

    @command
    def add(self) -> int:
        self.current[-1] = []
        return len(self.previous)

    @command
    def refuse(self) -> None:
        ticket = Ticket("a")
        ticket.used = 5
        raise Late(ticket)

    @query
    def count(self, name: str) -> int:
        return len(self.visits[name])

    @query
    def everything(self) -> tuple[frozenset[int], dict[int, list[int]]]:
        return self.tags, self.current


@pytest.mark.parametrize("size", [0, 300])
def test_dict_in_two_attributes_fails_the_command_and_names_both(size: int) -> None:
    shop = MachineHarness(Shop)
    with pytest.raises(CodecError, match=r"both Shop\.previous and Shop\.current"):
        shop.execute(Shop.share(size))
    assert shop.execute(Shop.add()) == 0


def test_query_adds_no_key_to_a_defaultdict() -> None:
    shop = MachineHarness(Shop)
    assert shop.query(Shop.count("unknown")) == 0
    assert not shop.machine.visits


def test_rejection_carries_its_values_unchanged() -> None:
    with pytest.raises(Late) as raised:
        MachineHarness(Shop).execute(Shop.refuse())
    codec = ResultCodec([])
    assert raised.value.ticket.used == codec.decode(codec.encode(raised.value)).ticket.used == 5


def test_result_has_the_ordinary_classes_of_its_containers() -> None:
    shop = Shop()
    shop.current = {key: [] for key in range(300)}
    list(shop.snapshot())
    assert [*map(type, Machine.query(shop, Shop.everything()))] == [frozenset, dict]


def test_copy_of_a_result_or_rejection_is_unchanged() -> None:
    ticket = Ticket("a")
    ticket.used = 5
    assert copy_value(ticket).used == vars(detach(Late(ticket)))["ticket"].used == 5


class Color(Enum):
    RED = "red"


class Colour(Enum):
    BLUE = "blue"
    RED = "red"


OLD: Final[Any] = make_dataclass("Seat", [("row", int), ("color", Color)])
NEW: Final[Any] = make_dataclass(
    "Place",
    [
        ("row", int),
        ("color", Colour),
        ("notes", Annotated[list[str], Since(2)], field(default_factory=list[str])),
    ],
)


def test_renamed_class_is_found_by_its_recorded_position_and_never_by_its_fields() -> None:
    stored, new = holding(OLD | None, None, OLD(1, Color.RED)), machine_with(NEW | None, None)
    with pytest.raises(CodecError, match=r"Holder\.it cannot be read.*__tag__"):
        _ = restored(stored, new).it
    upgraded = restored(stored, new)
    kind_of(upgraded).code.enforce(kind_of(stored).code.successor(None, 1))
    assert upgraded.it == NEW(1, Colour.RED, [])


def test_read_refuses_a_field_that_the_class_has_lost() -> None:
    smaller = make_dataclass("Animal", [])
    with pytest.raises(CodecError, match="Animal has no field 'name'"):
        _ = restored(
            holding(Animal | None, None, Animal("a")), machine_with(smaller | None, None)
        ).it

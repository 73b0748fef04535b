"""Many types, each with values that it allows."""

# Some classes are made at run time, and models get values that they convert.
# pyright: basic, reportInvalidTypeForm=false, reportArgumentType=false, reportCallIssue=false
# pyright: reportAttributeAccessIssue=false
# mypy: ignore-errors

import ipaddress
import typing
from collections import Counter, OrderedDict, abc, defaultdict, deque, namedtuple
from copy import deepcopy
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, IntFlag, StrEnum
from pathlib import Path, PurePath, PurePosixPath
from types import new_class
from typing import (
    Annotated,
    Any,
    Final,
    Generic,
    Literal,
    LiteralString,
    NamedTuple,
    NewType,
    NotRequired,
    Self,
    TypeAliasType,
    TypeVar,
)
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
from typing_extensions import TypedDict

from mosaik import (
    Cursor,
    Digest,
    IndexOf,
    Machine,
    PeerId,
    Retired,
    Since,
    Table,
    command,
    query,
)
from mosaik.machines import register_type
from tests.state_machine.values import everyday as e

T = TypeVar("T")
NOW = datetime(2024, 2, 29, tzinfo=UTC)

Color = StrEnum("Color", "RED GREEN")
Level = IntEnum("Level", {"LOW": 1, "LEAST": 1, "HIGH": 2})
#: Its value looks like the fingerprint of a field's default.
Card = Enum("Card", {"TEST": 4111111111111111})
Odd = Enum("Odd", {"NONE": None, "HALF": 0.5, "RAW": b"x", "BAR": "a | b", "YES": True})
Rate = Enum("Rate", {"LOW": Decimal(1), "LEAST": Decimal(1), "DAY": date.min})
Mode = IntFlag("Mode", {"NONE": 0, "READ": 1, "WRITE": 2, "BOTH": 3})
Urgency = IntEnum("Urgency", {"LOW": 1, "LEAST": 1, "HIGH": 2})

Number = make_dataclass("Number", [("x", int)], frozen=True)
Text = make_dataclass("Text", [("x", str)], frozen=True)
Child = make_dataclass("Child", [("y", int)], bases=(Number,), frozen=True)
Empty = make_dataclass("Empty", [])
Untyped = namedtuple("Untyped", "a b")
UserId = NewType("UserId", int)
Pairs = TypeAliasType("Pairs", list[tuple[T, T]], type_params=(T,))
Either = TypeAliasType("Either", Number | Text)
Json = TypeAliasType("Json", "dict[str, Json] | list[Json] | int | None")
Bounded = TypeVar("Bounded", bound=Number)


class Stage(Enum):
    __since__ = {"LATE": 2}
    EARLY = 1
    LATE = 2


class Open(StrEnum):
    KNOWN = "known"

    @classmethod
    def _missing_(cls, value):
        member = str.__new__(cls, value)
        member._name_, member._value_ = value.upper(), value
        return member


class Address(TypedDict):
    city: str
    color: NotRequired[Color]


class FullAddress(Address):
    street: str


class Page(TypedDict, Generic[T], total=False):
    items: list[T]


class Legacy(TypedDict):
    code: int


@dataclass
class Box(Generic[T]):
    one: T
    many: list[T] | None = None


@dataclass
class IntBox(Box[int]):
    pass


@dataclass
class Holder(Generic[Bounded]):
    held: Bounded


class Couple(NamedTuple, Generic[T]):
    left: T


class Envelope(pydantic.BaseModel, Generic[T]):
    body: T
    note: Annotated[str, Since(2)] = ""


class TextEnvelope(Envelope[str]):
    pass


class Batch(pydantic.BaseModel, Generic[T]):
    first: Envelope[T]


class Values(pydantic.BaseModel, use_enum_values=True):
    color: Color = Color.RED
    rates: list[Rate] = []
    odd: list[Odd] = []
    plan: e.Plan | None = None
    mode: Mode = Mode.NONE
    only: Literal[Level.LOW] = Level.LOW


class Nested(pydantic.BaseModel, use_enum_values=True):
    address: Address | None = None
    box: Box[Color] | None = None


class GenericValues(pydantic.BaseModel, Generic[T], use_enum_values=True):
    one: T


class Validated(pydantic.BaseModel):
    url: pydantic.HttpUrl
    secret: pydantic.SecretStr
    at: pydantic.AwareDatetime
    count: pydantic.PositiveInt = pydantic.Field(alias="n")
    ip: pydantic.IPvAnyAddress
    anything: pydantic.JsonValue
    _lazy: int


class Tags(pydantic.RootModel[list[str]]):
    pass


class Patch(msgspec.Struct, tag="patch", rename="camel"):
    new_name: str | msgspec.UnsetType = msgspec.UNSET


class Roomy(msgspec.Struct, dict=True):
    def __post_init__(self):
        self.cache = 1


class _WithSlot:
    __slots__ = ("cache",)


@dataclass(slots=True)
class SpareSlot(_WithSlot):
    def __post_init__(self):
        self.cache = 1


@attrs.frozen(cache_hash=True)
class Hashed:
    x: Final[int]


@dataclass
class Tree:
    children: list["Tree"]
    label: int = field(default=3, init=False)


@dataclass
class Chain:
    next: Self | None


@dataclass
class Tagged:
    __tag__ = "shop.v1:tagged[x]"
    x: int
    y: Annotated[int, Since(2)] = 0


class Billing:
    Item = make_dataclass("Item", [("x", int)])
    Item.__module__ = "billing"


class Shipping:
    Item = make_dataclass("Item", [("x", str)])
    Item.__module__ = "shipping"


@dataclass
class Versioned:
    fax: Annotated[Legacy | Empty | None, Retired(2)] = None
    number: Annotated[Number, Since(2)] = field(default_factory=lambda: Number(1))
    #: The record has only its fingerprint.
    terms: Annotated[str, Since(2)] = "x" * 20_000


class Sku:
    def __init__(self, code):
        self.code = code

    def __repr__(self):
        return self.code.hex()


register_type(Sku, encode=lambda it: it.code, decode=Sku)

#: Each is a type, and then values.
SPECIMENS = [
    *((cls, cls(content=[1])) for cls in e.MUTABLE_RECORDS),
    (e.Declared, e.Price(1), e.Serial(1), e.Span(1, 2), e.Point(1), e.Plan.PAID, e.Access(3)),
    (e.Profile, e.Profile(content=1, other=[2])),
    (e.Stamp, e.Stamp(at="2024-02-29T00:00:00+02:00")),
    (int, 1, True, 2**80),
    (float, 1.5, 1, True, 2**80),
    (str, "a", "\ud800"),
    (bytes, b"a", bytearray(b"a"), Digest.hash(b""), PeerId(bytes(32))),
    (date, date.min, NOW),
    (datetime, NOW, NOW.astimezone(ZoneInfo("Europe/Berlin"))),
    (time | timedelta | Decimal | UUID, time(1), timedelta(1), Decimal(1), UUID(int=1)),
    (timezone | ZoneInfo, UTC, ZoneInfo("UTC")),
    (Path, Path("a")),
    (PurePath, PurePosixPath("a"), Path("a")),
    (PurePosixPath | Path, PurePosixPath("a"), Path("a")),
    (ipaddress.IPv6Address | ipaddress.IPv6Network, ipaddress.IPv6Address(1)),
    (Cursor, Cursor(1, 2)),
    (Digest, Digest.hash(b""), PeerId(bytes(32))),
    (Sku, Sku(b"a")),
    (Any, 1, [{1: {2}}], NOW),
    (object, 1, (1,)),
    (LiteralString, "a"),
    (UserId, 1),
    (Literal["a", 1, True, b"x", None], "a", 1, True, b"x", None),
    (Literal[Color.RED, Rate.LOW, Mode.BOTH], Color.RED, Rate.LOW, Mode.BOTH),
    *((cls, *cls) for cls in (Color, Level, Card, Odd, Rate, Stage)),
    (Mode, Mode(0), Mode(3), Mode(9), Mode(8)),
    (Open, Open.KNOWN, Open("other")),
    (tuple[Level, Color, float, str], (Level.LOW, Color.RED, Level.LOW, Color.RED)),
    (list, [1]),
    (dict, {1: 2}),
    (tuple, (1, 2)),
    (typing.Tuple, (1, 2)),  # noqa: UP006
    (tuple[()], ()),
    (tuple[int, *tuple[str, ...]], (1, "a", "b")),
    (tuple[int, ...] | tuple[str, str] | tuple[bytes], (1, 2), ("a", "b"), (b"",)),
    (tuple[e.Point, tuple[int, int], abc.Sequence[int]], (e.Point(1),) * 3),
    (list[int] | set[str], [1], {"a"}),
    (list[bytes] | list[float], [b""], [1]),
    (tuple[Text, list[Number] | set[Text]], (Text("a"), {Text("b")})),
    (frozenset[tuple[int, Color]], frozenset({(1, Color.RED)})),
    (set[Number], {Number(1)}),
    (deque[int], deque([1], 3), deque([2])),
    (dict[str, int], {"a": 1}, Counter("a"), OrderedDict(a=1), defaultdict(int, a=1)),
    (Counter[str], Counter("a")),
    (OrderedDict[Number, Text], OrderedDict({Number(1): Text("a")})),
    (defaultdict[str, list[int]], defaultdict(list, a=[1]), defaultdict(None)),
    (defaultdict[str, Empty], defaultdict(Empty, a=Empty())),
    (defaultdict[str, Decimal], defaultdict(Decimal, a=Decimal(1))),
    (dict[tuple[Color, Level, e.Plan], int], {(Color.RED, Level.LOW, e.Plan.PAID): 1}),
    (Table[tuple[Color, Decimal], Number], Table({(Color.RED, Decimal(1)): Number(1)})),
    (abc.Mapping[str, Number], {"a": Number(1)}, Table({"a": Number(1)})),
    (abc.Sequence[int], [1], (1,), b"a", bytearray(1), deque([1])),
    (abc.Sequence[str], ["a"], "a"),
    (abc.Set[int], {1}, frozenset({1})),
    (abc.Iterable[Number], [Number(1)]),
    (abc.Collection[Color], [Color.RED]),
    (Pairs[int], [(1, 2)]),
    (Pairs[Pairs[Number]], [([(Number(1), Number(2))], [])]),
    (Either | Empty, Number(1), Text("a"), Empty()),
    (Json, {"a": [1, {"b": None}]}),
    (tuple[Child, Number], (Child(1, 2), Child(1, 2))),
    (Untyped, Untyped(1, "a")),
    (Address, Address(city="a", color=Color.RED), FullAddress(city="a", street="b")),
    (Address | Number | dict[int, int], Address(city="a"), Number(1), {1: 2}),
    (Page[Number], Page(items=[Number(1)]), {}),
    (tuple[Box[int], Box[Text], Box], (Box(1, [1]), Box(Text("a")), Box(b""))),
    (Box[int] | Box[str] | IntBox, Box(1), Box("a"), IntBox(1), Box[int](1)),
    (Box[Box[int]], Box(Box(1))),
    (Holder, Holder(Number(1))),
    (Couple[Color], Couple(Color.RED)),
    (Envelope[int] | Envelope[Text], Envelope[int](body=1), Envelope(body=Text("a"))),
    (tuple[TextEnvelope, Envelope[str]], (TextEnvelope(body="a"), TextEnvelope(body="b"))),
    (Batch[int], Batch[int](first={"body": 1})),
    (Values, Values(), Values(color="red", rates=[*Rate], odd=[*Odd], plan=(1, 2), mode=3)),
    (Nested, Nested(address={"city": "a", "color": "red"}, box={"one": "red"})),
    (GenericValues[Color], GenericValues[Color](one="red")),
    (Validated, Validated(url="http://a.b", secret="s", at=NOW, n=1, ip="::1", anything=[{}])),
    (Tags, Tags(["a"])),
    (pydantic.RootModel[int], pydantic.RootModel[int](1)),
    (Patch, Patch(), Patch("a")),
    (Roomy, Roomy()),
    (SpareSlot, SpareSlot()),
    (set[Hashed], {Hashed(1)}),
    (Tree, Tree([Tree([])])),
    (Chain, Chain(Chain(None))),
    (Tagged, Tagged(1)),
    (Billing.Item | Shipping.Item, Billing.Item(1), Shipping.Item("a")),
    (Number | Annotated[Text, Since(2)], Number(1), Text("a")),
    (Versioned, Versioned()),
]


def make_machine() -> Any:
    """Return a machine that has each type as an attribute, and as the rows of another."""

    class Base(Machine, name="zoo", version=2):
        spans: dict[str, e.Span] = {}
        by_start: Annotated[Table[int, str], IndexOf("spans", "start", unique=True)]
        by_both: Annotated[Table[tuple[int, int, str], str], IndexOf("spans", "start", "end")]
        nested: defaultdict[str, defaultdict[str, int]] = defaultdict(lambda: defaultdict(int))
        gone: Annotated[list[Legacy], Retired(2)] = []
        late: Annotated[int, Since(2)] = 0

        @command
        def use(self, urgency: Urgency = Urgency.LOW) -> None:
            self.spans["a"] = e.Span(1, 2)
            self.nested["a"]["b"] = self.late = 1
            for number, (_, *values) in enumerate(SPECIMENS):
                setattr(self, f"whole{number}", deepcopy(values[-1]))
                setattr(self, f"rows{number}", dict(enumerate(map(deepcopy, values))))

        @query
        def everything(self) -> str:
            return "\n".join(e.describe(deepcopy(getattr(self, name))) for name in types)

    types, body = {}, {"__module__": __name__}
    for number, (of, first, *_) in enumerate(SPECIMENS):
        types |= {f"whole{number}": of, f"rows{number}": dict[int, of]}
        body |= {f"whole{number}": first, f"rows{number}": {}}
    keywords = {"name": "zoo", "version": 2}
    return new_class("Shop", (Base,), keywords, lambda it: it.update(body, __annotations__=types))

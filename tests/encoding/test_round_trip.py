"""A type, or else a value, that would not arrive equal is refused with its location and a remedy."""

import enum
import itertools
import math
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from decimal import Decimal
from pathlib import Path
from types import new_class
from typing import Annotated, Any, ClassVar, Generic, NamedTuple, NewType, TypedDict, TypeVar, cast
from uuid import UUID, uuid4

import attrs
import msgspec
import pytest
from msgspec import UNSET, Meta, Struct, UnsetType

from mosaik import ConfigError, Digest, PeerId
from mosaik.encoding.codec import Codec
from mosaik.encoding.declared_types import require_encodable, require_round_trip
from mosaik.errors import CodecError
from mosaik.machines import Map

T = TypeVar("T")


class Name(str):
    __slots__ = ()


class Base(Struct, frozen=True):
    id: int


class Derived(Base, frozen=True):
    extra: str


class Box(Struct, Generic[T]):
    content: T


@dataclass
class Crate(Generic[T]):
    content: list[T]


class First(msgspec.Struct):
    id: int


@dataclass
class Second:
    id: int


class LostUnset(Struct):
    limit: int | UnsetType = 3


class Patch(Struct):
    limit: int | UnsetType = UNSET


class Tree(Struct):
    known: ClassVar[Sequence[Path]] = ()
    children: "list[Tree]"
    owner: PeerId | None = None


class Color(enum.Enum):
    RED = "red"


def of(generic: Any, *args: Any) -> Any:
    return generic[args]


def inherited(bad: Any) -> Any:
    return new_class("Child", (of(Box, bad),))


REFUSED: list[tuple[Any, str]] = [
    (Name, "declare str"),
    (type("Count", (int,), {}), "declare int"),
    (type("Blob", (bytes,), {}), "declare bytes"),
    (Path, "carry it as"),
    (OrderedDict[str, int], r"declare dict\[K, V\]"),
    (defaultdict[str, int], r"declare dict\[K, V\]"),
    (Iterable[int], r"declare list\[T\]"),
    (deque[int], r"declare list\[T\]"),
    (Sequence[int], r"arrives as a list.*declare list\[T\]"),
    (Collection[int], "arrives as a list"),
    (Digest | str, "tag=True"),
    (First | Second, "tag=True"),
    (Base | Any, "remove Any"),
    (msgspec.defstruct("Handle", [("id", int)], eq=False), "Handle is compared by identity"),
    (make_dataclass("Token", [("id", int)], eq=False), "Token is compared by identity"),
    (LostUnset, "LostUnset.limit would not arrive"),
]
PLACES: list[tuple[Callable[[Any], Any], str]] = [
    (lambda bad: msgspec.defstruct("Order", [("note", bad)]), "Order.note"),
    (lambda bad: NamedTuple("Row", [("cell", of(list, bad))]), "Row.cell[item]"),
    (lambda bad: cast("Any", TypedDict)("Form", {"entry": bad}), "Form.entry"),
    (lambda bad: of(dict, bad, int), "[key]"),
    (lambda bad: of(tuple, Annotated[int, Meta(ge=0)], of(dict, str, bad)), "[1][value]"),
    (lambda bad: of(Box, of(Crate, bad)), "Box.content.content[item]"),
    (lambda bad: of(tuple, Box[int], of(Box, bad)), "[1].content"),
    (
        lambda bad: (
            of(list, of(Annotated, cast("Any", NewType)("Id", bad), Meta(title="t"))) | None
        ),
        "[item]",
    ),
    (inherited, "Child.content"),
]


@pytest.mark.slow_variants
@pytest.mark.parametrize(("bad", "remedy"), REFUSED, ids=repr)
def test_lossy_type_is_refused_at_any_depth_with_path_and_remedy(bad: Any, remedy: str) -> None:
    with pytest.raises(CodecError, match=remedy):
        require_round_trip(bad)
    for wrap, path in PLACES:
        with pytest.raises(CodecError, match=remedy) as raised:
            require_round_trip(wrap(bad))
        assert str(raised.value).startswith(f"at {path}: ")


@pytest.mark.parametrize(
    "good",
    [Tree, Patch, Any, object, dict[str, Any], Any | None, Mapping[str, int], Box, Crate[Digest]],
    ids=repr,
)
def test_ordinary_type_is_accepted(good: Any) -> None:
    require_round_trip(good)


def test_class_with_its_own_equality_is_accepted() -> None:
    def same_id(one: Any, other: Any) -> bool:
        return bool(one.id == other.id)

    for make in (msgspec.defstruct, make_dataclass):
        require_round_trip(make("Own", [("id", int)], eq=False, namespace={"__eq__": same_id}))


def test_sequence_is_accepted_where_it_is_never_decoded() -> None:
    require_encodable(Sequence[int])


def test_undefined_name_in_an_annotation_is_a_codec_error() -> None:
    with pytest.raises(CodecError, match=r"Missing.*module level"):
        require_round_trip(msgspec.defstruct("Order", [("note", "Missing")]))


def test_type_alias_is_followed_and_a_recursive_one_is_refused() -> None:
    names: dict[str, Any] = {}
    exec("type Pair[T] = tuple[int, T]; type Json = int | list[Json]", names)
    with pytest.raises(CodecError, match=r"at \[1\]: a Sequence"):
        require_round_trip(names["Pair"][Sequence[int]])
    with pytest.raises(CodecError, match="recursive type alias"):
        require_round_trip(names["Json"])


def test_map_refuses_a_lossy_value_type_and_accepts_identifiers() -> None:
    with pytest.raises(ConfigError, match=r"at \[value\]\.content: a Sequence"):
        Map(str, Box[Sequence[int]])
    Map(PeerId, Digest)


# Changes that only a value reveals.


class Form(TypedDict):
    id: int


@dataclass
class Stamped:
    serials: ClassVar[Any] = itertools.count()
    serial: int = field(init=False, default=0)

    def __post_init__(self) -> None:
        self.serial = next(self.serials)


@dataclass(eq=False)
class Incomparable:
    content: Any


class Autumn(tzinfo):
    """A zone in which every local time occurs twice."""

    def utcoffset(self, dt: datetime | None) -> timedelta:
        return timedelta(hours=1 if dt and dt.fold else 2)

    def dst(self, dt: datetime | None) -> None: ...

    def tzname(self, dt: datetime | None) -> None: ...


def validate(declared: Any, value: Any) -> None:
    codec = Codec[Any](declared)
    codec.validate([value], [codec.encode(value)])


@pytest.mark.parametrize(
    ("declared", "value", "message"),
    [
        (
            dict[str, Any],
            {"at": (1, 2)},
            r"at \['at'\], a tuple would arrive as a list.*instead of Any",
        ),
        (Box[Any], Box[Any]([Base(1)]), r"at content\[0\], a Base would arrive as a dict"),
        (object, {"id": UUID(int=1)}, "a UUID would arrive as a str"),
        (list[Any] | None, [Color.RED], "a Color would arrive as a str"),
        (Any, Decimal(1), "a Decimal would arrive as a str"),
        (Box[Base] | None, Box(Derived(1, "x")), "at content, a Derived would arrive as a Base"),
        (
            frozenset[Base],
            frozenset({Base(1), Derived(2, "x")}),
            "a Derived would arrive as a Base",
        ),
        (dict[Base, int], {Derived(1, "x"): 1}, r"at \[key\], a Derived"),
        (tuple[int, Base], [1, Derived(1, "x")], r"at \[1\], a Derived"),
        (list[Form], [{"id": 1, "note": "x"}], "the key 'note' would be dropped"),
        (list[Stamped], [Stamped()], r"at \[0\].serial, .*__post_init__"),
        (Incomparable, Incomparable({1}), "at content, a set would arrive as a list"),
    ],
)
def test_value_that_would_lose_content_is_refused(declared: Any, value: Any, message: str) -> None:
    with pytest.raises(CodecError, match=message):
        validate(declared, value)


KEPT: list[tuple[Any, Any]] = [
    (Any, {"a": [1, 2.5, None, b"x", Digest("x"), datetime.now(UTC)], (1, 2): math.nan}),
    (Any, OrderedDict(a=math.nan)),
    (Box[float], Box(math.nan)),
    (list[Decimal], [Decimal("sNaN")]),
    (Incomparable, Incomparable([1])),
    (Box[tuple[int, ...]], Box([1, 2])),
    (Box[set[UUID]], Box([str(UUID(int=1))])),
    (Box[Base], Box({"id": 1})),
    (Patch, Patch()),
    (datetime, datetime(2026, 10, 25, 2, 30, tzinfo=Autumn())),
]


@pytest.mark.parametrize(("declared", "value"), KEPT)
def test_value_that_keeps_its_content_is_accepted(declared: Any, value: Any) -> None:
    validate(declared, value)


def test_value_changed_after_encoding_is_accepted() -> None:
    codec, value = Codec[Any](list[int]), [1]
    encoded = codec.encode(value)
    value.append(2)
    codec.validate([value], [encoded])


@attrs.frozen
class TracedAttrs:
    trace: UUID = attrs.field(init=False, eq=False)

    def __attrs_post_init__(self) -> None:
        object.__setattr__(self, "trace", uuid4())


@dataclass(frozen=True)
class Traced:
    renews: bool = True
    trace: UUID | None = field(default=None, compare=False)

    def __post_init__(self) -> None:
        if self.renews or self.trace is None:
            object.__setattr__(self, "trace", uuid4())


@pytest.mark.parametrize("container", [list, frozenset])
@pytest.mark.parametrize("cls", [TracedAttrs, Traced])
def test_hook_that_changes_an_uncompared_field_is_refused(cls: Any, container: Any) -> None:
    with pytest.raises(CodecError, match=r"trace.*would arrive as"):
        Codec[Any](container[cls]).encode_checked(container([cls()]))


def test_hook_that_keeps_an_uncompared_field_is_accepted() -> None:
    codec = Codec[Traced](Traced)
    value = Traced(renews=False)
    assert codec.decode(codec.encode_checked(value)).trace == value.trace

"""The signature of a `Map` follows the encoding of its types and nothing else."""

import enum
import itertools
import json
import os
import subprocess
import sys
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID

import msgspec
import pytest
from msgspec import Meta, Struct

from mosaik import Digest, PeerId
from mosaik.encoding.schema import describe_shape
from mosaik.machines import Counter, Map, NoOp
from mosaik.tickets import Hs256, Jwt

T = TypeVar("T")
Id = NewType("Id", int)


def struct(*fields: Any, name: str = "S", **options: Any) -> Any:
    return msgspec.defstruct(name, fields, **options)


def of(generic: Any, *args: Any) -> Any:
    return generic[args]


def signature(value: Any) -> Digest:
    return Map[str, Any](str, value).signature()


class Level(enum.Enum):
    LOW = "low"
    HIGH = "high"


class User(Struct, omit_defaults=True):
    """A docstring, which -OO removes."""

    name: Annotated[str, Meta(max_length=40, description="not encoded")]
    roles: frozenset[str] = frozenset({"read", "write", "admin"})
    level: Level | None = None


class Tree(Struct, tag="tree", array_like=True):
    children: "list[Tree | Leaf]"


class Leaf(Struct, tag="leaf", array_like=True):
    weight: float


class Link(Struct):
    next: "Link | None"


class Even(Struct):
    next: "Odd | None"


class Odd(Struct):
    next: Even | None


@dataclass
class PointData:
    x: int
    y: str


class PointDict(TypedDict):
    y: str
    x: int


class Sparse(TypedDict, total=False):
    x: int


class PointTuple(NamedTuple):
    x: int
    y: str


class Box(Struct, Generic[T]):
    x: T


@dataclass(frozen=True)
class Crate(Generic[T]):
    x: T


X, Y = ("x", int), ("y", str)
A, B = struct(X, tag="a"), struct(X, tag="b")
ONE = struct(X)

#: The types of one row have one signature. No two rows have.
SHAPES: list[list[Any]] = [
    [int, Id, Annotated[int, Meta(title="a count")]],
    [Annotated[int, Meta(ge=0)]],
    [Annotated[int, Meta(gt=0)]],
    [Annotated[float, Meta(ge=0)], Annotated[float, Meta(ge=0.0)]],
    *([each] for each in (float, bool, str, UUID, Decimal, datetime)),
    [bytes, bytearray],
    [Digest, PeerId],
    [Any, object],
    [int | str, str | int],
    [int | None],
    [list[int], tuple[int, ...]],
    [set[int], frozenset[int]],
    [list[list[int]]],
    [dict[str, int]],
    [dict[int, int]],
    [dict[int, str]],
    [struct(X, Y), struct(Y, X, name="Other"), PointData, PointDict],
    [struct(X, Y, array_like=True), PointTuple],
    [struct(Y, X, array_like=True)],
    [tuple[int, str]],
    [tuple[str, int]],
    [
        *(ONE, Box[int], Crate[int], struct(("z", int), rename={"z": "x"}), struct(X, frozen=True)),
        # The field is always encoded, so its default does not matter.
        *(struct(("x", int, 1)), struct(("x", int, 2)), struct(X, forbid_unknown_fields=True)),
    ],
    [Box[str]],
    [struct(X, rename={"x": "z"})],
    [struct(("x", int | msgspec.UnsetType, msgspec.UNSET)), Sparse],
    [struct(("x", int, 1), omit_defaults=True)],
    [struct(("x", int, 2), omit_defaults=True)],
    [A, struct(X, name="a", tag=True)],
    [B],
    [struct(X, tag="a", tag_field="kind")],
    [struct(X, tag=1)],
    [struct(X, tag="1")],
    [A | B, B | A],
    [of(tuple, ONE, ONE), of(tuple, ONE, struct(X, name="Twin"))],
    [Level, Literal["low", "high"], enum.Enum("Other", {"B": "high", "A": "low"})],
    [Level | None, Literal["high", "low", None]],
    [enum.Enum("Level", {"LOW": "low"})],
    [enum.IntEnum("Bits", {"A": 1, "B": 2}), Literal[2, 1]],
    [enum.IntFlag("Bits", {"A": 1, "B": 2})],
    [Literal["1", "2"]],
    [Link],
    [Even, Odd],
    [struct(("a", Link), ("b", Link)), struct(("b", Link), ("a", Link))],
    [struct(("next", struct(("next", None)) | None))],
    [Tree],
]


def test_signature_is_equal_for_types_with_one_encoding() -> None:
    for alike in SHAPES:
        assert len({signature(each) for each in alike}) == 1, alike


def test_signature_differs_for_types_with_different_encodings() -> None:
    signed = [(row[0], signature(row[0])) for row in SHAPES]
    for (one, first), (other, second) in itertools.combinations(signed, 2):
        assert first != second, (one, other)


@pytest.mark.slow
def test_signature_of_many_mutually_recursive_types_takes_no_exponential_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    names = [f"Node{number}" for number in range(25)]
    for name in names:
        node = struct(("child", " | ".join(names)), name=name, tag=True, module=__name__)
        monkeypatch.setitem(globals(), name, node)
    assert signature(globals()["Node0"]) != signature(globals()["Node1"])


def signatures() -> dict[str, str]:
    jwt = Jwt.with_key(Hs256(bytes(range(32)))).require_claim("role", {"b": 1, "a": [2]})
    for name in "abcde":
        jwt = jwt.allow_issuer(name).allow_audience(name).allow_type(name)
    made = {
        "NoOp": NoOp().signature(),
        "Counter": Counter().signature(),
        "Map(str, str)": Map(str, str).signature(),
        "Map(str, User)": signature(User),
        "Map(str, Tree)": signature(Tree),
        "all shapes": Digest.hash(*(signature(row[0]) for row in SHAPES)),
        "Jwt": jwt.signature,
    }
    return {name: each.hex() for name, each in made.items()}


# These values are stored beside logs. If one changes, existing stores no longer open.
GOLDEN_SHAPE = [
    ["(root)", "map"],
    ["[key]", "str"],
    ["[value]", "record"],
    ["[value].level", '"high" | "low" | null, default c0'],
    ["[value].name", 'str{"max_length":40}'],
    ["[value].roles", "set, default 93a472656164a561646d696ea57772697465"],
    ["[value].roles[item]", "str"],
]
GOLDEN = {
    "NoOp": "36b1aa9c64c047e20e0f36f98986c51c0ee2e01ef8c84b46e63fd5099234da7b",
    "Counter": "c55273ac8039990351db09931aec995ca9e0cdef0680c708d5ce0797004a2d66",
    "Map(str, str)": "f9949e51f9e912eafbfeb99ea9598cf7be73ba7de9824d56ad98a197004f4fa8",
    "Map(str, User)": "e8a636897eb6fb560533394b3164318218bdb9097efadf88b12d1a1097e69be6",
    "Map(str, Tree)": "78db84f34fd78a4853781d280091b8b7b447e124ed413c26d627b4b8c1151b04",
    "all shapes": "a561b50de485b313385c787c0143f6877eb5b84271272fec23ac8e52d5914b63",
    "Jwt": "49a71cb062362ac832b9d99b8e56664841dac49f918ed73df885f10e370a2441",
}


def test_shape_description_is_pinned() -> None:
    assert json.loads(describe_shape(dict[str, User])) == GOLDEN_SHAPE


def test_signatures_are_pinned() -> None:
    assert signatures() == GOLDEN


@pytest.mark.slow
@pytest.mark.parametrize("seed", ["1", pytest.param("2", marks=pytest.mark.slow)])
def test_signatures_ignore_hash_seed_and_stripped_docstrings(seed: str) -> None:
    program = "import test_map_signature as t; print(t.signatures())"
    done = subprocess.run(
        [sys.executable, "-OO", "-c", program],
        cwd=Path(__file__).parent,
        env={**os.environ, "PYTHONHASHSEED": seed},
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout.strip() == str(GOLDEN)


def test_signature_ignores_the_order_of_union_members_that_share_a_recursive_record() -> None:
    first = struct(("a", list[Link] | dict[str, Link]), rename={"a": "x"})
    second = struct(("b", dict[str, Link] | list[Link]), rename={"b": "x"})
    assert describe_shape(first) == describe_shape(second)

"""A size that is found before encoding never exceeds the real one, so a value that fits is not refused."""

import random
from collections import defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from pathlib import PurePosixPath
from typing import Annotated, Any, Final, NamedTuple

import msgspec
import pytest
from pydantic import BaseModel, SecretStr

from mosaik import Since
from mosaik.encoding.codec import Codec
from mosaik.encoding.registered import CONVERTERS, Converter
from mosaik.encoding.size import close_size
from mosaik.errors import CodecError, FrameTooLarge
from mosaik.state_machine.values.classes import Classes
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.metering import require_room
from mosaik.state_machine.values.result_codec import ResultCodec
from mosaik.state_machine.values.shortening import shortened
from mosaik.state_machine.values.stream import pack

LONG: Final = "default" * 40


class Color(Enum):
    RED = "red"


class Sparse(msgspec.Struct, omit_defaults=True):
    value: Any
    text: str = LONG
    items: list[int] = []
    unset: int | msgspec.UnsetType = msgspec.UNSET


class Point(NamedTuple):
    value: Any


@dataclass(frozen=True)
class Frozen:
    value: Any
    hidden: Any = field(default=None, repr=False)


class Model(BaseModel):
    value: Any
    a_field_that_a_later_version_has_added: Annotated[str, Since(2)] = LONG


TYPES: Final = (Color, Sparse, Point, Frozen, Model)
ATOMS: Final = (None, 0, 2**40, 0.5, "", LONG, "é" * 50, b"\0" * 300)
LEAVES: Final = (*ATOMS, Color.RED, datetime(2027, 1, 1, tzinfo=UTC), frozenset({(1, LONG)}))
BUILDERS: Final = (
    list,
    tuple,
    deque,
    lambda parts: dict(enumerate(parts)),
    lambda parts: defaultdict(list, enumerate(parts)),
    lambda parts: Point(parts[0]),
    lambda parts: Frozen(parts[0]),
    lambda parts: Model(value=parts[0]),
    lambda parts: [Sparse(each, unset=1) for each in parts],
)


def always(_: Any) -> int:
    """An estimate with which every value is measured."""
    return 1 << 40


def draw(seed: int) -> Any:
    """Return a value in which each part may occur many times."""
    rng, pool = random.Random(seed), [*LEAVES]
    for _ in range(rng.randint(1, 7)):
        pool += [rng.choice(BUILDERS)(rng.choices(pool, k=rng.randint(1, 5)))] * 5
    return pool[-1]


def test_result_is_encoded_if_and_only_if_it_fits() -> None:
    codec, classes = ResultCodec(TYPES), Classes(TYPES, drop_factories=True)
    for value in map(draw, range(300)):
        encoded = codec.encode(value)
        assert encoded, codec.describe_problem(value)
        require_room(classes, value, len(encoded), 10**6)
        assert codec.encode(value, len(encoded)) == encoded
        assert codec.encode(copy_value(value), len(encoded)) == encoded
        assert not codec.encode(value, len(encoded) - 1)


@pytest.mark.parametrize(
    ("of", "wrap"),
    [
        (Any, lambda it: it),
        (list[Model], lambda it: [Model(value=it)] * 5),
        (list[Sparse], lambda it: [Sparse(it)] * 5),
    ],
    ids=["any", "models", "structs"],
)
def test_call_is_encoded_if_and_only_if_it_fits(of: Any, wrap: Any) -> None:
    plain, measured, count = Codec[Any](of, estimate=None), Codec[Any](of, estimate=always), 0
    for value in map(wrap, map(draw, range(200))):
        try:
            encoded = plain.encode(value)
        except CodecError:  # A deque needs a declared type.
            continue
        count += 1
        measured.limit = len(encoded)
        assert measured.encode(value) == encoded
        measured.limit -= 1
        with pytest.raises(FrameTooLarge):
            measured.encode(value)
    assert count > 100


@pytest.mark.parametrize("atom", [*ATOMS, 2**999, "\ud800" * 99, "é" * 2**20], ids=range(11))
def test_close_size_is_a_little_below_the_real_size(atom: Any) -> None:
    size = len(pack([atom] * 3))
    assert 0.95 * size - 1 <= close_size([atom] * 3) < size


class Image:
    pass


@pytest.mark.parametrize(
    "make",
    [Decimal, PurePosixPath, SecretStr, lambda it: memoryview(it.encode()), lambda _: Image()],
    ids=["decimal", "path", "secret", "view", "registered"],
)
def test_repeated_long_scalar_is_refused_before_it_is_encoded(make, monkeypatch) -> None:
    monkeypatch.setitem(CONVERTERS, Image, Converter(lambda _: bytes(100_000), lambda _: Image()))
    with pytest.raises(FrameTooLarge, match="takes at least 1100001 bytes"):
        Codec[Any](Any, limit=1 << 20).encode([make("1" * 100_000)] * 50)


def test_huge_integers_are_counted() -> None:
    with pytest.raises(FrameTooLarge):
        pack([1 << 800_000] * 100, 1 << 20)


def test_value_that_contains_itself_is_still_an_invalid_call() -> None:
    value: list[Any] = []
    value += value, value
    with pytest.raises(CodecError, match="cannot be encoded"):
        Codec[Any](Any).encode(value)


def test_shortened_value_starts_with_the_same_text() -> None:
    rows = [(each, "x" * 200) for each in range(100)] + ["y" * 2**20] * 17
    for value in (
        rows,
        {"rows": rows},
        Point(rows),
        Frozen(1, rows),
        Model(value=rows),
        Sparse(rows),
    ):
        assert repr(shortened(value))[:1000] == repr(value)[:1000]
        assert len(repr(shortened(value))) < 10_000

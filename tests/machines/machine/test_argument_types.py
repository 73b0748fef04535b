"""The containers of `collections` as arguments, and constraints on arguments that are no models."""

import re
from collections import Counter, OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from itertools import count
from math import nan
from pathlib import Path
from typing import Annotated, Any, NewType
from zoneinfo import ZoneInfo

import msgspec
import pytest
from annotated_types import Gt, Len, Predicate
from pydantic import (
    UUID4,
    AfterValidator,
    AwareDatetime,
    BaseModel,
    Field,
    FiniteFloat,
    FutureDate,
    JsonValue,
    PositiveInt,
    SecretStr,
    StrictInt,
    StringConstraints,
)

from mosaik import Machine, Since, StoredAs, command
from mosaik.encoding.codec import Codec, decode_json
from mosaik.encoding.wire_type import extended
from mosaik.errors import CodecError, ConfigError
from mosaik.testing import MachineHarness

BERLIN = datetime(2027, 3, 1, tzinfo=ZoneInfo("Europe/Berlin"))
Cents = NewType("Cents", Annotated[int, Field(gt=0)])  # pyright: ignore[reportGeneralTypeIssues]


@dataclass
class Line:
    sku: Annotated[str, StoredAs("code")]


@dataclass
class Route:
    stops: deque[str]


class Tally(BaseModel):
    votes: Counter[str]
    recent: deque[int] = deque()


def machine_that_takes(of: Any) -> Any:
    def show(self: Any, value: Any) -> str:
        return repr(value)

    show.__annotations__["value"] = of
    metaclass: Any = type(Machine)
    return metaclass("Echo", (Machine,), {"show": command(show)}, name="echo")


def arriving(of: Any, value: Any) -> str:
    machine = machine_that_takes(of)
    result: str = MachineHarness(machine).execute(machine.show(value))
    return result


def reordered() -> OrderedDict[str, float]:
    value = OrderedDict({"a": nan, "b": 2.0})
    value.move_to_end("a")
    return value


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("of", "value"),
    [
        (deque[int], deque([1, 2])),
        (deque[Line], deque([Line("tea")], maxlen=3)),
        (deque[datetime], deque([BERLIN], maxlen=1)),
        (deque[float], deque([nan])),
        (deque, deque([1, "a"])),
        (deque[int] | Line | None, deque([1], maxlen=2)),
        (list[int] | Counter[str], Counter(a=1)),
        (Counter[str], Counter(b=2, a=2, c=0, d=-1)),
        (OrderedDict[str, float], reordered()),
        (OrderedDict[tuple[int, int], Line], OrderedDict({(1, 2): Line("tea")})),
        (dict[str, deque[int]], {"a": deque([1])}),
        (Route, Route(deque(["x"], maxlen=5))),
        (Tally, Tally(votes=Counter(a=1), recent=deque([1]))),
    ],
    ids=count(),
)
def test_collection_arrives_with_its_class_order_and_maxlen(of: Any, value: Any) -> None:
    assert arriving(of, value) == repr(value)


@pytest.mark.parametrize(
    ("of", "plain", "expected"),
    [
        (deque[int], [1, 2], deque([1, 2])),
        (Counter[str], {"a": 2}, Counter(a=2)),
        (OrderedDict[str, int], {"b": 1, "a": 2}, OrderedDict({"b": 1, "a": 2})),
    ],
    ids=count(),
)
def test_list_or_dict_becomes_the_declared_collection(of: Any, plain: Any, expected: Any) -> None:
    assert arriving(of, plain) == repr(expected)
    assert repr(decode_json(msgspec.json.encode(plain), extended(of))) == repr(expected)


@pytest.mark.parametrize(
    ("of", "value"),
    [
        (deque[int], deque(["a"])),
        (Counter[str], Counter({"a": 0.5})),
        (OrderedDict[str, int], OrderedDict({"a": "b"})),
        (deque[Any], deque([(1, 2)])),
        (OrderedDict[str, Any], OrderedDict({"a": (1, 2)})),
    ],
    ids=count(),
)
def test_collection_with_an_item_that_would_change_is_refused(of: Any, value: Any) -> None:
    with pytest.raises(CodecError):
        arriving(of, value)


def test_fingerprint_tells_the_order_of_an_ordered_dict_but_not_of_a_counter() -> None:
    def fingerprints(cls: Any, of: Any) -> set[bytes]:
        codec = Codec[Any](extended(of))
        values = cls(a=1, b=1), cls(b=1, a=1)
        return {codec.encode_canonical(each, for_fingerprint=True) for each in values}

    assert len(fingerprints(OrderedDict, OrderedDict[str, int])) == 2
    assert len(fingerprints(Counter, Counter[str])) == 1


def test_empty_deque_with_a_maxlen_is_not_taken_for_the_default() -> None:
    class Feed(Machine, name="feed", version=2):
        @command
        def limit(self, seen: Annotated[deque[int], Since(2)] = deque()) -> int | None:  # noqa: B006
            return seen.maxlen

    assert MachineHarness(Feed).execute(Feed.limit(deque(maxlen=3))) == 3


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("of", "valid", "invalid"),
    [
        (Annotated[int, Field(gt=0, description="cents")], 1, 0),
        (Annotated[int, Gt(0), Field(le=5)], 5, 6),
        (Annotated[int, Field(gt=5), msgspec.Meta(lt=7)], 6, 7),
        (Annotated[int | None, Field(gt=0)], None, -5),
        (Annotated[float, Field(multiple_of=0.5)], 1.5, 1.2),
        (PositiveInt | None, 1, 0),
        (Cents, 1, 0),
        (list[PositiveInt], [1], [1, 0]),
        (dict[str, tuple[PositiveInt, ...]], {"a": (1,)}, {"a": (0,)}),
        (Annotated[str, StringConstraints(min_length=1, pattern="^a")], "ab", "ba"),
        (Annotated[list[int], Len(1, 2)], [1], []),
        (Annotated[Sequence[int], Field(max_length=1)], (1,), (1, 2)),
        (Annotated[deque[int], Field(max_length=1)], deque([1]), deque([1, 2], maxlen=2)),
        (AwareDatetime, BERLIN, datetime(2027, 1, 1)),  # noqa: DTZ001
        (AwareDatetime | None, datetime(2027, 1, 1, tzinfo=UTC), datetime(2027, 1, 1)),  # noqa: DTZ001
        (StrictInt, 1, "1"),
        (JsonValue, {"a": [1]}, b"a"),
    ],
    ids=count(),
)
def test_constraint_on_a_bare_argument_is_enforced(of: Any, valid: Any, invalid: Any) -> None:
    assert arriving(of, valid) == repr(valid)
    with pytest.raises(CodecError):
        arriving(of, invalid)


@pytest.mark.parametrize(
    "of",
    [
        Annotated[str, AfterValidator(str.lower)],
        Annotated[str, StringConstraints(strip_whitespace=True)],
        Annotated[str, Predicate(str.islower)],
        Annotated[str, Field(pattern=re.compile("^a", re.IGNORECASE))],
        Annotated[Decimal, Field(gt=0)],
        Annotated[int, Field(gt=0.5)],
        Annotated[int | str, Field(gt=0)],
        Annotated[SecretStr, Field(min_length=8)],
        Annotated[Path, msgspec.Meta(max_length=8)],
        list[FutureDate],
        FiniteFloat,
        UUID4,
    ],
    ids=count(),
)
def test_constraint_that_cannot_be_enforced_is_refused_with_the_argument(of: Any) -> None:
    with pytest.raises(ConfigError, match=r"Echo\.show, argument 'value'"):
        machine_that_takes(of)


def test_receiver_refuses_a_call_that_breaks_a_constraint() -> None:
    call = machine_that_takes(PositiveInt).show
    with pytest.raises(CodecError, match=">= 1"):
        Codec[Any](call).decode(msgspec.msgpack.encode(call(0)))


def test_field_as_the_default_of_an_argument_is_refused_with_the_line_to_write() -> None:
    with pytest.raises(ConfigError, match=r"Annotated\[TYPE, Field"):

        class Till(Machine, name="till"):  # pyright: ignore[reportUnusedClass]
            @command
            def pay(self, cents: int = Field(gt=0)) -> None: ...


class Speed(Enum):
    SLOW = 1


class Priority(Enum):
    HIGH = 1


def test_member_of_another_enum_is_refused_and_not_converted_by_its_value() -> None:
    class Post(Machine, name="post"):
        @command
        def send(self, priority: Priority) -> str:
            return priority.name

    wrong: Any = Speed.SLOW
    with pytest.raises(CodecError, match=r"Speed\.SLOW would arrive as Priority\.HIGH"):
        MachineHarness(Post).execute(Post.send(wrong))

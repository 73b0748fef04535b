"""Translations share their stand-ins, and that changes no refusal and no description."""

import gc
import json
import weakref
from collections import Counter, deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import field, make_dataclass
from datetime import UTC, datetime
from pathlib import PurePosixPath
from threading import Event
from types import GenericAlias
from typing import Annotated, Any, NamedTuple, TypedDict
from unittest import mock
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pytest
from pydantic import BaseModel, ConfigDict, create_model

from mosaik import Machine, Since, StoredAs, command
from mosaik.encoding import wire_type as translation
from mosaik.encoding.annotations import MAX_DEPTH
from mosaik.encoding.codec import Codec, check_type, decode_json
from mosaik.encoding.registered import CONVERTERS, Converter
from mosaik.encoding.schema import describe_schema
from mosaik.encoding.wire_type import extended, wire_type, without_tags
from mosaik.errors import CodecError, ConfigError
from tests.support.members import Members

PARIS = datetime(2020, 1, 1, tzinfo=ZoneInfo("Europe/Paris"))


def model(name: str, /, **fields: Any) -> Any:
    """Return a class that no translation has seen."""
    declared: dict[str, Any] = {key: (of, ...) for key, of in fields.items()}
    return create_model(name, **declared)


def machine_taking(*types: Any) -> Any:
    """Define a machine with a command ``c0``, ``c1`` and so on for each type."""

    def method(name: str, of: Any) -> Any:
        def put(self: Any, value: Any) -> None: ...

        put.__annotations__["value"] = of
        return command(name=name)(put)

    methods = {f"c{number}": method(f"c{number}", of) for number, of in enumerate(types)}
    return type("Taking", (Machine,), methods, name="taking")


@pytest.fixture
def defined(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the structs that are generated from now on, by name."""
    counts = Counter[str]()
    define = msgspec.defstruct

    def counting(name: str, *arguments: Any, **options: Any) -> Any:
        counts[name] += 1
        return define(name, *arguments, **options)

    monkeypatch.setattr(msgspec, "defstruct", counting)
    monkeypatch.setattr(
        "mosaik.encoding.wire_type._Translator.shared", {}
    )  # It may be almost full.
    return counts


@pytest.mark.parametrize("commands", [1, 10])
def test_defining_machine_translates_each_class_once(defined: Counter[str], commands: int) -> None:
    plain = model("Plain", name=str)
    timed = model("Timed", at=datetime, plain=plain)

    machine_taking(*[plain, GenericAlias(list, timed)] * commands)

    # A stand-in, and the two structs that are sent. A time needs another stand-in for its zone.
    assert (defined["Plain"], defined["Timed"]) == (3, 4)


@pytest.mark.slow
async def test_joining_group_builds_no_class(defined: Counter[str], members: Members) -> None:
    plain, timed = model("Plain", name=str), model("Timed", at=datetime)
    machine = machine_taking(plain, timed, model("Queue", items=deque[int]))
    defined.clear()

    (member,) = await members.form(1, machine=machine)
    await member.group.execute(machine.c1(timed(at=PARIS)))

    assert not defined


def _late_default() -> Any:
    marked = Annotated[UUID, Since(2)]
    return make_dataclass("Late", [("id", marked, field(default_factory=uuid4))])


def _new_field_first() -> Any:
    class Pair(NamedTuple):
        new: Annotated[int, Since(2)] = 0
        old: int = 0

    return Pair


def _field_that_no_struct_may_have() -> Any:
    fields: Any = [("new", Annotated[int, Since(2)], 0), ("__weakref__", int, 0)]
    return make_dataclass("Odd", fields)


def _reserved_name_in_extra_field() -> Any:
    inner = model("Inner", name=Annotated[str, StoredAs("_type")])

    class Open(BaseModel):
        model_config = ConfigDict(extra="allow")
        __pydantic_extra__: dict[str, inner]  # type: ignore[valid-type]

    return Open


@pytest.mark.parametrize(
    ("make", "problem"),
    [
        (_late_default, "would differ between nodes"),
        (_new_field_first, "put the fields with Since last"),
        (_field_that_no_struct_may_have, "__weakref__"),
        (_reserved_name_in_extra_field, "cannot be stored as the reserved"),
    ],
)
def test_defining_machine_refuses_what_only_a_converter_would(
    make: Callable[[], Any], problem: str
) -> None:
    with pytest.raises(ConfigError, match=f"argument 'value'.*{problem}"):
        machine_taking(make())


class Left(BaseModel):
    right: "Right | None"
    ambiguous: list[int] | set[int]


class Right(BaseModel):
    left: Left | None


def test_stand_ins_of_refused_classes_are_not_shared() -> None:
    for of in (Left, Right):
        with pytest.raises(CodecError, match="more than one array-like"):
            check_type(of)
        assert wire_type(of) is not wire_type(of)


def test_stand_in_is_not_shared_between_options_that_change_it() -> None:
    timed, tagged = model("Timed", at=datetime), model("Tagged", name=str)
    tagged.__tag__ = "tag"
    queue = model("Queue", items=deque[int])

    plain, zoned = Codec[Any](timed), Codec[Any](extended(timed))
    assert plain.decode(plain.encode(timed(at=PARIS))).at.tzinfo is UTC
    assert zoned.decode(zoned.encode(timed(at=PARIS))).at.tzinfo is PARIS.tzinfo
    assert "tag" in describe_schema(tagged, 1)
    assert "tag" not in describe_schema(without_tags(tagged, frozenset({"tag"})), 1)
    check_type(extended(queue))
    with pytest.raises(CodecError, match="deque cannot be encoded"):
        check_type(queue)


@pytest.mark.slow
def test_stand_in_keeps_zone_that_lies_beyond_the_walk() -> None:
    of: Any = datetime
    for _ in range(MAX_DEPTH // 2):
        of = GenericAlias(list, of)
    inner = of = model("Inner", times=of)
    for _ in range(MAX_DEPTH // 2):
        of = GenericAlias(list, of)
    outer = make_dataclass("Outer", [("deep", of), ("near", model("Near", name=str))])
    root = extended(GenericAlias(tuple, (outer, inner, datetime)))

    with_zones, without = (wire_type(root, zones=it).__origin__.__args__[0] for it in (True, False))

    assert with_zones is not without


def test_translation_notices_type_that_is_registered_later() -> None:
    of = extended(model("File", path=PurePosixPath, sizes=deque[int]))
    assert describe_schema(of, 1)["path"] == "str | text(@PurePosixPath:)"

    with mock.patch.dict(CONVERTERS, {PurePosixPath: Converter(bytes, bytes)}):
        assert describe_schema(of, 1)["path"] == "registered PurePosixPath"


@pytest.mark.usefixtures("defined")
def test_shared_stand_ins_keep_only_a_limited_number_of_classes_alive(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(translation, "_MAX_SHARED", 4)
    stand_ins = [weakref.ref(wire_type(model("Reloaded", name=str))) for _ in range(12)]
    gc.collect()
    assert 0 < sum(each() is not None for each in stand_ins) <= 4


@pytest.mark.usefixtures("defined")
def test_wire_type_has_one_stand_in_for_a_class_that_two_threads_translated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    leaf = model("Leaf", name=str)
    slow, fast = model("Slow", leaf=leaf), model("Fast", leaf=leaf)
    is_half_done, may_finish = Event(), Event()
    decoder: Any = msgspec.msgpack.Decoder

    def pause_once(of: Any) -> Any:
        if not is_half_done.is_set():
            is_half_done.set()
            may_finish.wait(30)
        return decoder(of)

    monkeypatch.setattr(msgspec.msgpack, "Decoder", pause_once)
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(wire_type, slow)
        assert is_half_done.wait(30)
        wire_type(fast)
        may_finish.set()
        first.result()

    one, other = wire_type(GenericAlias(tuple, (slow, fast))).__args__
    assert one.__annotations__["leaf"] is other.__annotations__["leaf"]


@pytest.mark.parametrize("as_json", [False, True])
@pytest.mark.parametrize("kind", ["tag", "tag field", "dataclass", "TypedDict"])
def test_name_beyond_ascii_is_decoded_before_it_was_ever_encoded(kind: str, as_json: bool) -> None:
    name = f"größe{uuid4().hex}"
    of: Any
    if kind == "tag":
        of, data = msgspec.defstruct("Box", [], tag=name), {"type": name}
    elif kind == "tag field":
        of = msgspec.defstruct("Box", [], tag="a", tag_field=name, forbid_unknown_fields=True)
        data = {name: "a"}
    elif kind == "dataclass":
        of, data = make_dataclass("Box", [(name, str, "default")]), {name: "sent"}
    else:
        of, data = TypedDict("Box", {name: str}, total=False), {name: "sent"}
    text = json.dumps(data).encode()  # msgspec must not see these very strings.
    packed = msgspec.msgpack.encode(json.loads(text))
    value = decode_json(text, of) if as_json else Codec(of).decode(packed)
    assert msgspec.to_builtins(value) == data


def test_type_parameter_with_constraints_is_told_to_take_a_bound() -> None:
    def echo[T: (datetime, int)](value: T) -> None: ...

    with pytest.raises(ConfigError, match=r"'value': the type parameter T has constraints.*bound"):
        machine_taking(*echo.__type_params__)

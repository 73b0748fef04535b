"""Old code reads what new code writes until a new field is used, and then refuses it."""

from __future__ import annotations  # as in many applications

from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from typing import Annotated, Any, TypedDict
from uuid import UUID, uuid4

import attrs
import msgspec
import pydantic
import pytest
from msgspec.msgpack import encode

from mosaik import ConfigError, Since
from mosaik.encoding.codec import Codec
from mosaik.encoding.schema import describe_schema, required_version_of
from mosaik.errors import CodecError

#: Makes a class from its fields, each a name, a type and optionally a default.
Make = Callable[..., Any]
MARKED: Any = Annotated[str, Since(2)]
WHO, NOTE = ("who", str), ("note", MARKED, "")


def struct(*fields: Any, **options: Any) -> Any:
    return msgspec.defstruct("Record", fields, frozen=True, **options)


def array(*fields: Any, tag: Any = None) -> Any:
    return struct(*fields, array_like=True, tag=tag)


def data(*fields: Any) -> Any:
    return make_dataclass("Record", fields, frozen=True)


def attributes(*fields: Any) -> Any:
    made = {
        name: attrs.field(type=of, default=(*default, attrs.NOTHING)[0])
        for name, of, *default in fields
    }
    cls = attrs.make_class("Record", made, frozen=True)
    cls.__annotations__ = {name: of for name, of, *_ in fields}
    return cls


def model(*fields: Any) -> Any:
    made: Any = {name: (of, (*default, ...)[0]) for name, of, *default in fields}
    return pydantic.create_model("Record", __config__={"frozen": True}, **made)


def nested(item: Any) -> tuple[Any, Callable[[Any], Any]]:
    """Return a type that holds `item` several levels deep, and a function that makes its values."""
    anything: Any = dict, list, tuple
    mapping, sequence, pair = anything
    outer = array(("items", mapping[str, sequence[pair[int, item | None]]]), tag="put")
    return outer | array(tag="clear"), lambda it: outer({"a": [(1, None), (2, it)]})


every_kind = pytest.mark.parametrize("make", [struct, array, data, attributes, model])


@every_kind
def test_new_field_with_its_default_is_encoded_as_by_the_old_code(make: Make) -> None:
    old, new = make(WHO), make(WHO, NOTE)
    (old_type, old_value), (new_type, new_value) = nested(old), nested(new)
    before, after = Codec[Any](old_type, strict=True), Codec[Any](new_type, strict=True)
    encoded = before.encode(old_value(old(who="ann")))
    for value in new_value(new(who="ann")), new_value(new(who="ann", note="")):
        assert after.encode(value) == after.encode_canonical(value) == encoded
        assert after.decode(encoded) == value


@every_kind
def test_old_code_refuses_a_new_field_that_is_used(make: Make) -> None:
    new = make(WHO, NOTE)
    new_type, new_value = nested(new)
    value, codec = new_value(new(who="ann", note="aisle")), Codec[Any](new_type, strict=True)
    assert codec.decode(codec.encode(value)) == value
    with pytest.raises(CodecError, match=r"field.*note|position 1|at most length 1"):
        Codec[Any](nested(make(WHO))[0], strict=True).decode(codec.encode(value))
    batch = codec.encode_all([new_value(new(who="ann")), value])
    with pytest.raises(CodecError, match=r"field.*note|position 1|at most length 1"):
        Codec[Any](nested(make(WHO))[0], strict=True).decode_all(batch)


@every_kind
def test_strict_codec_gives_a_missing_field_its_default(make: Make) -> None:
    old, new = make(WHO), make(WHO, ("count", int, 7))
    (old_type, old_value), (new_type, new_value) = nested(old), nested(new)
    encoded = Codec[Any](old_type).encode(old_value(old(who="ann")))
    assert Codec[Any](new_type, strict=True).decode(encoded) == new_value(new(who="ann", count=7))


@every_kind
def test_required_version_rises_only_when_a_new_field_is_used(make: Make) -> None:
    new = make(WHO, NOTE, ("price", Annotated[int, Since(3)], 0))
    of, value = nested(new)
    required = required_version_of(of)
    assert required is not None
    uses = [new(who="a"), new(who="a", note="n"), new(who="a", price=1)]
    assert [required(value(each)) for each in uses] == [1, 2, 3]
    assert required_version_of(nested(make(WHO))[0]) is None


@every_kind
def test_schema_of_the_old_version_is_unchanged_by_a_new_field(make: Make) -> None:
    old, new = nested(make(WHO))[0], nested(make(WHO, NOTE))[0]
    assert describe_schema(new, 1) == describe_schema(old, 1)
    added = describe_schema(new, 2).items() - describe_schema(old, 2).items()
    assert [path for path, _ in added] == ["put.items[value][item][1].note"]


def test_schema_ignores_order_and_class_but_not_types() -> None:
    schema = describe_schema(struct(WHO, ("count", int)), 1)
    assert describe_schema(data(("count", int), WHO), 1) == schema
    assert describe_schema(data(("count", str), WHO), 1) == schema | {"count": "str"}


@dataclass
class Chain:
    rest: Chain | None
    tags: Annotated[list[str], Since(2)] = field(default_factory=list[str])


def test_recursive_type_has_a_schema_and_a_required_version() -> None:
    assert describe_schema(Chain, 1) == {"(root)": "record", "rest": "null | same as (root)"}
    required = required_version_of(Chain)
    assert required is not None
    assert [required(Chain(Chain(None, tags))) for tags in ([], ["a"])] == [1, 2]


def test_new_union_member_needs_its_version_and_is_absent_from_older_schemas() -> None:
    old, new = struct(WHO, tag="old"), struct(WHO, tag="new")
    marked: Any = Annotated[new, Since(2)]
    of = old | marked
    assert describe_schema(of, 1) == describe_schema(old, 1) != describe_schema(of, 2)
    required = required_version_of(of)
    assert required is not None
    assert (required(old("a")), required(new("a"))) == (1, 2)


class Options(TypedDict):
    color: str


def test_strict_codec_finds_unknown_fields_in_keys_and_typed_dicts() -> None:
    mapping: Any = dict
    key = struct(WHO, ("extra", int))("ann", 1)
    with pytest.raises(CodecError, match="no field 'extra'"):
        Codec[Any](mapping[struct(WHO), int], strict=True).decode(encode({key: 1}))
    with pytest.raises(CodecError, match=r"no field 'size' - at `\$\[0\]`"):
        Codec[Any](list[Options], strict=True).decode(encode([{"color": "red", "size": 1}]))


GENERATED = ("id", Annotated[UUID, Since(2)], msgspec.field(default_factory=uuid4))


@pytest.mark.parametrize(
    ("of", "message"),
    [
        (data(NOTE[:2]), "`note` has no default"),
        (model(NOTE[:2]), "has no default"),
        (struct(GENERATED), "`id` would differ between nodes"),
        (array(NOTE, ("count", int, 0)), "put the fields with Since last"),
        (struct(("note", MARKED | None, None)), "no effect inside Record.note"),
    ],
)
def test_since_that_cannot_work_is_refused(of: Any, message: str) -> None:
    with pytest.raises(CodecError, match=message):
        Codec[Any](of)


def test_since_refuses_a_version_below_one() -> None:
    with pytest.raises(ConfigError, match="at least 1"):
        Since(0)


def test_sender_refuses_a_value_that_strict_receivers_would_refuse() -> None:
    of = struct(("inner", struct(WHO)))
    codec, value = Codec[Any](of, strict=True), of({"who": "ann", "note": "aisle"})
    with pytest.raises(CodecError, match="no field 'note'"):
        codec.validate([value], [codec.encode(value)])

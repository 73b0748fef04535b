"""The type that msgspec decodes in place of one that it does not support.

Theory of operation
-------------------
msgspec supports neither Pydantic models nor unions of several dataclasses. Each such class gets a
*stand-in*: a generated struct with the same fields, which has a tag if the class is one of several in a
union. A record that contains such a class gets a stand-in too. The *wire type* is the declared type with
the stand-ins in place, and `mosaik.primitives.encoding.conversion` converts values between the two. Any
part that msgspec supports stays as it is, and so keeps its bytes and its speed.

A model is sent as the values of its fields, under their Python names. Its validators and default factories
ran when the caller created it, and they do not run again: one that reads a clock or changes its input
would give each replica another value. The names of the fields that the caller did not set are sent too,
because ``model_dump(exclude_unset=True)`` depends on them.

An attrs class gets a stand-in for the same reason, and because msgspec would drop its private fields.
"""

import typing
from datetime import date, datetime
from enum import Enum
from typing import Annotated, Any, Final, Literal, get_args, get_origin

import msgspec
from msgspec import UNSET

from mosaik.primitives.encoding.annotations import (
    annotations_within,
    bound_fields,
    class_in,
    is_union,
    unaliased,
    union_members,
)
from mosaik.primitives.encoding.records import (
    RecordField,
    is_attrs_class,
    is_model,
    is_object_class,
    is_record,
)

#: The keys of the tag, and of the names of a model's unset fields. Pydantic allows no such field names.
_TAG_FIELD: Final = "_type"
UNSET_FIELDS: Final = "_unset"
#: Pydantic's classes that only select a validator, and the classes of their values.
_VALIDATED: Final[dict[str, Any]] = {
    "EmailStr": str,
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
}


def wire_type(of: Any) -> Any:
    """Return the type that msgspec decodes for `of`. It is `of` itself if that needs no stand-in.

    Raise `TypeError`, with a remedy, if a class cannot be replicated.
    """
    return _Translator().translate(of)


def original_of(cls: Any) -> Any:
    """Return the class that a stand-in replaces, or any other class itself."""
    return getattr(cls, "__stands_for__", cls)


def union_member(of: Any, class_name: str) -> Any:
    """Return the dataclass, attrs class or model of a union that has this name, or else the union."""
    for member in union_members(of):
        if is_object_class(cls := class_in(member)) and cls.__name__ == class_name:
            return member
    return of


def _needs_tags(part: Any) -> bool:
    """Return True for a union in which an object class is one of several classes encoded as maps."""
    classes = [class_in(member) for member in union_members(part)]
    objects = sum(map(is_object_class, classes))
    configs: list[Any] = [getattr(cls, "__struct_config__", None) for cls in classes]
    return objects > 0 and objects + sum(1 for it in configs if it and not it.array_like) > 1


def validated_class(part: Any) -> Any:
    """Return the class of the values of a Pydantic type such as `EmailStr`, or None."""
    is_pydantic = isinstance(part, type) and part.__module__.startswith("pydantic.")
    return _VALIDATED.get(part.__name__) if is_pydantic else None


def _is_unsupported(part: Any) -> bool:
    if is_union(part):
        return _needs_tags(part)
    cls = get_origin(part) or part
    has_tag = is_object_class(cls) and "__tag__" in vars(cls)
    return has_tag or is_model(cls) or is_attrs_class(cls) or validated_class(cls) is not None


class _Translator:
    """Makes the wire type of one declared type."""

    def __init__(self) -> None:
        self._stand_ins: dict[object, Any] = {}

    def translate(self, part: Any, *, tagged: bool = False) -> Any:
        if not tagged and not any(_is_unsupported(it) for _, it in annotations_within(part)):
            return part
        part = unaliased(part)
        origin, args = get_origin(part) or part, get_args(part)
        if origin is Annotated:
            return Annotated[self.translate(args[0], tagged=tagged), *args[1:]]
        if is_union(part):
            tags = _needs_tags(part)
            members = tuple(
                self.translate(member, tagged=tags and is_object_class(class_in(member)))
                for member in union_members(part)
            )
            return typing.Union[members]  # noqa: UP007 - the members are known only at run time
        if is_record(origin):
            return self._stand_in(part, tagged=tagged or "__tag__" in vars(origin))
        if origin is Literal or not args:
            return validated_class(part) or part
        inner = tuple(map(self.translate, args))
        if origin in (Final, typing.Required, typing.NotRequired):
            return inner[0]
        return origin[inner]

    def _stand_in(self, record: Any, *, tagged: bool) -> Any:
        cls = get_origin(record) or record
        key = (cls, get_args(record), tagged)
        if key in self._stand_ins:
            return self._stand_ins[key]
        fields = bound_fields(record)
        optional = {field.name for field in fields if field.has_default}
        optional.update(getattr(cls, "__optional_keys__", ()))
        for field in fields if is_attrs_class(cls) else ():
            if field.name in (_TAG_FIELD, UNSET_FIELDS):
                raise TypeError(
                    f"the field name {cls.__name__}.{field.name} is reserved; rename it"
                )
        if is_model(cls):
            _check_model(cls, fields)
            fields.append(RecordField(UNSET_FIELDS, tuple[str, ...]))
            optional.add(UNSET_FIELDS)
        stand_in = self._stand_ins[key] = msgspec.defstruct(
            cls.__name__,
            [(it.name, Any, UNSET) if it.name in optional else (it.name, Any) for it in fields],
            namespace={"__stands_for__": cls},
            kw_only=True,
            eq=False,  # hashed by identity, so that it can be a key or an item of a set
            forbid_unknown_fields=True,
            **_layout(cls, tagged=tagged),
        )
        # The fields are translated last because they may refer to this class. msgspec reads the
        # annotations only when a decoder is made.
        stand_in.__annotations__.update({it.name: self.translate(it.annotation) for it in fields})
        return stand_in


def _layout(cls: Any, *, tagged: bool) -> dict[str, Any]:
    """Return the options that make a struct's encoding that of the class."""
    tag: Any = cls.__dict__.get("__tag__", cls.__name__)
    if issubclass(cls, msgspec.Struct):
        config = cls.__struct_config__
        return {
            "tag": config.tag,
            "tag_field": config.tag_field,
            "array_like": config.array_like,
            "rename": dict(zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True)),
        }
    if tagged:
        return {"tag": tag, "tag_field": _TAG_FIELD}
    return {"array_like": issubclass(cls, tuple)}


def _check_model(cls: Any, fields: list[RecordField]) -> None:
    """Refuse a model whose values are more than, or other than, its declared fields."""
    name, config = cls.__name__, cls.model_config
    if config.get("extra") == "allow":
        raise TypeError(
            f"the extra fields of {name} have no declared type; remove extra='allow' and declare a "
            "dict field for them"
        )
    for private in cls.__private_attributes__:
        raise TypeError(
            f"the private attribute {name}.{private} is not encoded; make it a field or a property"
        )
    for field in fields if config.get("use_enum_values") else ():
        if _has_enum(field.annotation):
            raise TypeError(
                f"{name}.{field.name} holds a plain value but would arrive as an enum member; "
                "remove use_enum_values, or declare a Literal"
            )


def _has_enum(part: Any) -> bool:
    return (isinstance(part, type) and issubclass(part, Enum)) or any(
        map(_has_enum, get_args(part))
    )

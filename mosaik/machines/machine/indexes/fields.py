"""Find the field that a name in an `IndexOf` stands for, check its type, and read it from a record.

A dotted path such as "owner.country" leads through nested records, one field at each step. If the last field
is a list or a set, the index covers each of its items.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter, methodcaller
from types import NoneType
from typing import Any, Final, Literal, NamedTuple, get_args

from mosaik.encoding.annotations import (
    bare_type,
    bound_fields,
    class_in,
    may_be_absent,
    union_members,
)
from mosaik.encoding.masking import excluded_fields
from mosaik.encoding.records import NEVER, is_record, uses_enum_values
from mosaik.encoding.wire_type import validated_class
from mosaik.errors import ConfigError
from mosaik.machines.schema.model import FieldPath
from mosaik.state_machine.values.key_type import KeyType
from mosaik.state_machine.values.keys import has_sort_keys

type Getter = Callable[[Any], Any]

#: The declared types whose items are indexed one by one. A tuple is one key.
_WITH_ITEMS: Final = (list, set, frozenset)
#: What a field of such a type may hold, because a command may store a similar container in it.
_CONTAINERS: Final = (*_WITH_ITEMS, tuple, deque)
_KEYS: Final = "text, bytes, a number, a UUID, a date, a datetime or an enum"


class IndexedField(NamedTuple):
    """A field that an index can cover.

    Attributes:
        types: The members of the field's type, or of its items' type.
        is_optional: Whether a step or an item may be None or absent.
        is_excluded: Whether a step has Pydantic's ``exclude=True``.
        retired: The machine version that first removes a step, and the name of that step.
    """

    path: FieldPath
    getter: Getter
    types: list[Any]
    is_optional: bool
    is_excluded: bool
    retired: tuple[int, str]


def find_field(index: str, records: list[Any], name: str) -> IndexedField:
    """Return the field or path `name` of these record classes, or raise `ConfigError` that names `index`."""
    # A key of a TypedDict may itself contain a dot.
    steps = [name] if is_field(records, name) else name.split(".")
    stored: list[str] = []
    getters: list[Getter] = []
    types, where, retired = records, "", (NEVER, "")
    is_optional = is_excluded = has_enum_values = False
    for step in steps:
        if stored:
            records = _nested_records(f"{index} is an index by {name!r}, but {where}", types)
        fields = [_field_of(index, each, step) for each in records]
        classes = [*map(class_in, records)]
        where = f"{classes[0].__name__}.{step}"
        first, *others = sorted({each.stored_name for each in fields})
        if others:
            raise ConfigError(
                f"{index} is an index by {step}, which one class stores as {first!r} and another "
                f"as {others[0]!r}. Use a field that has the same stored name in all of them"
            )
        stored.append(first)
        getters.append(
            methodcaller("get", step) if _is_typed_dict(records[0]) else attrgetter(step)
        )
        types = _members(each.annotation for each in fields)
        for cls, field in zip(classes, fields, strict=True):
            retired = min(retired, (field.retired, f"{cls.__name__}.{step}"))
            is_optional |= may_be_absent(cls, field) or allows_none([field.annotation])
            is_optional |= field.default is None  # A field accepts its default, whatever its type.
            is_excluded |= step in excluded_fields(cls)
            has_enum_values |= uses_enum_values(cls)
    has_items = any(class_in(each) in _WITH_ITEMS for each in types)
    types = _key_types(f"{index} is an index by {where}", name, types, has_items=has_items)
    if has_enum_values and KeyType(types).is_ambiguous():
        raise ConfigError(
            f"{index} is an index by {name}, in which use_enum_values makes a member of an enum "
            "look like another value. Turn that off, or derive the enum from the class of its values"
        )
    path = FieldPath(tuple(stored), has_items)
    is_optional |= allows_none(types)
    return IndexedField(path, getter_along(path, getters), types, is_optional, is_excluded, retired)


def is_field(records: list[Any], name: str) -> bool:
    """Return True if one of these record classes has a field of exactly this name."""
    return any(it.name == name for each in records for it in bound_fields(each))


def allows_none(types: list[Any]) -> bool:
    """Return True if None is a value of one of these types."""
    return any(
        None in get_args(each) if class_in(each) is Literal else each in (None, NoneType)
        for each in _members(types)
    )


def _is_typed_dict(record: Any) -> bool:
    return issubclass(class_in(record), dict)


def are_records(types: list[Any]) -> bool:
    """Return True if these types are all records whose fields are read in the same way."""
    return all(is_record(class_in(it)) for it in types) and len({*map(_is_typed_dict, types)}) == 1


def _members(types: Iterable[Any]) -> list[Any]:
    return [bare_type(it) for each in types for it in union_members(bare_type(each))]


def _without_none(types: list[Any]) -> list[Any]:
    return [each for each in types if each not in (None, NoneType)]


def _item_types(types: list[Any]) -> list[Any]:
    containers = (each for each in types if class_in(each) in _WITH_ITEMS)
    return _members((*get_args(each), Any)[0] for each in containers)


def _field_of(index: str, record: Any, name: str) -> Any:
    fields = {each.name: each for each in bound_fields(record)}
    if name not in fields:
        raise ConfigError(
            f"{index} is an index by {class_in(record).__name__}.{name}, which is no field. There are: "
            f"{', '.join(fields) or 'none'}"
        )
    return fields[name]


def _nested_records(subject: str, types: list[Any]) -> list[Any]:
    """Return the record classes in the type of a step that is not the last, or raise `ConfigError`."""
    if are_records(records := _without_none(types)):
        return records
    classes = [it for it in map(class_in, records) if isinstance(it, type) and not is_record(it)]
    if any(issubclass(each, (Mapping, *_CONTAINERS)) for each in classes):
        raise ConfigError(
            f"{subject} is a container, and a path leads only through records. Keep the values to "
            "look up in a field of their own, such as a list, and index that"
        )
    raise ConfigError(
        f"{subject} is not always a record. End the path there, or declare it as None and records, "
        "which are all classes such as dataclasses, or all of a TypedDict"
    )


def _key_types(subject: str, name: str, types: list[Any], *, has_items: bool) -> list[Any]:
    """Return the types that a field gives to an index's keys, or raise `ConfigError`."""
    if has_items and not all(class_in(each) in _WITH_ITEMS for each in _without_none(types)):
        raise ConfigError(
            f"{subject}, which is not always a list or a set. Declare it as one, with or without None"
        )
    keys = [validated_class(it) or it for it in (_item_types(types) if has_items else types)]
    for each in keys:
        if has_sort_keys(each, in_table=True):
            continue
        if has_items:
            raise ConfigError(
                f"{subject}, whose items cannot be keys of a Table. Use a list or set whose items are "
                f"{_KEYS}"
            )
        remedy = f"Use a field that is {_KEYS}, or a list or set of those"
        if is_record(class_in(each)) and (fields := bound_fields(each)):
            remedy = f"Name one of its fields, as in '{name}.{fields[0].name}'"
        raise ConfigError(f"{subject}, whose type cannot be a key of a Table. {remedy}")
    return keys


def key_type_at(path: FieldPath, records: Any) -> KeyType | None:
    """Return the converter for the field at `path` in the type `records`, or None if it cannot be a key.

    The path may come from the log, so this code need not have its steps.

    A plain value is converted to an enum member only if a Pydantic model on the path has
    ``use_enum_values``. So an index entry keeps its position if a release widens an enum field to a union
    with the class of the enum's values.
    """
    types, takes_values = _members([records]), False
    for step in path.steps:
        owners = [each for each in types if is_record(class_in(each))]
        takes_values |= any(uses_enum_values(class_in(each)) for each in owners)
        fields = (it for each in owners for it in bound_fields(each))
        types = _members(it.annotation for it in fields if it.stored_name == step)
    return key_type_of(_item_types(types) if path.has_items else types, takes_values=takes_values)


def key_type_of(types: list[Any], *, takes_values: bool) -> KeyType | None:
    """Return the converter to a union of types, or None if one of them cannot be a key."""
    classes = [validated_class(each) or each for each in _members(types)]
    is_known = classes and all(has_sort_keys(each, in_table=True) for each in classes)
    return KeyType(classes, takes_values=takes_values) if is_known else None


def getter_along(path: FieldPath, steps: Sequence[Getter]) -> Getter:
    """Return a function that reads the field at `path` from a record, given one such function per step.

    The function returns None if any step is None. It copies the items of a list or set into a tuple.
    """
    if path.is_plain:
        return steps[0]
    getters = (*steps, _items_of) if path.has_items else steps

    def get(value: Any) -> Any:
        for getter in getters:
            if (value := getter(value)) is None:
                break
        return value

    return get


def _items_of(value: Any) -> tuple[Any, ...]:
    # Text is iterable too, and must not be indexed by its characters.
    if not issubclass(value.__class__, _CONTAINERS):
        raise TypeError(f"it has {value.__class__.__name__} in place of a list or set")
    return tuple(value)

"""Functions that inspect a type through `msgspec.inspect`, which describes it as a tree of nested types.

See `mosaik.encoding.records` for records, and `mosaik.encoding.wire_type` for stand-ins. The functions that
take an annotation raise `TypeError` if msgspec does not support it.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache, wraps
from typing import Any, Final, get_origin

import msgspec
from msgspec import inspect

from mosaik.encoding.digest import Digest
from mosaik.encoding.records import fields_of, is_extensible, is_frozen
from mosaik.encoding.registered import CONVERTERS
from mosaik.encoding.text_form import TextForm
from mosaik.encoding.wire_type import (
    DICT_CLASS,
    JSON_VALUE,
    LIST_CLASS,
    TEXT_FORM,
    original_of,
    wire_type,
)

Record = inspect.StructType | inspect.DataclassType | inspect.NamedTupleType | inspect.TypedDictType
#: Types that can hold any value.
_UNTYPED: Final = (inspect.AnyType, inspect.RawType, inspect.CustomType, inspect.ExtType)
#: Types whose values are unhashable, or hashable only in some cases.
_UNHASHABLE: Final = (
    *_UNTYPED,
    inspect.ByteArrayType,
    inspect.MemoryViewType,
    inspect.ListType,
    inspect.SetType,
    inspect.DictType,
    inspect.TypedDictType,
)


def cached_by_type[T](analyse: Callable[[Any], T]) -> Callable[[Any], T]:
    """Decorate a function that analyses a type, so that its result is cached for each type.

    An analysis takes milliseconds, and many groups have the same types.
    """

    @lru_cache(maxsize=128)
    def cached(of: Any, _spelling: str, _registered: frozenset[type]) -> T:
        return analyse(of)

    @wraps(analyse)
    def lookup(of: Any) -> T:
        try:
            hash(of)
        except TypeError:
            return analyse(of)
        # Unions with the same members in another order are equal.
        return cached(of, repr(of), frozenset(CONVERTERS))

    return lookup


@cached_by_type
def translated(of: Any) -> tuple[Any, inspect.Type]:
    """Return the type that msgspec decodes in place of `of`, and msgspec's description of that type.

    In the returned type, a generated struct replaces each class that msgspec does not support. Both results
    refer to the same generated structs.
    """
    wire = wire_type(of)
    msgspec.msgpack.Decoder(wire)  # Its errors say more than those of `inspect`.
    return wire, inspect.type_info(wire)


def type_info(of: Any) -> inspect.Type:
    """Return msgspec's description of how a type is encoded.

    A class that msgspec does not support appears as the struct that was generated to replace it. `class_of`
    returns the original class.
    """
    return translated(of)[1]


def walk(root: inspect.Type) -> Iterator[inspect.Type]:
    """Yield a type and every type within it, each once."""
    seen: set[int] = set()
    waiting = [root]
    while waiting:
        part = waiting.pop()
        if id(part) not in seen:  # types can be recursive
            seen.add(id(part))
            yield part
            waiting += children_of(part)


def parts_leading_to(root: inspect.Type, wanted: Callable[[inspect.Type], bool]) -> set[int]:
    """Return the `id` of each type within `root` that satisfies `wanted`, or contains a type that does."""
    parts = list(walk(root))
    found = latest = {id(part) for part in parts if wanted(part)}
    if not found:
        return found
    edges = [(id(part), id(child)) for part in parts for child in children_of(part)]
    while latest:
        latest = {parent for parent, child in edges if child in latest} - found
        found = found | latest
    return found


def members_of(part: inspect.Type) -> Iterator[inspect.Type]:
    """Yield the members of a union, without their metadata. For any other type, yield only that type."""
    if isinstance(part, inspect.Metadata | inspect.UnionType):
        for member in children_of(part):
            yield from members_of(member)
    else:
        yield part


def _mark_of(part: inspect.Type, key: str) -> Any:
    extra: dict[str, Any] = getattr(part, "extra", None) or {}
    if key in extra:
        return extra[key]
    members = children_of(part) if isinstance(part, inspect.Metadata | inspect.UnionType) else ()
    return next((mark for each in members if (mark := _mark_of(each, key))), None)


def text_form_of(part: inspect.Type) -> TextForm | None:
    """Return the `TextForm` that converts this type, or a member of this union, to and from text, or None."""
    form: TextForm | None = _mark_of(part, TEXT_FORM)
    return form


def collection_classes_of(part: inspect.Type) -> dict[type[Any], Any]:
    """Return the declared classes, such as `deque`, to which a decoded list or dict must be converted.

    The keys of the result are `list` and `dict`. A key is missing if this type needs no such conversion.
    """
    found: dict[type[Any], Any] = {
        list: _mark_of(part, LIST_CLASS),
        dict: _mark_of(part, DICT_CLASS),
    }
    return {plain: cls for plain, cls in found.items() if cls is not None}


def is_json_value(part: inspect.Type) -> bool:
    """Return True for a type that was declared as Pydantic's `JsonValue`, which msgspec decodes as `Any`."""
    return bool(_mark_of(part, JSON_VALUE))


def is_any(part: inspect.Type) -> bool:
    """Return True for `Any` and `object`."""
    return isinstance(part, inspect.AnyType) or getattr(part, "cls", None) is object


def has_stand_in(part: inspect.Type) -> bool:
    """Return True if this type is a struct that was generated to be decoded in place of a declared class."""
    return isinstance(part, inspect.StructType) and original_of(part.cls) is not part.cls


def is_positional(part: Record) -> bool:
    """Return True if a class is encoded as an array of its fields' values, and not as a map by field name."""
    return isinstance(part, inspect.NamedTupleType) or getattr(part, "array_like", False)


def added_fields(part: Record) -> dict[str, tuple[int, Any]]:
    """Return the fields of a class that a later state machine version added, as marked with `Since`.

    The result maps each field's name to that version and the field's default.
    """
    cls = class_of(part)
    fields = fields_of(cls)
    if is_positional(part) and (versions := [it.since for it in fields]) != sorted(versions):
        raise TypeError(
            f"{cls.__name__} is encoded by position; put the fields with Since last, oldest first"
        )
    try:
        return {it.name: (it.since, it.fixed_default()) for it in fields if it.since > 1}
    except TypeError as error:
        raise TypeError(f"Since in {cls.__name__}: {error}") from None


def has_bounded_depth(of: Any) -> bool:
    """Return True if a type bounds the depth of its values: it is not recursive and has no `Any`."""
    return _is_bounded(type_info(of), ())


def bounded_structs(of: Any) -> frozenset[type]:
    """Return the struct classes in a union whose values have a bounded depth; see `has_bounded_depth`."""
    structs = (each for each in members_of(type_info(of)) if isinstance(each, inspect.StructType))
    return frozenset(class_of(each) for each in structs if _is_bounded(each, ()))


def _is_bounded(part: inspect.Type, ancestors: tuple[int, ...]) -> bool:
    if isinstance(part, _UNTYPED) or id(part) in ancestors:
        return False
    return all(_is_bounded(each, (*ancestors, id(part))) for each in children_of(part))


def children_of(part: inspect.Type) -> list[inspect.Type]:
    """Return the types directly within a type."""
    if isinstance(part, Record):
        return [field.type for field in part.fields]
    if isinstance(part, inspect.CollectionType):
        return [part.item_type]
    if isinstance(part, inspect.DictType | inspect.FrozenDictType):
        return [part.key_type, part.value_type]
    if isinstance(part, inspect.TupleType):
        return list(part.item_types)
    if isinstance(part, inspect.UnionType):
        return list(part.types)
    return [part.type] if isinstance(part, inspect.Metadata) else []


def find_unhashable(of: Any) -> str:
    """Return the name of a part of the type that is not hashable by value, or "" if there is none."""
    for part in walk(type_info(of)):
        cls: type[Any] | None = original_of(getattr(part, "cls", None))
        if isinstance(part, inspect.CustomType) and issubclass(cls or object, Digest):
            continue
        if isinstance(part, _UNHASHABLE) or not _is_hashed_by_value(part):
            return cls.__name__ if cls is not None else type(part).__name__
    return ""


def has_extensible_class(of: Any) -> bool:
    """Return True if a caller can set attributes on a frozen part of the type; see `is_extensible`."""
    return any(isinstance(it, Record) and is_extensible(class_of(it)) for it in walk(type_info(of)))


def class_of(part: Record) -> Any:
    """Return the class that the application declared for a type with fields, without its type arguments."""
    return original_of(get_origin(part.cls) or part.cls)


def value_class(part: Record) -> Any:
    """Return the class that the values of a type with fields have at run time: `dict` for a typed dict."""
    return dict if issubclass(class_of(part), dict) else class_of(part)


def _is_hashed_by_value(part: inspect.Type) -> bool:
    if not isinstance(part, Record) or issubclass(cls := class_of(part), tuple):
        return True
    return is_frozen(cls) and cls.__hash__ is not None

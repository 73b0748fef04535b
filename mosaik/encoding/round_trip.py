"""Detects values that change when they are encoded and decoded.

A type cannot reveal every change: `Any` may hold a tuple, a field may hold an instance of a
subclass, and `__post_init__` may modify a field each time it runs. The sender therefore compares
each command with its decoded copy. If they differ, `describe_loss` decides whether the difference
matters. It does not if msgspec converted a value to the declared type (a list passed for a tuple),
or if equal content compares unequal (NaN, classes without `__eq__`).

Two equal values may still differ, if their equality ignores a field that `__post_init__` may set.
`hides_changes` finds such classes.
"""

import reprlib
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from enum import Enum, Flag
from typing import Any, Final

import msgspec
from msgspec import inspect

from mosaik._util.interruptions import reraise_interruption
from mosaik.encoding.flags import stable_value
from mosaik.encoding.records import DICTS, is_object_class, post_init_of
from mosaik.encoding.registered import CONVERTERS
from mosaik.encoding.text_classes import is_text_class
from mosaik.encoding.type_info import class_of, is_any, members_of
from mosaik.encoding.wire_type import has_enum_values

_ANY: Final = inspect.AnyType()
_ARRAYS: Final = (list, tuple, set, frozenset, deque)
_RECORDS: Final = (inspect.StructType, inspect.DataclassType, inspect.NamedTupleType)
#: A child of a value: its path step, its value as sent and as received, and its declared type.
type _Part = tuple[str, Any, Any, inspect.Type]


def hides_changes(part: inspect.Type) -> bool:
    """Return True if decoding could change an instance of this class without `==` noticing the change.

    That is the case if the class has a post-init hook, such as `__post_init__`, which runs again on decoding,
    and also a field that its equality ignores.
    """
    if not isinstance(part, _RECORDS) or post_init_of(cls := class_of(part)) is None:
        return False
    compared = [each.compare for each in getattr(cls, "__dataclass_fields__", {}).values()]
    compared += [each.eq and not each.eq_key for each in getattr(cls, "__attrs_attrs__", ())]
    return not all(compared)


def describe_loss(
    sent: Any,
    received: Any,
    declared: inspect.Type,
    path: str = "",
    *,
    trust_equality: bool,
    in_enum_values: bool = False,
) -> str:
    """Describe the first part of a value that encoding and decoding changed. Return "" if there is none.

    ``received`` is the decoded copy of ``sent``, and ``path`` is their place in the outermost value. With
    ``trust_equality``, the parts of two equal values are not examined. ``in_enum_values`` is True within a
    Pydantic model that sets ``use_enum_values``.
    """
    # A class may define an equality that ignores what its subclass adds.
    is_equal = equal(sent, received) and (
        sent.__class__ is type(received) or not _has_fields(_class(sent))
    )
    if is_equal and trust_equality:
        return ""
    declared = _member(declared, received)
    if in_enum_values and not is_equal and isinstance(received, Enum):
        # A dataclass there may hold the member or its value, and both have the same bytes.
        return (
            f"at {path.lstrip('.')}, {reprlib.repr(sent)} would arrive as {received}; make the "
            "dataclass that holds it a model with use_enum_values, or pass the member"
        )
    in_enum_values = in_enum_values or has_enum_values(getattr(declared, "cls", None))
    if not is_equal and (problem := _changed(sent, received, declared)):
        return f"at {path.lstrip('.')}, {problem}" if path else problem
    for step, before, after, of in _parts(sent, received, declared):
        if problem := describe_loss(
            before,
            after,
            of,
            path + step,
            trust_equality=trust_equality,
            in_enum_values=in_enum_values,
        ):
            return problem
    return ""


def equal(sent: Any, received: Any) -> bool:
    """Return True if two values compare equal, and False if they differ or cannot be compared."""
    try:
        return bool(sent == received)
    except Exception as error:  # noqa: BLE001 - Decimal("sNaN") raises, and so may a user's __eq__
        reraise_interruption(error)
        return False


def _changed(sent: Any, received: Any, declared: inspect.Type) -> str:
    """Describe the difference between two unequal values, without examining their children."""
    before, after = _class(sent), _class(received)
    if before is not after and declared is _ANY:
        if issubclass(before, list | dict):  # a subclass is compared by its items
            return ""
        return f"{_change(before, after)}; declare its type instead of Any"
    if before is not after and _has_fields(before):
        if repr(before) == repr(after):
            return f"the class {before.__name__} was redefined; close the handle and open it again"
        return f"{_change(before, after)}; declare that class, or a union that has it"
    if (
        before is after
        and issubclass(before, Flag)
        and stable_value(sent) == stable_value(received)
    ):
        return ""
    if issubclass(before, Enum) and issubclass(after, Enum) and sent.name != received.name:
        return f"{sent} would arrive as {received}; pass a member of {after.__name__}"
    if isinstance(declared, inspect.TypedDictType):
        extra = [key for key in sent if key not in received]
        return f"the key {extra[0]!r} would be dropped; declare it" if extra else ""
    if before is not after:  # converted to the declared type
        return "UNSET would arrive as the field's default" if sent is msgspec.UNSET else ""
    if issubclass(before, (*_ARRAYS, *DICTS)):
        if len(sent) == len(received):
            return ""
    elif _has_fields(before) or _same_content(sent, received):
        return ""
    return (
        f"{reprlib.repr(sent)} would arrive as {reprlib.repr(received)}; __post_init__ runs again on every "
        "node and must leave an initialized value unchanged"
    )


def _same_content(sent: Any, received: Any) -> bool:
    """Return True if two scalars of one class have the same content although they compare unequal."""
    if (converter := CONVERTERS.get(_class(sent))) is not None:
        return converter.encode(sent) == converter.encode(received)
    if isinstance(sent, datetime) and sent.tzinfo and received.tzinfo:
        # An ambiguous local time equals no UTC time.
        return bool(sent.astimezone(UTC) == received.astimezone(UTC))
    if is_text_class(_class(sent)):
        return False
    return msgspec.msgpack.encode(sent, enc_hook=bytes) == msgspec.msgpack.encode(
        received, enc_hook=bytes
    )


def _member(declared: inspect.Type, received: Any) -> inspect.Type:
    """Return the member of a union that a value was decoded as."""
    members = list(members_of(declared))
    if any(map(is_any, members)):
        return _ANY
    if len(members) == 1:
        return members[0]
    return next((each for each in members if _matches(each, received)), declared)


def _matches(member: inspect.Type, received: Any) -> bool:
    if isinstance(member, _RECORDS):
        return type(received) is class_of(member)
    if isinstance(member, inspect.DictType | inspect.TypedDictType):
        return isinstance(received, dict)
    return (
        isinstance(member, inspect.CollectionType | inspect.TupleType) and type(received) in _ARRAYS
    )


def _parts(sent: Any, received: Any, declared: inspect.Type) -> Iterator[_Part]:
    if isinstance(declared, _RECORDS):
        for field in declared.fields if sent.__class__ is type(received) else ():
            name = field.name
            yield f".{name}", getattr(sent, name, None), getattr(received, name, None), field.type
    elif isinstance(declared, inspect.TypedDictType):
        for field in declared.fields:
            if field.name in sent and field.name in received:
                yield f"[{field.name!r}]", sent[field.name], received[field.name], field.type
    elif isinstance(sent, DICTS) and isinstance(received, DICTS):
        yield from _entries(sent, received, declared)
    elif isinstance(sent, _ARRAYS) and isinstance(received, _ARRAYS):
        yield from _items(sent, received, declared)


def _entries(sent: Any, received: Any, declared: inspect.Type) -> Iterator[_Part]:
    keys, values = getattr(declared, "key_type", _ANY), getattr(declared, "value_type", _ANY)
    # An OrderedDict that is passed for a dict is encoded in the order of `dict.items`.
    is_plain = issubclass(_class(sent), dict) and _class(received) is not OrderedDict
    given = (dict[Any, Any] if is_plain else sent.__class__).items(sent)
    pairs: Iterable[Any] = zip(given, received.items(), strict=False)
    for (key, before), (new_key, after) in pairs:
        yield "[key]", key, new_key, keys
        yield f"[{reprlib.repr(new_key)}]", before, after, values


def _items(sent: Any, received: Any, declared: inspect.Type) -> Iterator[_Part]:
    item: inspect.Type = getattr(declared, "item_type", _ANY)
    if type(received) in (set, frozenset):
        # An item without an equal one cannot be paired. It is examined only if its class did not arrive.
        classes = set(map(type, received))
        arrived = {each: each for each in received}
        for before in sent if received else ():
            if type(before) in classes:
                with suppress(KeyError, TypeError):  # A list given for a set may hold anything.
                    yield "[item]", before, arrived[before], item
            elif before.__hash__ is None or before not in received:
                yield "[item]", before, next(iter(received)), item
        return
    for number, (before, after) in enumerate(zip(sent, received, strict=False)):
        of = declared.item_types[number] if isinstance(declared, inspect.TupleType) else item
        yield f"[{number}]", before, after, of


def _class(value: object) -> type[object]:
    return value.__class__  # A read-only copy of a record reports the class of the real one.


def _change(before: type[object], after: type[object]) -> str:
    return f"a {before.__name__} would arrive as a {after.__name__}"


def _has_fields(cls: type[object]) -> bool:
    return issubclass(cls, msgspec.Struct) or is_object_class(cls)

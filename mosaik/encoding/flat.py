"""Estimate the usual values of a type quickly, and recognize those that need no further check.

A value is *flat* if it is small and is an atom, or a list or record of atoms, each of exactly a class that
its type declares without a constraint. Decoding it runs none of the application's code. So a flat value is
certain to be decoded as it was sent, unless the encoder refuses it, as for a huge integer or a surrogate.
"""

from collections.abc import Callable
from inspect import getattr_static
from keyword import iskeyword
from types import MemberDescriptorType, NoneType
from typing import Any, Final

from msgspec import Struct, inspect

from mosaik.encoding.records import is_model, post_init_of
from mosaik.encoding.registered import CONVERTERS
from mosaik.encoding.sent_parts import estimate
from mosaik.encoding.size import ATOMS, SHORT, SMALL_BYTES, TEXTS
from mosaik.encoding.type_info import Record, cached_by_type, class_of, members_of, type_info, walk
from mosaik.encoding.wire_type import UNSET_FIELDS, allows_extra

type Estimate = Callable[[Any], int]

#: What a quick estimate returns for a flat value, in place of its size.
FLAT: Final = -1
#: The types without constraints, and the classes that they accept.
_ACCEPTED: Final[tuple[tuple[inspect.Type, tuple[type, ...]], ...]] = (
    (inspect.StrType(), (str,)),
    (inspect.BytesType(), (bytes,)),
    (inspect.IntType(), (int,)),
    (inspect.FloatType(), (float, int)),
    (inspect.BoolType(), (bool,)),
    (inspect.NoneType(), (NoneType,)),
)

# A loop over the fields would cost more than the decoding that it saves, so each class gets its own code.
_RECORD: Final = """
def estimate_record(record):
    size, is_flat = 0, {is_plain}
    try:{fields}
    except Exception:  # The encoder reports a fault, such as an unset field.
        return estimate(record)
    return FLAT if is_flat and size <= SMALL_BYTES else size
"""
_FIELD: Final = """
        if (cls := type(part := record.{name})) is usual_{number}:
            {count}
        else:
            is_flat = is_flat and cls in accepted_{number}
            size += len(part) if cls in TEXTS else 0 if cls in short else estimate(part)"""


@cached_by_type
def quick_estimates(of: Any) -> dict[type, Estimate | None]:
    """Return faster forms of `estimate` for the usual classes of a type, or None for those that are small.

    They return `FLAT` for a flat value.
    """
    root = type_info(of)
    quick: dict[type, Estimate | None] = dict.fromkeys(ATOMS)
    quick |= {str: len, bytes: len}
    quick |= {cls: _estimate_text if cls in TEXTS else lambda _: FLAT for cls in _accepted(root)}
    item = root.item_type if isinstance(root, inspect.ListType) else root
    if root == inspect.ListType(item) and (found := _accepted(item)):
        quick[list] = _list_estimate(found[0])
    short = SHORT | {it.cls for it in walk(root) if isinstance(it, inspect.EnumType)}
    for part in members_of(root):
        if isinstance(part, Record) and (made := _record_estimate(part, short)):
            quick[class_of(part)] = made
    return quick


def _accepted(part: inspect.Type) -> list[type]:
    """Return the classes of which a type accepts every value, or none unless it has only such members."""
    members = part.types if isinstance(part, inspect.UnionType) else (part,)
    found = [classes for member in members for plain, classes in _ACCEPTED if member == plain]
    return [cls for classes in found for cls in classes] if len(found) == len(members) else []


def _estimate_text(text: str | bytes) -> int:
    return FLAT if len(text) <= SMALL_BYTES else len(text)


def _list_estimate(cls: type) -> Estimate:
    is_text = cls in TEXTS

    def estimate_list(items: list[Any]) -> int:
        for item in items:
            if type(item) is not cls:
                return estimate(items)
        size = len(items) + sum(map(len, items)) if is_text else len(items)
        return FLAT if size <= SMALL_BYTES else size

    return estimate_list


def _record_estimate(part: Record, short: frozenset[type]) -> Estimate | None:
    cls = class_of(part)
    fields = {it.name: _accepted(it.type) for it in part.fields}
    if is_model(cls):
        fields.pop(UNSET_FIELDS, None)
    if cls in CONVERTERS or allows_extra(cls) or not all(map(_is_public_name, fields)):
        return None
    scope: dict[str, Any] = globals() | {"short": short}
    code = ""
    for number, (name, accepted) in enumerate(fields.items()):
        usual = accepted[0] if accepted else None
        scope |= {f"usual_{number}": usual, f"accepted_{number}": frozenset(accepted)}
        count = "size += len(part)" if usual in TEXTS else "pass"
        code += _FIELD.format(name=name, number=number, count=count)
    is_plain = _is_plain(cls) and all(_is_plain_attribute(cls, name) for name in fields)
    exec(_RECORD.format(is_plain=is_plain, fields=code or " pass"), scope)  # noqa: S102 - each name is an identifier
    made: Estimate = scope["estimate_record"]
    return made


def _is_public_name(name: str) -> bool:
    return name.isascii() and name.isidentifier() and not iskeyword(name) and name[0] != "_"


def _is_plain(cls: Any) -> bool:
    """Return True if a class has no code that runs when an instance is read or decoded."""
    return (
        (Struct in cls.__mro__ or cls.__new__ is object.__new__)
        and cls.__getattribute__ is object.__getattribute__
        and post_init_of(cls) is None
        and not (is_model(cls) and cls.__setstate__.__qualname__ != "BaseModel.__setstate__")
    )


def _is_plain_attribute(cls: Any, name: str) -> bool:
    found = getattr_static(cls, name, None)
    return isinstance(found, MemberDescriptorType) or type(found) in ATOMS

"""`masked`, which replaces the secrets in a value with asterisks, guided by the value's declared type."""

from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Mapping, Set
from copy import copy
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from operator import methodcaller
from types import NoneType
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec import UNSET

from mosaik.encoding.records import fields_of, is_model, is_record
from mosaik.encoding.wire_type import EXTRA_FIELDS

MASK: Final = "**********"
_SCALARS: Final = frozenset(
    (NoneType, bool, int, float, str, bytes, Decimal, UUID, date, datetime, time, timedelta)
)
_PLAIN_SEQUENCES: Final = (list, tuple, set)
_KEPT_MAPPINGS: Final[dict[Any, Any]] = {OrderedDict: OrderedDict, Counter: Counter}


class Masked(str):
    """The asterisks that replace a secret. They are hashed by identity, so masked keys stay distinct."""

    __slots__ = ()

    def __hash__(self) -> int:
        return id(self)

    def get_secret_value(self) -> str:
        """Return the asterisks. Pydantic's serializer calls this method on each secret in a model."""
        return MASK


class Parts(NamedTuple):
    """The declared types of the items of a container or the fields of an object, for masking secrets.

    Attributes:
        key: The type of a mapping's keys.
        named: The type of each part, by its field name, key or position. None stands for an excluded field.
        other: The type of every part that is not in ``named``.
    """

    key: Declared
    named: Mapping[Any, Declared | None]
    other: Declared


class Declared:
    """The type that the code declares for a place in a value, which says whether it holds a secret.

    This base class stands for a place without a declared type.

    Attributes:
        has_secret: Whether the type is a secret, or a union with one.
        has_others: Whether the union has a further member besides the secret and None.
    """

    has_secret = False
    has_others = False

    def hides(self, value: object) -> bool:
        """Return True if a value with this declared type must be masked. Call it only if `has_secret` is set.

        A text in a union such as ``SecretStr | str`` may be meant as either, so it counts as a secret.
        """
        if self.has_others:
            return isinstance(value, str | bytes | bytearray)
        return value is not None and value is not UNSET

    def is_secret_class(self, cls: type) -> bool:
        """Return True if the instances of a class must be masked, whatever type was declared for them."""
        return False

    def parts(self, value: Any) -> Parts:
        """Return the declared types of the items or fields of `value`, which has this declared type."""
        return Parts(self, {}, self)


def masked(value: Any, of: Declared, *, for_model_dump: bool = False) -> Any:
    """Return a value with asterisks in place of each secret, and without the fields that have `exclude=True`.

    The value is not changed. Its parts that need no masking are shared with the result, and not copied. An
    excluded field of a dataclass becomes `UNSET`. With ``for_model_dump``, a Pydantic model keeps its
    excluded fields, because Pydantic leaves them out itself, and a computed field may read them.
    """
    try:
        return _Walk(for_model_dump=for_model_dump).visit(value, of)
    except RecursionError:
        return Masked(MASK)  # The parts that were not reached may hold secrets.


class _Kind(NamedTuple):
    """The functions with which `masked` takes apart the values of one class and builds their masked copies.

    Attributes:
        split: Returns the parts of a value, each with its name, key or position.
        build: Takes the value, its empty copy and the masked parts, and returns the finished copy.
        empty: Returns the copy before it is filled, so that a value that contains itself can refer to its
            copy. It is None for an immutable class.
    """

    split: Callable[[Any], Iterable[tuple[Any, Any]]]
    build: Callable[[Any, Any, dict[Any, Any]], Any]
    empty: Callable[[Any], Any] | None = None
    has_keys: bool = False


class _Walk:
    def __init__(self, *, for_model_dump: bool) -> None:
        self._for_model_dump = for_model_dump
        #: By the ids of a value and its type: the value, which keeps its id in use, and its result.
        self._results: dict[tuple[int, int], tuple[Any, Any]] = {}
        self._entered: set[tuple[int, int]] = set()

    def visit(self, value: Any, of: Declared) -> Any:
        if of.has_secret and of.hides(value):
            return Masked(MASK)
        if (cls := value.__class__) in _SCALARS:
            return value
        if of.is_secret_class(cls):
            return Masked(MASK)
        if (kind := _kind_of(cls)) is None:
            return value
        if cls in _PLAIN_SEQUENCES and _SCALARS.issuperset(map(type, value)):
            _, named, other = of.parts(value)
            if not named and not other.has_secret:  # This common case needs no bookkeeping.
                return value
        visit, results = (id(value), id(of)), self._results
        if visit in self._entered and visit not in results and kind.empty is not None:
            results[visit] = value, kind.empty(value)  # The value contains itself.
        if visit not in results:
            self._entered.add(visit)
            result = value
            if (parts := self._masked_parts(value, of, kind)) is not None:
                if visit in results:
                    result = kind.build(value, results[visit][1], parts)
                else:
                    result = kind.build(value, kind.empty and kind.empty(value), parts)
            results[visit] = value, result
        return results[visit][1]

    def _masked_parts(self, value: Any, of: Declared, kind: _Kind) -> dict[Any, Any] | None:
        """Return the masked items or fields of a value, or None if nothing in it is masked or left out."""
        of_keys, named, other = of.parts(value)
        shown: dict[Any, Any] = {}
        is_changed, has_keys = False, kind.has_keys
        for name, part in kind.split(value):
            key, result = name, part
            if (of_part := named.get(name, other)) is None:
                if not (self._for_model_dump and is_model(value.__class__)):
                    is_changed = True
                    continue
            elif of_part.has_secret or part.__class__ not in _SCALARS:
                result = self.visit(part, of_part)
            if has_keys and (of_keys.has_secret or name.__class__ not in _SCALARS):
                key = self.visit(name, of_keys)
            is_changed = is_changed or result is not part or key is not name
            shown[key] = result
        return shown if is_changed else None


@lru_cache(maxsize=1024)
def _kind_of(cls: Any) -> _Kind | None:
    if issubclass(cls, Mapping):
        return _Kind(
            methodcaller("items"), _build_mapping, None if cls.__hash__ else _empty_mapping, True
        )
    if issubclass(cls, list | deque):
        return _Kind(enumerate, _build_sequence, _empty_sequence)
    if issubclass(cls, tuple | Set):
        return _Kind(enumerate, _build_at_once)
    if is_model(cls):
        return _Kind(_split_model, _build_model, copy)
    if not is_record(cls):
        return None
    names = [field.name for field in fields_of(cls)]
    is_struct = hasattr(cls, "__struct_fields__")
    assign = msgspec.structs.force_setattr if is_struct else object.__setattr__
    has_slots = any(base.__dict__.get("__slots__") for base in cls.__mro__)
    empty = copy if is_struct or has_slots else _copy_dict
    return _Kind(partial(_split_record, names), partial(_build_record, names, assign), empty)


def _empty_mapping(value: Any) -> Any:
    """Return the empty mapping into which the masked items of `value` are copied.

    Most classes become a plain dict, because a masked key may not fit among the keys of a sorted mapping.
    """
    return _KEPT_MAPPINGS.get(value.__class__, dict)()


def _build_mapping(value: Any, empty: Any, parts: dict[Any, Any]) -> Any:
    if empty is None:
        return value.__class__(parts)
    for key, part in parts.items():
        empty[key] = part
    return empty


def _empty_sequence(value: Any) -> Any:
    return deque[Any](maxlen=value.maxlen) if issubclass(value.__class__, deque) else []


def _build_sequence(_value: Any, empty: Any, parts: dict[Any, Any]) -> Any:
    empty.extend(parts.values())
    return empty


def _build_at_once(value: Any, _empty: None, parts: dict[Any, Any]) -> Any:
    cls = value.__class__
    if issubclass(value.__class__, Set):
        return frozenset(parts.values()) if cls.__hash__ else set(parts.values())
    return getattr(cls, "_make", tuple)(parts.values())


def _split_model(model: Any) -> Iterable[tuple[Any, Any]]:
    return {**model.__dict__, EXTRA_FIELDS: model.__pydantic_extra__}.items()


def _build_model(_model: Any, copied: Any, parts: dict[Any, Any]) -> Any:
    copied.__dict__.clear()
    object.__setattr__(copied, EXTRA_FIELDS, parts.pop(EXTRA_FIELDS))
    copied.__dict__.update(parts)
    return copied


def _copy_dict(record: Any) -> Any:
    """Return a shallow copy of an object without slots. This is much faster than `copy`."""
    copied = object.__new__(record.__class__)
    copied.__dict__.update(record.__dict__)
    return copied


def _split_record(names: list[str], record: Any) -> Iterable[tuple[Any, Any]]:
    return [(name, getattr(record, name, UNSET)) for name in names]


def _build_record(
    names: list[str], assign: Callable[..., None], _record: Any, copied: Any, parts: dict[Any, Any]
) -> Any:
    for name in names:
        assign(copied, name, parts.get(name, UNSET))
    return copied

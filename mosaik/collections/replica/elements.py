"""Convert the keys, values and priorities of a collection to and from the bytes that replicas hold."""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from types import UnionType
from typing import Any, Final

from msgspec import inspect, msgpack

from mosaik._util.causes import foreign_cause
from mosaik.encoding.codec import Codec
from mosaik.encoding.conversion import masking
from mosaik.encoding.declared_types import require_round_trip
from mosaik.encoding.depth import MAX_NESTING, is_too_deep
from mosaik.encoding.schema import describe_shape
from mosaik.encoding.size import SMALL_BYTES, rough_size, too_large
from mosaik.encoding.type_info import find_unhashable, type_info, walk
from mosaik.errors import CodecError, ConfigError, InvalidRequest
from mosaik.primitives.entry import MAX_ENTRY_SIZE

#: A class, a generic alias such as ``list[int]``, or a union.
type TypeOf[T] = type[T] | UnionType

#: Types whose values have one encoding and always survive a round trip.
_PLAIN: Final = (str, bytes, int)
_ORDERED: Final = (
    *(inspect.IntType, inspect.FloatType, inspect.BoolType, inspect.StrType, inspect.BytesType),
    *(inspect.DateTimeType, inspect.DateType, inspect.TimeDeltaType),
    *(inspect.TupleType, inspect.VarTupleType, inspect.NamedTupleType),
)


def _size_of_row(row: tuple[bytes, ...]) -> int:
    return sum(map(len, row))


def one_write[E](items: Iterable[E], size_of: Callable[[Any], int] = _size_of_row) -> list[E]:
    """Collect items while they are encoded. Raise `FrameTooLarge` as soon as they exceed one write."""
    collected: list[E] = []
    size = 0
    for item in items:
        if (size := size + size_of(item)) > MAX_ENTRY_SIZE:
            raise too_large("the write", size, MAX_ENTRY_SIZE, "Write in several calls")
        collected.append(item)
    return collected


class Elements[T]:
    """Encodes and decodes a collection's values. Equal values get equal bytes in every process.

    `shape` describes the encoding. It goes into the group's id, so only nodes with the same types share a
    collection. `decode` returns a new object. A type that cannot be encoded, or would decode to unequal
    values, raises `ConfigError`.
    """

    def __init__(self, of: TypeOf[T]) -> None:
        try:
            require_round_trip(of)
            self._codec: Codec[T] = Codec(
                masking(of), remedy="Store large values elsewhere and keep a reference"
            )
        except (CodecError, TypeError) as error:
            raise ConfigError(f"a collection cannot hold {of!r}: {error}") from foreign_cause(error)
        self._plain = of if of in _PLAIN else None
        self.shape = describe_shape(of)
        self.decode = self._codec.decode

    def encode(self, value: T) -> bytes:
        """Encode a value. Raise `CodecError` if it is of another type, too large or too deeply nested."""
        codec = self._codec
        try:
            encoded = codec.encode(value)
            if type(value) is self._plain:
                return encoded
            if is_too_deep(encoded):
                raise CodecError(f"the value is nested more than {MAX_NESTING} levels deep")
            codec.validate([value], [encoded])
        except CodecError as error:
            raise error from foreign_cause(error)
        # Decoding first gives 1 and 1.0 the same encoding where the type is float.
        return codec.encode_canonical(codec.decode(encoded))

    def encode_optional(self, value: T | None) -> bytes | None:
        """Encode a value. None, which means absent, stays None."""
        return None if value is None else self.encode(value)

    def decode_optional(self, encoded: bytes | None) -> T | None:
        """Decode a value. None, which means absent, stays None."""
        return None if encoded is None else self.decode(encoded)

    def encode_all(self, values: Iterable[T]) -> list[bytes]:
        """Encode values in their order.

        A set's values are sorted, because a set's order depends on hashes.
        """
        given: Any = values
        is_plain = given.__class__ in (list, tuple) and {self._plain}.issuperset(map(type, given))
        if is_plain and rough_size(given) <= SMALL_BYTES:
            with suppress(OverflowError, UnicodeError):  # `encode` describes these.
                return [*map(msgpack.encode, given)]
        encoded = one_write(map(self.encode, values), len)
        return sorted(encoded) if isinstance(values, set | frozenset) else encoded

    def probe(self, value: Any) -> bytes:
        """Encode a value for a lookup. If the value has the wrong type, return bytes that match no item."""
        try:
            return self.encode(value)
        except CodecError:
            return b""


class Keys[T](Elements[T]):
    """The codec of a collection's keys, whose type must be hashable by value.

    `flaw` says why no new collection may have such keys, or is empty.
    """

    def __init__(self, of: TypeOf[T]) -> None:
        super().__init__(of)
        if part := find_unhashable(of):
            raise ConfigError(
                f"{of!r} cannot be the key of a collection, because {part} is not hashable by "
                "value; use a tuple or a frozen class"
            )
        self.flaw = ""
        if any(isinstance(part, inspect.DecimalType) for part in walk(type_info(of))):
            self.flaw = (
                "its key type has a Decimal, and 1.5 and 1.50 would be two keys; use an int, such as a "
                "number of cents, or a str with a fixed number of digits"
            )


class Priorities[T](Elements[T]):
    """The codec of a queue's priorities, which must have a total order."""

    def __init__(self, of: TypeOf[T]) -> None:
        super().__init__(of)
        if not all(map(_is_ordered, walk(type_info(of)))):
            raise ConfigError(
                f"{of!r} cannot be a priority; use int, float, str, bytes, date, datetime, "
                "timedelta, an IntEnum, or a tuple of these"
            )

    def encode(self, value: T) -> bytes:
        """Encode a priority. Raise `Rejected` if it cannot be compared with all others."""
        encoded = super().encode(value)
        self.check(encoded)
        return encoded

    def check(self, encoded: bytes) -> None:
        """Raise `Rejected` unless the bytes are a priority that can be compared with all others."""
        try:
            _require_comparable(self.decode(encoded))
        except CodecError:  # Its text may differ between replicas.
            raise InvalidRequest("the priority is not of this queue's type") from None


def _is_ordered(part: inspect.Type) -> bool:
    if isinstance(part, inspect.EnumType):
        return issubclass(part.cls, int)
    return isinstance(part, _ORDERED)


def _require_comparable(priority: object) -> None:
    parts: Any = priority
    if isinstance(priority, tuple):
        for part in parts:
            _require_comparable(part)
    elif isinstance(priority, float) and math.isnan(priority):
        raise InvalidRequest("NaN cannot be a priority, because it has no order; use a number")
    elif isinstance(priority, datetime) and priority.tzinfo is None:
        raise InvalidRequest(
            f"the priority {priority} has no time zone; use one, as in datetime.now(UTC)"
        )

"""A replicated dictionary."""

import sys
from collections.abc import Iterable
from itertools import chain
from typing import Any, Final, Generic, TypeAlias, TypeVar, overload

import msgspec
from blake3 import blake3

from mosaik.encoding.canonical import may_hold_set
from mosaik.encoding.chunks import decode_items, encode_items, require_end
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.encoding.conversion import masking
from mosaik.encoding.declared_types import require_round_trip
from mosaik.encoding.schema import describe_shape
from mosaik.encoding.type_info import find_unhashable, has_extensible_class
from mosaik.errors import CodecError, ConfigError, InvalidRequest
from mosaik.primitives.ids import Digest
from mosaik.state_machine.protocol.calls import Command, Query, preview
from mosaik.state_machine.protocol.concurrent_snapshots import copies_state
from mosaik.state_machine.protocol.inherited_snapshots import has_complete_snapshots
from mosaik.state_machine.protocol.internals import Internals, default_internals, inherits_results
from mosaik.state_machine.protocol.state_machine import ApplyContext, Hasher, StateMachine
from mosaik.state_machine.values.segmented_dict import SegmentedDict

K = TypeVar("K")
V = TypeVar("V")
_Key = TypeVar("_Key")
_Value = TypeVar("_Value")
K_co = TypeVar("K_co", covariant=True)
V_co = TypeVar("V_co", covariant=True)

_SIGNATURE: Final = Digest("mosaik.machines.Map")
_count_codec: Final[Codec[int]] = PlainCodec(int)
#: Types of which every value that can be decoded can also be encoded.
_PLAIN: Final = (str, bytes, int, float, bool)
#: The attributes that `Map.__init__` sets.
_ATTRIBUTES: Final = (
    *("_key", "_value", "_pair_type", "_items", "_signature"),
    *("_is_plain", "_copy_results", "_key_codec", "_value_codec", "_dict_codec"),
    "_lookup_codec",
)


class _Keyed(
    msgspec.Struct, Generic[K_co], frozen=True, array_like=True, forbid_unknown_fields=True
):
    """A request for one key. The key is checked again when it is decoded, so `apply` cannot fail."""

    key: K_co

    def __post_init__(self) -> None:
        try:
            hash(self.key)
        except TypeError as error:  # A few values of hashable types are not hashable.
            raise CodecError(f"the key of a Map must be hashable: {error}") from error


class _Insert(_Keyed[K], Generic[K, V], frozen=True, tag=1):
    """Store `value` under `key`. The result is the previous value, or None."""

    value: V


class _Remove(_Keyed[K], frozen=True, tag=2):
    """Remove `key`. The result is the removed value, or None."""


class _Exchange(_Keyed[K_co], Command[bool], Generic[K_co, V_co], frozen=True, tag=3):
    """Compare and swap: store `new` if the current value equals `expected`.

    None means absent for `expected`, and removes the key for `new`. The result is True if the swap
    happened.
    """

    expected: V_co | None
    new: V_co | None


class _Clear(
    msgspec.Struct, Command[int], frozen=True, array_like=True, forbid_unknown_fields=True, tag=4
):
    """Remove all keys. The result is the number of keys removed."""


class _Get(_Keyed[K], frozen=True, tag=1):
    """Read the value of `key`, or None if it is absent."""


class _Size(msgspec.Struct, Query[int], frozen=True, array_like=True, tag=2):
    """Read the number of keys."""


class _Items(msgspec.Struct, Query[dict[Any, Any]], frozen=True, array_like=True, tag=3):
    """Read a copy of the whole dictionary."""


MapCommand = _Insert[K, V] | _Remove[K] | _Exchange[K, V] | _Clear
MapQuery = _Get[K] | _Size | _Items


def _equal(one: Any, other: Any) -> bool:
    """Return True if two values are equal. A failed comparison, as with `Decimal("sNaN")`, is False."""
    try:
        return bool(one == other)
    except MemoryError, RecursionError:
        raise  # depends on this process, so other replicas could get a different result
    except Exception:  # noqa: BLE001 - __eq__ may raise anything; a committed command must not fail
        return False


def _copy(codec: Codec[Any], value: Any) -> Any:
    return codec.decode(codec.encode(value))


def _subscript(generic: Any, *types: Any) -> Any:
    """Subscript a generic with types that are known only at run time."""
    return generic[types]


class Map(StateMachine["MapCommand[K, V]", "MapQuery[K]", "V | None"], Generic[K, V]):
    """A replicated dictionary whose keys and values may be of any supported type.

    | Command or query | Result |
    |---|---|
    | `Map.Insert(key, value)` | The previous value, or None |
    | `Map.Remove(key)` | The removed value, or None |
    | `Map.Exchange(key, expected, new)` | True if `expected` was replaced; None means absent |
    | `Map.Clear()` | The number of keys removed |
    | `Map.Get(key)` (query) | The value, or None |
    | `Map.Size()` (query) | The number of keys |
    | `Map.Items()` (query) | A copy of the dictionary |

    The signature depends only on how keys and values are encoded. Renaming a class, editing a
    docstring or reordering a union keeps it. Adding a field, or changing a field's encoded name or
    type, changes it.

    Args:
        key: The type of the keys, which must be hashable by value. Tuples of strings qualify;
            lists, structs that are not frozen, and `Any` do not. Creating a request for a key
            that cannot be hashed, such as `Decimal("sNaN")`, raises `CodecError`.
        value: The type of the values.

    Raises:
        ConfigError: A type cannot be encoded or would decode to unequal values, or `key` is not
            hashable.
    """

    Insert = _Insert
    Remove = _Remove
    Exchange = _Exchange
    Clear: TypeAlias = _Clear
    Get = _Get
    Size: TypeAlias = _Size
    Items: TypeAlias = _Items

    # Without the first overload, pyright infers `V` as `int | None` for `Map(str, int)` in an argument.
    # mypy needs the second for subclasses.
    @overload
    def __init__(self: Map[_Key, _Value], key: type[_Key], value: type[_Value]) -> None: ...
    @overload
    def __init__(self, key: type[K], value: type[V]) -> None: ...  # pyright: ignore[reportOverlappingOverload]  # see above
    def __init__(self, key: Any, value: Any) -> None:
        self._is_plain = key in _PLAIN and value in _PLAIN
        self._items: SegmentedDict[K, V] = SegmentedDict()
        try:
            require_round_trip(_subscript(dict, key, value))
            self._key: Any = masking(key)
            self._value: Any = masking(value)
            self._pair_type = _subscript(tuple, self._key, self._value)
            both = _subscript(dict, self._key, self._value)
            unhashable_part = find_unhashable(self._key)
            # A caller that modified a mutable result would change only this replica, so results are
            # copied. A round trip through the codec takes a fifth of the time of `deepcopy`.
            self._copy_results = bool(find_unhashable(self._value)) or has_extensible_class(both)
            self._key_codec: Codec[Any] = Codec(self._key, limit=sys.maxsize)
            # The key of a local query is the only value that has not passed the limit of a command.
            self._lookup_codec: Codec[Any] = Codec(self._key)
            self._value_codec: Codec[Any] = Codec(self._value, limit=sys.maxsize)
            self._dict_codec: Codec[Any] = Codec(both, limit=sys.maxsize)
        except (CodecError, TypeError) as error:
            raise ConfigError(f"Map({key!r}, {value!r}): {error}") from error
        if unhashable_part:
            raise ConfigError(
                f"Map({key!r}, {value!r}): keys of that type are not hashable, or not "
                f"always: {unhashable_part}"
            )
        self._signature = _SIGNATURE.derive(describe_shape(both))

    @property
    def command_type(self) -> Any:
        both = (self._key, self._value)
        return (
            _subscript(_Insert, *both)
            | _subscript(_Remove, self._key)
            | _subscript(_Exchange, *both)
            | _Clear
        )

    @property
    def query_type(self) -> Any:
        return _subscript(_Get, self._key) | _Size | _Items

    @property
    def result_type(self) -> Any:
        return Any

    def signature(self) -> Digest:
        return self._signature

    def _mosaik_internals(self) -> Internals:
        is_plain = self._is_plain and type(self).apply is Map[K, V].apply
        return default_internals(self)._replace(
            apply_plain=self._insert_all if is_plain else None,
            shares_results=not inherits_results(self, Map),
        )

    def _insert_all(self, commands: Iterable[MapCommand[K, V]]) -> list[V | None]:
        """Apply the leading inserts among ``commands``, and return their results.

        This fast path is valid only if the types of the keys and values are in `_PLAIN`.
        """
        put = self._items.put
        results: list[V | None] = []
        for command in commands:
            if not isinstance(command, _Insert):
                break
            results.append(put(command.key, command.value))
        return results

    def apply(self, command: MapCommand[K, V], context: ApplyContext) -> Any:
        if isinstance(command, _Insert):  # The usual case needs no dispatch.
            if not self._is_plain:
                self._require_storable(command.key, command.value)
            before = self._items.put(command.key, command.value)
            return self._result(before) if self._copy_results else before
        match command:
            case _Remove():
                return self._result(self._items.pop(command.key, None))
            case _Exchange():
                return self._exchange(command)
            case _Clear():
                count = len(self._items)
                self._items.clear()
                return count

    def _require_storable(self, key: K, value: V) -> None:
        """Raise `InvalidRequest` for a key or value that cannot be encoded again, like a time before year 1.

        No snapshot or result could hold such a value. Only a client that bypasses its own checks
        sends it.
        """
        try:
            _copy(self._key_codec, key)
            _copy(self._value_codec, value)
        except CodecError as error:
            if isinstance(error.__cause__, MemoryError | RecursionError):
                raise  # as in `_equal`
            raise InvalidRequest("the key or the value cannot be encoded again") from None

    def _result(self, value: V | None) -> Any:
        # A replaced or removed value is copied too, because a snapshot in progress may still hold it.
        if self._copy_results and value is not None:
            return _copy(self._value_codec, value)
        return value

    def _exchange(self, command: _Exchange[K, V]) -> bool:
        if not _equal(self._items.get(command.key), command.expected):
            return False
        if command.new is None:
            self._items.pop(command.key, None)
        else:
            self._require_storable(command.key, command.new)
            self._items[command.key] = command.new
        return True

    def query(self, query: MapQuery[K]) -> Any:
        match query:
            case _Get():
                value = self._items.get(query.key)
                if value is None:
                    # Stored keys have been through the codec, which turns a UUID into a string, for
                    # example.
                    value = self._items.get(_copy(self._lookup_codec, query.key))
                return self._result(value) if self._copy_results else value
            case _Size():
                return len(self._items)
            case _Items():
                items = self._items.copy()
                return _copy(self._dict_codec, items) if self._copy_results else items
            case _:  # pyright: ignore[reportUnnecessaryComparison]  # untyped callers
                raise CodecError(
                    f"{preview(query)} is not a query of a Map; use Get(key), Size() or Items()"
                )

    def reset(self) -> None:
        self._items.clear()

    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        # A shallow view is enough: stored values are replaced, never modified or handed out.
        pairs = encode_items(self._items.frozen_items(), self._pair_type)
        return chain([_count_codec.encode(len(self._items))], pairs)

    def restore(self, chunks: Iterable[bytes]) -> None:
        self._items.clear()  # first, so that memory never holds both states
        remaining = iter(chunks)
        count = _count_codec.decode(next(remaining, b""))
        for pairs in decode_items(remaining, self._pair_type, count, strict=True):
            self._items.append_new(pairs)
        require_end(remaining)
        if len(self._items) != count:
            raise CodecError(f"the snapshot of a Map with {count} keys holds {len(self._items)}")

    def state_digest(self) -> Hasher | None:
        """Return the hasher with which members compare their snapshots, or None to turn that off.

        The result is None if keys or values can hold a set, whose order differs between processes, or if a
        subclass overrides `snapshot`.
        """
        is_inherited = type(self).snapshot is Map[K, V].snapshot
        return blake3() if is_inherited and not may_hold_set(self._dict_codec.of) else None

    @property
    def supports_snapshots(self) -> bool:
        """True unless a subclass may have state that the inherited `snapshot` would leave out.

        That is the case if it adds attributes or overrides `apply`, but does not override `snapshot`.
        """
        return has_complete_snapshots(self, Map, _ATTRIBUTES)


def string_map() -> Map[str, str]:
    """Return a `Map` of strings. A configuration file names it as ``mosaik.machines:string_map``."""
    return Map(str, str)

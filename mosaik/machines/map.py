"""A replicated dictionary."""

from __future__ import annotations

import sys
from typing import Any, Final, Generic, TypeAlias, TypeVar

import msgspec

from mosaik.errors import CodecError, ConfigError
from mosaik.machines.machine import ApplyContext, StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.encoding.declared_types import require_round_trip
from mosaik.primitives.encoding.fingerprint import describe_shape
from mosaik.primitives.encoding.type_info import unhashable
from mosaik.primitives.ids import Digest

__all__ = ["Map", "MapCommand", "MapQuery"]

K = TypeVar("K")
V = TypeVar("V")

_SIGNATURE: Final = Digest("mosaik.machines.Map")


class _Insert(msgspec.Struct, Generic[K, V], frozen=True, array_like=True, tag=1):
    """Puts a value under a key; answers the value that was there before, or None."""

    key: K
    value: V


class _Remove(msgspec.Struct, Generic[K], frozen=True, array_like=True, tag=2):
    """Takes a key out; answers the value that it had, or None."""

    key: K


class _Exchange(msgspec.Struct, Generic[K, V], frozen=True, array_like=True, tag=3):
    """Replaces a value if it is ``expected`` (None: absent) by ``new`` (None: remove it).

    Answers whether it did.
    """

    key: K
    expected: V | None
    new: V | None


class _Clear(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Takes every key out; answers how many there were."""


class _Get(msgspec.Struct, Generic[K], frozen=True, array_like=True, tag=1):
    """Asks for the value of a key; None when it is absent."""

    key: K


class _Size(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Asks how many keys there are."""


class _Items(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Asks for a copy of the whole dictionary."""


MapCommand = _Insert[K, V] | _Remove[K] | _Exchange[K, V] | _Clear
MapQuery = _Get[K] | _Size | _Items


def _has_hash(key: Any) -> bool:
    """Whether a key can be one. That its type's values are hashable is sure, but for a few."""
    try:
        hash(key)
    except TypeError:
        return False
    return True


def _equal(one: Any, other: Any) -> bool:
    """Whether two values are equal; what refuses to be compared, as ``Decimal("sNaN")`` does, is not."""
    try:
        return bool(one == other)
    except (MemoryError, RecursionError):
        raise  # of this process, and not of the values: other replicas may come to another end
    except Exception:  # noqa: BLE001 - a class may raise anything, and a committed command has to be answered
        return False


def _copied(codec: Codec[Any], value: Any) -> Any:
    return codec.decode(codec.encode(value))


def _of(generic: Any, *types: Any) -> Any:
    """A generic with types that are known at run time only."""
    return generic[types]


class Map(StateMachine["MapCommand[K, V]", "MapQuery[K]", Any], Generic[K, V]):
    """A dictionary from ``key`` to ``value``, which may be any types that msgspec encodes.

    The result type is ``Any`` since each command and query answers something else; each says what.

    The signature depends only on how keys and values are encoded. Renaming a class, editing a docstring or
    reordering a union keeps it; adding a field or changing a field's encoded name or type makes another one.

    Args:
        key: the type of the keys. All its values must be hashable, by what is in them: tuples of text are,
            lists are not, nor are structs that are not frozen, nor is ``Any``. A key that cannot be hashed
            nevertheless, as ``Decimal("sNaN")`` cannot, is never there: nothing is put under it.
        value: the type of the values.

    Raises:
        ConfigError: one of them cannot be encoded or would not arrive equal, or keys would not be hashable.
    """

    Insert = _Insert
    Remove = _Remove
    Exchange = _Exchange
    Clear: TypeAlias = _Clear
    Get = _Get
    Size: TypeAlias = _Size
    Items: TypeAlias = _Items

    def __init__(self, key: type[K], value: type[V]) -> None:
        self._key: Any = key
        self._value: Any = value
        self._items: dict[K, V] = {}
        try:
            require_round_trip(_of(dict, self._key, self._value))
            wrong = unhashable(self._key)
            # Whoever asks and changes what he got would change this replica, and no other. All values came
            # out of their encoding, so they are copied through it: in a fifth of the time of `deepcopy`.
            self._copies = bool(unhashable(self._value))
            self._keys: Codec[Any] = Codec(self._key, limit=sys.maxsize)
            self._one: Codec[Any] = Codec(self._value, limit=sys.maxsize)
            self._all: Codec[Any] = Codec(_of(dict, self._key, self._value), limit=sys.maxsize)
        except (CodecError, TypeError) as error:
            raise ConfigError(f"Map({key!r}, {value!r}): {error}") from error
        if wrong:
            raise ConfigError(
                f"Map({key!r}, {value!r}): keys of that type are not hashable, or not all of them: {wrong}"
            )
        self._signature = _SIGNATURE.derive(describe_shape(_of(dict, self._key, self._value)))

    @property
    def command_type(self) -> Any:
        both = (self._key, self._value)
        return _of(_Insert, *both) | _of(_Remove, self._key) | _of(_Exchange, *both) | _Clear

    @property
    def query_type(self) -> Any:
        return _of(_Get, self._key) | _Size | _Items

    @property
    def result_type(self) -> Any:
        return Any

    def signature(self) -> Digest:
        return self._signature

    def former_signature(self) -> Digest | None:
        """Returns the signature that earlier versions of mosaik derived from a JSON schema; None if unknown.

        A log stored under it is moved to the present signature when it is first opened.
        """
        if self.signature() != self._signature:  # a subclass names itself
            return None
        try:
            schemas = [msgspec.json.schema(each) for each in (self._key, self._value)]
            return _SIGNATURE.derive(msgspec.json.encode(schemas, order="sorted"))
        except (TypeError, ValueError):  # earlier versions refused such a Map
            return None

    def apply(self, command: MapCommand[K, V], context: ApplyContext) -> Any:
        if not isinstance(command, _Clear) and not _has_hash(command.key):
            # Absent it is, and absent it stays.
            if isinstance(command, _Exchange):
                return command.expected is None and command.new is None
            return None
        match command:
            case _Insert():
                before = self._items.get(command.key)
                self._items[command.key] = command.value
                return before
            case _Remove():
                return self._items.pop(command.key, None)
            case _Exchange():
                return self._exchange(command)
            case _Clear():
                count = len(self._items)
                self._items.clear()
                return count

    def _exchange(self, command: _Exchange[K, V]) -> bool:
        if not _equal(self._items.get(command.key), command.expected):
            return False
        if command.new is None:
            self._items.pop(command.key, None)
        else:
            self._items[command.key] = command.new
        return True

    def query(self, query: MapQuery[K]) -> Any:
        match query:
            case _Get():
                value = self._items.get(query.key)
                if value is None:
                    # A command's key has gone through its encoding, which makes text of a UUID, for one.
                    value = self._items.get(_copied(self._keys, query.key))
                return _copied(self._one, value) if self._copies and value is not None else value
            case _Size():
                return len(self._items)
            case _Items():
                return _copied(self._all, self._items) if self._copies else dict(self._items)
            case _:  # pyright: ignore[reportUnnecessaryComparison]  # for the untyped
                raise CodecError(
                    f"{query!r} is no query of a Map; there are Get(key), Size() and Items()"
                )

    def reset(self) -> None:
        self._items.clear()

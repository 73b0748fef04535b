"""A digest of any value, equal in every process for what is equal there.

Objects are taken apart by the protocol of `pickle` (``__reduce_ex__``), which knows what belongs to one:
attributes, slots, items, and the state of what is written in C. So a class says by ``__getstate__`` what of
it is state. No address and no order of a set counts; the order of a dictionary does, as it is that of what
was done. What cannot be taken apart counts by its type alone, and is named by `digested`; only a lock and
the like is not missed, as it is no state.

Values that refer to each other are no trouble: each is visited once, and by a stack of our own, so that a
list of linked nodes may be longer than Python's. Only in a set it matters who is visited first: a set of
objects that know each other, or their owner, has more than one digest. To give it one would be to compare
graphs, for which nobody knows a fast way. So it counts as what cannot be taken apart; its owner's
``__getstate__`` can say it by names instead.
"""

from __future__ import annotations

import copyreg
from collections.abc import Generator, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from copyreg import __newobj__  # type: ignore[attr-defined]  # what an object without ways of its own is made by
from hashlib import blake2b
from threading import Lock, RLock
from types import BuiltinFunctionType, CellType, FunctionType, MethodType, ModuleType
from typing import Any, Final, TypeGuard, get_origin

import msgspec

from mosaik.machines.machine import StateMachine

__all__ = ["digest_of", "digest_with_opaque", "parts_of"]

_SIZE: Final = 8
_PROTOCOL: Final = 4
_ATOMS: Final = frozenset({type(None), bool, float, complex, str, bytes, type(...)})
#: No state, although nobody can take them apart: locks, and what encodes.
_STATELESS: Final = (
    type(Lock()),
    type(RLock()),
    msgspec.json.Encoder,
    msgspec.json.Decoder,
    msgspec.msgpack.Encoder,
    msgspec.msgpack.Decoder,
)
#: Code is no state.
_CODE: Final = (type, FunctionType, BuiltinFunctionType, ModuleType)
#: Asks for the digest of a part; is sent it.
_Visit = Generator[Any, bytes, bytes]


def digest_of(value: Any) -> str:
    """Equal for equal values, in whatever process they are."""
    return digest_with_opaque(value)[0]


def digest_with_opaque(value: Any) -> tuple[str, tuple[str, ...]]:
    """The digest of a value, and the classes of what is in it and could not be looked into."""
    digester = _Digester()
    digest = digester.digest(value).hex()
    # One of several that it could have says nothing, and must not differ from another one.
    return "" if digester.ambiguous else digest, tuple(sorted(digester.opaque))


def parts_of(value: object) -> dict[str, Any]:
    """What an object consists of: its own attributes and its class's, unless that says otherwise."""
    reduced = _reduce(value)
    state = reduced[2] if len(reduced) > 2 else None
    # With slots there are two dictionaries: attributes and slots.
    halves = state if _is_pair(state) else (state,)
    parts: dict[str, Any] = {}
    has_items = any(items is not None for items in reduced[3:5])
    if reduced[:1] != (__newobj__,) or has_items or not all(map(_is_attributes, halves)):
        parts["itself"] = _decompose(value) or value  # made in a way of its own
    else:
        if type(value).__getstate__ is object.__getstate__:
            parts.update(_class_attributes(type(value)))
        for half in halves:
            parts.update(half or {})
    return parts


def _class_attributes(kind: type) -> dict[str, Any]:
    """Attributes in the body of a class, which its objects may change or bind anew: their state, too."""
    return {
        name: value
        for each in reversed(kind.__mro__)
        if each not in StateMachine.__mro__
        for name, value in vars(each).items()
        if not name.startswith(("__", "_abc_"))
        and not isinstance(value, _CODE)
        and get_origin(value) is None  # `int | None` is as much code as `int`
        and not hasattr(value, "__get__")  # methods, properties, slots
    }


class _Digester:
    """Digests one value.

    Attributes:
        _done: digests of what was visited, by address; `_kept` sees to it that no address is used again.
        _open: how deep what is being visited lies.
        _sets: sets of several that are being visited.
        opaque: classes of what could not be taken apart.
        ambiguous: there is a set whose digest depends on who is visited first.
    """

    def __init__(self) -> None:
        self._digests: dict[int, bytes] = {}
        self._depths: dict[int, int] = {}
        self._keep_alive: list[Any] = []
        self._sets: list[AbstractSet[Any]] = []
        self.opaque: set[str] = set()
        self.ambiguous = False

    def digest(self, value: Any) -> bytes:
        """The value's digest."""
        visits: list[tuple[int, _Visit]] = []
        part, known = value, self._known(value)
        while True:
            if known is None:
                self._depths[id(part)] = len(visits)
                self._keep_alive.append(part)
                visits.append((id(part), self._visit(part)))
            elif not visits:
                return _hash("value", [known])
            try:
                part = visits[-1][1].send(known)  # type: ignore[arg-type]  # None begins a visit
                known = self._known(part)
            except StopIteration as end:
                address, _ = visits.pop()
                del self._depths[address]
                known = self._digests[address] = end.value

    def _known(self, value: Any) -> bytes | None:
        if type(value) is int:
            return b"int %x" % value  # large ones are not written in decimals
        if type(value) in _ATOMS:
            return f"{type(value).__name__} {value!r}".encode(errors="surrogatepass")
        if isinstance(value, _CODE) and not _captured_values(value):
            return f"code {value.__name__}".encode()
        depth = self._depths.get(id(value))
        if depth is not None:  # it contains itself
            if self._sets:
                self.ambiguous = True
                members = {_name_of(_class_of(each)) for each in self._sets[-1]}
                self.opaque.add(
                    f"set of {' and '.join(sorted(members))} that know each other or their owner"
                )
            return b"above %d" % (len(self._depths) - depth)
        return self._digests.get(id(value))

    def _visit(self, value: Any) -> _Visit:
        """The digest of a value, made of those of its parts."""
        kind = _class_of(value)
        digests: list[bytes] = []
        if kind is dict or kind is list or kind is tuple:
            for part in _flatten(value.items()) if kind is dict else value:
                digests.append((yield part))  # noqa: PERF401 - what is yielded is not what is kept
            return _hash(kind.__qualname__, digests)
        if _is_set(value):
            if len(value) > 1:
                self._sets.append(value)
            for part in value:
                digests.append((yield part))  # noqa: PERF401  # as above
            if len(value) > 1:
                self._sets.pop()
            digests.sort()
            if kind is set or kind is frozenset:
                return _hash("set", digests)
            digests.append((yield getattr(value, "__dict__", None)))
            return _hash(kind.__qualname__, digests)
        if isinstance(value, MethodType):
            digests.append((yield value.__func__))
            digests.append((yield value.__self__))
            return _hash("method", digests)
        if isinstance(value, FunctionType):
            for part in _captured_values(value):
                digests.append((yield part))  # noqa: PERF401  # as above
            return _hash(f"code {value.__name__}", digests)
        parts = _decompose(value)
        if parts is None:
            if not isinstance(value, _STATELESS):
                self.opaque.add(_name_of(kind))
            parts = ()
        for part in parts:
            digests.append((yield part))  # noqa: PERF401  # as above
        return _hash(kind.__qualname__, digests)


def _decompose(value: Any) -> Iterable[Any] | None:
    """What belongs to a value; None when nobody can say."""
    reduced = _reduce(value)
    if reduced:
        # Items are given by iterators.
        return [*reduced[:3], *(list(items) for items in reduced[3:5] if items is not None)]
    if _is_mapping(value):
        return _flatten(value.items())
    return list(value) if _is_sequence(value) else None


def _reduce(value: object) -> tuple[Any, ...]:
    """What pickle would keep; empty when it cannot."""
    try:
        reduce = copyreg.dispatch_table.get(type(value))
        reduced = value.__reduce_ex__(_PROTOCOL) if reduce is None else reduce(value)
    except Exception:  # noqa: BLE001 - whatever a class says against it, it has no state to be shown
        return ()
    return (reduced,) if isinstance(reduced, str) else reduced


def _captured_values(value: object) -> list[Any]:
    """What a function has besides its code: what it refers to, and the defaults of its arguments."""
    if not isinstance(value, FunctionType):
        return []
    kept = [*map(_contents, value.__closure__ or ()), *(value.__defaults__ or ())]
    return [*kept, value.__kwdefaults__] if value.__kwdefaults__ else kept


def _contents(cell: CellType) -> Any:
    try:
        return cell.cell_contents
    except ValueError:  # nothing yet
        return None


def _flatten(pairs: Iterable[tuple[Any, Any]]) -> list[Any]:
    return [each for pair in pairs for each in pair]


def _hash(name: str, parts: Iterable[bytes]) -> bytes:
    digest = blake2b(name.encode(), digest_size=_SIZE)
    for part in parts:
        digest.update(b"%d:" % len(part))
        digest.update(part)
    return digest.digest()


# Told by functions: what `isinstance` finds is of unknown parts.


def _class_of(value: object) -> type[object]:
    return type(value)


def _name_of(kind: type[object]) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _is_pair(value: object) -> TypeGuard[tuple[Any, Any]]:
    # Of any tuple, whose parts have no known type.
    return type(value) is tuple and len(value) == 2  # pyright: ignore[reportUnknownArgumentType]


def _is_attributes(value: object) -> TypeGuard[dict[str, Any] | None]:
    return value is None or type(value) is dict


def _is_mapping(value: object) -> TypeGuard[Mapping[Any, Any]]:
    return isinstance(value, Mapping)


def _is_set(value: object) -> TypeGuard[AbstractSet[Any]]:
    return isinstance(value, AbstractSet)


def _is_sequence(value: object) -> TypeGuard[Sequence[Any]]:
    return isinstance(value, Sequence)

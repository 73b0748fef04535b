"""Compute a digest of any value, such that equal values have equal digests in every process.

Theory of operation
-------------------
Objects are decomposed with the pickle protocol (`__reduce_ex__`), which covers attributes, slots,
items and the state of extension types. A class can therefore define its state with `__getstate__`.
Memory addresses and set order do not affect the digest. Dict order does, because it reflects the
order of operations. An object that cannot be decomposed is *opaque*: only its type is hashed, and
`digest_with_opaque` reports it. Locks and codecs are not reported, because they hold no state.

Reference cycles are supported. Each object is visited once, using an explicit stack, so a linked
list may be deeper than Python's recursion limit. The one exception is a cycle through a set: the
digest then depends on which member is visited first. A canonical digest would require solving graph
isomorphism, so such a set is treated as opaque. Its owner's `__getstate__` can return the members'
names instead.
"""

import copyreg
from collections.abc import Generator, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from copyreg import __newobj__  # type: ignore[attr-defined]  # pickle's default constructor
from hashlib import blake2b
from threading import Lock, RLock
from types import BuiltinFunctionType, CellType, FunctionType, MethodType, ModuleType
from typing import Any, Final, TypeGuard, get_origin

import msgspec

from mosaik.encoding.records import CACHED_HASH, fields_of, is_model
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.state_machine.values.shapes import FIELDS_SET

_SIZE: Final = 8
_PROTOCOL: Final = 4
_ATOMS: Final = frozenset({type(None), bool, float, complex, str, bytes, type(...)})
#: Types that cannot be pickled but hold no state.
_STATELESS: Final = (
    type(Lock()),
    type(RLock()),
    msgspec.json.Encoder,
    msgspec.json.Decoder,
    msgspec.msgpack.Encoder,
    msgspec.msgpack.Decoder,
)
#: Code is identified by name and is not state.
_CODE: Final = (type, FunctionType, BuiltinFunctionType, ModuleType)
#: A generator that yields each child value, is sent its digest, and returns the parent's digest.
type _Visit = Generator[Any, bytes, bytes]


def digest_of(value: Any) -> str:
    """Return the digest of a value. Equal values have equal digests in every process."""
    return digest_with_opaque(value)[0]


def digest_with_opaque(value: Any) -> tuple[str, tuple[str, ...]]:
    """Return the digest of a value, and the class names of the objects in it that it does not cover.

    These objects are called opaque. They cannot be pickled, so only their type is hashed.
    """
    digester = _Digester()
    digest = digester.digest(value).hex()
    # An ambiguous digest is replaced by a constant, so that it is not reported as a divergence.
    return "" if digester.ambiguous else digest, tuple(sorted(digester.opaque))


def parts_of(value: object) -> dict[str, Any]:
    """Return the state of an object by name: its instance and class attributes, or its `__getstate__`."""
    reduced = _reduce(value)
    state = reduced[2] if len(reduced) > 2 else None
    # With slots, the state is a pair of dicts: attributes and slots.
    halves = state if _is_pair(state) else (state,)
    parts: dict[str, Any] = {}
    has_items = any(items is not None for items in reduced[3:5])
    if reduced[:1] != (__newobj__,) or has_items or not all(map(_is_attributes, halves)):
        parts["itself"] = _decompose(value) or value  # The class has its own pickling.
    else:
        if type(value).__getstate__ is object.__getstate__:
            parts.update(_class_attributes(type(value)))
        for half in halves:
            parts.update(half or {})
    return parts


def _class_attributes(kind: type) -> dict[str, Any]:
    """Return the data attributes of a class. Instances can mutate or rebind them, so they are state."""
    return {
        name: value
        for each in reversed(kind.__mro__)
        if each not in StateMachine.__mro__
        for name, value in vars(each).items()
        if not name.startswith(("__", "_abc_"))
        and not isinstance(value, _CODE)
        and get_origin(value) is None  # `int | None` is a type, like `int`.
        and not hasattr(value, "__get__")  # Skip methods, properties and slots.
    }


class _Digester:
    """The traversal state for one digest.

    Attributes:
        _digests: The digests of finished objects, by `id`.
        _depths: The stack depth of each object being visited, by `id`.
        _keep_alive: Every visited object, so that no `id` is reused.
        _sets: The sets with several members that are being visited.
        ambiguous: Whether the digest depends on the iteration order of a set.
    """

    def __init__(self) -> None:
        self._digests: dict[int, bytes] = {}
        self._depths: dict[int, int] = {}
        self._keep_alive: list[Any] = []
        self._sets: list[AbstractSet[Any]] = []
        self.opaque: set[str] = set()
        self.ambiguous = False

    def digest(self, value: Any) -> bytes:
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
                part = visits[-1][1].send(known)  # type: ignore[arg-type]  # None starts the generator
                known = self._known(part)
            except StopIteration as end:
                address, _ = visits.pop()
                del self._depths[address]
                known = self._digests[address] = end.value

    def _known(self, value: Any) -> bytes | None:
        if type(value) is int:
            return b"int %x" % value  # Python limits the length of decimal conversions.
        if type(value) in _ATOMS:
            return f"{type(value).__name__} {value!r}".encode(errors="surrogatepass")
        if isinstance(value, _CODE) and not _captured_values(value):
            return f"code {value.__name__}".encode()
        depth = self._depths.get(id(value))
        if depth is not None:  # A reference cycle.
            if self._sets:
                self.ambiguous = True
                members = {_name_of(_class_of(each)) for each in self._sets[-1]}
                self.opaque.add(
                    f"set of {' and '.join(sorted(members))} that refer to each other or "
                    "to their owner"
                )
            return b"above %d" % (len(self._depths) - depth)
        return self._digests.get(id(value))

    def _visit(self, value: Any) -> _Visit:
        """Compute the digest of a value from the digests of its children."""
        kind = _class_of(value)
        digests: list[bytes] = []
        if kind is dict or kind is list or kind is tuple:
            for part in _flatten(value.items()) if kind is dict else value:
                digests.append((yield part))  # noqa: PERF401 - the value sent in is appended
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
    """Return the values that an object consists of, or None if it cannot be taken apart."""
    reduced = _reduce(value)
    if reduced:
        # Pickle returns list and dict items as iterators.
        return [*reduced[:3], *(list(items) for items in reduced[3:5] if items is not None)]
    if _is_mapping(value):
        return _flatten(value.items())
    return list(value) if _is_sequence(value) else None


def _reduce(value: object) -> tuple[Any, ...]:
    """Return the pickle reduction of a value, or an empty tuple if it cannot be pickled."""
    try:
        reduce = copyreg.dispatch_table.get(type(value))
        reduced = value.__reduce_ex__(_PROTOCOL) if reduce is None else reduce(value)
    except Exception:  # noqa: BLE001 - any failure means that it cannot be pickled
        return ()
    cls: type = type(value)
    if is_model(cls):
        # A snapshot does not keep that a field with `Since` was set to its default.
        later = {each.name for each in fields_of(cls) if each.since > 1}
        for state in reduced[2:3] if later else ():
            if _is_attributes(state) and state and FIELDS_SET in state:
                state[FIELDS_SET] = state[FIELDS_SET] - later
    if isinstance(reduced, str):
        return (reduced,)
    for state in reduced[2:3]:
        if _is_attributes(state) and state and CACHED_HASH in state:
            kept = {name: each for name, each in state.items() if name != CACHED_HASH}
            return (*reduced[:2], kept, *reduced[3:])
    return reduced


def _captured_values(value: object) -> list[Any]:
    """Return the values in a function's closure and its default arguments."""
    if not isinstance(value, FunctionType):
        return []
    captured = [*map(_contents, value.__closure__ or ()), *(value.__defaults__ or ())]
    return [*captured, value.__kwdefaults__] if value.__kwdefaults__ else captured


def _contents(cell: CellType) -> Any:
    try:
        return cell.cell_contents
    except ValueError:  # The cell is empty.
        return None


def _flatten(pairs: Iterable[tuple[Any, Any]]) -> list[Any]:
    return [each for pair in pairs for each in pair]


def _hash(name: str, parts: Iterable[bytes]) -> bytes:
    digest = blake2b(name.encode(), digest_size=_SIZE)
    for part in parts:
        digest.update(b"%d:" % len(part))
        digest.update(part)
    return digest.digest()


# These helpers exist for the type checkers: `isinstance` would narrow to unknown element types.


def _class_of(value: object) -> type[object]:
    return type(value)


def _name_of(kind: type[object]) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _is_pair(value: object) -> TypeGuard[tuple[Any, Any]]:
    # The element types of an arbitrary tuple are unknown.
    return type(value) is tuple and len(value) == 2  # pyright: ignore[reportUnknownArgumentType]


def _is_attributes(value: object) -> TypeGuard[dict[str, Any] | None]:
    return value is None or type(value) is dict


def _is_mapping(value: object) -> TypeGuard[Mapping[Any, Any]]:
    return isinstance(value, Mapping)


def _is_set(value: object) -> TypeGuard[AbstractSet[Any]]:
    return isinstance(value, AbstractSet)


def _is_sequence(value: object) -> TypeGuard[Sequence[Any]]:
    return isinstance(value, Sequence)

"""The declared state of a `Machine`: its initial values, snapshots and digest.

Theory of operation
-------------------
A snapshot must show the state at one log position, while later commands modify that state in place.
So `DeclaredState.snapshot` captures every attribute before it returns:

* A dict, list or set of immutable values is copied shallowly, and encoded later on a worker thread.
* So is a large dict of mutable values. It becomes a `SharedDict`, which protects them meanwhile.
* Anything else is encoded at once, which is cheaper than a deep copy.

Each chunk is an attribute's name followed by a *part*: up to `_PART_ITEMS` items of a dict, list or
set, or the whole of any other value. An empty name ends the series. Every part is decoded once before
it is written. The encoder does not check types, and the log must not be pruned on the strength of a
snapshot that cannot be restored. Decoding proves nothing for `Any`, which would turn a tuple into a
list, so such a part is also compared with its decoded copy.

An attribute that has its default is left out. Code that predates the attribute can therefore restore
the snapshot, which a rollback needs. An unknown attribute in a snapshot is an error. So is a changed
default, which the log's version records reveal; see `StateMachine.state_defaults`.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Annotated, Any, Final, get_args, get_origin

from msgspec import inspect

from mosaik.errors import CodecError, ConfigError
from mosaik.machines.declarations.annotations import bare, copier, require_supported
from mosaik.machines.declarations.emitter import is_event_chunk
from mosaik.machines.declarations.sets import stable_set_type
from mosaik.machines.declarations.shared_dict import Image, SharedDict
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.encoding.round_trip import equal
from mosaik.primitives.encoding.type_info import find_unhashable, walk_type

__all__ = ["Attribute", "DeclaredState", "StateHasher"]

#: A worker thread holds the interpreter lock while it handles one part, so parts are small.
_PART_ITEMS: Final = 2000
_PART_BYTES: Final = 256 << 10
#: A dict with at most this many mutable values is encoded at once.
_SMALL_DICT: Final = 256
_CONTAINERS: Final = (dict, list, set)
_UNORDERED: Final = (inspect.SetType, inspect.FrozenSetType, inspect.AnyType, inspect.CustomType)
_NAME_END: Final = b"\0"


class Attribute:
    """One attribute of the declared state.

    Args:
        where: The class and the name, for errors.
        of: The attribute's type.
        default: Its value in the empty state.

    Raises:
        ConfigError: The type cannot be encoded, or the default is not of that type.
    """

    def __init__(self, where: str, of: Any, default: Any) -> None:
        require_supported(of, where)
        self._where = where
        self.set_type: Final = stable_set_type(of)
        #: The class of a value that is split into parts, or None.
        self.container: Final[Any] = bare(of) if bare(of) in _CONTAINERS else None
        if self.container and get_origin(of) is Annotated:
            of = get_args(of)[0]  # A constraint on the length does not hold for each part.
        self._codec: Codec[Any] = Codec(of, limit=sys.maxsize, strict=True)
        self._has_immutable_items = bool(get_args(of)) and not any(
            map(find_unhashable, get_args(of))
        )
        #: Copies a value of a dict. None for other attributes, and if the values are immutable.
        self.copy_value: Final = copier((*get_args(of), Any, Any)[1]) if bare(of) is dict else None
        self._may_hold_sets = any(isinstance(part, _UNORDERED) for part in walk_type(of))
        self._has_any = any(_is_any(part) for part in walk_type(of))
        if self.container and type(default) is not self.container:
            raise ConfigError(
                f"{where}: the default must be a plain {self.container.__name__}, as after a restore, "
                f"not a {type(default).__name__}"
            )
        try:
            self._encoded_default = self._codec.encode(default)
            self._codec.validate([default], [self._encoded_default])
        except CodecError as error:
            raise ConfigError(
                f"{where}: the default is not of the declared type: {error}"
            ) from error
        self._default = self.initial()

    def initial(self) -> Any:
        """Return a new copy of the default."""
        return self.stored(self._codec.decode(self._encoded_default))

    def default_fingerprint(self) -> str:
        """Return a short hash of the default, which is equal in every process."""
        return hashlib.sha256(self._codec.encode_canonical(self._default)).hexdigest()[:16]

    def stored(self, value: Any) -> Any:
        """Return a value in the form in which the machine holds it."""
        set_type = self.set_type
        return value if set_type is None or type(value) is set_type else set_type(value)

    def is_default(self, value: Any) -> bool:
        """Return True if a snapshot may leave the value out."""
        if not equal(value, self._default):
            return False
        if self.set_type:
            return True
        # Equality ignores the order of a dict. The round trip turns 0 into 0.0, as a restore does.
        restored = self.decode(self._codec.encode(value))
        return self._codec.encode(restored) == self._codec.encode(self._default)

    def capture(self, value: Any) -> Iterable[bytes]:
        """Return the encoded parts of a value. Later changes to the value do not affect them."""
        if self.container is None:
            return [self._encode(value)]
        if not isinstance(value, self.container):
            raise CodecError(f"it is a {type(value).__name__}, not a {self.container.__name__}")
        if isinstance(value, SharedDict) and self.copy_value:
            return self._encode_image(value.image())
        items = list(self.container.__iter__(value))
        parts = self._encode_parts(items, list(value.values()) if self.container is dict else [])
        return parts if self._has_immutable_items else list(parts)

    def _encode(self, part: Any) -> bytes:
        encoded = self._codec.encode(part)
        if self._has_any:
            try:
                self._codec.validate([part], [encoded])
            except CodecError as error:
                raise CodecError(f"{self._where}: {error.__cause__}") from error
        return encoded

    def _encode_image(self, image: Image) -> Iterator[bytes]:
        yield from self._encode_parts(list(image.items), list(image.items.values()))
        _free(image.items)

    def _encode_parts(self, items: list[Any], values: list[Any]) -> Iterator[bytes]:
        start, count = 0, 1
        while start < len(items) or not start:
            part: Any = items[start : start + count]
            if self.container is dict:
                part = dict(zip(part, values[start : start + count], strict=True))
            elif self.container is set:
                part = set(part)
            encoded = self._encode(part)
            yield encoded
            start += count
            count = max(1, min(4 * count, _PART_ITEMS, count * _PART_BYTES // len(encoded)))
        while items:  # Freeing everything in one step would hold the interpreter lock.
            del items[-_PART_ITEMS:], values[-_PART_ITEMS:]

    def decode(self, part: bytes) -> Any:
        """Decode one part."""
        try:
            return self._codec.decode(part)
        except CodecError as error:
            raise CodecError(f"{self._where} does not match its annotation: {error}") from error

    def merge(self, value: Any, part: Any) -> None:
        """Add a decoded part to a container."""
        (value.extend if self.container is list else value.update)(part)

    def digest_items(self, part: bytes) -> Iterator[bytes]:
        """Return the items of a part, each in an encoding that is equal on every replica."""
        value = self.decode(part)
        encode: Callable[[Any], bytes]
        encode = self._codec.encode_canonical if self._may_hold_sets else self._codec.encode
        if self.container is dict:
            return (encode({key: item}) for key, item in value.items())
        if self.container is None:
            return iter([encode(value)])
        return (encode(self.container((item,))) for item in value)


class DeclaredState:
    """All declared attributes of a machine. Its methods take the instance's `__dict__`."""

    def __init__(self, machine: str, attributes: Mapping[str, Attribute]) -> None:
        self._machine = machine
        # Sorted, so that the order of definition does not affect snapshots and digests.
        self.attributes: Final = dict(sorted(attributes.items()))

    def reset(self, values: dict[str, Any]) -> None:
        """Give every attribute its default."""
        values.update({name: each.initial() for name, each in self.attributes.items()})

    def share_large_dicts(self, values: dict[str, Any], is_reading: Callable[[], bool]) -> None:
        """Replace each large dict of mutable values with a `SharedDict`, before a snapshot."""
        for name, attribute in self.attributes.items():
            value = values[name]
            if attribute.copy_value and value.__class__ is dict and len(value) > _SMALL_DICT:
                values[name] = SharedDict(value, attribute.copy_value, is_reading)

    def snapshot(self, values: Mapping[str, Any]) -> Iterator[bytes]:
        """Capture the state now, and return an iterator over its chunks."""
        captured: list[Iterator[bytes]] = []
        for name, attribute in self.attributes.items():
            try:
                if not attribute.is_default(values[name]):
                    captured.append(self._chunks(name, attribute.capture(values[name])))
            except CodecError as error:
                raise CodecError(f"{self._machine}.{name} cannot be saved: {error}") from error
        return chain(*captured, [_NAME_END])

    def _chunks(self, name: str, parts: Iterable[bytes]) -> Iterator[bytes]:
        for part in parts:
            self.attributes[name].decode(part)
            yield name.encode() + _NAME_END + part

    def restore(self, values: dict[str, Any], chunks: Iterable[bytes]) -> None:
        """Replace the state. It takes no more chunks than `snapshot` produced."""
        for name, attribute in self.attributes.items():
            if attribute.container in (dict, list):
                _free(values[name])  # First, so that memory never holds both states.
        self.reset(values)
        restored: set[str] = set()
        for chunk in chunks:
            if chunk == _NAME_END:
                return
            name, attribute, part = self.split(chunk)
            if name in restored:
                attribute.merge(values[name], attribute.decode(part))
            else:
                values[name] = attribute.stored(attribute.decode(part))
                restored.add(name)
        raise CodecError(f"the snapshot of {self._machine} is incomplete")

    def split(self, chunk: bytes) -> tuple[str, Attribute, bytes]:
        """Return a chunk's attribute, with its name, and the encoded part."""
        encoded_name, _, part = chunk.partition(_NAME_END)
        name = encoded_name.decode(errors="replace")
        if name not in self.attributes:
            raise CodecError(
                f"the snapshot holds the attribute {name[:100]!r}, which {self._machine} does not "
                "declare. Run the version that wrote the snapshot, or declare the attribute again "
                "and empty it in migrate(). If this is a rollback, the newer code changed the "
                "attribute before its version was in force"
            )
        return name, self.attributes[name], part


def _is_any(part: inspect.Type) -> bool:
    return isinstance(part, inspect.AnyType) or getattr(part, "cls", None) is object


def _free(container: Any) -> None:
    """Empty a large container in small steps, between which other threads can run."""
    pop = container.popitem if hasattr(container, "popitem") else container.pop
    for _ in range(len(container)):
        pop()


class StateHasher:
    """The digest of a snapshot. It ignores the order of sets and the division into parts."""

    def __init__(self, state: DeclaredState) -> None:
        self._state = state
        self._ordered = hashlib.sha256()
        #: The sum of the hashes of all items of sets.
        self._unordered = 0
        self._name = ""

    def update(self, chunk: bytes, /) -> None:
        """Add the next chunk."""
        if chunk == _NAME_END:
            return
        if is_event_chunk(chunk):
            self._ordered.update(chunk)
            return
        name, attribute, part = self._state.split(chunk)
        label = name.encode() + _NAME_END
        if name != self._name:
            self._name = name
            self._ordered.update(label)
        if attribute.container is set:
            for item in attribute.digest_items(part):
                self._unordered += int.from_bytes(hashlib.sha256(label + item).digest())
        else:
            self._ordered.update(b"".join(attribute.digest_items(part)))

    def digest(self) -> bytes:
        """Return the digest of all chunks."""
        return hashlib.sha256(self._ordered.digest() + b"%x" % self._unordered).digest()

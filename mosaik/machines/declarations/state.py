"""The declared state of a `Machine`: its initial values and its snapshots.

Theory of operation
-------------------
A snapshot must show the state at one log position, while later commands modify that state in place.
`DeclaredState.snapshot` starts a `Capture` before it returns, and a worker thread writes what the
capture shows. Starting one takes a shallow copy of an attribute that is a container of immutable
items or a guarded dict, and a walk through any other attribute.

A large dict of mutable values is replaced by a guarded one after the command or the restore that made
it large, so that a snapshot need not copy it twice. The guard is no part of the state.

A snapshot is one stream of `mosaik.machines.values.stream`. Each attribute is a chunk with its name,
followed by the chunks of its value. An empty name ends the series.

An attribute that has its default is left out. Code that predates the attribute can therefore restore
the snapshot, which a rollback needs. An unknown attribute in a snapshot is an error. So is a changed
default or type, which the log's version records reveal; see `Internals.state_defaults`.
"""

import hashlib
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import Field
from itertools import chain
from typing import Any, Final, get_args

from mosaik.errors import CodecError, ConfigError
from mosaik.machines.values.capture import Capture
from mosaik.machines.values.classes import Classes, is_immutable
from mosaik.machines.values.copying import copy_value
from mosaik.machines.values.guarded import GUARDED, guard
from mosaik.machines.values.hashing import hash_value
from mosaik.machines.values.sets import stable_set_type
from mosaik.machines.values.stream import Reader, Writer, pack, unpack
from mosaik.primitives.encoding.annotations import bare_type, class_in
from mosaik.primitives.encoding.codec import Codec

#: A dict with at most this many mutable values is not guarded.
_SMALL_DICT: Final = 256
_CONTAINERS: Final = (dict, OrderedDict, defaultdict, Counter, list, deque, set, frozenset, tuple)
_END: Final = b"\0"


class Attribute:
    """One attribute of the declared state. `where` names it in errors.

    `default` is its value in the empty state. `set_type` is the class that stores it if it is a set, or None.
    It `is_flat` if it is a container whose items are declared immutable.
    """

    def __init__(self, where: str, of: Any, default: Any) -> None:
        self.where: Final = where
        self.of: Final = of
        self.set_type: Final = stable_set_type(of)
        cls, items = class_in(of), get_args(bare_type(of))
        self.is_flat: Final = cls in _CONTAINERS and bool(items) and all(map(is_immutable, items))
        if isinstance(default, Field):
            raise ConfigError(f"{where}: write the default itself, such as = []; it is copied")
        if problem := _mismatch(of, default):
            raise ConfigError(f"{where}: the default is not of the declared type: {problem}")
        self._default = copy_value(default)
        self.default: Final = self.initial()

    def initial(self) -> Any:
        return self.stored(copy_value(self._default))

    def stored(self, value: Any) -> Any:
        """Return a value in the form in which the machine holds it."""
        set_type = self.set_type
        return value if set_type is None or type(value) is set_type else set_type(value)


class DeclaredState:
    """All declared attributes of a machine. Its methods take the instance's `__dict__`.

    `guardable` names the attributes that may be large dicts of mutable values.
    """

    def __init__(self, machine: str, attributes: Mapping[str, Attribute]) -> None:
        self._machine = machine
        # Sorted, so that the order of definition does not affect snapshots and digests.
        self.attributes: Final = dict(sorted(attributes.items()))
        defaults = {name: each.default for name, each in self.attributes.items()}
        self._dicts = [name for name, each in defaults.items() if isinstance(each, dict)]
        self.guardable: Final = [name for name in self._dicts if not attributes[name].is_flat]
        factories = {f".{it}": getattr(defaults[it], "default_factory", None) for it in self._dicts}
        self._classes = Classes([each.of for each in attributes.values()], factories)
        try:
            self._fingerprints = {
                name: self._fingerprint(each) for name, each in attributes.items()
            }
        except CodecError as error:
            raise ConfigError(f"the default of {error}") from error

    def _fingerprint(self, attribute: Attribute) -> str:
        digest = hashlib.sha256()
        for tokens in Writer(self._classes).tokens(attribute.default, attribute.where):
            # Without the headers, which change when a class is renamed.
            digest.update(pack([it[:1] if isinstance(it, tuple) else it for it in tokens]))
        return digest.hexdigest()[:16]

    def default_fingerprints(self) -> dict[str, str]:
        """Return a short hash of each default, which is equal in every process."""
        return dict(sorted(self._fingerprints.items()))

    def layout(self) -> str:
        return self._classes.describe()

    def reset(self, values: dict[str, Any]) -> None:
        values.update({name: each.initial() for name, each in self.attributes.items()})

    def guard_large_dicts(self, values: dict[str, Any]) -> None:
        """Replace each large dict of mutable values with a guarded one. Call it between commands."""
        for name in self.guardable:
            is_large = type(values[name]) in GUARDED and len(values[name]) > _SMALL_DICT
            # A dict that is also somewhere else must remain one object.
            if is_large and _is_only_there(values, name):
                values[name] = guard(values[name])

    @contextmanager
    def keeping_keys(self, values: dict[str, Any]) -> Generator[None]:
        """Remove the keys that a query adds to an attribute by reading from a `defaultdict`."""
        dicts = [values[name] for name in self._dicts if hasattr(values[name], "default_factory")]
        sizes = [*map(len, dicts)]
        try:
            yield
        finally:
            for each, size in zip(dicts, sizes, strict=True):
                while len(each) > size:
                    each.popitem()

    def snapshot(
        self, values: dict[str, Any], is_reading: Callable[[], bool], on_shared: Callable[[], None]
    ) -> Iterator[bytes]:
        """Capture the state now, and return an iterator over its chunks.

        The iterator raises `CodecError`, with the path of the value, if the state cannot be saved.
        Before it ends, it calls `on_shared` if an object is in two places.
        """
        return self._write(*self._capture(values, is_reading), on_shared)

    def value_chunks(
        self, values: dict[str, Any], is_reading: Callable[[], bool]
    ) -> Iterator[bytes]:
        """Capture the state now, and return chunks whose concatenation depends only on its values."""
        return self._hash(*self._capture(values, is_reading))

    def _capture(
        self, values: dict[str, Any], is_reading: Callable[[], bool]
    ) -> tuple[dict[str, Any], Capture]:
        self.guard_large_dicts(values)  # for a dict that no command assigned
        capture, roots = Capture(is_reading), {name: values[name] for name in self.attributes}
        for name, value in roots.items():
            is_flat = self.attributes[name].is_flat and isinstance(value, _CONTAINERS)
            if is_flat or name in self.guardable:
                capture.add_container(value, is_flat=is_flat)
        capture.preserve(roots.values())
        return roots, capture

    def _hash(self, roots: dict[str, Any], capture: Capture) -> Iterator[bytes]:
        classes = self._classes
        with closing(capture):
            yield b""  # The first chunk is taken on the event loop.
            for name, each in self.attributes.items():
                with closing(Writer(classes, capture, omits=False)) as writer:
                    own = yield from hash_value(classes, writer.tokens(roots[name], each.where))
                default = yield from hash_value(
                    classes, Writer(classes, omits=False).tokens(each.default)
                )
                if own != default:
                    yield name.encode() + _END + own

    def _write(
        self, roots: dict[str, Any], capture: Capture, on_shared: Callable[[], None]
    ) -> Iterator[bytes]:
        with closing(capture), closing(Writer(self._classes, capture)) as writer:
            unchanged = {
                name: objects
                for name, each in self.attributes.items()
                if (objects := writer.objects_if_equal(roots[name], each.default)) is not None
            }
            uses = Counter(chain(*unchanged.values()))
            for name in sorted(roots, key=unchanged.__contains__):
                objects = unchanged.get(name)
                # An attribute that shares an object with another is more than its default.
                if (
                    objects is None
                    or writer.has_written(objects)
                    or any(uses[it] > 1 for it in objects)
                ):
                    yield name.encode() + _END
                    yield from writer.chunks(roots[name], self.attributes[name].where)
            if writer.has_shared:
                on_shared()
        yield _END

    def restore(self, values: dict[str, Any], chunks: Iterable[bytes]) -> None:
        """Replace the state. It takes no more chunks than `snapshot` produced."""
        for name in self.attributes:
            if _is_only_there(values, name):
                _free(values[name])  # First, so that memory never holds both states.
        self.reset(values)
        remaining = iter(chunks)
        with closing(Reader(self._classes)) as reader:
            for chunk in remaining:
                if chunk == _END:
                    break
                name = self._name_in(chunk)
                try:
                    values[name] = reader.read(chain.from_iterable(map(unpack, remaining)))
                except CodecError as error:
                    where = self.attributes[name].where
                    raise CodecError(f"{where} cannot be restored: {error}") from error
            else:
                raise CodecError(f"the snapshot of {self._machine} is incomplete")
        self.guard_large_dicts(values)

    def _name_in(self, chunk: bytes) -> str:
        name = chunk.removesuffix(_END).decode(errors="replace")
        if name not in self.attributes:
            raise CodecError(
                f"the snapshot holds the attribute {name[:100]!r}, which {self._machine} does not "
                "declare. Run the version that wrote the snapshot, or declare the attribute again "
                "and empty it in migrate(). If this is a rollback, the newer code changed the "
                "attribute before its version was in force"
            )
        return name


def _mismatch(of: Any, default: Any) -> str:
    """Describe why a default is not of its type, as far as the codec of commands can tell."""
    if class_in(of) in _CONTAINERS and not isinstance(default, class_in(of)):
        return f"it is a {type(default).__name__}, not a {class_in(of).__name__}"
    try:
        codec: Codec[Any] = Codec(of, limit=sys.maxsize)
        encoded = codec.encode(default)
    except CodecError:  # Only state supports the type.
        return ""
    try:
        codec.decode(encoded)
    except CodecError as error:
        return str(error)
    return ""


def _is_only_there(values: dict[str, Any], name: str) -> bool:
    """Return True if nothing but the attribute refers to its value."""
    probe = {name: object()}
    return sys.getrefcount(values[name]) == sys.getrefcount(probe[name])


def _free(value: Any) -> None:
    """Empty a large container in small steps, between which other threads can run."""
    pop = getattr(value, "popitem", getattr(value, "pop", None))
    if pop is not None and value.__class__ in (*_CONTAINERS, *GUARDED.values()):
        for _ in range(len(value)):
            pop()

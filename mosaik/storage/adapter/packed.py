"""Running a `LogStore` in the packed layout.

Theory of operation
-------------------
A URL only constructs the class. From there on, a URL, an object and a subclass take the same path:

    PackedEngine(store)   ->  store.open()        ->  store.backend_open(location, options)
    PackedEngine.commit   ->  store.write(batch)  ->  store.backend_commit(changes)
    PackedEngine.close    ->  store.close()       ->  store.backend_close()

An application may override or patch the methods in the middle. The `Lease` keeps it from misreporting
the outcome. A hook that fails is an error, whatever the method returns. So is an opening or a commit
that was skipped. A commit that succeeded is never reported as refused, and the database is always closed.

A store pays only for what it overrides. The packed changes travel in the lease, and are unpacked into
the batch only if the application's code will see it. Only such code gets the one thread that `Storage`
promises, if it is in place when the store opens.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Final, TypeGuard

import msgspec

from mosaik._system.forks import ForkSafeLock
from mosaik.errors import MosaikError, StorageUnavailable
from mosaik.primitives.entry import Corruption
from mosaik.storage.adapter.commands import CommandSource
from mosaik.storage.adapter.hooks import HookEngine
from mosaik.storage.adapter.log_store import Commit, Lease, LogStore, backend_of, batch_not_passed
from mosaik.storage.adapter.masking import mask_error, secrets_of
from mosaik.storage.adapter.thread import StoreMethodError, StoreThread
from mosaik.storage.engine import Change, Location
from mosaik.storage.framework.format.segments import split_segment
from mosaik.storage.plugin import EnginePlugin
from mosaik.storage.protocol import METHODS, Batch

_LAST_INDEX: Final = (1 << 63) - 1
#: The state record of a batch that changes no meta. A record is never empty.
_NO_STATE: Final = b"\0"
#: The batch of every commit that no code of the application will see.
_UNOBSERVED: Final[Batch] = Batch(state=_NO_STATE)
#: The five methods as `LogStore` defines them, before any patch.
_ORIGINAL: Final = {name: vars(LogStore)[name] for name in METHODS}
_lease_lock: Final = ForkSafeLock()


class PackedEngine(HookEngine, CommandSource):
    """The `Engine` that opens, writes and closes a leased store through its `Storage` methods."""

    def __init__(self, store: LogStore, lease: Lease) -> None:
        HookEngine.__init__(self, store)
        CommandSource.__init__(self, store)
        self._lease = lease
        self._secrets = secrets_of(store.url)
        self._name = type(store).__qualname__
        self._methods: LogStore | StoreThread = store
        with ExitStack() as resources:
            resources.callback(_end_lease, store)
            resources.callback(_ORIGINAL["close"], store)  # An override may not call it.
            self._open(resources)
            self._resources = resources.pop_all()
        lease.is_serving = True

    def _open(self, resources: ExitStack) -> None:
        url = self.store.url.text()
        try:
            if is_unmodified(self.store):
                self.store.open()
            else:
                self._methods = StoreThread(self.store, url, self._secrets)  # It calls `open`.
            resources.callback(lambda: self._methods.close())  # noqa: PLW0108  # It may be patched.
        finally:
            if self._lease.failure is not None:
                mask_error(self._lease.failure, self._secrets)
                raise self._lease.failure
        if not self._lease.is_connected:
            raise StorageUnavailable(f"{self._name}.open() must call super().open()", url=url)

    def commit(self, changes: Sequence[Change]) -> None:
        write = self._methods.write
        is_observed = getattr(write, "__func__", None) is not _ORIGINAL["write"]
        batch = self._unpack(changes) if is_observed else _UNOBSERVED
        commit = Commit(batch, changes)
        self._lease.commit = commit
        try:
            write(batch)
        except MosaikError as error:
            if commit.is_done:  # `StorageFull` would claim that nothing was written.
                raise StoreMethodError(f"{self._name}.write() raised {error!r}") from error
            raise
        finally:
            self._lease.commit = None
            if commit.failure is not None:
                mask_error(commit.failure, self._secrets)
                raise commit.failure
        if not commit.is_done:
            raise batch_not_passed(self.store)

    def close(self) -> None:
        self._lease.is_serving = False
        self._resources.close()

    def _unpack(self, changes: Sequence[Change]) -> Batch:
        entries = [
            (change.log, index, data)
            for change in changes
            for first, segment in change.segments
            for index, data in enumerate(self._split(first, segment), first)
        ]
        batch: Batch = Batch(
            delete=[each for change in changes for each in _deleted_ranges(change)],
            entries=[(index, data) for _, index, data in entries],
            state=b"".join(change.meta or b"" for change in changes) or _NO_STATE,
        )
        self._attach_commands(batch, lambda: entries)
        return batch

    def _split(self, first: int, segment: bytes) -> list[bytes]:
        if not self.is_encrypted:
            # A rewritten segment may hold corrupt entries.
            with suppress(Corruption, struct.error):
                return split_segment(first, segment)
        return [segment]


def _deleted_ranges(change: Change) -> Iterator[tuple[int, int]]:
    if change.drop:
        yield 0, _LAST_INDEX
    if change.delete_from is not None:
        yield change.delete_from, _LAST_INDEX
    if change.delete_below:
        yield 0, change.delete_below - 1


def plugin_of(cls: type[LogStore], given: LogStore | None = None) -> EnginePlugin[Any]:
    """Return the plugin of a class's backend. It opens ``given``, or else constructs a store.

    It also constructs one while ``given`` is in use: to copy that store after its files were deleted,
    or because several groups have got the same `InMemoryLogStore`.
    """
    backend = backend_of(cls)
    spec = backend.backend_spec

    def connect(location: Location, options: object) -> PackedEngine:
        lease = Lease(location, options)
        if given is not None and _try_lease(given, lease):
            return PackedEngine(given, lease)
        store = _construct(backend, location)
        _try_lease(store, lease)
        return PackedEngine(store, lease)

    return EnginePlugin(
        spec.scheme,
        spec.options,
        connect,
        layout=spec.layout,
        capabilities=spec.capabilities,
        drivers=spec.drivers,
        install=spec.install,
        suffix=spec.suffix,
        files=spec.files,
        inspect=getattr(backend, "backend_inspect", None),
        api_version=getattr(backend, "api_version", 1),
    )


def _construct(backend: type[LogStore], location: Location) -> LogStore:
    options = location.url.query
    if location.path is not None:
        return backend(location.path, **options)
    if not backend.durable:
        return backend(**options)
    server = msgspec.structs.replace(location.url, query={})
    return backend(server.text(password=True), **options)


def _try_lease(store: LogStore, lease: Lease) -> bool:
    with _lease_lock:
        if store._backend_use is not None:  # pyright: ignore[reportPrivateUsage]
            return False
        store._backend_use = lease  # pyright: ignore[reportPrivateUsage]
        return True


def _end_lease(store: LogStore) -> None:
    store._backend_use = None  # pyright: ignore[reportPrivateUsage]


def is_packed(store: object) -> TypeGuard[LogStore]:
    """Return True for a `LogStore`, or such a class, that has the layout of its backend's URL."""
    return _inherits(store, ("read", "state"))


def is_unmodified(store: object) -> TypeGuard[LogStore]:
    """Return True for a `LogStore` that overrides none of the five methods. It equals its URL."""
    return _inherits(store, METHODS)


def _inherits(store: object, names: Iterable[str]) -> bool:
    # A wrapper that forwards its attributes has the same methods, but another layout.
    if LogStore not in (store if isinstance(store, type) else type(store)).__mro__:
        return False
    methods = {name: getattr(store, name) for name in names}
    return all(
        getattr(method, "__func__", method) is getattr(LogStore, name)
        for name, method in methods.items()
    )

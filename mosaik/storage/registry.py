"""The registry of backends, and the functions that open a store by its name or URL.

Every backend is an entry point, including the built-in ones. Only the entry point that a URL names
is loaded. If two distributions register the same scheme, that is an error: installing a package
must not silently move a log to another backend. The built-in ones come from the metadata of the running
release, whatever other releases have left on the path.
"""

import os
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager
from functools import cache
from importlib.metadata import EntryPoint, MetadataPathFinder, entry_points
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik._util.entry_points import is_own, is_stale, load_entry_point, own_distribution
from mosaik._util.validation import nearest
from mosaik.encoding.digest import DIGEST_SIZE
from mosaik.errors import ConfigError, StorageError, StorageUnavailable
from mosaik.primitives.encryption import keys_in_use, using_keys
from mosaik.storage.adapter.plugin import (
    ClassPlugin,
    instance_url,
    open_instance,
    plugin_of_class,
    probe_instance,
)
from mosaik.storage.engine import Probe
from mosaik.storage.extras import driver_remedy
from mosaik.storage.framework.deletion import Deletion
from mosaik.storage.framework.pool import Store
from mosaik.storage.location import location_of, require_unmasked
from mosaik.storage.options import read_options
from mosaik.storage.plugin import API_VERSION, ENTRY_POINTS, Plugin
from mosaik.storage.protocol import AsyncStorage, Storage
from mosaik.storage.server_url import SERVERS, normalize
from mosaik.storage.stacks import with_origin
from mosaik.storage.url import StorageURL

_REINSTALL: Final = ". The package metadata is of another release; install mosaik-raft again"


class Backend(msgspec.Struct, frozen=True, kw_only=True):
    """A registered backend, as ``mosaik storage list`` shows it.

    Attributes:
        scheme: The URL scheme.
        distribution: The package that registered the backend.
        version: That package's version.
        importable: The backend and its drivers can be imported.
        declares: The capabilities that it declares with its default options, or none if it cannot
            be loaded. They are not verified here; ``mosaik storage check`` tests them.
        assumed: The capabilities in ``declares`` that are only the default for a durable `Storage`, because
            the class does not set ``capabilities``.
        delegates: Each URL names a `Storage` class, which declares its own capabilities.
        wraps: The backend wraps another backend, as in ``scheme+sqlite:///path``.
        remote: The backend connects to a server, so it needs a full URL.
        problem: The reason why the backend cannot be used, or empty if it can be used.
    """

    scheme: str
    distribution: str
    version: str
    importable: bool
    declares: tuple[str, ...] = ()
    assumed: tuple[str, ...] = ()
    delegates: bool = False
    wraps: bool = False
    remote: bool = False
    problem: str = ""


def open_storage(
    where: str | StorageURL | Storage[Any] | AsyncStorage[Any],
    *,
    peer: bytes,
    data_dir: str | os.PathLike[str] | None = None,
) -> Store:
    """Open a store, and create it if it does not exist. Blocks.

    If this process has the store open already, the new handle shares it. The store closes with its
    last handle.

    Args:
        where: A URL, a `Storage`, an `AsyncStorage`, or a backend's name for a store in ``data_dir``.
        peer: The node's id, 32 bytes.
        data_dir: The node's data directory.

    Raises:
        StorageError: No backend has this name.
        ConfigError: The URL or an option is invalid, a bare name has no ``data_dir``, or two
            distributions register the scheme.
        StorageUnavailable: The backend cannot be loaded, or the store cannot be opened.
        StorageLocked: Another process or node has the store open.
        StorageMismatch: The store belongs to another node. Or a newer version of mosaik wrote the
            store.
        CorruptEntry: The store is corrupt, or has lost data that it had acknowledged.
    """
    if len(peer) != DIGEST_SIZE:
        raise ConfigError(f"a node's id has {DIGEST_SIZE} bytes, not {len(peer)}")
    if not isinstance(where, str | StorageURL):
        return open_instance(where, peer=bytes(peer), data_dir=_absolute(data_dir))
    plugin, url, options = _resolve(where)
    return plugin.open(url, options, data_dir=_absolute(data_dir), peer=bytes(peer))


def probe_storage(
    where: str | StorageURL | Storage[Any] | AsyncStorage[Any],
    *,
    peer: bytes,
    data_dir: Path | None,
) -> Probe | None:
    """Find out whether a store exists, without creating it; None if the backend cannot tell. Blocks."""
    if not isinstance(where, str | StorageURL):
        return probe_instance(where, instance_url(where), peer=peer, data_dir=data_dir)
    plugin, url, options = _resolve_backend(where)
    return plugin.probe(url, options, data_dir=_absolute(data_dir), peer=bytes(peer))


def locate_storage(where: str | StorageURL, *, data_dir: Path | None) -> str:
    """Return a store's URL as the node's data directory records it: absolute, and without credentials.

    This blocks, but contacts no server. The URL of a built-in server backend must therefore include the
    store's name.
    """
    plugin, url, _ = _resolve_backend(where)
    if plugin.remote or url.host:
        return location_of(url)
    probe = probe_storage(url, peer=bytes(DIGEST_SIZE), data_dir=data_dir)
    return probe.url if probe is not None else location_of(url)


def examine_storage(
    where: str | StorageURL, *, data_dir: str | os.PathLike[str] | None = None
) -> None:
    """Check a closed store's files without opening it, if its backend supports that. Blocks.

    Some engines crash the process on corrupt files. Call this first to get an error instead.

    Args:
        where: A URL, or a backend's name for a store in ``data_dir``.
        data_dir: The node's data directory.

    Raises:
        CorruptEntry: The engine's own structures are corrupt.
        StorageLocked: The store is open.
        StorageError, ConfigError, StorageUnavailable: As for `open_storage`.
    """
    plugin, url, _ = _resolve_backend(where)
    plugin.examine(url, data_dir=_absolute(data_dir))


def open_existing(
    where: str | StorageURL, *, data_dir: str | os.PathLike[str] | None = None
) -> Store:
    """Open an existing store as the node that owns it. Blocks.

    This is for tools that run while that node is stopped.

    Args:
        where: A URL, or a backend's name for a store in ``data_dir``.
        data_dir: The node's data directory.

    Raises:
        StorageUnavailable: There is no store, or its backend cannot report the owner.
        StorageLocked: A process has the store open.
        MosaikError: Otherwise as for `open_storage`.
    """
    owner = owner_of_storage(where, data_dir=_absolute(data_dir))
    with using_keys(keys_in_use().keys, as_found=True):
        return open_storage(where, peer=owner, data_dir=data_dir)


def owner_of_storage(where: str | StorageURL, *, data_dir: Path | None) -> bytes:
    """Return the id of the node that a closed store belongs to; see `Plugin.owner`. Blocks."""
    plugin, url, options = _resolve_backend(where)
    return plugin.owner(url, options, data_dir=_absolute(data_dir))


def deleting_storage(where: str, *, data_dir: Path | None) -> AbstractContextManager[Deletion]:
    """Lock a store for its deletion; see `Plugin.deleting`. Blocks."""
    plugin, url, options = _resolve_backend(where)
    return plugin.deleting(url, options, data_dir=_absolute(data_dir))


def list_backends() -> list[Backend]:
    """Return the backends that a user can choose, sorted by scheme. Imports them, but not their drivers."""
    return [msgspec.structs.replace(_describe(point), scheme=name) for name, point in _offered()]


def _offered() -> list[tuple[str, EntryPoint]]:
    """Return the schemes to show to a user, in order, each with its entry point.

    The wrapper ``switched`` is only for the test cluster. ``mysql`` has no entry point of its own, but unlike
    ``postgres`` it names another product than the backend that serves it.
    """
    points = [it for it in _registered() if not (it.name == "switched" and is_own(it))]
    offered = [(point.name, point) for point in points]
    if all(point.name != "mysql" for point in points):
        offered += [("mysql", point) for point in points if point.name == SERVERS["mysql"]]
    return sorted(offered, key=lambda each: (each[0], _source(each[1])))


def _absolute(data_dir: str | os.PathLike[str] | None) -> Path | None:
    return Path(data_dir).absolute() if data_dir is not None else None


def instance_for(
    where: str | StorageURL, data_dir: Path | None
) -> Storage[Any] | AsyncStorage[Any] | None:
    """Construct the custom `Storage` that a URL names. Return None if it names another kind of backend."""
    plugin, url, options = _resolve_backend(where)
    return plugin.instance(url, options, data_dir) if isinstance(plugin, ClassPlugin) else None


def _resolve_backend(where: str | StorageURL) -> tuple[Plugin[Any], StorageURL, msgspec.Struct]:
    """Return the plugin, URL and options of the innermost backend, as ``lmdb`` in ``wrapper+lmdb://``."""
    plugin, url, options = _resolve(where)
    return _resolve_backend(url) if plugin.wraps else (plugin, url, options)


def _resolve(where: str | StorageURL) -> tuple[Plugin[Any], StorageURL, msgspec.Struct]:
    """Return the plugin that a URL names, the URL to pass to it, and its options.

    ``switched+lmdb:///path`` names a wrapper and the store that it wraps. The wrapper receives the URL
    and the options of that store.
    """
    url = normal_url(where)
    require_unmasked(url)
    scheme, plus, wrapped = url.scheme.partition("+")
    plugin = load_plugin(scheme)
    if not plugin.wraps:
        # In mongodb+srv://host, the plus sign is for the driver.
        if plus and not (url.host and isinstance(plugin, ClassPlugin)):
            raise ConfigError(
                f"{scheme} storage wraps no other backend, so no plus sign may follow it"
            )
        return plugin, url, read_options(url, plugin.options_of(url))
    if not wrapped:
        raise ConfigError(
            f"{scheme} storage wraps another backend; name that one too, as in "
            f"{scheme}+sqlite:///var/lib/app/raft.db"
        )
    inner = msgspec.structs.replace(url, scheme=wrapped)
    _, _, options = _resolve(inner)
    return plugin, inner, options


def normal_url(where: str | StorageURL) -> StorageURL:
    """Parse a storage URL. If it names a built-in database server backend, normalize its spelling."""
    url = StorageURL.parse(where) if isinstance(where, str) else where
    scheme, _, wrapped = url.scheme.partition("+")
    # A package that registers a name such as "postgres" keeps its stores.
    if scheme in SERVERS and (SERVERS[scheme] == scheme or not _registered(scheme)):
        return normalize(url)
    if not wrapped:
        return url
    inner = normal_url(msgspec.structs.replace(url, scheme=wrapped))
    return msgspec.structs.replace(inner, scheme=f"{scheme}+{inner.scheme}")


def load_plugin(scheme: str) -> Plugin[Any]:
    """Return the plugin that is registered for a URL scheme, which must not contain a plus sign.

    Scanning the installed packages takes several milliseconds, which is longer than opening most
    stores. The result is therefore cached until ``sys.path`` changes.
    """
    return _load_plugin(scheme, tuple(sys.path))


@cache
def _load_plugin(scheme: str, _path: tuple[str, ...]) -> Plugin[Any]:
    return _load(_find(scheme))


def _find(scheme: str) -> EntryPoint:
    points = _registered(scheme)
    sources = sorted({_source(point) for point in points})
    if len(sources) > 1:
        raise ConfigError(
            f"the storage scheme {scheme!r} is offered by {' and by '.join(sources)}; uninstall all but "
            f"one, so that a log stays where it is"
        )
    for point in points:
        return point
    known = sorted({name for name, _ in _offered()})
    # importlib caches a directory that it failed to list, for example for lack of descriptors, as
    # empty.
    MetadataPathFinder().invalidate_caches()
    remedy = f"a package adds one by an entry point in the group {ENTRY_POINTS!r}"
    if scheme in {"file", "s3"}:
        remedy = (
            "if the URL names a continuous backup, `mosaik log restore --dry-run` lists its groups, and "
            "`mosaik state history --from` shows its changes"
        )
    elif suggestion := nearest(scheme, known):
        remedy = f"did you mean {suggestion}?"
    raise StorageError(
        f"no storage backend is called {scheme!r}; known are {', '.join(known) or 'none'}; {remedy}"
    )


def _registered(scheme: str | None = None) -> Sequence[EntryPoint]:
    try:
        result = [*entry_points(group=ENTRY_POINTS)]
        if (own := own_distribution()) is not None:
            others = [point for point in result if not is_own(point)]
            result = [*own.entry_points.select(group=ENTRY_POINTS), *others]
    except OSError as error:
        raise StorageUnavailable(f"the installed backends cannot be listed: {error}") from error
    return [point for point in result if scheme in (None, point.name)]


def _load(point: EntryPoint) -> Plugin[Any]:
    """Import the plugin of an entry point."""
    source = _source(point)
    try:
        plugin = load_entry_point(point)
        if isinstance(plugin, type):
            plugin = plugin_of_class(point.name, plugin)
    except Exception as error:  # A third-party module may raise anything.
        remedy = _REINSTALL if is_stale(point) else ""
        raise StorageUnavailable(
            f"the storage backend {point.name!r} of {source} cannot be loaded from {point.value}: "
            f"{with_origin(error)}{remedy}"
        ) from error
    if not isinstance(plugin, Plugin):
        raise StorageUnavailable(
            f"{point.value} of {source} is not a storage plugin: name a Storage class in the "
            "entry point"
        )
    loaded: Plugin[Any] = plugin  # pyright: ignore[reportUnknownVariableType]
    if loaded.api_version != API_VERSION:
        raise StorageUnavailable(
            f"the storage backend {point.name!r} of {source} was written for version "
            f"{loaded.api_version!r} of the storage interface, but this is version {API_VERSION}; "
            f"install a release of {source} that supports this mosaik"
        )
    if loaded.scheme != point.name:
        raise StorageUnavailable(
            f"the storage backend {point.name!r} of {source} says that it is {loaded.scheme!r}; give "
            "the entry point the name of the scheme"
        )
    return loaded


def _source(point: EntryPoint) -> str:
    return point.dist.name if point.dist is not None else "an unknown distribution"


def _describe(point: EntryPoint) -> Backend:
    problem = ""
    declares: tuple[str, ...] = ()
    assumed: tuple[str, ...] = ()
    delegates = wraps = remote = False
    try:
        plugin = _load(point)
        wraps, remote = plugin.wraps, plugin.remote
        delegates = plugin.delegates
        declares = tuple(sorted(plugin.capabilities))
        assumed = tuple(sorted(plugin.assumed))
        missing = [name for name in plugin.drivers if not _is_importable(name)]
        if missing:
            hint = driver_remedy(plugin.scheme, plugin.install)
            problem = f"{', '.join(missing)} cannot be imported{hint}"
    except StorageUnavailable as error:
        problem = str(error)
    return Backend(
        scheme=point.name,
        distribution=_source(point),
        version=point.dist.version if point.dist is not None else "",
        importable=not problem,
        declares=declares,
        assumed=assumed,
        delegates=delegates,
        wraps=wraps,
        remote=remote,
        problem=problem,
    )


def _is_importable(module: str) -> bool:
    try:
        return find_spec(module) is not None
    except ImportError, ValueError:
        return False

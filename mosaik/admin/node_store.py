"""Find a node's store among the stores of a database server."""

from pathlib import Path

import msgspec

from mosaik._system.fs import exists
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.location import is_secret, same_location
from mosaik.storage.registry import normal_url
from mosaik.storage.server_url import SERVERS
from mosaik.storage.url import StorageURL
from mosaik.transport.identity import KEY_NAME, read_key_file


def node_store_url(
    url: str, data_dir: Path | None, peer: bytes | None = None, *, discards: bool = False
) -> str:
    """Return a database server's URL with the name of the node's store added, if the URL names no store.

    The result keeps the password. Without ``peer``, the name comes from the manifest, the data directory's
    record of where each log is stored. A store that the node has not used yet, or has moved away from, is not
    recorded there, and has the default name, which is derived from the node's key.

    For a tool that ``discards`` data, any name but the default one raises `ConfigError`. In a node's
    configuration the URL means the default name, so the operator may intend a store that the node has moved
    away from.
    """
    parsed = normal_url(url)
    backend = parsed.scheme.rpartition("+")[2]
    if backend not in SERVERS.values():
        return url
    name = parsed.query.get("store") or (short(peer) if peer else "")
    if not name and data_dir is not None:
        name = _recorded_name(backend, parsed, data_dir) or _default_name(data_dir)
        if discards and name != _default_name(data_dir):
            raise ConfigError(
                f"{parsed} names no store, and the node in {data_dir} now uses the store {name!r}; "
                "name the one to discard with ?store=NAME. The table mosaik_stores lists the names"
            )
    query = {**parsed.query, "store": name} if name else parsed.query
    return msgspec.structs.replace(parsed, query=query).text(password=True)


def is_store_of_node(url: str, data_dir: Path, configured: str | None) -> bool:
    """Return whether a URL names a store of the node whose data directory is ``data_dir``.

    That is so if the URL is incomplete without that directory, names the node's default store or a path in
    the directory, is the ``configured`` URL, or is recorded in the directory.
    """
    parsed = normal_url(url)
    if parsed.scheme.rpartition("+")[2] in SERVERS.values():
        if not parsed.query.get("store") or parsed.query["store"] == _default_name(data_dir):
            return True
    elif not parsed.host:
        path = parsed.file_path()
        if path is None or path.resolve().is_relative_to(data_dir.resolve()):
            return True
    known = [entry.url for entry in Manifest(data_dir.absolute()).entries()]
    if configured:
        known.append(normal_url(configured).text(password=True))
    return any(same_location(each, parsed.text(password=True)) for each in known)


def with_credentials(url: str, configured: str | None) -> str:
    """Return ``url`` with the credentials of the ``configured`` URL, if both name the same store.

    A URL that was copied from an error message lacks its credentials. On a built-in server backend, the other
    stores in the same database get the credentials too.
    """
    try:
        given, own = normal_url(url), normal_url(configured or url)
    except ConfigError:  # such as the name of a backup file
        return url
    if given.scheme in SERVERS.values() and "store" in given.query:
        own = msgspec.structs.replace(own, query={**own.query, "store": given.query["store"]})
    is_same = same_location(own.text(password=True), given.text(password=True))
    if not is_same or given.user not in ("", own.user):
        return url
    secrets = {name: value for name, value in own.query.items() if is_secret(name)}
    full = msgspec.structs.replace(
        given,
        user=own.user,
        password=given.password or own.password,
        query={**secrets, **given.query},
    )
    return url if full == given else full.text(password=True)


def _recorded_name(backend: str, url: StorageURL, data_dir: Path) -> str:
    names: set[str] = set()
    for entry in Manifest(data_dir).entries():
        if entry.url.startswith(f"{backend}://"):
            # The host is not compared, because an operator may reach the server by another route.
            recorded = StorageURL.parse(entry.url)
            if recorded.path == url.path:
                names.add(recorded.query.get("store", ""))
    if len(names) > 1:
        raise ConfigError(
            f"the node in {data_dir} has the stores {', '.join(sorted(names))}; name one with "
            "?store=NAME"
        )
    return names.pop() if names else ""


def _default_name(data_dir: Path) -> str:
    key = data_dir / KEY_NAME
    return short(read_key_file(key, allow_group_access=True).peer) if exists(key) else ""

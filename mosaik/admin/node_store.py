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
    """Add the name of the node's store to a server's URL that has none. The result keeps the password.

    Without ``peer``, the name comes from the manifest. A store that the node has not used yet, or has
    moved away from, is not recorded there, and has the default name for the node's key.

    A tool that ``discards`` data gets only the default name. That is what the URL means in a node's
    configuration, so the operator may intend a store that the node has moved away from.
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
    """Return whether a URL needs the data directory, lies in it, or is configured or recorded there."""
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
    """Give a URL that names the configured store the credentials that it lacks, as one in a remedy does.

    The other stores in the database of a built-in server backend get them too.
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

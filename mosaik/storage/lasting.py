"""Checks of whether a store's files survive a reboot, a deploy and the replacement of the node's container.

A store that syncs every write still loses its logs with the file system that holds them. The node's status
reports a file system that is known to be temporary, and a deployed node creates no log there, nor inside a
release directory. Moving a log to another store requires more, because it deletes the old copy: the new
location must be known to be persistent. For a path outside the data directory, neither is known. It may be on
a volume, or below a mount point whose volume was forgotten. The functions block.
"""

from contextlib import suppress
from pathlib import Path

from mosaik._system.fs import is_dir
from mosaik._system.mounts import ASSUME_DISK_VARIABLE, ephemeral_file_system
from mosaik._util.releases import release_link
from mosaik.errors import ConfigError
from mosaik.storage.contract import Capability
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.server_url import SERVERS
from mosaik.storage.url import StorageURL


def ephemeral_place(store: EngineStore) -> str:
    """Return the name of the file system that holds a store's files if it is temporary, or else ""."""
    with suppress(OSError):
        if (path := _local_path(store)) is not None:
            return ephemeral_file_system(path if is_dir(path) else path.parent)
    return ""


def require_lasting_place(store: EngineStore, data_dir: Path | None) -> None:
    """Raise `ConfigError` if a durable store that is about to get a new log is where it would vanish.

    Raise it also where `require_lasting_directory` does.
    """
    if Capability.KILL_SAFE in store.describe().capabilities:
        _refuse(f"the store {store.url}", _local_path(store), ephemeral_place(store))
        require_lasting_directory(data_dir)


def require_lasting_directory(data_dir: Path | None) -> None:
    """Raise `ConfigError` if the data directory is on a temporary file system, or inside a release.

    Wherever a log is, it is of no use without the node's key and the snapshots in that directory.
    """
    if data_dir is not None:
        _refuse(f"the data directory {data_dir}", data_dir, ephemeral_file_system(data_dir))


def _refuse(what: str, path: Path | None, place: str) -> None:
    if path is not None and (link := release_link(path)) is not None:
        raise ConfigError(
            f"{what} is inside the release that {link} points to, and the next release would begin an "
            "empty node, so no log was created; choose an absolute path outside the releases. If an "
            "earlier release has the data, stop its node and move the data there. If the link is not "
            'for releases, start the node in the directory that it points to, and do not call it "current"'
        )
    if place:
        raise ConfigError(
            f"{what} is on {place}, where a reboot or a new container erases it, so no log was created; "
            "mount a volume there, or choose a path on a disk. For a trial whose data may be lost, set "
            f"{ASSUME_DISK_VARIABLE}=1"
        )


def doubt_about_place(store: EngineStore, data_dir: Path) -> str:
    """Return why a store may not survive a reboot or the replacement of its container.

    Return "" if the store is on a database server, or in ``data_dir`` on a persistent file system.
    """
    if _is_on_server(store):
        return ""
    if place := ephemeral_place(store):
        return f"is on {place}"
    path = _local_path(store)
    if path is None or not path.is_relative_to(data_dir.resolve()):
        return "is outside the data directory, where it may not be on a volume"
    return ""


def _is_on_server(store: EngineStore) -> bool:
    if (url := _url_of(store)) is None:
        return store.remote is not None
    if url.host or url.scheme.rpartition("+")[2] in SERVERS.values():
        return True
    # A conditional store may have its server in an option. If it has a path, that may be a local file.
    return store.remote is not None and not url.path


def _local_path(store: EngineStore) -> Path | None:
    url = None if _is_on_server(store) else _url_of(store)
    path = url.file_path() if url is not None else None
    return path and path.resolve()


def _url_of(store: EngineStore) -> StorageURL | None:
    try:
        return StorageURL.parse(store.location)
    except ConfigError:  # An application's engine may describe itself in any way.
        return None

"""Closed stores in the hands of tools: opened without making anything, and looked at before an engine is
trusted with them.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from pwd import getpwuid
from shlex import quote

from mosaik.errors import ConfigError, StorageUnavailable
from mosaik.storage.contract import Store
from mosaik.storage.registry import examine_storage, load_plugin, open_existing
from mosaik.storage.store.pool import SharedStore
from mosaik.storage.store.store import EngineStore
from mosaik.storage.url import StorageURL

__all__ = ["as_engine_store", "open_offline", "require_file_owner"]


@contextmanager
def open_offline(
    where: str | StorageURL, *, data_dir: str | os.PathLike[str] | None = None
) -> Generator[Store]:
    """A store that nobody has open, open for the time of a block.

    Raises:
        CorruptEntry: the engine's own structures are damaged; it was not handed to the engine.
        StorageUnavailable, StorageLocked, ConfigError: as `open_existing`, and as `require_file_owner`.
    """
    require_file_owner(where, data_dir=data_dir)
    examine_storage(where, data_dir=data_dir)
    with closing(open_existing(where, data_dir=data_dir)) as store:
        yield store


def require_file_owner(
    where: str | StorageURL, *, data_dir: str | os.PathLike[str] | None = None
) -> None:
    """Keeps root away from the files of a store that is another user's.

    Engines write files whenever they open, even to look. What root has made there, the node's own user may
    not read, and its next start fails.

    Raises:
        StorageUnavailable: this is root, and the store is somebody else's.
    """
    url = StorageURL.parse(where) if isinstance(where, str) else where
    if os.geteuid() != 0 or url.host:
        return
    path = Path(url.path)
    if not url.path and data_dir is not None:
        scheme = url.scheme.rpartition("+")[2]
        path = Path(data_dir, scheme + getattr(load_plugin(scheme), "suffix", ""))
    if not path.name or not path.exists() or (user := path.stat().st_uid) == 0:
        return
    try:
        name = getpwuid(user).pw_name
    except KeyError:  # as in a container, which knows few of the host's
        name = f"#{user}"
    raise StorageUnavailable(
        f"the store belongs to the user {name}, who could not open it any more once root has; run this as "
        f"that user: sudo -u {quote(name)} ...",
        url=str(url),
    )


def as_engine_store(store: Store) -> EngineStore:
    """The environment over an engine behind this handle: what can be looked into and mended.

    Raises:
        ConfigError: it is of another kind.
    """
    inner = store.shared if isinstance(store, SharedStore) else store
    if not isinstance(inner, EngineStore):
        raise ConfigError(
            f"{store.describe().url} is not a store over an engine; if its URL names a store behind "
            f"another, name that one"
        )
    return inner

"""Opening the store of a stopped node, for tools.

Unlike `open_storage`, these functions never create a store, and they check its files before the
engine reads them.
"""

import os
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from shlex import quote

from mosaik._system.fs import exists
from mosaik._system.paths import from_url_path
from mosaik._system.users import is_root, user_name
from mosaik.errors import StorageUnavailable
from mosaik.storage.framework.pool import Store
from mosaik.storage.registry import examine_storage, load_plugin, normal_url, open_existing
from mosaik.storage.url import StorageURL


@contextmanager
def open_offline(
    where: str | StorageURL, *, data_dir: str | os.PathLike[str] | None = None
) -> Generator[Store]:
    """Open an existing store for a ``with`` block. Raise `CorruptEntry` if its database files are corrupt."""
    require_file_owner(where, data_dir=data_dir)
    examine_storage(where, data_dir=data_dir)
    with closing(open_existing(where, data_dir=data_dir)) as store:
        yield store


def require_file_owner(
    where: str | StorageURL, *, data_dir: str | os.PathLike[str] | None = None
) -> None:
    """Refuse to run as root on a store whose files belong to another user.

    Engines create files whenever they open a store, even only to read it. The node's user may be
    unable to read files that root created, and the node's next start would fail.
    """
    url = normal_url(where)
    if not is_root() or url.host:
        return
    path = from_url_path(url.path)
    if not url.path and data_dir is not None:
        scheme = url.scheme.rpartition("+")[2]
        path = Path(data_dir, scheme + getattr(load_plugin(scheme), "suffix", ""))
    if not path.name or not exists(path) or (user := path.stat().st_uid) == 0:
        return
    name = user_name(user)
    raise StorageUnavailable(
        f"the store belongs to the user {name}, who could not open it any more once root has; run this as "
        f"that user: sudo -u {quote(name)} ...",
        url=str(url),
    )

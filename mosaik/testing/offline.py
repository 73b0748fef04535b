"""Read the log of a stopped node."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final

from mosaik.errors import ConfigError
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.entry import Entry
from mosaik.storage import open_storage
from mosaik.transport.identity import Identity

__all__ = ["read_log"]

#: The number of entries read per call.
_PAGE_SIZE: Final = 4096


def read_log(
    storage: str, *, data_dir: str | os.PathLike[str], command_type: Any = None
) -> list[Entry[Any]]:
    """Return all entries in the store of a stopped node, with their checksums verified.

    The call blocks. It does not modify any entry.

    Args:
        storage: The backend name or URL that the node was configured with.
        data_dir: The node's data directory.
        command_type: The state machine's command type. Without it, `Entry.command` is unavailable.

    Returns:
        The entries that have not been pruned, in index order.

    Raises:
        IdentityError: The node is still running.
        ConfigError: The store does not hold exactly one log.
        CorruptEntry: An entry is corrupt or missing.
    """
    identity = Identity.in_directory(Path(data_dir))
    try:
        store = open_storage(storage, peer=identity.peer, data_dir=identity.data_dir)
        try:
            logs = store.logs()
            if len(logs) != 1:
                raise ConfigError(
                    f"expected one log in the store {storage} in {data_dir}, found {len(logs)}"
                )
            decode = Codec[Any](command_type).decode if command_type is not None else None
            log = store.log(logs[0], decode)
            start, end = log.available()
            entries: list[Entry[Any]] = []
            for first in range(start + 1, end + 1, _PAGE_SIZE):
                entries += log.get_range(first, min(end, first + _PAGE_SIZE - 1))
            return entries
        finally:
            store.close()
    finally:
        identity.close()

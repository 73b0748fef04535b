"""Read the log of a stopped node."""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from mosaik._util.urls import mask_url
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.config import read_config
from mosaik.encoding.codec import Codec
from mosaik.errors import ConfigError, InvalidSnapshot
from mosaik.primitives.encryption import read_keys, using_keys
from mosaik.primitives.entry import Entry
from mosaik.primitives.hard_state import LogId, SnapshotRef
from mosaik.storage import open_storage
from mosaik.transport.identity import Identity

#: The number of entries read per call.
_PAGE_SIZE: Final = 4096


class StoredLog(list[Entry[Any]]):
    """The entries of a log that have not been pruned, in index order.

    Attributes:
        last_pruned: The entry before the first one. Its index is 0 if nothing is pruned.
        snapshot: The log's snapshot, whose file was verified, or None.
    """

    def __init__(
        self,
        entries: Iterable[Entry[Any]] = (),
        last_pruned: LogId | None = None,
        snapshot: SnapshotRef | None = None,
    ) -> None:
        super().__init__(entries)
        self.last_pruned = last_pruned or LogId()
        self.snapshot = snapshot


def read_log(
    storage: str,
    *,
    data_dir: str | os.PathLike[str],
    command_type: Any = None,
    snapshots: str | None = None,
    key_files: Iterable[str] | None = None,
) -> StoredLog:
    """Return all entries in the store of a stopped node, with their checksums verified.

    The call blocks. It does not modify any entry. If the log has a snapshot, that is verified too.

    Args:
        storage: The backend name or URL that the node was configured with.
        data_dir: The node's data directory.
        command_type: The state machine's command type. Without it, `Entry.command` is unavailable.
        snapshots: The URL of the node's snapshot store, if it is not the default.
        key_files: The keys of an encrypted store. The default is those that the environment configures.

    Returns:
        The entries that have not been pruned, in index order.

    Raises:
        ConfigError: The node is still running. Or the store does not hold exactly one log.
        CorruptEntry: An entry is corrupt or missing.
        InvalidSnapshot: The snapshot is corrupt or missing, or does not cover the pruned entries.
    """
    keys = read_keys(read_config().storage.key_files() if key_files is None else key_files)
    identity = Identity.in_directory(Path(data_dir))
    try:
        with using_keys(keys, as_found=True):
            store = open_storage(storage, peer=identity.peer, data_dir=identity.data_dir)
        try:
            logs = store.logs()
            if len(logs) != 1:
                raise ConfigError(
                    f"expected one log in the store {mask_url(storage)} in {data_dir}, found {len(logs)}"
                )
            decode = Codec[Any](command_type).decode if command_type is not None else None
            log = store.log(logs[0], decode)
            start, end = log.available()
            if problem := SnapshotFiles(
                storage, Path(data_dir), snapshots, store.shared.keys
            ).check(log):
                raise InvalidSnapshot(problem, url=store.describe().url)
            entries = StoredLog((), log.last_pruned, log.snapshot)
            for first in range(start + 1, end + 1, _PAGE_SIZE):
                entries += log.get_range(first, min(end, first + _PAGE_SIZE - 1))
            return entries
        finally:
            store.close()
    finally:
        identity.close()

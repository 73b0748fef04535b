"""Upgrades a stopped node's store to the current storage format."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from mosaik.storage.offline import open_offline, require_file_owner
from mosaik.storage.registry import storage_format

__all__ = ["UpgradeResult", "upgrade_store"]


class UpgradeResult(NamedTuple):
    """A store's URL without a password, and its format before and after an upgrade."""

    url: str
    old_format: str
    new_format: str


def upgrade_store(url: str, *, data_dir: Path | None = None) -> UpgradeResult:
    """Upgrade a store atomically, as a starting node would. Older versions cannot open it afterwards.

    Args:
        url: A storage URL, or a bare backend name together with ``data_dir``.
        data_dir: The node's data directory.

    Raises:
        StorageLocked: A process has the store open.
        StorageUnavailable: The store does not exist or cannot be accessed.
        StorageFormatTooNew: A newer mosaik wrote the store.
    """
    require_file_owner(url, data_dir=data_dir)
    old_format = storage_format(url, data_dir=data_dir).current
    with open_offline(url, data_dir=data_dir) as store:  # opening runs the migrations
        redacted = store.describe().url
    return UpgradeResult(redacted, old_format, storage_format(url, data_dir=data_dir).current)

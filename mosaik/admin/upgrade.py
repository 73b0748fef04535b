"""Upgrades a stopped node's store to the current storage format.

Theory of operation
-------------------
Every segment of format 1 is also a valid segment of format 2. The conversion therefore has two
steps, and the store is usable wherever a crash interrupts them:

1. `raise_format` rewrites the store's own record. From then on older releases refuse the store.
2. `repack_log` replaces each segment with one that holds the same entries in runs.

A segment keeps its key, and an entry its checksum, so no log's record or mark changes. A segment
is replaced only if all of it passes verification and the new one is smaller. Repeating the second
step thus writes only what an interrupted conversion has left.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from mosaik.admin.progress import ProgressTracker, log_warning, no_progress
from mosaik.errors import CorruptEntry
from mosaik.primitives.ids import short
from mosaik.storage.offline import as_engine_store, open_offline, require_file_owner
from mosaik.storage.registry import storage_format
from mosaik.storage.store.maintenance import inspect_log, raise_format, repack_log, survey_logs
from mosaik.storage.store.store import EngineStore


class UpgradeResult(NamedTuple):
    """What an upgrade has changed.

    Attributes:
        url: The store's URL, without a password.
        old_format: The store's format before the upgrade.
        new_format: Its format afterwards.
        old_schema: The revision of an SQL backend's tables before the upgrade. Otherwise empty.
        new_schema: Their revision afterwards.
        converted: The number of entries that were rewritten.
    """

    url: str
    old_format: int
    new_format: int
    old_schema: str
    new_schema: str
    converted: int

    @property
    def upgraded(self) -> bool:
        """True if anything was changed."""
        old, new = (self.old_format, self.old_schema), (self.new_format, self.new_schema)
        return old != new or self.converted > 0


def upgrade_store(
    url: str,
    *,
    data_dir: Path | None = None,
    progress: ProgressTracker = no_progress,
    warn: Callable[[str], None] = log_warning,
) -> UpgradeResult:
    """Convert a store to the current format. Older releases cannot open it afterwards.

    The store stays usable if the upgrade is interrupted, and calling this again completes it.

    Args:
        url: A storage URL, or a bare backend name together with ``data_dir``.
        data_dir: The node's data directory.
        progress: Receives one phase for each log.
        warn: Receives a message for each log with corrupt data, which is left as it is.

    Raises:
        StorageLocked: A process has the store open.
        StorageUnavailable: The store does not exist or cannot be accessed.
        StorageMismatch: A newer mosaik wrote the store.
        StorageFull: There is no space to rewrite a megabyte of entries.
    """
    require_file_owner(url, data_dir=data_dir)
    schema = storage_format(url, data_dir=data_dir)
    with open_offline(url, data_dir=data_dir) as handle:  # Opening migrates the schema.
        store = as_engine_store(handle)
        old_format, converted = store.record.format, 0
        raise_format(store)
        for group, identity in survey_logs(store):
            if isinstance(identity, CorruptEntry):
                warn(f"group {short(group)} was not converted: {identity.reason}")
            else:
                converted += _convert_log(store, group, progress, warn)
        redacted = store.describe().url
    return UpgradeResult(redacted, old_format, store.record.format, *schema, converted)


def _convert_log(
    store: EngineStore, group: bytes, progress: ProgressTracker, warn: Callable[[str], None]
) -> int:
    """Repack one log, and return the number of entries that were rewritten."""
    log = inspect_log(store, group).log
    done, last, converted = log.last_pruned.index, log.last_id.index, 0
    corrupt: list[int] = []
    with progress(f"converting group {short(group)}", last - done) as advance:
        for step in repack_log(store, group):
            converted += step.converted
            corrupt += [error.index for error in step.corruption]
            reached = max(done, min(step.reached, last))
            advance(reached - done)
            done = reached
    if corrupt:
        warn(
            f"group {short(group)}: corrupt data, first at entry {corrupt[0]}, was left as it is; "
            "run `mosaik log verify` to see whether the log needs it"
        )
    return converted

"""The rotation of a group's key.

Theory of operation
-------------------
The new key is a successor of the old one: it has the same lineage, and so leads to the same group id.
The operator gives it to each member. It never travels through the log or a link, because a thief of the
old key may be a member. Until the rotation is finished, a member accepts both keys and proves both to its
peers (see `bonds.handshake`). Nothing is recorded until then, so taking the new key away undoes it.

Finishing raises the *generation floor*, which is the first generation of the key that is still valid. The
floor spreads over the bonds, and a member believes it only from a peer that has proved a key of that
generation. It does not go through the log, because a leader with the old key could withhold the entry. Each
member records the floor in its data directory, and reads it before it accepts a link.

The old key is retired before its members are removed, or they would join again at once. The voters with
the new key must be a majority. They then hold every committed entry, and can commit the removals alone.
"""

import asyncio
import logging
from functools import partial
from pathlib import Path
from typing import Final

from mosaik._util.loops import run_io
from mosaik.errors import StorageUnavailable
from mosaik.protocol.identity.config import GroupConfig
from mosaik.protocol.reports.activity import Activity
from mosaik.storage.data_dir.retired_keys import KeyFloor


class RetiredKeys:
    """Records in the data directory which old group keys are no longer valid after a key rotation.

    The keys are numbered by generation, and the file holds the oldest valid one; see `KeyFloor`. Creating the
    object retires the keys that the file already lists as retired. It raises `ConfigError` if no key is left.
    """

    def __init__(self, config: GroupConfig, data_dir: Path | None, activity: Activity) -> None:
        self._keys: Final = config.keys
        self._activity: Final = activity
        self._record: Final = KeyFloor(data_dir, config.group_id) if data_dir else None
        self._on_disk = self._record.read() if self._record else 0
        self._keys.retire_before(self._on_disk)
        self._recorded = self._keys.floor
        self._lock: Final = asyncio.Lock()
        self._saving: asyncio.Task[object] | None = None
        self._keys.watch(self._on_change)

    def _on_change(self) -> None:
        accepted = " and ".join(key.fingerprint.short for key in self._keys.accepted)
        self._activity.record("keys_changed", f"now accepts the group key {accepted}")
        self._saving = asyncio.create_task(self.save())

    async def save(self) -> StorageUnavailable | None:
        """Write the oldest valid key generation to disk. If that fails, log the error and return it."""
        async with self._lock:
            if self._record is not None and (floor := self._keys.floor) > self._recorded:
                try:
                    await run_io(self._record.path.parent, partial(self._record.raise_to, floor))
                except StorageUnavailable as failure:
                    self._activity.record("keys_not_recorded", str(failure), logging.ERROR)
                    return failure
                self._recorded = self._on_disk = floor
        return None

    def restore(self) -> list[Path]:
        """Write the file of retired keys again if it was deleted or is out of date. This call blocks.

        Return a list with the file's path if it was written, and otherwise an empty list.
        """
        floor = self._on_disk
        if self._record is None or not floor or self._record.read() >= floor:
            return []
        self._record.raise_to(floor)
        return [self._record.path]

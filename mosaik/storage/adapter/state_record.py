"""The state record that mosaik keeps in a `Storage`, and the division of the store's indexes."""

from __future__ import annotations

from typing import Final
from zlib import crc32

import msgspec

from mosaik.storage.framework.format.metadata import MetadataCodec

#: The number of store indexes that one log owns.
WINDOW: Final = 1 << 48
#: A log's record that is not part of the state record is stored at this index plus its slot.
RECORDS_START: Final = 1 << 62


class LogRecord(msgspec.Struct, frozen=True, array_like=True):
    """The record of one log in a store that is not packed. No two logs have the same ``slot``.

    ``meta`` is `Change.meta`, or empty. ``offset`` is the store index minus the log index. The store
    holds the log indexes from ``first`` to ``last``; ``last`` is less than ``first`` if it holds none.
    """

    key: bytes
    slot: int = 0
    meta: bytes = b""
    offset: int = 0
    first: int = 1
    last: int = 0

    @property
    def has_entries(self) -> bool:
        return self.first <= self.last

    @property
    def window(self) -> int:
        return (self.first + self.offset) // WINDOW


class State(msgspec.Struct, frozen=True, array_like=True):
    """The state record.

    Attributes:
        name: A random name for the sidecar files of a store without a path.
        epoch: See `HasEpoch.last_write_epoch`.
        revision: Counts the batches, so that each changes the record. A database may skip a write,
            and its sync, if no byte changes.
        logs: The records in the first slots. A packed store keeps them after this struct instead.
        checksum: The sum of the checksums of all other records.
    """

    name: str
    epoch: int = 0
    revision: int = 0
    logs: tuple[LogRecord, ...] = ()
    checksum: int = 0


class ConditionalState(State, frozen=True):
    """The state record of a conditional store. The decoder of `State` skips the opener's id."""

    opener: bytes = b""


state_codec: Final = MetadataCodec(State, "store's state")
conditional_codec: Final = MetadataCodec(ConditionalState, "store's state")


def record_checksum(record: bytes) -> int:
    """Return a checksum that is never 0, so that a sum of 0 means that there are no records."""
    return crc32(record) + 1

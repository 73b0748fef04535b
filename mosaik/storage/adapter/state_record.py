"""The *state record*, which is the value of `Storage.state`, and how logs share a store's indexes."""

from typing import Final
from zlib import crc32

import msgspec

from mosaik.storage.framework.format.metadata import MetadataCodec

#: The number of store indexes that one log owns.
WINDOW: Final = 1 << 48
#: A log's record that is not part of the state record is stored at this index plus its slot.
RECORDS_START: Final = 1 << 62


class LogRecord(msgspec.Struct, frozen=True, array_like=True):
    """The stored description of one log, in a store that keeps each entry as its own value.

    ``slot`` is a number that is unique to the log, and determines where this record is stored. ``meta`` is
    the log's encoded metadata, or empty. ``offset`` is the store index minus the log index. The store holds
    the log indexes from ``first`` to ``last``; ``last`` is less than ``first`` if it holds none.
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
    """The decoded state record of a store.

    Attributes:
        name: A random name, after which mosaik names its own files for a store without a path.
        epoch: How often the store had been opened at the last commit; see `HasEpoch.last_write_epoch`.
        revision: Counts the batches, so that each changes the record. A database may skip a write, and its
            sync, if no byte changes.
        logs: The descriptions of the first logs. A store that sets ``packed`` keeps them after this struct
            instead.
        checksum: The sum of the checksums of the other logs' descriptions, which are stored as entries.
    """

    name: str
    epoch: int = 0
    revision: int = 0
    logs: tuple[LogRecord, ...] = ()
    checksum: int = 0


class ConditionalState(State, frozen=True):
    """The state record of a store that sets ``conditional = True``, whose writes are compare-and-swap.

    ``opener`` is a random id of the connection that wrote the record, so that two connections never write
    equal records. Decoding the record as a `State` skips that field.
    """

    opener: bytes = b""


state_codec: Final = MetadataCodec(State, "store's state")
conditional_codec: Final = MetadataCodec(ConditionalState, "store's state")


def record_checksum(record: bytes) -> int:
    """Return the checksum of a log's encoded description.

    It is never 0, so that a sum of 0 means that there are no such descriptions.
    """
    return crc32(record) + 1

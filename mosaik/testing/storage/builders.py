"""Deterministic test data for stores: log identities, entries, and hard states (a log's term and vote)."""

from collections.abc import Sequence
from hashlib import shake_128
from typing import Any

import msgspec

from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId
from mosaik.storage import GroupLog, LogIdentity
from mosaik.testing.storage.backend import PEER


def make_identity(name: str = "group", *, peer: bytes = PEER, **components: str) -> LogIdentity:
    """Return a log identity whose group id and key are derived from a name.

    Args:
        name: A name of at most 32 bytes. Equal names give equal identities.
        peer: The id of the node that owns the log.
        **components: The group id components to record with the log.
    """
    tag = name.encode()
    return LogIdentity(
        group=tag.ljust(32, b"g"), peer=peer, key=tag.ljust(32, b"k"), components=components
    )


def make_entries(
    count: int, after: LogId | None = None, *, term: int = 1, size: int = 16, tag: str = ""
) -> list[Entry[Any]]:
    """Return consecutive command entries with a valid checksum chain.

    Equal arguments give identical bytes. Payloads are pseudorandom, so a store cannot compress them.
    The log time advances with every eighth index, so a store can pack up to eight entries together.

    Args:
        count: The number of entries.
        after: The id of the preceding entry, usually `log.last_id`. By default the entries start at
            index 1.
        term: The term of every entry.
        size: The minimum payload size in bytes.
        tag: A prefix for each payload. Use it to get different entries with the same term and index.
    """
    start = after or LogId()
    entries: list[Entry[Any]] = []
    previous = start.checksum
    for index in range(start.index + 1, start.index + count + 1):
        label = f"{tag}{term}.{index}".encode()
        payload = label + shake_128(label).digest(max(0, size - len(label)))
        entry: Entry[Any] = seal(
            EntryKind.COMMAND, index, term, (index + 7) // 8, payload, previous
        )
        entries.append(entry)
        previous = entry.checksum
    return entries


def last_id_of(entries: Sequence[Entry[Any]], default: LogId | None = None) -> LogId:
    """Return the id of the last entry. If there is none, return `default` or the id of index 0."""
    if not entries:
        return default or LogId()
    return LogId(entries[-1].term, entries[-1].index, entries[-1].checksum)


def make_hard_state(log: GroupLog[Any], **changes: Any) -> HardState:
    """Return a copy of a log's hard state (its durable term, vote and ids) with some fields replaced.

    Args:
        log: The log whose hard state is copied. It is not modified.
        **changes: New values by field name.
    """
    return msgspec.structs.replace(log.hard_state, **changes)

"""Quickly extends a stopped node's log through the storage contract, as its leader would have."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import GroupLog, open_storage
from mosaik.transport.identity import Identity

__all__ = ["extend_log"]

#: Entries per transaction, about one megabyte.
_BATCH: Final = 16 * 1024


def extend_log(storage: str, data_dir: Path, length: int, payloads: Sequence[bytes]) -> None:
    """Append commands until the log reaches a length. Blocks.

    Args:
        storage: The node's backend name or storage URL.
        data_dir: The node's data directory.
        length: The final last index.
        payloads: Encoded commands. Entry ``i`` gets ``payloads[i % len(payloads)]``.
    """
    identity = Identity.in_directory(data_dir)
    try:
        store = open_storage(storage, peer=identity.peer, data_dir=identity.data_dir)
        try:
            (owner,) = store.logs()
            log = store.log(owner)
            while log.last_id.index < length:
                until = min(length, log.last_id.index + _BATCH)
                log.write(WriteBatch(entries=_next_entries(log, until, payloads)))
        finally:
            store.close()
    finally:
        identity.close()


def _next_entries(
    log: GroupLog[bytes], until: int, payloads: Sequence[bytes]
) -> list[Entry[bytes]]:
    tail = log.last_id
    last = log.get(tail.index)
    assert last is not None, "a bootstrapped log is not empty"
    entries: list[Entry[bytes]] = []
    previous = tail.checksum
    for index in range(tail.index + 1, until + 1):
        payload = payloads[index % len(payloads)]
        entry = seal(EntryKind.COMMAND, index, tail.term, last.time_ms, payload, previous)
        entries.append(entry)
        previous = entry.checksum
    return entries

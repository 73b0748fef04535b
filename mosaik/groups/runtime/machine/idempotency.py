"""The replicated table of idempotency keys, which recognizes a command that another session has sent.

A key is remembered for exactly `SESSION_MS` of log time. Expired records are removed a few at a time, so
that many of them do not stall the event loop. No outcome depends on how many have been removed.

The table holds hashes, so `MAX_KEYS` and the limits on results bound its bytes. Whether it is full must
not depend on the size of results, which may differ between versions of the machine's code.
"""

from collections import OrderedDict
from typing import Final

from blake3 import blake3
from msgspec import Struct
from msgspec.structs import replace

from mosaik.errors import IdempotencyConflict, Rejected
from mosaik.primitives.session_header import KEY_SIZE, SessionHeader

#: How long a key or an unused session is kept, in milliseconds of log time: one day.
SESSION_MS: Final = 24 * 60 * 60 * 1000
MAX_KEYS: Final = 500_000
#: A result is dropped once newer ones have this many bytes. Sessions and keys each have this limit.
MAX_RESULT_BYTES: Final = 4 * 1024 * 1024
#: A result up to this size is exempt from that limit, and stays as long as its key.
_SMALL_RESULT: Final = 256
_EXPIRED_AT_ONCE: Final = 16


def scoped_key(header: SessionHeader) -> bytes:
    """Return a header's hashes, so that equal keys of different callers differ."""
    key, command = header.key[:KEY_SIZE], header.key[KEY_SIZE:]
    return blake3(key + header.caller.encode()).digest(KEY_SIZE) + command


class KeysFull(Rejected):
    """The refusal of a new key. It is cached as a rejection, and its caller gets `Offline`."""


class KeyRecord(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """The first use of a key. ``hashes`` is from `scoped_key`. ``result`` is empty once dropped."""

    hashes: bytes
    time_ms: int
    index: int
    result: bytes


class KeyTable:
    """The idempotency keys in use, from the oldest to the newest."""

    def __init__(self) -> None:
        self._records: OrderedDict[bytes, KeyRecord] = OrderedDict()
        #: The sizes of the results that are not small, and their sum.
        self._large: OrderedDict[bytes, int] = OrderedDict()
        self._large_bytes = 0
        #: No record expires up to this log time.
        self.expires_after = 0

    def export(self) -> list[KeyRecord]:
        # No record is ever moved, so the underlying dict has the same order. It is ten times faster.
        return list(dict[bytes, KeyRecord].values(self._records))

    def find(self, hashes: bytes, time_ms: int) -> KeyRecord | Rejected | None:
        """Return the first use of a key, or why it is refused, or None if its command must be applied."""
        self.expire(time_ms)
        record = self._records.get(hashes[:KEY_SIZE])
        if record is not None and time_ms - record.time_ms > SESSION_MS:
            self._remove(hashes[:KEY_SIZE])
            return None
        if record is None and len(self._records) >= MAX_KEYS:
            return KeysFull(
                f"not applied: the group already remembers {MAX_KEYS} idempotency keys of the last "
                "24 hours. Retry when older keys have expired, or execute the command without a key"
            )
        if record is not None and record.hashes != hashes:
            return IdempotencyConflict(
                "not applied: the idempotency key was used for a different command, at index "
                f"{record.index}. Use a new key for each command"
            )
        return record

    def add(self, record: KeyRecord) -> None:
        key, size, large = record.hashes[:KEY_SIZE], len(record.result), self._large
        self._records[key] = record
        if size > _SMALL_RESULT:
            large[key] = size
            self._large_bytes += size
            while self._large_bytes - large[oldest := next(iter(large))] >= MAX_RESULT_BYTES:
                self._large_bytes -= large.pop(oldest)
                self._records[oldest] = replace(self._records[oldest], result=b"")

    def expire(self, time_ms: int) -> None:
        """Remove some of the expired records, and at least one if there are any."""
        records, least = self._records, max(0, len(self._records) - _EXPIRED_AT_ONCE)
        while len(records) > least:
            key, record = next(iter(records.items()))
            if time_ms - record.time_ms <= SESSION_MS:
                self.expires_after = record.time_ms + SESSION_MS
                return
            self._remove(key)
        if not records:
            self.expires_after = time_ms + SESSION_MS

    def _remove(self, key: bytes) -> None:
        del self._records[key]
        self._large_bytes -= self._large.pop(key, 0)

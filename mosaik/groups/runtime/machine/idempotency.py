"""The replicated table of idempotency keys, which recognizes a command that another session has sent.

A key is remembered for exactly the group's period of log time. Expired records are removed a few at a time,
so that many of them do not stall the event loop. No outcome depends on how many have been removed.

The limits are those of the last applied configuration entry, so a replay decides as the first run did.

The table holds hashes, so their count and the limits on results bound its bytes. Whether it is full must
not depend on the size of results, which may differ between versions of the machine's code.
"""

from bisect import bisect_left
from collections import OrderedDict, deque
from typing import Final

from blake3 import blake3
from msgspec import Struct
from msgspec.structs import replace

from mosaik.errors import Rejected
from mosaik.groups.key_conflict import key_conflict
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.membership import DEFAULT_KEY_LIMITS, KeyLimits
from mosaik.primitives.session_header import KEY_SIZE, SessionHeader

#: How long an unused session is kept, in milliseconds of log time: one day.
SESSION_MS: Final = 24 * 60 * 60 * 1000
MAX_KEYS: Final = DEFAULT_KEY_LIMITS.count
#: A result is dropped once newer ones have this many bytes. Sessions and keys each have this limit.
MAX_RESULT_BYTES: Final = 4 * 1024 * 1024
#: A result up to this size is exempt from that limit, and stays as long as its key.
_SMALL_RESULT: Final = 256
_EXPIRED_AT_ONCE: Final = 16


def limits_after(metadata: SnapshotMetadata) -> KeyLimits:
    """Return the limits for the entry that follows those of ``metadata``."""
    settings = metadata.configs[-1][1].settings if metadata.configs else None
    if settings is None or settings.key_limits is None:
        return KeyLimits(MAX_KEYS, DEFAULT_KEY_LIMITS.period_ms)
    return settings.key_limits


def scoped_key(header: SessionHeader) -> bytes:
    """Return a header's hashes, so that equal keys of different callers differ."""
    return blake3(header.key_hash + header.caller.encode()).digest(KEY_SIZE) + header.fingerprint


class KeysFull(Rejected):
    """The refusal of a new key. It is cached as a rejection, and its caller gets `Offline`."""


class KeyRecord(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """The first use of a key. ``hashes`` is from `scoped_key`. ``result`` is empty once dropped."""

    hashes: bytes
    time_ms: int
    index: int
    result: bytes

    def after_purge(self, index: int) -> "KeyRecord":
        """Return the record without a result from before the purge at ``index``."""
        return replace(self, result=b"") if self.index < index else self


class KeyTable:
    """The idempotency keys in use, from the oldest to the newest."""

    def __init__(self, limits: KeyLimits) -> None:
        self.limits = limits
        self._records: OrderedDict[bytes, KeyRecord] = OrderedDict()
        #: One time per record, ascending. It tells how many have expired without removing them.
        self._times = deque[int]()
        #: The sizes of the results that are not small, and their sum.
        self._large: OrderedDict[bytes, int] = OrderedDict()
        self._large_bytes = 0
        self._purged = 0
        #: No record expires up to this log time.
        self.expires_after = 0

    def purge(self, index: int) -> None:
        """Drop all results so far. That happens as each is read, because there may be millions."""
        self._purged = index
        self._large.clear()
        self._large_bytes = 0

    def export(self) -> list[KeyRecord]:
        # No record is ever moved, so the underlying dict has the same order. It is ten times faster.
        return list(dict[bytes, KeyRecord].values(self._records))

    def count(self, time_ms: int) -> int:
        """Return the number of keys that have not expired."""
        return len(self._times) - bisect_left(self._times, time_ms - self.limits.period_ms)

    def change_limits(self, limits: KeyLimits, time_ms: int) -> bool:
        """Put limits in force, or do a part of the work and return False.

        A longer period would revive the expired records that this replica happens to hold, so those are
        removed first.
        """
        if limits.period_ms > self.limits.period_ms:
            self.expire(time_ms)
            if self._times and self._has_expired(self._times[0], time_ms):
                return False
        self.limits = limits
        self.expires_after = 0
        return True

    def _has_expired(self, used_ms: int, time_ms: int) -> bool:
        return time_ms - used_ms > self.limits.period_ms

    def _is_full(self, time_ms: int) -> bool:
        most = self.limits.count
        return len(self._times) >= most and not self._has_expired(self._times[-most], time_ms)

    def find(self, hashes: bytes, time_ms: int) -> KeyRecord | Rejected | None:
        """Return the first use of a key, or why it is refused, or None if its command must be applied."""
        self.expire(time_ms)
        record = self._records.get(hashes[:KEY_SIZE])
        if record is not None and self._has_expired(record.time_ms, time_ms):
            self._remove(hashes[:KEY_SIZE])
            record = None
        if record is None and self._is_full(time_ms):
            return KeysFull(
                f"not applied: the group already remembers {self.limits.count} idempotency keys of the "
                f"last {self.limits.period_ms // 1000} s. Retry when older keys have expired, or raise "
                "max_idempotency_keys with `mosaik reconfigure`"
            )
        if record is not None and record.hashes != hashes:
            return key_conflict(record.index)
        return None if record is None else record.after_purge(self._purged)

    def add(self, record: KeyRecord) -> None:
        key, size, large = record.hashes[:KEY_SIZE], len(record.result), self._large
        self._records[key] = record
        self._times.append(record.time_ms)
        if size > _SMALL_RESULT and record.index >= self._purged:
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
            if not self._has_expired(record.time_ms, time_ms):
                self.expires_after = record.time_ms + self.limits.period_ms
                return
            self._remove(key)
        if not records:
            self.expires_after = time_ms + self.limits.period_ms

    def _remove(self, key: bytes) -> None:
        del self._records[key]
        self._times.popleft()  # Only expired records are removed, and any expired time stands for one.
        self._large_bytes -= self._large.pop(key, 0)

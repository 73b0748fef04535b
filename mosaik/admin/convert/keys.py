"""Convert the idempotency keys of a log, and check that its entries keep their outcomes.

Theory of operation
-------------------
Whether a new key has room is not in the log. Each replica decides it when it applies the entry, so the
entries after the snapshot are decided again, under this release's rules. Those differ in two ways: the
default limit is higher, and a scope and a credential can hold only a share. A command that 0.12 refused
could so become applied, and one that it acknowledged could be refused.

The converter runs no machine, so it cannot tell which entries have used a key. It counts every entry that
has one, and refuses the log unless each had room under both sets of rules even so. A newer snapshot always
helps, because its keys are not decided again. They name no caller, and count against no share.
"""

import sys
from array import array
from bisect import bisect_left
from collections.abc import Iterator
from typing import Any, Final

import msgspec
from msgspec import Raw
from msgspec.msgpack import decode, encode

from mosaik.admin.convert.old_formats import Inconvertible, old_key_count
from mosaik.admin.convert.tags import convert_result
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.primitives.entry import Entry
from mosaik.primitives.membership import KeyLimits
from mosaik.primitives.session_header import NO_SCOPE, stamp_of
from mosaik.replica.sessions.keys.pages import PageStore
from mosaik.replica.sessions.keys.shares import SLICES, Limit
from mosaik.replica.sessions.keys.table import KeyTable
from mosaik.replica.snapshots.contents import encode_rows
from mosaik.state_machine.values.result_codec import NO_OUTCOME

#: Where the hash of the key ends in a session header.
_END_OF_KEY: Final = 50
_KEY_TAG: Final = 2


class _Row(msgspec.Struct, array_like=True):
    """The start of any row of the session table."""

    tag: int


class _KeyRow(_Row):
    """The first use of a key. A result that was dropped is empty, whether it was a rejection or not."""

    hashes: bytes
    time_ms: int
    index: int
    result: bytes


class KeyConverter:
    """The conversion of one log's keys. Pass the rows of its snapshot, and then its entries in order.

    Attributes:
        limits: The converted limits of the next entry.
    """

    def __init__(self, limits: KeyLimits, definition: Definition | None) -> None:
        self.limits = limits
        self._definition = definition
        self._longest_period_ms = limits.period_ms
        #: The log times of the snapshot's keys, and of the entries with a key. Both ascend.
        self._in_snapshot = array("q")
        self._in_entries = array("q")

    def session_table(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Convert the chunks of a snapshot's session table, up to the empty one that ends it."""
        table = KeyTable(self.limits, PageStore(memory_budget=sys.maxsize))
        while rows := decode(next(chunks, b""), type=list[Raw]):
            others: list[Raw] = []
            for row in rows:
                if decode(row, type=_Row).tag == _KEY_TAG:
                    self._add(decode(row, type=_KeyRow), table)
                else:
                    others.append(row)
            # The sessions stay, because they decide which of the later entries are duplicates.
            if others:
                yield encode(others)
        yield from encode_rows(table.rows())
        yield encode([])

    def _add(self, row: _KeyRow, table: KeyTable) -> None:
        result = convert_result(row.result, self._definition) or NO_OUTCOME
        table.add(row.hashes, row.time_ms, row.index, result, caller=None)
        self._in_snapshot.append(row.time_ms)

    def change_limits(self, limits: KeyLimits) -> None:
        self.limits = limits
        self._longest_period_ms = max(self._longest_period_ms, limits.period_ms)

    def payload(self, entry: Entry[Any], submitted: bytes) -> bytes:
        """Convert what follows the effects of an entry with a key, or raise `Inconvertible`."""
        if not self._has_room(entry.time_ms):
            raise Inconvertible(
                f"its table of idempotency keys may have had no room for entry {entry.index}, under "
                "the old limit or the new shares, so a replay could change that command's outcome. "
                "Under 0.12.0, stop whatever writes with keys, run `mosaik snapshot`, and back up again"
            )
        self._in_entries.append(entry.time_ms)
        end = len(stamp_of(submitted)) + _END_OF_KEY
        return submitted[:end] + NO_SCOPE + submitted[end:]

    def _has_room(self, time_ms: int) -> bool:
        # The new table counts an expired key until its whole slice has expired.
        oldest = time_ms - self.limits.period_ms - self._longest_period_ms // SLICES
        earlier = len(self._in_snapshot) - bisect_left(self._in_snapshot, oldest)
        replayed = len(self._in_entries) - bisect_left(self._in_entries, oldest)
        # The old limit is never above the new one, and no share is smaller than that of a scope.
        fits_table = earlier + replayed < old_key_count(self.limits)
        return fits_table and replayed < Limit.SCOPE.of(self.limits.count)

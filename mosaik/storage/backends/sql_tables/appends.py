"""Recognizes the usual commit, which only stores segments and so needs only one SQL statement."""

from collections.abc import Sequence
from typing import Final

from mosaik.storage.engine import Change

#: This stays below the limit of 999 parameters that older versions of SQLite have.
ROWS_PER_INSERT: Final = 256


def appended_rows(changes: Sequence[Change]) -> list[tuple[bytes, int, bytes]]:
    """Return each segment's log, first index and data, or nothing if one INSERT is not enough."""
    rows: list[tuple[bytes, int, bytes]] = []
    for change in changes:
        if change != Change(log=change.log, segments=change.segments):
            return []
        for first, blob in change.segments:
            rows.append((change.log, first, blob))
    return rows if len(rows) <= ROWS_PER_INSERT else []

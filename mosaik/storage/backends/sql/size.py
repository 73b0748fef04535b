"""The size of a log on a server, from a bounded number of rows.

The server knows only the size of a table, which many stores share. A sum over all rows would hold up the
store's one connection, and with a long log run into its timeout.
"""

from collections.abc import Callable, Sequence
from typing import Final

#: A long log is sampled at about this many places.
_SAMPLES: Final = 4


def estimate_log_size(
    lengths_from: Callable[[int], Sequence[tuple[int, int]]], rows_per_read: int, max_index: int
) -> int:
    """Return the bytes of a log's segments. That is exact if one read covers the log.

    ``lengths_from`` returns the first index and the length of up to ``rows_per_read`` segments, beginning
    with the one that may hold an index.
    """
    rows = lengths_from(0)
    total = 0
    if len(rows) == rows_per_read:
        last = lengths_from(max_index)[0][0]
        stride = (last - rows[0][0]) // _SAMPLES + 1
        while len(rows) == rows_per_read:
            start, end = rows[0][0], rows[-1][0]
            sampled = sum(length for _, length in rows[:-1])
            rows = lengths_from(min(last, max(end, start + stride)))
            # The entries that were skipped count with the mean size of those before them.
            total += sampled * (rows[0][0] - start) // (end - start)
    return total + sum(length for _, length in rows)

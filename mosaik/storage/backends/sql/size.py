"""Estimates the size of a store on a database server, by reading a bounded number of rows.

The server knows only the size of a table, which many stores share. A sum over all rows would hold up the
store's one connection, and with a long log run into its timeout. For the same reason, a call reads only a
few logs.
"""

from collections.abc import Callable, Sequence
from typing import Final

#: A long log is sampled at about this many places.
_SAMPLES: Final = 4
_LOGS_PER_CALL: Final = 8


class SizeEstimate:
    """Estimates the total size of a store's logs, by measuring only a few of them at each update."""

    def __init__(self) -> None:
        #: The oldest measurement comes first.
        self._sizes: dict[bytes, int] = {}

    def update(self, logs: Sequence[bytes], size_of: Callable[[bytes], int]) -> int:
        """Measure the few logs that were measured longest ago, and return the estimated total in bytes.

        A log that was never measured is assumed to have the mean size.
        """
        present = {*logs}
        self._sizes = sizes = {log: size for log, size in self._sizes.items() if log in present}
        for log in [*(each for each in logs if each not in sizes), *sizes][:_LOGS_PER_CALL]:
            sizes.pop(log, None)
            sizes[log] = size_of(log)
        return sum(sizes.values()) * len(logs) // max(len(sizes), 1)


def estimate_log_size(
    lengths_from: Callable[[int], Sequence[tuple[int, int]]], rows_per_read: int, max_index: int
) -> int:
    """Estimate the bytes of a log by sampling its rows. The result is exact if one read covers the log.

    Each row holds a block of entries. ``lengths_from`` returns the first index and the length of up to
    ``rows_per_read`` rows, beginning with the one that may hold a given index.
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

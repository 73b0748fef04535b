"""What a continuous backup can restore, judged by the names of its objects, which state their log ranges.

`BackupObject` defines bases and runs. This module does no I/O.
"""

from collections.abc import Iterable, Sequence
from itertools import groupby, pairwise
from typing import Final, NamedTuple

from mosaik.storage.backup.bucket.names import BackupObject, Chain
from mosaik.storage.backup.point import Moment


class Span(NamedTuple):
    """The part of a log from one entry to another."""

    first: Moment
    last: Moment

    def __str__(self) -> str:
        return f"{self.first} to {self.last}"


def path_from(first: BackupObject, objects: Sequence[BackupObject]) -> list[BackupObject]:
    """Return ``first`` and the fewest further objects that continue its log up to a gap or the end.

    ``objects`` must be sorted.
    """
    path, position = [first], 0
    while True:
        best = end = path[-1]
        while position < len(objects) and objects[position].after <= end.last:
            candidate = objects[position]
            # A run is preferred, because reading a base's entries means reading its snapshot too.
            if candidate.last > best.last or (candidate.last == best.last and best.is_base):
                best = candidate
            position += 1
        if best.last == end.last:
            return path
        path.append(best)


def stretches(runs: Iterable[BackupObject]) -> list[list[BackupObject]]:
    """Sort objects that hold ranges of log entries into groups, within which no entry is missing."""
    groups: list[list[BackupObject]] = []
    end = -1
    for run in sorted({*runs}):
        if run.after > end:
            groups.append([])
        groups[-1].append(run)
        end = max(end, run.last)
    return groups


class Coverage:
    """The objects of one cluster's backup under one encryption key, and what can be restored from them.

    Attributes:
        objects: All objects, sorted by their indices. So are ``bases`` and ``runs``.
        ranges: The spans in which every state can be restored, oldest first.
        gaps: The spans between those. If no base leads to ``newest``, the last gap ends there.
        end: The last object of the last range. Its end is the newest state that can be restored.
        newest: The object that reaches furthest, even if no base leads to it.
        checksums: The log's checksum at each index at which an object starts or ends.
        forks: The indices for which the names have different checksums.
    """

    def __init__(self, objects: Iterable[BackupObject] = ()) -> None:
        self.objects: Final = sorted({*objects})
        self.bases: Final = [each for each in self.objects if each.is_base]
        self.runs: Final = [each for each in self.objects if not each.is_base]
        self.newest: Final = max(self.objects, key=lambda each: each.last, default=None)
        self.ranges: Final[list[Span]] = []
        self.end: BackupObject | None = None
        for base in self.bases:
            if self.end is None or base.after > self.end.last:
                self.end = path_from(base, self.objects)[-1]
                self.ranges.append(Span(base.start, self.end.end))
        self.gaps: Final = [Span(one.last, other.first) for one, other in pairwise(self.ranges)]
        if self.end and self.newest and self.end.last < self.newest.last:
            self.gaps.append(Span(self.end.end, self.newest.end))
        ends = {(each.after, each.previous) for each in self.objects}
        ends |= {(each.last, each.checksum) for each in self.objects}
        self.checksums: Final = dict(ends)
        self.forks: Final = sorted({at for at, checksum in ends if self.checksums[at] != checksum})


def by_chain(objects: Iterable[BackupObject]) -> dict[Chain, Coverage]:
    """Sort a backup's objects by group, cluster and encryption key, and return a `Coverage` for each set."""
    chains = groupby(sorted(objects), lambda each: each.chain)
    return {chain: Coverage(members) for chain, members in chains}

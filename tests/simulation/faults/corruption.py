"""Corruption of the log segments on the disk of a stopped node, and of snapshot files."""

import random
from bisect import bisect_right
from collections.abc import Callable
from itertools import pairwise
from typing import Final

from tests.simulation.world.disk import SimDisk

__all__ = [
    "Mutation",
    "corrupt_random_segment",
    "corrupt_snapshots",
    "corrupt_tail",
    "corrupt_within",
    "flip_bit",
    "flip_bit_near_end",
    "tear",
]

#: A function that returns a corrupt version of a segment.
Mutation = Callable[[bytes, random.Random], bytes]
#: An index beyond the end of every log.
_MAX_INDEX: Final = 2**63


def corrupt_tail(
    disk: SimDisk, mutation: Mutation, rng: random.Random, index: int = _MAX_INDEX
) -> None:
    """Corrupt the segment that contains `index` and all later ones. By default, only the last one."""
    for log in disk.data.group_logs():
        starts = disk.data.segment_starts(log)
        for start in starts[max(0, bisect_right(starts, index) - 1) :]:
            _corrupt(disk, log, start, mutation, rng)


def corrupt_random_segment(disk: SimDisk, mutation: Mutation, rng: random.Random) -> None:
    """Corrupt one random segment of each log."""
    for log in disk.data.group_logs():
        starts = disk.data.segment_starts(log)
        if starts:
            _corrupt(disk, log, rng.choice(starts), mutation, rng)


def corrupt_within(
    disk: SimDisk, mutation: Mutation, rng: random.Random, first: int, last: int
) -> None:
    """Corrupt a random segment that lies entirely between the indexes `first` and `last`.

    Sometimes up to four adjacent segments in that range are corrupted, as if they shared a disk page.
    """
    for log in disk.data.group_logs():
        starts = disk.data.segment_starts(log)
        log_end = disk.contents.last + 1 if disk.contents is not None else 0
        within = [
            start for start, end in pairwise([*starts, log_end]) if first <= start < end <= last + 1
        ]
        if within:
            offset = rng.randrange(len(within))
            for start in within[offset : offset + rng.choice((1, 1, 4))]:
                _corrupt(disk, log, start, mutation, rng)


def corrupt_snapshots(disk: SimDisk, recorded: str, rng: random.Random) -> None:
    """Corrupt, truncate or delete the snapshot named `recorded`, and each older one by chance."""
    for name, content in sorted(disk.snapshots.visible.items()):
        # Names sort by index. A newer file is spared, because the budget does not count it yet.
        if name == recorded or (name < recorded and rng.random() < 0.5):
            variants = (flip_bit(content, rng), content[:-1]) if content else ()
            disk.snapshots.destroy(name, rng.choice((*variants, None)))


def _corrupt(disk: SimDisk, log: bytes, start: int, mutation: Mutation, rng: random.Random) -> None:
    disk.data.corrupt(log, start, lambda blob: mutation(blob, rng))
    disk.mark_corrupted()


def tear(blob: bytes, rng: random.Random) -> bytes:
    """Keep a random prefix and zero the rest, as a torn write does."""
    written = rng.randrange(len(blob))
    return blob[:written] + bytes(len(blob) - written)


def flip_bit_near_end(blob: bytes, rng: random.Random) -> bytes:
    """Flip a random bit in the last four bytes."""
    return _flip_bit_at(blob, len(blob) - 1 - rng.randrange(4), rng)


def flip_bit(blob: bytes, rng: random.Random) -> bytes:
    """Flip a random bit."""
    return _flip_bit_at(blob, rng.randrange(len(blob)), rng)


def _flip_bit_at(blob: bytes, offset: int, rng: random.Random) -> bytes:
    return blob[:offset] + bytes([blob[offset] ^ (1 << rng.randrange(8))]) + blob[offset + 1 :]

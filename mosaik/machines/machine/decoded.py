"""`DecodedCache`: the decoded values that a machine keeps from one call to the next.

Theory of operation
-------------------
The cache holds its values in `Block` objects. A block of immutable values is shared by all queries. Any other
block has a `ChangeDetector`. A call takes such a block out of the cache, and puts it back only if it is
unchanged and no other code holds a part of it; see `Loans`. Immutable values that were read one at a time are
also found by their cells. They are collected in blocks too, so that they leave the cache in small steps.

A full cache evicts its oldest blocks. Repeated scans of a collection that is larger than the cache would then
evict each block before its next use. So the blocks of a large collection evict only blocks that have been
idle for the length of several scans. The part of the collection that fits stays cached, and a scan decodes
only the rest.
"""

from collections import OrderedDict
from threading import Lock
from typing import Any, Final

from mosaik.machines.machine.rows.collection import Cell
from mosaik.state_machine.protocol.long_queries import CacheDict
from mosaik.state_machine.values.change_detector import ChangeDetector
from mosaik.state_machine.values.stream import pack

_IDLE_SCANS: Final = 4
#: The values that were read one at a time form a block when they take this share of the cache.
_BATCH_SHARE: Final = 1 / 1024
_BLOCK_BYTES: Final = 512
_BYTES: Final = frozenset([bytes])


class Block:
    """Some cells and their decoded values, which take about `size` bytes.

    Attributes:
        is_encoded: Whether all cells are bytes.
        detector: The `ChangeDetector` of the values, or None if they are immutable.
        used: The `DecodedCache.clock` of the last use.
    """

    __slots__ = ("cells", "detector", "is_encoded", "size", "used", "values")

    def __init__(
        self,
        cells: list[Cell],
        values: list[Any],
        size: int,
        detector: ChangeDetector | None = None,
    ) -> None:
        self.cells = cells
        self.is_encoded = not cells or _BYTES.issuperset(map(type, cells))
        self.values = values
        self.size = size
        self.detector = detector
        self.used = 0

    def has_cells(self, cells: list[Cell]) -> bool:
        """Return True if the block has exactly these cells. `0`, `False`, `0.0` and `-0.0` all differ."""
        return self.cells == cells and (self.is_encoded or pack(self.cells) == pack(cells))


class DecodedCache:
    """Keeps decoded values within `limit` bytes. Several threads may use it at once.

    `place` is a block's cache key, which its reader chooses. The block may be outdated, so the reader must
    compare its cells. `total` is always about the size of the value's whole collection.

    Attributes:
        immutable: The values that were read one at a time, by their cells.
        size: The bytes that the cached values take.
        clock: The bytes that have been offered to the cache so far.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.immutable: Final[dict[Cell, Any]] = CacheDict()
        self.size = self.clock = 0
        self._blocks: Final = OrderedDict[object, Block]()
        self._batch = Block([], [], 0)
        self._lock: Final = Lock()

    def __contains__(self, place: object) -> bool:
        return place in self._blocks

    def shared(self, place: object, cells: list[Cell]) -> list[Any] | None:
        """Return the values of `cells` if they are cached at `place`, and are immutable."""
        block = self._blocks.get(place)
        if block is None or block.detector is not None or block.cells != cells:
            return None
        if not block.is_encoded and not block.has_cells(cells):
            return None
        block.used = self.clock
        return block.values

    def take(self, place: object) -> Block | None:
        """Remove and return the block at `place`, if there is one."""
        if place not in self._blocks:
            return None
        with self._lock:
            return self._remove(place)

    def put(self, place: object, block: Block, total: int) -> None:
        """Cache a block if there is room. The caller must not use its mutable values any more."""
        with self._lock:
            self._remove(place)
            if self._reserve(block.size + _BLOCK_BYTES, total):
                block.used = self.clock
                self._blocks[place] = block

    def put_value(self, cell: Cell, value: Any, size: int, total: int) -> None:
        """Add a value to `immutable` if there is room."""
        with self._lock:
            if not self._reserve(size, total):
                return
            self.immutable[cell] = value
            batch = self._batch
            batch.cells.append(cell)
            batch.size += size
            if batch.size > _BATCH_SHARE * self.limit:
                self._close_batch()

    def _close_batch(self) -> None:
        batch, self._batch = self._batch, Block([], [], 0)
        batch.used = self.clock
        self._blocks[batch] = batch

    def _reserve(self, size: int, total: int) -> bool:
        self.clock += size
        while self.size + size > self.limit:
            if size > self.limit or not self._blocks:
                return False
            place, oldest = next(iter(self._blocks.items()))
            if 2 * total > self.limit and self.clock - oldest.used < _IDLE_SCANS * total:
                self._blocks.move_to_end(place)
                return False
            self._remove(place)
        self.size += size
        return True

    def _remove(self, place: object) -> Block | None:
        if (block := self._blocks.pop(place, None)) is not None:
            self.size -= block.size + (0 if place is block else _BLOCK_BYTES)
            for cell in block.cells if place is block else ():
                self.immutable.pop(cell, None)
        return block

    def clear(self) -> None:
        """Empty the cache."""
        with self._lock:
            self._close_batch()
            while self._blocks:
                self._remove(next(iter(self._blocks)))

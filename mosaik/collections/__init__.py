"""Replicated collections: `Dict`, `Vec`, `Set`, `Cell`, `Once` and `PriorityQueue`.

Each collection is a Raft group of its own. Reads are synchronous and use this node's replica. Writes
are awaited, are applied exactly once, and return what they did. `Collection` describes what all of
them share.
"""

from mosaik.collections.base import Collection, CollectionWhen, OpenOptions
from mosaik.collections.cell import Cell, CellReader, Once, OnceReader
from mosaik.collections.dict import Dict, DictReader
from mosaik.collections.priority_queue import PriorityQueue, PriorityQueueReader, QueueEntry
from mosaik.collections.set import Set, SetReader
from mosaik.collections.vec import Vec, VecReader

__all__ = [
    "Cell",
    "CellReader",
    "Collection",
    "CollectionWhen",
    "Dict",
    "DictReader",
    "Once",
    "OnceReader",
    "OpenOptions",
    "PriorityQueue",
    "PriorityQueueReader",
    "QueueEntry",
    "Set",
    "SetReader",
    "Vec",
    "VecReader",
]

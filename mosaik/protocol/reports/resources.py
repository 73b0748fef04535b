"""`ResourceReport`: how much of its memory or of a disk a node has left."""

from typing import Literal

import msgspec

ResourceKind = Literal["memory", "disk", "inodes", "map"]


class ResourceReport(msgspec.Struct, frozen=True, kw_only=True):
    """A resource of the node that can run out. The amounts are bytes, or for inodes a number of files.

    Attributes:
        kind: ``"memory"``, the ``"disk"`` space or the ``"inodes"`` of a volume, or LMDB's ``"map"``.
        name: For memory, the limit: ``"machine"``, ``"control group"`` or ``"address space"``. For a volume,
            the first of the node's directories on it. For a map, the store's URL.
        size: The limit. That of a volume leaves out what is reserved for other users.
        available: What the node and the other users of the limit have left. It includes page cache.
        snapshot_room: An estimate of what the next snapshots of the node's groups need of that.
        is_low: True if the status warns of it.
    """

    kind: ResourceKind
    name: str
    size: int
    available: int
    snapshot_room: int = 0
    is_low: bool = False

"""`Listing`: a member's list of its group's objects in the continuous backup. No I/O.

The objects may belong to more than one `Chain`.
"""

from collections.abc import Iterable, Set
from typing import Final

from mosaik.storage.backup.bucket.coverage import Coverage, Span, by_chain
from mosaik.storage.backup.bucket.names import BackupObject, Chain


class Listing:
    """An immutable list of a group's objects in the continuous backup.

    The objects are classified from the view of one member. ``chain`` has the group id, cluster id and
    encryption key with which that member writes.

    Attributes:
        corrupt: The objects that have failed their verification. Nothing relies on them.
        own: The objects of ``chain`` that are not corrupt.
        other_keys: This cluster's objects under other encryption keys.
        foreign: The objects of other clusters and of other group ids. This member never deletes them.
        other_clusters: The ids of the other clusters.
        other_groups: The other group ids, such as the group's id before a rebind.
        last_index: The highest index in this cluster's objects, under any key, or 0.
    """

    def __init__(
        self,
        chain: Chain,
        objects: Iterable[BackupObject],
        corrupt: Set[BackupObject] = frozenset(),
    ) -> None:
        self.chain: Final = chain
        self.objects: Final = frozenset(objects)
        self.corrupt: Final = self.objects & corrupt
        chains = by_chain(self.objects - self.corrupt)
        self.own: Final = chains.pop(chain, Coverage())
        self.other_keys: Final = [it for name, it in chains.items() if self.is_ours(name)]
        self.foreign: Final = [it for name, it in chains.items() if not self.is_ours(name)]
        self.other_groups: Final = sorted({name.group for name in chains} - {chain.group})
        self.other_clusters: Final = sorted({name.cluster for name in chains} - {chain.cluster})
        ends = (each.last for each in self.objects if self.is_ours(each.chain))
        self.last_index: Final = max(ends, default=0)
        self.lacks_key: Final = not chain.key and any(
            name.key and (self.is_ours(name) or not self.own.bases) for name in chains
        )
        """True if this member would put plain objects beside encrypted ones.

        An encrypted copy of the cluster does not stop a plain chain that has begun.
        """

    @property
    def recovery_index(self) -> int:
        """The newest index that can be restored, or 0."""
        return self.own.end.last if self.own.end is not None else 0

    def range_to_extend(self, pruned_index: int) -> Span | None:
        """Return the oldest restorable range that a log can continue, if it begins after ``pruned_index``.

        That is the newest range, unless the log can still fill a gap. Return None if the log continues no
        range, so that a new full backup is needed.
        """
        return next((each for each in self.own.ranges if each.last.index >= pruned_index), None)

    def clean_base(self, index: int) -> BackupObject | None:
        """Return the oldest full backup that replaces all objects with data from before ``index``."""
        last = max((each.last for each in self.own.objects if each.after < index), default=0)
        return next(
            (each for each in self.own.bases if each.after >= index and each.last >= last), None
        )

    def before(self, index: int) -> list[BackupObject]:
        """Return this cluster's objects, under any key, that hold something from before ``index``."""
        return [it for it in self.objects if self.is_ours(it.chain) and it.after < index]

    def is_ours(self, chain: Chain) -> bool:
        """Return True if ``chain`` has this member's cluster id and group id, whatever its encryption key."""
        # A copy of the disks that was rebound has this cluster's id, and may be running.
        return (chain.group, chain.cluster) == (self.chain.group, self.chain.cluster)

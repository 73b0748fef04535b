"""Tracks which groups and streams of a node accept which key, to find what an old key still opens."""

from collections.abc import Iterator
from typing import NamedTuple

from mosaik.primitives.ids import Digest
from mosaik.protocol.identity.key import GroupKey


class KeyUse(NamedTuple):
    """A group, or one end of a stream, with the keys that it accepts, the newest first."""

    name: str
    accepted: tuple[GroupKey, ...]

    def must_precede(self, new: GroupKey) -> bool:
        """Return True if this group or stream must drop its old key before another's rotation can finish.

        ``new`` is the other group's new key. Two groups must not wait for each other. So a group that is in
        the middle of the same rotation delays only the groups from whose key its own key is derived.
        """
        newest = self.accepted[0]
        return newest.generation < new.generation or new.lineage in newest.derived_from


class KeyUses:
    """The keys that each group and stream on one node accepts.

    They are indexed by key, so that one group's status need not visit all other groups.
    """

    def __init__(self) -> None:
        #: By each of the key's `_lineages`, the oldest accepted generation, and the owner.
        self._uses: dict[Digest, dict[int, dict[object, KeyUse]]] = {}
        self._oldest: dict[object, GroupKey] = {}

    def set(self, owner: object, use: KeyUse) -> None:
        self.discard(owner)
        key = self._oldest[owner] = use.accepted[-1]
        for lineage in _lineages(key):
            self._uses.setdefault(lineage, {}).setdefault(key.generation, {})[owner] = use

    def discard(self, owner: object) -> None:
        if (key := self._oldest.pop(owner, None)) is None:
            return
        for lineage in _lineages(key):
            generations = self._uses[lineage]
            del generations[key.generation][owner]
            if not any(generations.values()):
                del self._uses[lineage]

    def before(self, new: GroupKey) -> Iterator[KeyUse]:
        """Yield the groups and streams that still accept a key from before the rotation to ``new``.

        That includes all whose keys are derived from the same original key as ``new``.
        """
        for generation, uses in self._uses.get(_lineages(new)[0], {}).items():
            if generation < new.generation:
                yield from uses.values()


def _lineages(key: GroupKey) -> tuple[Digest, ...]:
    """Return the lineage of ``key``, preceded by the lineages of the keys from which it is derived.

    A lineage is a hash that identifies a key and stays the same when the key is rotated. A rotation may begin
    at any of these keys.
    """
    return (*key.derived_from, key.lineage)

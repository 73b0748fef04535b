"""Which groups and streams of a node accept which key, so that a rotation can tell what it leaves open."""

from collections.abc import Iterator
from typing import NamedTuple

from mosaik.primitives.ids import Digest
from mosaik.replica.identity.key import GroupKey


class KeyUse(NamedTuple):
    """A group or an end of a stream. ``accepted`` has its keys, the newest first."""

    name: str
    accepted: tuple[GroupKey, ...]

    def must_precede(self, new: GroupKey) -> bool:
        """Return True if a group may not finish its rotation to ``new`` while this accepts an older key.

        Two groups must not wait for each other. So one that is in the middle of the same rotation
        holds up only the groups from whose key its own is derived.
        """
        newest = self.accepted[0]
        return newest.generation < new.generation or new.lineage in newest.derived_from


class KeyUses:
    """The uses of one node, indexed so that a group's status does not visit all other groups."""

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
        """Yield what a predecessor of ``new``, or of the key from which it is derived, still opens."""
        for generation, uses in self._uses.get(_lineages(new)[0], {}).items():
            if generation < new.generation:
                yield from uses.values()


def _lineages(key: GroupKey) -> tuple[Digest, ...]:
    """Return the lineages from the original key to this one. A rotation may begin at any of them."""
    return (*key.derived_from, key.lineage)

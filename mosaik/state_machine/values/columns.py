"""Take many values apart at once, so that loops in C do what `PlannedWriter` does for each value.

Theory of operation
-------------------
Two values have the same *structure* if they differ only in their atoms. Their tokens then differ only in
those atoms too. So the writer need only walk one value of each structure, if it has the atoms of the others.

A *column* holds the parts at one position, one for each value. Columns are split depth first, which is the
order of the tokens. If the parts in a column differ in their class, their names or their number, the values
are divided into groups, and each group goes on with its share of the columns.

Anything unusual is left out of the result, and so is a structure that few values have. The caller writes
those values one by one.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Any, Final, NamedTuple

from mosaik.encoding.size import TEXTS, rough_size
from mosaik.state_machine.values.classes import has_identity
from mosaik.state_machine.values.shapes import ATOMS, Shape, UnsupportedValue

#: Fewer values are written faster one by one.
MIN_GROUP: Final = 12
#: The most parts of a value, at all depths together. It also ends the walk of a cycle.
_MAX_PARTS: Final = 128
#: The most that the texts of a column have on average. It bounds the memory if many values share one.
_MAX_TEXT_BYTES: Final = 512

_Column = Sequence[Any]


class Group(NamedTuple):
    """Values that have the same structure.

    Attributes:
        positions: Where each value is among those that were given.
        atoms: A column for each atom, in the order of the tokens.
        objects: A column for each part that has an identity, with the `id` of that part.
        pending: The columns that are not split yet, with the next one last.
    """

    positions: _Column
    atoms: list[_Column]
    objects: list[_Column]
    pending: list[_Column]


def groups_of(values: Sequence[Any], shape_of: Callable[[type], Shape | None]) -> Iterator[Group]:
    """Yield the groups among `values`. `shape_of` returns None for a class whose instances are left out."""
    groups = [(Group(range(len(values)), [], [], [values]), _MAX_PARTS)]
    while groups:
        group, room = groups.pop()
        while group.pending and len(group.pending) <= room:
            if (kinds := _split_next(group, shape_of)) is not None:
                groups += [(each, room) for each in _divide(group, kinds)]
                break
            room -= 1
        if not group.pending:
            yield group


def _split_next(
    group: Group, shape_of: Callable[[type], Shape | None]
) -> Iterable[Hashable] | None:
    """Replace the next column by those of its parts, and return None.

    If the parts are not alike, return the kind of each instead. No kinds at all mean that the group is
    left out.
    """
    column = group.pending[-1]
    classes = {*map(type, column)}
    if classes <= ATOMS:
        if not classes.isdisjoint(TEXTS):
            size = sum(map(len, column)) if classes <= TEXTS else rough_size(column)
            if size > _MAX_TEXT_BYTES * len(column):
                return ()
        group.atoms.append(group.pending.pop())
        return None
    if len(classes) > 1:
        return [None if cls in ATOMS else cls for cls in map(type, column)]
    if (shape := shape_of(classes.pop())) is None or shape.is_unordered:
        return ()
    is_container = not (shape.is_object or shape.is_scalar)
    # Splitting copies a container, and calls the encoder of a registered type. Either may be large.
    if is_container and (shape.may_change or max(map(len, column)) > _MAX_PARTS):
        return ()
    identities = [*map(id, column)]
    try:
        if identities.count(identities[0]) == len(column):  # such as a time zone
            splits = [shape.split(column[0])] * len(column)
        else:
            splits = [*map(shape.split, column)]
    except UnsupportedValue:
        return ()
    names, parts = zip(*splits, strict=True)
    if names.count(names[0]) < len(column):
        return names
    if len({*map(len, parts)}) > 1:
        return map(len, parts)
    if has_identity(shape.cls):
        group.objects.append(identities)
    group.pending[-1:] = reversed([*zip(*parts, strict=True)])
    return None


def _divide(group: Group, kinds: Iterable[Hashable]) -> Iterator[Group]:
    members: defaultdict[Hashable, list[int]] = defaultdict(list)
    for at, kind in enumerate(kinds):
        members[kind].append(at)
    for each in members.values():
        if len(each) >= MIN_GROUP:
            pick = itemgetter(*each)
            atoms, objects, pending = ([*map(pick, columns)] for columns in group[1:])
            yield Group(pick(group.positions), atoms, objects, pending)

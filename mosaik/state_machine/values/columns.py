"""Take many values apart at once, so that loops in C do what `PlannedWriter` does for each value.

Theory of operation
-------------------
Two values have the same *structure* if they differ only in their atoms. Their tokens then differ only in
those atoms too. So the writer need only walk one value of each structure, if it has the atoms of the others.

A *column* holds the parts at one position, one for each value. Columns are split depth first, which is the
order of the tokens. If the parts in a column differ in their class, their names or their number, the values
are divided into groups, and each group goes on with its share of the columns.

Containers of atoms are the exception, because payloads and lists of tags have many lengths. The parts of each
stay together as a *run of atoms*, and the lengths of runs do not count as structure.

Anything unusual is left out of the result, and so is a structure that few values have. The caller writes
those values one by one.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from itertools import chain, islice, repeat
from operator import attrgetter, is_, itemgetter
from typing import Any, Final

from mosaik.encoding.size import TEXTS, rough_size, size_if_atoms
from mosaik.state_machine.values.classes import has_identity
from mosaik.state_machine.values.shapes import ATOMS, STANDARD, Shape, UnsupportedValue

#: Fewer values are written faster one by one.
MIN_GROUP: Final = 12
#: So many values are taken apart at once, between two checks of the time and the size.
BLOCK_VALUES: Final = 256
#: The most parts of a value, at all depths together. It also ends the walk of a cycle.
_MAX_PARTS: Final = 128
#: The most that the texts of a column have on average. It bounds the memory if many values share one.
_MAX_TEXT_BYTES: Final = 512

type _Column = Sequence[Any]
#: What a column that was split stands for in the tokens of each value.
_ATOM, _HEADER, _RUN, _UTC_TIME = range(4)
#: The tokens of `UTC`: two headers, and the three parts of its offset.
_UTC_TOKENS: Final = 5
_split_time: Final = STANDARD["datetime"].split
_zone_of: Final = attrgetter("tzinfo")


@dataclass(slots=True)
class Group:
    """Values that have the same structure.

    Attributes:
        positions: Where each value is among those that were given.
        pending: The columns that are not split yet, with the next one last.
        atoms: A column for each atom, run and time in UTC, in the order of the tokens.
        objects: A column for each part that has an identity, with the `id` of that part.
        layout: For each column that was split, whether it has atoms, headers, runs or times.
        room: How many more parts a value may have.
    """

    positions: _Column
    pending: list[_Column]
    atoms: list[_Column]
    objects: list[_Column]
    layout: list[int]
    room: int

    def tokens(
        self, example: list[Any], *, start: int = 0, end: Sequence[Any] = ()
    ) -> Iterator[Sequence[Any]]:
        """Return the tokens of each value, given those of an `example` among them, whose headers they get.

        If `start` is 1, the first header is left out. The tokens in `end` follow those of each value.
        """
        given, atoms, count = iter(example), iter(self.atoms), len(self.positions)
        # Between two runs, all values have the same number of tokens.
        stretches: list[Iterable[Sequence[Any]]] = []
        columns: list[Iterable[Any]] = []
        for at, kind in enumerate(self.layout):
            token = next(given)
            if kind == _ATOM:
                columns.append(next(atoms))
            elif kind == _HEADER:
                columns += [repeat(token, count)] if at >= start else []
            elif kind == _UTC_TIME:
                texts, _, folds = zip(*[_split_time(it)[1] for it in next(atoms)], strict=True)
                _, *zone, _ = islice(given, _UTC_TOKENS + 2)
                columns += repeat(token, count), texts, *[repeat(it, count) for it in zone], folds
            else:
                runs, (size, header) = next(atoms), token
                next(islice(given, size, size), None)  # It skips the example's own run.
                columns += [zip(map(len, runs), repeat(header))] if at >= start else []
                stretches += [zip(*columns, strict=True), runs] if columns else [runs]
                columns = []
        if columns := [*columns, *(repeat(it, count) for it in end)]:
            stretches.append(zip(*columns, strict=True))
        if len(stretches) == 1:
            return iter(stretches[0])
        return map(tuple, map(chain, *stretches, strict=True))  # pyright: ignore[reportUnknownArgumentType]


def groups_of(values: Sequence[Any], shape_of: Callable[[type], Shape | None]) -> Iterator[Group]:
    """Yield the groups among `values`. `shape_of` returns None for a class whose instances are left out."""
    groups = [Group(range(len(values)), [values], [], [], [], _MAX_PARTS)]
    while groups and len(values) >= MIN_GROUP:
        group = groups.pop()
        while group.pending and len(group.pending) <= group.room:
            if (kinds := _split_next(group, shape_of)) is not None:
                groups += _divide(group, kinds)
                break
            group.room -= 1
        if not group.pending and group.room >= 0:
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
        group.layout.append(_ATOM)
        return None
    if len(classes) > 1:
        return _classes_of(column)
    if datetime in classes and all(map(is_, map(_zone_of, column), repeat(UTC), strict=False)):
        # Times are slow to split, so that waits until the group is certain to be large enough.
        group.atoms.append(group.pending.pop())
        group.layout.append(_UTC_TIME)
        return None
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
    if len(lengths := {*map(len, parts)}) == 1:
        group.pending[-1:] = reversed([*zip(*parts, strict=True)])
        group.layout.append(_HEADER)
    elif (kinds := _keep_runs(group, parts, max(lengths))) is not None:
        return kinds
    if has_identity(shape.cls):
        group.objects.append(identities)
    if shape.is_object and names[0]:
        # Dividing by all fields at once saves splitting any of them for groups that turn out too small.
        kinds_by_field = [*filter(None, map(_evident_kinds, group.pending[-len(names[0]) :]))]
        return zip(*kinds_by_field, strict=True) if kinds_by_field else None
    return None


def _classes_of(column: _Column) -> list[Hashable]:
    return [None if cls in ATOMS else cls for cls in map(type, column)]


def _evident_kinds(column: _Column) -> list[Hashable] | None:
    """Return the kind of each part of a column if they differ in a way that shows without splitting them."""
    if column[0] is not None and type(column[0]) in ATOMS:
        return None  # Such a field rarely holds anything else.
    kinds: list[Hashable] = [None]
    if len(classes := {*map(type, column)}) > 1:
        kinds = _classes_of(column)
    elif isinstance(column[0], Enum):  # Each member has a header of its own.
        kinds = [*map(id, column)]
    elif list in classes and not ATOMS.issuperset(map(type, max(column, key=len)[:1])):
        kinds = [*map(len, column)]
    return kinds if kinds.count(kinds[0]) < len(kinds) else None


def _keep_runs(
    group: Group, runs: Sequence[Sequence[Any]], longest: int
) -> Iterable[Hashable] | None:
    """Replace the next column by `runs`, the parts of its containers. The result is that of `_split_next`."""
    atoms = [*chain.from_iterable(runs)]
    if (size := size_if_atoms(atoms)) is None:
        return [None if ATOMS.issuperset(map(type, it)) else len(it) for it in runs]
    if size > _MAX_TEXT_BYTES * len(atoms):
        return ()
    group.pending.pop()
    group.atoms.append(runs)
    group.layout.append(_RUN)
    group.room -= longest
    return None


def _divide(group: Group, kinds: Iterable[Hashable]) -> Iterator[Group]:
    members: defaultdict[Hashable, list[int]] = defaultdict(list)
    for at, kind in enumerate(kinds):
        members[kind].append(at)
    for each in members.values():
        if len(each) >= MIN_GROUP:
            pick = itemgetter(*each)
            pending, atoms, objects = (
                [*map(pick, columns)] for columns in (group.pending, group.atoms, group.objects)
            )
            yield Group(pick(group.positions), pending, atoms, objects, [*group.layout], group.room)

"""Narrow a search to the rows that the key or an index shows may meet its conditions.

Theory of operation
-------------------
A search plan only names candidate rows, and the search tests each of them as a scan would. So a plan may hold
too many rows, but never too few. To keep that true for a stored value of an unforeseen type, a plan starts
with all sort keys, and drops only the half-open ranges (*spans*) in which no value can match.

A table's key may be a tuple, whose items in an index are the indexed fields. Where the conditions allow only
single values in an item, the next item narrows the span of each value further. The plan with the fewest rows
wins.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from heapq import merge
from itertools import batched, groupby
from typing import Any, Final, NamedTuple

from mosaik.errors import Rejected
from mosaik.machines.machine.indexes.keeper import is_built
from mosaik.machines.machine.inspection.attributes import Attributes, StoredRow
from mosaik.machines.machine.inspection.conditions import ORDERS, FieldTest
from mosaik.machines.machine.inspection.values import EnumMember
from mosaik.machines.machine.replication.row_lookup import keys_printed_as, sort_keys_of
from mosaik.machines.machine.rows.collection import Collection
from mosaik.machines.schema.model import Container, Index
from mosaik.state_machine.values.key_order import KeyOrder
from mosaik.state_machine.values.keys import AFTER, TUPLE, successor

#: The most sort keys that are sorted at once. No other thread runs during a sort.
_SORTED_AT_ONCE: Final = 4096
_ASCENDING: Final = KeyOrder(frozenset(), frozenset(), is_tuple=True)

type _Span = tuple[bytes, bytes]


class _Plan(NamedTuple):
    """The spans of a table that hold all candidates. It is the searched one, or else an index."""

    rows: int
    spans: list[_Span]
    table: Collection
    index_name: str = ""


class Planner:
    """Plans a search of the container that is stored as ``name``. It calls ``check`` often."""

    def __init__(
        self,
        attributes: Attributes,
        name: str,
        tests: Sequence[FieldTest],
        check: Callable[[], None],
    ) -> None:
        self._attributes, self._name, self._tests, self._check = attributes, name, tests, check
        self._schema: Final = attributes.classes.schema
        self._rows: Final = attributes.rows_of(name)
        self._source: Final = self._rows.collections[name]

    def candidates(self) -> Iterator[StoredRow] | None:
        """Return the rows that may match, in their order, or None if all rows must be scanned."""
        source = self._source
        if (sort_keys := self._looked_up()) is None:
            plan = min(self._plans(), key=lambda it: it.rows, default=None)
            if plan is None or plan.rows >= source.count:
                return None
            if not plan.index_name:
                return _rows_in(source, plan.spans)
            if (sort_keys := self._pointed_to(plan)) is None:
                return None
        return ((it, *row) for it in sort_keys if (row := source.get(it)))

    def _looked_up(self) -> Iterable[Any] | None:
        """Return the sort keys of the rows of a dict that have the key which a condition names, or None."""
        for test in self._tests_of([], of_key=True) if self._source.is_indexed else ():
            if test.operator == "=" and (keys := _readings(test)) is not None:
                return sort_keys_of(self._source, [None, *keys])
        return None

    def _plans(self) -> Iterator[_Plan]:
        source = self._source
        if source.count and not source.is_indexed and type(source.end(0)) is bytes:
            yield from self._key_plans()
        for name, attribute in self._schema.attributes.items():
            index, table = attribute.index, self._rows.collections.get(name)
            if index is None or index.source != self._name or table is None:
                continue
            hides_field = self._attributes.masks.type_of(name) != attribute.type
            has_items = any(it.has_items for it in index.paths)
            if hides_field or has_items or not is_built(name, index, self._rows):
                continue
            parts = [
                self._tests_of(self._schema.labels_along(self._name, it)) for it in index.paths
            ]
            # Each row has at most one entry, so equal counts show that the index omits none.
            if any(parts) and (table.count == source.count or _omits_no_match(index, parts)):
                is_tuple = len(parts) > 1 or not index.is_unique
                order = index.order or _ASCENDING._replace(is_tuple=is_tuple)
                yield self._plan(table, order, parts)._replace(index_name=name)

    def _key_plans(self) -> Iterator[_Plan]:
        declared = self._schema.attributes.get(self._name)
        order = (declared and declared.index and declared.index.order) or _ASCENDING
        if whole := self._tests_of([], of_key=True):
            yield self._plan(self._source, order._replace(is_tuple=False), [whole])
        keys = self._attributes.row_types(self._name)[0]
        length = max((len(it.arguments) for it in keys if isinstance(it, Container)), default=0)
        parts = [self._tests_of([str(at)], of_key=True) for at in range(length)]
        if any(parts) and order.is_tuple:
            yield self._plan(self._source, order, parts)

    def _tests_of(self, steps: Sequence[str], *, of_key: bool = False) -> list[FieldTest]:
        return [it for it in self._tests if it.is_of_key == of_key and it.steps == [*steps]]

    def _plan(self, table: Collection, order: KeyOrder, parts: list[list[FieldTest]]) -> _Plan:
        head = TUPLE if order.is_tuple else b""
        spans = _without((b"", AFTER), [(head, head + AFTER)])
        narrowed = [_narrow(tests, order, at) for at, tests in enumerate(parts)]
        prefixes = [head]
        for dropped, values in narrowed:
            kept = _without((b"", AFTER), dropped)
            spans += [(it + low, it + high) for it in prefixes for low, high in kept]
            longer = (it + value for it in prefixes for value in values)
            prefixes = [it for it in longer if self._count(table, (it, it + AFTER))]
        spans = sorted([*spans, *((it, it + AFTER) for it in prefixes)])
        counts = {it: count for it in spans if (count := self._count(table, it))}
        return _Plan(sum(counts.values()), [*counts], table)

    def _count(self, table: Collection, span: _Span) -> int:
        self._check()
        return table.count_between(*span, self._check)

    def _pointed_to(self, plan: _Plan) -> Iterable[Any] | None:
        """Return the sort keys to which the planned entries of an index point, or None if one is unclear."""
        decode = self._attributes.decoders(plan.index_name)[1]
        runs: list[list[Any]] = []
        for entries in batched(_rows_in(plan.table, plan.spans), _SORTED_AT_ONCE, strict=False):
            runs.append(run := [])
            for _, _, cell in entries:
                self._check()
                if not (found := sort_keys_of(self._source, [self._as_key(decode(cell))])):
                    return None
                run += found
            run.sort()
        return (sort_key for sort_key, _ in groupby(merge(*runs)))

    def _as_key(self, decoded: Any) -> Any:
        """Return a value that has the sort key of the application's key for which ``decoded`` stands."""
        cls = decoded.__class__
        if cls is EnumMember:
            tags = self._attributes.masks.tags.get(decoded.type_name, ())
            is_scalar = any(self._schema.classes[it].scalar for it in tags)
            return decoded.value if is_scalar else _plain_member(decoded.value)
        return tuple(map(self._as_key, decoded)) if cls is tuple else decoded


def _omits_no_match(index: Index, parts: list[list[FieldTest]]) -> bool:
    """Return True if the conditions rule out None in each field for which the index leaves a record out."""
    return all(
        field.keeps_none or not all(each.accepts(None) for each in tests)
        for field, tests in zip(index.ordered, parts, strict=True)
    )


def _narrow(tests: list[FieldTest], order: KeyOrder, at: int) -> tuple[list[_Span], set[bytes]]:
    """Return the spans that the conditions on one key item drop, and the single values to keep in them."""

    def encoded(values: Iterable[Any]) -> set[bytes]:
        found: set[bytes] = set()
        for value in values:
            with suppress(TypeError):  # No key is a NaN or a time of day.
                found.add(order.field(at, value))
        return found

    def may_match(*forms: Any) -> bool:
        return any(all(test.accepts(it) for test in tests) for it in forms)

    listed, kept = encoded([None]), encoded([None] if may_match(None) else [])
    for member in tests[0].operand.members() if tests else ():
        # A row may hold the value in place of the member, and the index then holds the member.
        sort_keys = encoded([member.value, _plain_member(member.value)])
        listed |= sort_keys
        kept |= sort_keys if may_match(member, member.value) else set()
    dropped = [(it, it + AFTER) for it in listed]
    for test in tests:
        values = encoded(_readings(test) or ())
        kinds = [[*it] for _, it in groupby(sorted(values), lambda it: it[:1])]
        if test.operator == "=" and values:
            whole = [(it[0][:1], successor(it[0][:1])) for it in kinds]
            return [*dropped, *whole], kept | values
        if test.operator in ORDERS:
            drops_first = (1 in ORDERS[test.operator]) != (at in order.descending)
            for it in kinds:
                kind = it[0][:1]
                dropped.append((kind, it[0]) if drops_first else (it[-1] + AFTER, successor(kind)))
    return dropped, kept


def _readings(test: FieldTest) -> list[Any] | None:
    """Return each value that a condition's text may stand for, or None unless its field is a plain scalar."""
    if (readings := test.operand.readings()) is not None:
        with suppress(Rejected):  # The text is too long.
            return [*readings, *keys_printed_as(test.operand.text, ())]
    return None


@lru_cache(maxsize=1024, typed=True)
def _plain_member(value: Any) -> Any:
    """Return a member of an enum that is no text or number itself. Only its value decides its sort key."""
    create: Any = Enum
    return create("Plain", [("member", value)]).member


def _without(whole: _Span, dropped: Iterable[_Span]) -> list[_Span]:
    """Return what is left of a span without some spans within it."""
    left: list[_Span] = []
    start, stop = whole
    for low, high in sorted(dropped):
        left.append((start, low))
        start = max(start, high)
    return [(low, high) for low, high in [*left, (start, stop)] if low < high]


def _rows_in(table: Collection, spans: Iterable[_Span]) -> Iterator[StoredRow]:
    for span in spans:
        for columns in table.scan(*span):
            yield from zip(*columns, strict=True)

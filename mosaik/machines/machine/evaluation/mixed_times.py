"""Find the key with which a command mixes naive and aware datetimes in a `Table` or an index.

Theory of operation
-------------------
Python cannot order a naive datetime and an aware one, so a range fails where it meets both. Keys that are
equal up to a datetime have sort keys with a common prefix (`span`). The byte after that prefix says whether
the datetime is naive or aware. So a single lookup tells whether a new key has neighbors of the other kind.
The same byte can occur within a number, which is ruled out by decoding the key, but only after such a match.

Only the state at the end of a command counts, so one command can convert all keys with one prefix. A prefix
that had both kinds before the command still takes both, and a time may move from there to any other prefix,
as it does when the status of its record changes. Otherwise the rows with such a prefix could no longer be
changed.
"""

# pyright: reportPrivateUsage=false

import re
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cached_property, partial
from typing import Any, Final

from mosaik.machines.machine.declarations.state import Attribute
from mosaik.machines.machine.evaluation.workspace import Workspace
from mosaik.machines.machine.indexes.keeper import is_complete
from mosaik.machines.machine.rows.store import SORTED, Rows
from mosaik.machines.machine.views.elements import Elements
from mosaik.machines.machine.views.mappings import TableView
from mosaik.machines.machine.views.view import elements_of
from mosaik.state_machine.protocol.calls import preview
from mosaik.state_machine.values.key_order import KeyOrder
from mosaik.state_machine.values.keys import AFTER, END, KINDS, OTHER_TIME, parts_of, successor
from mosaik.state_machine.values.table import Table

_KIND: Final = re.compile(b"[%b]" % re.escape(b"".join(OTHER_TIME)))
#: The bytes of a datetime in a sort key, including its kind.
_SIZE: Final = 9


def describe_mixed_times(
    workspace: Workspace, rows: Rows, values: Mapping[str, Any], opened: list[Elements]
) -> str:
    """Return why a command that has returned must be rejected, or "" if it has mixed no times.

    `values` has the attributes that it has used, with the indexes up to date, and `opened` their rows.
    """
    for name in workspace.timed:
        table: Any = values.get(name)
        if Table not in type(table).__mro__:  # The view of a dict may only claim that class.
            continue
        attribute, index = workspace.attributes[name], workspace.indexes.get(name)
        if index and index.definition.source in rows.heads and not is_complete(index, rows):
            continue  # An index is built from the records as they are.
        if isinstance(table, TableView) and (elements := elements_of(table)).origin is not None:
            added = {it: None for it, old in elements.overwritten.items() if old is None}
            removed = partial(_deleted_sort_keys, elements)
        elif name not in rows.heads or rows.heads[name][0] == SORTED:
            added = dict.fromkeys(table._sort_keys(b"", AFTER, False))
            removed = partial(_stored_sort_keys, attribute, name, rows, opened)
        else:
            continue  # It is still stored as the dict that an earlier release has declared.
        if found := _first_mixing(table, index.order if index else table._order, added, removed):
            sort_key, kind = found
            if index is None:
                what = f"the key {preview(table._key_at(sort_key))}"
            else:
                what = f"{index.definition.source}[{preview(elements_of(table).get(sort_key))}]"
            return (
                f"{attribute.where} cannot hold {what}: it has {KINDS[kind]} where another key has "
                f"{KINDS[OTHER_TIME[kind]]}, and the two cannot be ordered. Give all times a time zone, "
                "or none. To convert the stored ones, use a backfill or migrate()"
            )
    return ""


def _deleted_sort_keys(elements: Elements) -> Iterable[bytes]:
    return (it for it, old in elements.overwritten.items() if old and not elements.find(it))


def _stored_sort_keys(
    attribute: Attribute, name: str, rows: Rows, opened: list[Elements]
) -> Iterable[bytes]:
    """Return the sort keys that a table had before a command cleared or assigned it."""
    if name not in rows.heads:
        default: Any = attribute.default
        return default._sort_keys(b"", AFTER, False) if default.__class__ is Table else ()
    stored = {it for sort_keys, _, _ in rows.collections[name].scan() for it in sort_keys}
    for each in opened:
        if each.origin == name:  # Until the command ends, its writes are in the stored rows.
            stored.update(_deleted_sort_keys(each))
            stored -= {it for it, old in each.overwritten.items() if old is None}
    return stored


def _first_mixing(
    table: Table[Any, Any],
    order: KeyOrder | None,
    added: Collection[bytes],
    removed: Callable[[], Iterable[bytes]],
) -> tuple[bytes, bytes] | None:
    """Return an added sort key that mixes times under one prefix, and the byte that names its time's kind.

    Before the command, `table` lacked the sort keys `added`, and had those that `removed` returns.
    """
    earlier = None
    for sort_key in added:
        for match in _KIND.finditer(sort_key):
            span, kind = sort_key[: match.start()], match[0]
            if table._first_sort_key(*_limits(span, OTHER_TIME[kind])) is None:
                continue
            if table._first_sort_key(sort_key, sort_key + END) is None:
                break  # The command has removed it again.
            key = table._key_at(sort_key)
            if (span, KINDS[kind]) not in (order.parts_of(key) if order else parts_of(key)):
                continue
            earlier = earlier or _Earlier(table, added, removed())
            time = sort_key[len(span) :][:_SIZE]
            if not earlier.was_mixed(span, kind) and time not in earlier.moved:
                return sort_key, kind
    return None


def _limits(span: bytes, kind: bytes) -> tuple[bytes, bytes]:
    return span + kind, successor(span + kind)


class _Earlier:
    """A table as it was before a command: without the `added` sort keys, and with the `removed` ones."""

    def __init__(
        self, table: Table[Any, Any], added: Collection[bytes], removed: Iterable[bytes]
    ) -> None:
        self._table: Final = table
        self._added: Final = added
        self._removed: Final = sorted(removed)
        self._found: Final[dict[bytes, bool]] = {}

    def was_mixed(self, span: bytes, kind: bytes) -> bool:
        """Return True if the keys with the prefix `span` had times of this kind and of the other."""
        return self._had(*_limits(span, kind)) and self._had(*_limits(span, OTHER_TIME[kind]))

    @cached_property
    def moved(self) -> set[bytes]:
        """The encoded times that the command has removed from prefixes that had both kinds."""
        return {
            sort_key[match.start() :][:_SIZE]
            for sort_key in self._removed
            for match in _KIND.finditer(sort_key)
            if self.was_mixed(sort_key[: match.start()], match[0])
        }

    def _had(self, low: bytes, high: bytes) -> bool:
        if low not in self._found:
            kept = (it for it in self._table._sort_keys(low, high, False) if it not in self._added)
            has_lost = bisect_left(self._removed, low) < bisect_left(self._removed, high)
            self._found[low] = has_lost or any(kept)
        return self._found[low]

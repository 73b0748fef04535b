"""Fail a command or a migration that would store a value which its annotation does not allow.

Theory of operation
-------------------
**No change may increase the number of wrong values.** Earlier releases have stored such values, and the
application must be able to live with them. Reading is never checked.

A command may store a wrong value if it also replaces or deletes a row that has the same kind of wrong value
in the same field. It can thus change the other fields of such a row, move it, correct it or delete it.

The steps of a migration may store the types of earlier versions, so only its end is checked. It may rename
classes and fields, so only the totals are compared.

The rows that were replaced are read only after a wrong value was found among the written ones.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import chain, groupby
from operator import itemgetter
from typing import Any, Final, NamedTuple

from mosaik.errors import CodecError
from mosaik.machines.machine.checks.difference import Head
from mosaik.machines.machine.checks.wrong_values import WHOLE, WrongValues
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.declarations.state import Attribute
from mosaik.machines.machine.evaluation.row_names import describe_key
from mosaik.machines.machine.rows.collection import Cell, Row
from mosaik.machines.machine.rows.store import (
    DEFINE,
    DELETE,
    MOVE,
    PUT,
    VALUE,
    Change,
    operation_and_name,
)
from mosaik.machines.machine.views.access import Access
from mosaik.machines.machine.views.elements import Elements
from mosaik.machines.schema.subtyping import uncovered

#: A sort key, a key and a value.
type _Rows = Iterable[tuple[Any, Cell, Cell]]
_MANY_CHANGES: Final = 32


class _Wrong(NamedTuple):
    """A wrong value in the attribute `name`. `key` is its row's, and means nothing in a `VALUE` head."""

    text: str
    name: str
    kind: int = VALUE
    sort_key: Any = None
    key: Cell = None

    def error(self, attributes: Mapping[str, Attribute], access: Access, remedy: str) -> CodecError:
        where = attributes[self.name].where
        if self.kind != VALUE:
            where = describe_key(access, where, self.kind, self.sort_key, self.key)
        return CodecError(
            f"{where} cannot be stored, because it has {self.text}, which the annotation does not "
            f"allow. {remedy}"
        )


class DeclaredTypes:
    """Checks the changes of commands against this code's annotations.

    `attributes` have the defaults that are in force.
    """

    def __init__(self, schema: RowSchema, attributes: Mapping[str, Attribute]) -> None:
        self._schema: Final = schema
        self._attributes: Final = attributes

    @cached_property
    def _wrong(self) -> WrongValues:
        return WrongValues(self._schema, self._schema.code)

    def require(self, changes: list[Change], access: Access, opened: list[Elements]) -> None:
        """Raise `CodecError` if the `changes` of a command add a wrong value. `opened` are its containers."""
        if len(changes) < _MANY_CHANGES and self._are_known_to_fit(changes, access):
            return
        if not (added := [*self._added(changes, access, opened)]):
            return
        excess = Counter(each.text for each in added)
        for each in self._removed(changes, access, opened):
            excess -= Counter([each.text])
            if not excess:
                return
        culprit = self._culprit([it for it in added if it.text in excess], access, opened)
        raise culprit.error(self._attributes, access, "Correct the value or the annotation")

    def _are_known_to_fit(self, changes: list[Change], access: Access) -> bool:
        fits = self._wrong.is_known_to_fit
        for change in changes:
            if change[0] == PUT:
                is_known = fits(change[1], access.rows.heads[change[1]], change[3], change[4])
            elif change[0] == DEFINE and change[2] == VALUE:
                is_known = fits(change[1], WHOLE, None, change[3])
            else:
                is_known = change[0] == DELETE
            if not is_known:
                return False
        return True

    def _added(
        self, changes: list[Change], access: Access, opened: list[Elements]
    ) -> Iterator[_Wrong]:
        wrong, heads = self._wrong, dict[str, Head]()
        find = wrong.find if len(changes) < _MANY_CHANGES else wrong.find_in_many
        # Deletions would cut the runs short.
        added = (it for it in changes if it[0] != DELETE)
        for (operation, name), run in groupby(added, operation_and_name):
            if operation == PUT:
                head = heads.get(name) or access.rows.heads[name]
                for change, text in find(name, head, run, access.header):
                    access.check()
                    yield _Wrong(text, name, head[0], change[2], change[3])
            elif operation == DEFINE:
                for _, _, kind, cell in run:
                    heads[name] = kind, cell
                    for text in wrong.find_in_value(name, cell, access.header):
                        yield _Wrong(text, name)
            elif operation == MOVE:
                for new, old in name.items():
                    heads[new] = head = access.rows.heads[old]
                    if self._is_retyped(old, new):
                        yield from _in_rows(wrong, new, head, _earlier(old, access, opened), access)

    def _is_retyped(self, old: str, new: str) -> bool:
        """Return True if a container that moves between these attributes may have rows that no longer fit."""
        declared = self._schema.code.attributes
        return bool(uncovered(declared[old].type, declared[new].type))

    def _removed(
        self, changes: list[Change], access: Access, opened: list[Elements]
    ) -> Iterator[_Wrong]:
        """Yield the wrong values in the rows that `changes` replace or delete."""
        wrong, heads = self._wrong, access.rows.heads
        origins: dict[str, str] = changes[0][1] if changes[0][0] == MOVE else {}
        keys, replaced = _touched(changes)
        # The rows of a container that moves are still there, unless `_added` has counted them again.
        kept = {old for new, old in origins.items() if not self._is_retyped(old, new)}
        for name, sort_keys in keys.items():
            if (name in origins or name not in replaced) and name in wrong.types:
                origin = origins.get(name, name)
                rows = _earlier(origin, access, opened, sort_keys)
                yield from _in_rows(wrong, name, heads[origin], rows, access)
        for name in sorted((replaced - kept) & wrong.types.keys()):
            if name in heads:
                yield from _in_rows(
                    wrong, name, heads[name], _earlier(name, access, opened), access
                )
            else:
                yield from _in_default(wrong, name, self._attributes[name], access)

    def _culprit(self, added: list[_Wrong], access: Access, opened: list[Elements]) -> _Wrong:
        """Return the first of the `added` values whose row did not have such a value before."""
        for each in added:
            if each.kind == VALUE or each.name not in access.rows.collections:
                return each
            rows = _earlier(each.name, access, opened, [each.sort_key])
            earlier = _in_rows(self._wrong, each.name, access.rows.heads[each.name], rows, access)
            # The earlier container may have had another kind of sort key.
            with suppress(TypeError):
                if any(it.text == each.text for it in earlier):
                    continue
            return each
        return added[0]


def require_no_more_wrong_values(
    schemas: tuple[RowSchema, RowSchema],
    accesses: tuple[Access, Access],
    attributes: Mapping[str, Attribute],
    changes: list[Change],
) -> None:
    """Raise `CodecError` if the `changes` of a migration leave more wrong values than they replace.

    `schemas` and `accesses` are those from before and after it. `attributes` have the earlier defaults.
    """
    (old, new), (before, after) = (WrongValues(it, it.stored) for it in schemas), accesses
    keys, replaced = _touched(changes)

    def find(wrong: WrongValues, access: Access) -> Iterator[_Wrong]:
        for name in sorted(
            (keys.keys() | replaced) & access.rows.heads.keys() & wrong.types.keys()
        ):
            rows = _earlier(name, access, [], None if name in replaced else keys[name])
            yield from _in_rows(wrong, name, access.rows.heads[name], rows, access)

    def in_defaults() -> Iterator[_Wrong]:
        for name in (replaced & new.types.keys() & attributes.keys()) - before.rows.heads.keys():
            yield from _in_default(new, name, attributes[name], before)

    if not (left := Counter(each.text for each in find(new, after))):
        return
    found = Counter(each.text for each in chain(find(old, before), in_defaults()))
    if left.total() > found.total():
        culprit = next(it for it in find(new, after) if left[it.text] > found[it.text])
        raise culprit.error(attributes, after, "Correct migrate() or the annotation")


def _touched(changes: list[Change]) -> tuple[dict[str, dict[Any, None]], set[str]]:
    """Return the sort keys that `changes` write or delete, and the attributes that they replace whole."""
    keys: dict[str, dict[Any, None]] = {}
    replaced: set[str] = set()
    for (operation, name), run in groupby(changes, operation_and_name):
        if operation in (PUT, DELETE):
            keys.setdefault(name, {}).update(dict.fromkeys(map(itemgetter(2), run)))
        else:
            replaced.update((*name, *name.values()) if operation == MOVE else (name,))
    return keys, replaced


def _earlier(
    name: str, access: Access, opened: list[Elements], sort_keys: Iterable[Any] | None = None
) -> _Rows:
    """Yield all rows of an attribute, or those at `sort_keys`, without the writes of `opened` containers."""
    if (collection := access.rows.collections.get(name)) is None:
        return
    views = (each.overwritten for each in opened if each.origin == name)
    overwritten = next(views, dict[Any, Row | None]())
    if sort_keys is None:
        for row in collection.after(None):
            access.check()
            if row[0] not in overwritten:
                yield row
    for at in overwritten if sort_keys is None else sort_keys:
        access.check()
        if found := overwritten[at] if at in overwritten else collection.get(at):
            yield at, *found


def _in_rows(
    wrong: WrongValues, name: str, head: Head, rows: _Rows, access: Access
) -> Iterator[_Wrong]:
    if head[0] == VALUE:
        yield from (_Wrong(it, name) for it in wrong.find_in_value(name, head[1], access.header))
    for row, text in wrong.find(name, head, rows, access.header) if head[0] != VALUE else ():
        yield _Wrong(text, name, head[0], row[0], row[1])


def _in_default(
    wrong: WrongValues, name: str, attribute: Attribute, access: Access
) -> Iterator[_Wrong]:
    # A separate `Access` keeps the default's headers out of the changes.
    own = Access(access.rows, access.codec, access.check, is_query=False)
    with suppress(CodecError):
        cell = own.encode(attribute.initial(), attribute.where)
        yield from _in_rows(wrong, name, (VALUE, cell), (), own)

"""The last step of a migration: remove retired state from the rows."""

from collections.abc import Callable, Iterator
from contextlib import suppress

from mosaik.encoding.records import fields_of, is_record, retired_of
from mosaik.errors import ConfigError
from mosaik.machines.machine.cells import HEADERS, find_header, intern_headers
from mosaik.machines.machine.evaluation.transaction import Workspace
from mosaik.machines.machine.rows.collection import Cell, join_key, split_key
from mosaik.machines.machine.rows.store import DEFINE, DROP, PUT, VALUE, Change, Rows
from mosaik.machines.machine.views.access import Access
from mosaik.state_machine.values.classes import Classes
from mosaik.state_machine.values.shapes import UnsupportedValue


def remove_retired(
    workspace: Workspace, rows: Rows, version: int, check: Callable[[], None], *, renames: bool
) -> list[Change]:
    """Return the changes that remove the retired attributes and fields. Raise for undeclared ones.

    `workspace` is that of the migration, whose codec leaves the retired fields out. With `renames`,
    values whose class has a new name are written again too.
    """
    access = Access(rows, workspace.codec, check, is_query=False)
    stale = list(_stale_headers(workspace.classes, rows, version, renames=renames))

    def is_stale(cell: Cell) -> bool:
        return type(cell) is bytes and any(each in cell for each in stale)

    def rewritten(cell: Cell, where: str) -> Cell:
        if not is_stale(cell):
            return cell
        return access.encode(access.decode(cell, where, shared=False), where)

    def rewritten_rows(name: str, where: str) -> Iterator[Change]:
        (kind, head), collection = rows.heads[name], rows.collections[name]
        if is_stale(head):  # It names the factory of a `defaultdict`. A new head has no rows.
            yield DEFINE, name, kind, rewritten(head, where)
        for columns in collection.scan():
            check()
            for place, key, cell in zip(*columns, strict=True):
                if not any(map(is_stale, (head, key, cell))):
                    continue
                if collection.is_indexed and is_stale(key):
                    identity, exact = split_key(key)
                    new_key: Cell = join_key((identity, rewritten(exact, where)))
                else:
                    new_key = rewritten(key, where)
                yield PUT, name, place, new_key, rewritten(cell, where)

    changes: list[Change] = []
    for name, (kind, head) in sorted(rows.heads.items()):
        if name.startswith("@"):
            continue
        if (attribute := workspace.attributes.get(name)) is None:
            raise ConfigError(
                f"the attribute {name} has data, but is not declared. Declare it again, as "
                f"Annotated[TYPE, Retired({version})] to delete the data"
            )
        if retired_of(attribute.of) <= version:
            changes.append((DROP, name))
        elif kind == VALUE and is_stale(head):
            changes.append((DEFINE, name, VALUE, rewritten(head, attribute.where)))
        elif kind != VALUE and stale:
            changes += rewritten_rows(name, attribute.where)
    return changes + intern_headers(rows, access.headers)


def _stale_headers(classes: Classes, rows: Rows, version: int, *, renames: bool) -> Iterator[bytes]:
    """Yield the id of each header whose values must be written again."""
    for names, _, _ in rows.collections[HEADERS].scan() if HEADERS in rows.collections else ():
        for name in names:
            with suppress(UnsupportedValue):  # A header outlives the last value of its class.
                header = find_header(rows, name)
                layout = classes.layout(header)
                fields = fields_of(layout.shape.cls) if is_record(layout.shape.cls) else ()
                retired = {each.name for each in fields if each.retired <= version}
                has_retired = bool(retired - {each.name for each in layout.added})
                is_renamed = renames and classes.is_renamed(header)
                if layout.removed or has_retired or is_renamed:
                    yield name

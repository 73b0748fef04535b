"""The end of a migration, after which no row or timer needs what the new version has retired."""

from collections.abc import Callable, Iterator
from contextlib import suppress

from mosaik.errors import ConfigError
from mosaik.machines.machine.cells import HEADERS, find_header, intern_headers
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.methods import name_in
from mosaik.machines.machine.declarations.schedule import timers_in
from mosaik.machines.machine.evaluation.transaction import Workspace
from mosaik.machines.machine.rows.collection import Cell
from mosaik.machines.machine.rows.store import DEFINE, DROP, PUT, VALUE, Change, Rows
from mosaik.machines.machine.views.access import Access
from mosaik.machines.values.classes import Classes
from mosaik.machines.values.shapes import UnsupportedValue
from mosaik.primitives.encoding.records import fields_of, is_record, retired_of


def require_no_retired_timer(definition: Definition, rows: Rows, version: int) -> None:
    """Raise `ConfigError` if a timer has a command that the version has retired."""
    methods = (each.method for each in definition.commands.values())
    retired = {each.name for each in methods if each.retired <= version}
    for timer in timers_in(rows) if retired else ():
        if (name := name_in(timer.command)) in retired:
            raise ConfigError(
                f"version {version} retires the command {name}, but the timer {timer.key!r} would "
                "run it. Let such timers fire, or cancel or replace them in migrate()"
            )


def remove_retired(
    workspace: Workspace, rows: Rows, version: int, check: Callable[[], None], *, is_newest: bool
) -> list[Change]:
    """Return the changes that remove the retired attributes and fields. Raise for undeclared ones.

    `workspace` is that of the migration, whose codec leaves the retired fields out. With `is_newest`, the
    version is that of this code, and records also get their unmarked new fields and class names. The code of
    an earlier version may lack those.
    """
    access = Access(rows, workspace.codec, check, is_query=False)
    stale = list(_stale_headers(workspace.classes, rows, version, is_newest))

    def is_stale(cell: Cell) -> bool:
        return type(cell) is bytes and any(each in cell for each in stale)

    def rewritten(cell: Cell, where: str) -> Cell:
        return access.encode(access.decode(cell, where, shared=False), where)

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
            for columns in rows.collections[name].scan():
                check()
                for place, key, cell in zip(*columns, strict=True):
                    if is_stale(cell):
                        changes.append((PUT, name, place, key, rewritten(cell, attribute.where)))
    return changes + intern_headers(rows, access.headers)


def _stale_headers(classes: Classes, rows: Rows, version: int, is_newest: bool) -> Iterator[bytes]:
    """Yield the id of each header whose values must be written again."""
    for names, _, _ in rows.collections[HEADERS].scan() if HEADERS in rows.collections else ():
        for name in names:
            with suppress(UnsupportedValue):  # A header outlives the last value of its class.
                header = find_header(rows, name)
                layout = classes.layout(header)
                fields = fields_of(layout.shape.cls) if is_record(layout.shape.cls) else ()
                retired = {each.name for each in fields if each.retired <= version}
                has_retired = bool(retired - {each.name for each in layout.added})
                is_outdated = is_record(layout.shape.cls) and (
                    classes.is_renamed(header)
                    or any(it.since == 1 and it.name not in retired for it in layout.added)
                )
                if layout.removed or has_retired or (is_newest and is_outdated):
                    yield name

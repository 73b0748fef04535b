"""Decide which sweeps a schema change starts, ends or must wait for; see `Sweep`."""

from collections.abc import Container, Iterable, Mapping

import msgspec

from mosaik.encoding.records import NEVER
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.schedule import Timer, TimerChanges, find_timer
from mosaik.machines.machine.indexes.declaration import DeclaredIndex
from mosaik.machines.machine.indexes.keeper import is_complete
from mosaik.machines.machine.rows.store import DROP, Change, Rows
from mosaik.machines.machine.sweeps.store import (
    Sweep,
    SweepKind,
    count_sweeps,
    find_sweep,
    needs_slices,
    own_key,
    sweeps_in,
)
from mosaik.machines.schema.conversions import new_tables
from mosaik.machines.schema.spec import contents_of, structure_of
from mosaik.primitives.call_names import NAME_FIELD
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.state_machine.protocol.schema_change import RowDoesNotFit


def index_sweeps(
    rows: Rows, indexes: Mapping[str, DeclaredIndex], in_slices: Container[str]
) -> dict[str, Sweep]:
    """Return the background sweep, running or new, that builds each unfinished index, by the index's name.

    An index gets a new sweep only if its source is large, or if its name is in `in_slices`.
    """
    sweeps: dict[str, Sweep] = {}
    for name, index in indexes.items():
        source = index.definition.source
        if running := find_sweep(rows, own_key(SweepKind.INDEX, name)):
            sweeps[name] = running
        elif not is_complete(index, rows) and (
            needs_slices(rows, source) or (name in in_slices and source in rows.collections)
        ):
            total = rows.collections[source].count
            sweeps[name] = Sweep(SweepKind.INDEX, name, source, total, definition=index.text)
    return sweeps


def deletion_sweep(rows: Rows, name: str) -> Sweep:
    """Return a background job that deletes the `Retired` fields from the present elements of an attribute."""
    collection = rows.collections[name]
    return Sweep(SweepKind.DELETION, name, name, collection.count, end=collection.end(-1))


def start_sweeps(rows: Rows, sweeps: Iterable[Sweep], now_ms: int) -> list[Change]:
    """Return the row changes that start these index builds or deletions, except those that already run."""
    staged = TimerChanges(rows)
    for sweep in sweeps:
        key = own_key(sweep.kind, sweep.name)
        if find_sweep(rows, key) == sweep:
            continue
        if find_timer(rows, key) is not None:
            raise RowDoesNotFit(f"mosaik needs the key of the timer {key!r}. Cancel that timer")
        call = msgspec.msgpack.encode({NAME_FIELD: f"@{sweep.kind}"})
        staged.stage(key, Timer(now_ms + 1, key, call), sweep)
    return staged.changes()


def end_index_sweeps(rows: Rows, indexes: Mapping[str, DeclaredIndex]) -> list[Change]:
    """Return row changes that end the build of any index that is complete, redefined or not in `indexes`."""
    staged, drops = TimerChanges(rows), list[Change]()
    for key, sweep in sweeps_in(rows):
        if sweep.kind is not SweepKind.INDEX:
            continue
        index = indexes.get(sweep.name)
        if index is None or index.text != sweep.definition:
            drops.append((DROP, sweep.name))
            staged.stage(key, None)
        elif is_complete(index, rows):
            staged.stage(key, None)
    return drops + staged.changes()


def awaited_sweep(
    definition: Definition, rows: Rows, old: MachineSpec, new: MachineSpec
) -> Sweep | None:
    """Return a background job that must end before the schema in `new` replaces that in `old`, or None.

    A job that has stopped with an error is preferred. A migration must not see half of a backfill, and a
    backfill may still need the `Retired` values that the new schema deletes. A backfill over a dict cannot
    continue once the dict is a table. Every new schema waits for the jobs that delete `Retired` fields,
    because it might declare a half-deleted field again.
    """
    if not count_sweeps(rows) or structure_of(old) == structure_of(new):
        return None
    kinds = {SweepKind.DELETION}
    if new.version > old.version or _retired_part(definition, old, new):
        kinds.add(SweepKind.BACKFILL)
    tables = new_tables(definition.row_schema(old).stored, definition.row_schema(new).stored)
    awaited = (
        sweep
        for _, sweep in sweeps_in(rows)
        if sweep.kind in kinds or (sweep.kind is SweepKind.BACKFILL and sweep.source in tables)
    )
    return max(awaited, key=lambda sweep: bool(sweep.fault), default=None)


def require_no_backfill_of_retired(
    definition: Definition, rows: Rows, old: MachineSpec, new: MachineSpec
) -> None:
    """Raise `RowDoesNotFit` if the schema in `new` deletes `Retired` values while a backfill is running.

    The backfill may still need to read them.
    """
    for _, sweep in sweeps_in(rows):
        if sweep.kind is SweepKind.BACKFILL and (part := _retired_part(definition, old, new)):
            raise RowDoesNotFit(
                f"{part} is retired, so its values would be gone before the backfill {sweep.name} "
                "could read them. Deploy this release without Retired, and add that in the next one"
            )


def _retired_part(definition: Definition, old: MachineSpec, new: MachineSpec) -> str:
    """Return the name of a `Retired` field or attribute whose values the schema in `new` deletes, or ""."""
    if structure_of(old) == structure_of(new):
        return ""
    schema, drops = definition.row_schema(old), definition.drops(new.version)
    for each in schema.fields():
        if each.is_in_force and each.field.retired <= drops:
            return f"{each.cls.__name__}.{each.field.name}"
    for name, attribute in schema.code.attributes.items():
        has_values = name in schema.stored.attributes and attribute.index is None
        if has_values and attribute.retired_by <= drops:
            return definition.state.attributes[name].where
    return ""


def describe_lost_mark(definition: Definition, spec: MachineSpec, stored: Iterable[str]) -> str:
    """Return an error text if this code lacks a `Retired` field whose values are still being deleted, or "".

    The code must keep the field, with `Retired`, until that background job has ended. `stored` is the result
    of `MachineCode.stored_names`, which includes the running deletions.
    """
    recorded = contents_of(spec).schema
    if recorded is None or not any(it.startswith(own_key(SweepKind.DELETION, "")) for it in stored):
        return ""
    schema = definition.row_schema(spec)
    marked = {
        (schema.recorded_tags.get(each.tag, each.tag), each.field.stored_name)
        for each in schema.fields()
        if each.field.retired < NEVER
    }
    for tag in recorded.state.without_retired().classes:
        for name, field in recorded.classes[tag].fields.items():
            if field.retired and (tag, name) not in marked:
                return (
                    f"the values of {recorded.label(tag, name)} are still being deleted. Keep the "
                    "field with Retired() until `mosaik status` no longer shows that"
                )
    return ""

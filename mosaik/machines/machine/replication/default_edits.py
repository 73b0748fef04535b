"""What the comparison of schemas cannot know, because it needs the defaults in this code."""

import reprlib
from collections.abc import Callable, Iterator
from typing import Any

from mosaik.encoding.records import RecordField, fields_of
from mosaik.errors import GroupMismatch
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.evaluation.recorded_defaults import (
    encode_value,
    read_defaults,
)
from mosaik.machines.machine.evaluation.transaction import UNSAVABLE
from mosaik.machines.machine.evaluation.transition import replaced_defaults
from mosaik.machines.machine.rows.store import Rows
from mosaik.primitives.machine_record import MachineRecord
from mosaik.schema import flat
from mosaik.schema.change import SchemaChange, Verdict, needs_mark
from mosaik.state_machine.values.classes import Classes
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.stream import Writer, pack


def default_flaw(state: DeclaredState, schema: RowSchema, tag: str, name: str) -> str:
    """Say why the default of a new field cannot stand for the stored values, or return ""."""
    each = next(it for it in schema.fields() if (it.tag, it.field.stored_name) == (tag, name))
    if not each.field.has_default:
        return "it has no default"
    if not _is_fixed(each.field):
        return "its default varies"
    is_private = all(it.name != each.field.name for it in fields_of(each.cls))
    is_saved = is_private or _encode(state.classes_for(None), each.field.fixed_default())
    return "" if is_saved else "its default cannot be saved"


def edited_defaults(state: DeclaredState, schema: RowSchema) -> Iterator[SchemaChange]:
    """Yield each default of this code that differs from the recorded one, which stays."""
    defaults, classes = read_defaults(state, schema), state.classes_for(None)
    for name in sorted(defaults.attributes.keys() - replaced_defaults(schema, defaults)):
        attribute = state.attributes[name]
        yield from _edit(
            classes, attribute.where, defaults.attributes[name], attribute.default, "groups"
        )
    for each in schema.fields():
        if each.key in defaults.fields and _is_fixed(each.field):
            name, own = f"{each.cls.__name__}.{each.field.name}", each.field.fixed_default()
            yield from _edit(classes, name, defaults.fields[each.key], own, "values")


def edited_fingerprints(
    state: DeclaredState, schema: RowSchema, record: MachineRecord
) -> Iterator[SchemaChange]:
    """Refuse the edit of a default of which a flat record has only the fingerprint."""
    fields = {(it.tag, it.field.stored_name): it.field for it in schema.fields()}
    for tag, name, recorded in flat.fingerprints(record):
        if (field := fields.get((tag, name))) is None or name in schema.defaults.fields.get(
            tag, ()
        ):
            continue
        if _fingerprint(state, record, field.fixed_default) != recorded:
            yield needs_mark(
                f"the default of {schema.code.label(tag, name)} was changed",
                "It was too large for mosaik 0.11 to record. Restore it until every member has upgraded",
            )


def require_large_defaults(state: DeclaredState, record: MachineRecord, rows: Rows) -> None:
    """Likewise for an attribute. It always has rows, unless a leader of mosaik 0.10 has removed them."""
    for name, recorded in flat.attribute_fingerprints(record).items():
        attribute = None if name in rows.heads else state.attributes.get(name)
        if attribute is not None and _fingerprint(state, record, attribute.initial) != recorded:
            raise GroupMismatch(
                f"{attribute.where} has its earlier default, which was too large for the log. Restore "
                "that default until every member has upgraded"
            )


def _fingerprint(state: DeclaredState, record: MachineRecord, default: Callable[[], Any]) -> str:
    writer = Writer(state.classes_for(None, drops=record.version, omits_since=True))
    try:
        return flat.fingerprint_of(writer.tokens(default()), pack)
    except UNSAVABLE:
        return ""


def _edit(classes: Classes, name: str, old: Any, new: Any, scope: str) -> Iterator[SchemaChange]:
    if _encode(classes, old) != _encode(classes, new):
        edit = f"{reprlib.repr(old)} -> {reprlib.repr(new)}"
        yield SchemaChange(Verdict.FREE, f"default of {name}: {edit} (new {scope} only)")


def _encode(classes: Classes, value: Any) -> bytes:
    try:
        return encode_value(classes, copy_value(value))
    except UNSAVABLE:
        return b""


def _is_fixed(field: RecordField) -> bool:
    try:
        field.fixed_default()
    except TypeError:
        return False
    return True

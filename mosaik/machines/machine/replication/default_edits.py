"""Check the default values in this code, which a `Schema` does not contain and so cannot compare."""

import reprlib
from collections.abc import Iterator
from typing import Any, Final

from mosaik.encoding.records import RecordField, fields_of, private_fields_of
from mosaik.errors import Rejected
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.evaluation.recorded_defaults import (
    encode_value,
    read_defaults,
)
from mosaik.machines.machine.evaluation.transaction import UNSAVABLE
from mosaik.machines.machine.evaluation.transition import replaced_defaults
from mosaik.machines.machine.returned.rejections import rejection_fields
from mosaik.machines.schema.computed_defaults import find_computation
from mosaik.machines.schema.constant_defaults import constant_default
from mosaik.state_machine.protocol.schema_change import SchemaChange, Verdict
from mosaik.state_machine.values.classes import Classes
from mosaik.state_machine.values.copying import copy_value

_WHILE_PENDING: Final = (
    "if a command has relied on the old one, commands with the new one are refused until the field "
    "is in force"
)


def default_flaw(definition: Definition, tag: str, name: str) -> str:
    """Return why a new field's default cannot fill in for objects that were stored without the field, or "".

    `tag` is the name of the field's class in the schema, and `name` is the field's stored name.
    """
    cls = next(cls for cls, each in definition.tags.items() if each == tag)
    public = rejection_fields(cls) if issubclass(cls, Rejected) else fields_of(cls)
    field = next(it for it in (*public, *private_fields_of(cls)) if it.stored_name == name)
    if not field.has_default:
        return "it has no default"
    if not _is_fixed(field):
        return "its default may vary"
    if computation := find_computation(cls, field.name):
        return f"its default may vary, because each process computes `{computation:.100}` at import"
    classes = definition.state.classes_for(None)
    if cls not in definition.state.tags:
        classes.declare(definition.tags)
    is_private = all(it.name != field.name for it in public)
    is_saved = is_private or _encode(classes, field.fixed_default())
    return "" if is_saved else "its default cannot be saved"


def edited_defaults(state: DeclaredState, schema: RowSchema) -> Iterator[SchemaChange]:
    """Yield a `SchemaChange` for each default that differs between this code and the log.

    Such an edit is allowed. The existing state keeps the default that the log records.
    """
    defaults, classes = read_defaults(state, schema), state.classes_for(None)
    for name in sorted(defaults.attributes.keys() - replaced_defaults(schema, defaults)):
        attribute = state.attributes[name]
        yield from _edit(
            classes,
            attribute.where,
            defaults.attributes[name],
            attribute.default,
            "new groups only",
        )
    for each in schema.fields():
        if each.key in defaults.fields and _is_fixed(each.field):
            name, own = f"{each.cls.__name__}.{each.field.name}", each.field.fixed_default()
            scope = "new values only" if each.is_in_force else _WHILE_PENDING
            yield from _edit(classes, name, defaults.fields[each.key], own, scope)


def _edit(classes: Classes, name: str, old: Any, new: Any, scope: str) -> Iterator[SchemaChange]:
    if _encode(classes, old) != _encode(classes, new):
        edit = f"{reprlib.repr(old)} -> {reprlib.repr(new)}"
        yield SchemaChange(Verdict.FREE, f"default of {name}: {edit} ({scope})")


def _encode(classes: Classes, value: Any) -> bytes:
    try:
        return encode_value(classes, copy_value(value))
    except UNSAVABLE:
        return b""


def _is_fixed(field: RecordField) -> bool:
    try:
        constant_default(field)
    except TypeError:
        return False
    return True

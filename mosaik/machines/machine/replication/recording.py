"""Build the `MachineRecord`s with which the leader logs the schema and the defaults of a `Machine`.

Theory of operation
-------------------
A record has a *structure*, which is the commands and the `RowSchema`, and the defaults of what rows and calls
may leave out. The two change at different times:

* The structure comes from the code, once every member has the same: `successor`.
* A default is recorded once, and every later record carries it over. For a new attribute, field or argument,
  that happens before a leader with that code runs a command: `amended`. A row or a timer may hold the default
  of a part that is not in force, by leaving it out, so even that must not change. Older code ignores such a
  default, and the next `successor` drops it if the part was rolled back.

A record also has the fingerprints of the recorded defaults, as those of mosaik 0.11.0 do. From the first
change of the structure on, it lists a class that makes 0.10 refuse the data: `with_barrier`.
"""

import dataclasses
import json
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from mosaik.encoding.records import RecordField, retired_of
from mosaik.machines.machine.declarations.defaults import OF_CODE, Defaults
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.evaluation.recorded_defaults import (
    encode_attribute,
    encode_value,
    field_key,
    read_defaults,
)
from mosaik.machines.machine.evaluation.transaction import UNSAVABLE, Workspace
from mosaik.primitives.machine_record import (
    ATTRIBUTE_DEFAULT,
    BARRIER_CLASS,
    CALL_DEFAULT,
    CLASS_FORM,
    FIELD_DEFAULT,
    ROW_SCHEMA,
    MachineRecord,
    call_defaults_of,
    default_rows_of,
    recorded_defaults,
    revision_of,
    structure_of,
    with_defaults,
    with_revision,
)
from mosaik.schema.calls.defaults import added_defaults, omissible_defaults
from mosaik.schema.calls.retired import DELETED, recorded_calls
from mosaik.schema.calls.tree import Pairs, tree_of
from mosaik.state_machine.values.forms import describe_form

#: The bytes that one record adds for the defaults of attributes, and again for those of fields.
_MAX_NEW_BYTES: Final = 16 << 10

_Field = tuple[Any, RecordField]


def successor(
    definition: Definition, structure: MachineRecord, previous: MachineRecord | None
) -> MachineRecord:
    """Return a record with this code's ``structure``, and the defaults that ``previous`` has fixed."""
    state, version = definition.state, structure.version
    defaults = OF_CODE if previous is None else read_defaults(state, previous)
    schema = state.schema_of(structure)
    fields = [*_omitted_fields(state, schema, previous, defaults)]
    hashes = tuple(sorted(state.default_fingerprints(version, defaults).items()))
    record = _with_fingerprints(state, replace(structure, defaults=hashes), fields, defaults)
    # An attribute that always has rows has no default to carry over.
    if previous is not None:
        inherited = [it for it in previous.defaults if it[0] in defaults.lost & schema.attributes]
        record = replace(
            record, defaults=tuple(sorted(dict([*record.defaults, *inherited]).items()))
        )
    workspace = Workspace(state, schema, version, defaults)
    names = schema.attributes - defaults.unrecorded
    record = _with_forms(record, schema, schema if previous is None else state.schema_of(previous))
    if previous is not None:  # Not in a declaration: they may depend on the host.
        fields += schema.private_fields()
    record = _with_values(record, workspace, schema, names, fields, defaults)
    if previous is None:
        return with_revision(record, 0)
    record = with_defaults(record, CALL_DEFAULT, _call_defaults(definition, structure, previous))
    is_changed = structure_of(structure) != structure_of(previous)
    return with_revision(record, (revision_of(previous) or 0) + is_changed)


def with_barrier(structure: MachineRecord, previous: MachineRecord) -> MachineRecord:
    """Make mosaik 0.10 refuse a structure that differs from the previous one, and every later one."""
    path, types = ROW_SCHEMA + BARRIER_CLASS, dict(previous.types)
    is_changed = ROW_SCHEMA in types and structure_of(structure) != structure_of(previous)
    if path in types or is_changed:
        return replace(structure, types=(*structure.types, (path, "{}")))
    return structure


def amended(definition: Definition, record: MachineRecord) -> MachineRecord:
    """Return a record with the defaults of all that this code adds to it."""
    state, version = definition.state, record.version
    defaults, schema = read_defaults(state, record), state.schema_of(record)
    declared = {name for name, it in state.attributes.items() if version < retired_of(it.of)}
    names = declared - defaults.attributes.keys() - defaults.unrecorded
    fields = [(cls, field) for cls, field in schema.absent_fields() if version < field.retired]
    fields += schema.private_fields()
    fields = [(cls, field) for cls, field in fields if (cls, field.name) not in defaults.fields]
    calls = _pending_call_defaults(definition, record)
    if not calls.items() <= call_defaults_of(record).items():
        record = with_defaults(record, CALL_DEFAULT, calls, _MAX_NEW_BYTES)
    if not names and not fields:
        return record
    workspace = Workspace(state, schema, version, defaults)
    return _with_values(record, workspace, schema, names, fields, defaults)


def is_outdated(definition: Definition, record: MachineRecord) -> bool:
    """Return True if a record lacks a form of this code, or has a default of something that it lacks."""
    state = definition.state
    schema = state.schema_of(record)
    if _with_forms(record, schema, schema) != record:
        return True
    pending = call_defaults_of(record).keys() - {DELETED, *recorded_calls(record)}
    keys = {field_key(schema, *each) for each in (*schema.fields(), *schema.private_fields())}
    return bool(
        (pending and pending - _pending_call_defaults(definition, record).keys())
        or default_rows_of(record).keys() - state.attributes.keys()
        or recorded_defaults(record, FIELD_DEFAULT).keys() - keys
    )


def _omitted_fields(
    state: DeclaredState, schema: RowSchema, previous: MachineRecord | None, defaults: Defaults
) -> Iterable[_Field]:
    """Yield the fields that rows may lack. Other defaults are not needed, and may depend on the host."""
    before = schema if previous is None else state.schema_of(previous)
    is_known = previous is None or ROW_SCHEMA in dict(previous.types)
    for cls, field in schema.fields():
        # It is "" for a field that every row has, and None for a new one.
        fingerprint = before.parts[cls].get(field.name) if cls in before.parts else ""
        is_omitted = fingerprint != "" or field.since > 1 or _is_class_attribute(cls, field)
        is_omitted = is_omitted or not is_known or (cls, field.name) in defaults.fields
        if is_omitted and schema.version < field.retired:
            yield cls, field


def _is_class_attribute(cls: Any, field: RecordField) -> bool:
    """Return True for `field(default=..., init=False)`, which mosaik 0.10 did not write."""
    declared = getattr(cls, "__dataclass_fields__", {}).get(field.name)
    return (
        declared is not None and not declared.init and declared.default is not dataclasses.MISSING
    )


def _with_forms(record: MachineRecord, schema: RowSchema, before: RowSchema) -> MachineRecord:
    """Add the form of each class to those that it had, because rows keep theirs."""
    types = dict(record.types)
    for cls, name in schema.names.items():
        words = {*describe_form(cls).split(), *before.form_of(cls).split()}
        if words := words.union(before.former_members(cls)):
            types[CLASS_FORM + name] = " ".join(sorted(words))
    return replace(record, types=tuple(types.items()))


def _with_fingerprints(
    state: DeclaredState, structure: MachineRecord, fields: list[_Field], defaults: Defaults
) -> MachineRecord:
    version, types = structure.version, dict(structure.types)
    schema = state.schema_of(structure)
    for cls, field in fields if ROW_SCHEMA in types else ():
        path = ROW_SCHEMA + schema.names[cls]
        if field.name in (parts := json.loads(types[path])):
            parts[field.name] = state.field_fingerprint(cls, field, version, defaults)
            types[path] = json.dumps(parts, sort_keys=True)
    return replace(structure, types=tuple(types.items()))


def _with_values(
    record: MachineRecord,
    workspace: Workspace,
    schema: RowSchema,
    names: Iterable[str],
    fields: Iterable[_Field],
    defaults: Defaults,
) -> MachineRecord:
    """Add the defaults of some attributes and fields: all that were recorded, and the others that fit."""
    # The values for each prefix, by whether they are recorded already.
    values: dict[tuple[bool, str], dict[str, bytes]] = {}
    for name in names:
        if encoded := encode_attribute(workspace, name):
            values.setdefault((name in defaults.attributes, ATTRIBUTE_DEFAULT), {})[name] = encoded
    for cls, field in fields:
        with suppress(*UNSAVABLE):
            encoded = encode_value(workspace.classes, defaults.of_field(cls, field))
            kind = (cls, field.name) in defaults.fields, FIELD_DEFAULT
            values.setdefault(kind, {})[field_key(schema, cls, field)] = encoded
    for (is_recorded, prefix), each in sorted(values.items(), reverse=True):
        record = with_defaults(record, prefix, each, None if is_recorded else _MAX_NEW_BYTES)
    return record


def _pending_call_defaults(definition: Definition, record: MachineRecord) -> dict[str, bytes]:
    """Return the defaults of the parts that this code adds to the commands of a record."""
    own = definition.command_calls.schema(record.version)
    pairs = Pairs(tree_of(recorded_calls(record)), tree_of(own))
    return added_defaults(definition.command_type, record.version, pairs, call_defaults_of(record))


def _call_defaults(
    definition: Definition, structure: MachineRecord, previous: MachineRecord
) -> dict[str, bytes]:
    """Return the defaults of the parts that timers and older callers may leave out."""
    old, new, earlier = dict(previous.schema), dict(structure.schema), call_defaults_of(previous)
    return omissible_defaults(definition.command_type, structure.version, old, new, earlier)

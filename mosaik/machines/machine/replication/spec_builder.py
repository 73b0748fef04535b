"""Build the `MachineSpec` in which the log records a `Machine`'s schema, defaults and history.

Theory of operation
-------------------
A spec has a `Schema`, and the defaults of what rows and calls may leave out. The two change at different
times:

* The schema comes from the code, once every member has the same: `successor`.
* The default of a new attribute, field or argument is recorded before a leader with that code runs a command:
  `amended`. No member is refused because of it, so that needs no agreement.

Later specs keep a default if its attribute, field or argument is in the schema in force, or if stored rows
may depend on it; see `pending_defaults`. If a new type does not allow the old default, `Transition` writes
that value into the rows instead.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from mosaik.encoding.records import NEVER
from mosaik.machines.machine.declarations.defaults import OF_CODE, Defaults
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.row_schema import RowSchema, StoredField
from mosaik.machines.machine.evaluation.pending_defaults import (
    ARGUMENTS_FLAG,
    attribute_flag,
    field_flag,
)
from mosaik.machines.machine.evaluation.recorded_defaults import (
    encode_attribute,
    encode_value,
    read_defaults,
)
from mosaik.machines.machine.evaluation.transaction import UNSAVABLE
from mosaik.machines.machine.evaluation.transition import replaced_defaults
from mosaik.machines.machine.evaluation.workspace import Workspace
from mosaik.machines.machine.returned.defaults import returned_defaults
from mosaik.machines.schema.calls.defaults import added_defaults, omissible_defaults
from mosaik.machines.schema.calls.retired import deleted_parts, recorded_calls, recorded_trees
from mosaik.machines.schema.calls.tree import Pairs
from mosaik.machines.schema.contents import EncodedDefaults
from mosaik.machines.schema.model import Schema
from mosaik.machines.schema.renames import renamed_keys
from mosaik.machines.schema.spec import contents_of, structure_of, with_contents, with_defaults
from mosaik.primitives.machine_spec import MachineSpec, has_room

#: The bytes that one spec adds for the defaults of attributes, and again for fields and for arguments.
MAX_NEW_BYTES: Final = 12 << 10


def first(definition: Definition, structure: MachineSpec) -> MachineSpec:
    """Return a new group's first spec: `structure`, which has only the schema, plus this code's defaults."""
    schema = definition.row_schema(structure)
    names = schema.stored.attributes
    return _fitted(with_defaults(structure, _encoded(definition, schema, OF_CODE, names, ())), ())


def successor(
    definition: Definition, structure: MachineSpec, previous: MachineSpec, flags: Container[str]
) -> MachineSpec:
    """Return the spec that follows `previous` in the log: this code's schema, with the earlier defaults kept.

    `structure` is a spec with only the schema. `flags` are the usage flags that tell on which defaults of new
    attributes, fields and arguments a command has relied.
    """
    old, new = _without_unused(definition, previous, flags), definition.row_schema(structure)
    before = contents_of(previous)
    defaults = read_defaults(definition.state, old)
    replaced = replaced_defaults(old, defaults)
    attributes = {name: it for name, it in defaults.attributes.items() if name not in replaced}
    # The other defaults are not needed, and may depend on the host.
    lacking = {it.key for it in old.fields() if not it.is_in_force or before.schema is None}
    needed = (lacking | defaults.fields.keys()) - defaults.unfit
    encoded = _encoded(
        definition,
        new._replace(defaults=_of_other_releases(old, new)),
        Defaults(attributes, defaults.fields),
        new.stored.attributes,
        [each for each in new.fields() if each.is_in_force and each.key in needed],
    )
    encoded = with_fields(encoded, returned_defaults(definition, previous, structure), old.defaults)
    calls, earlier = recorded_calls(previous), old.defaults.arguments
    arguments = {path: earlier[path] for path in earlier.keys() - calls.parts.keys()}
    arguments |= omissible_defaults(
        definition.commands_under(previous).union,
        structure.version,
        calls,
        recorded_trees(structure),
        earlier,
    )
    history = old.history.after(old.in_force, new.in_force)
    contents = replace(
        contents_of(structure),
        defaults=replace(encoded, arguments=arguments),
        history=replace(history, deleted_arguments=deleted_parts(calls, recorded_calls(structure))),
        revision=before.revision + (structure_of(structure) != structure_of(previous)),
    )
    return _fitted(with_contents(structure, contents), old.defaults.attributes)


def amended(definition: Definition, spec: MachineSpec, flags: Container[str]) -> MachineSpec:
    """Return `spec` with the defaults of the attributes, fields and arguments that this code adds.

    The schema of the spec stays the same.
    """
    schema = _without_unused(definition, spec, flags)
    defaults = read_defaults(definition.state, schema)
    names = schema.code.without_retired().attributes.keys() - schema.stored.attributes.keys()
    fields = [it for it in schema.fields() if not it.is_in_force and it.field.retired == NEVER]
    kept = {*defaults.attributes, *defaults.fields, *defaults.refusals(flags)}
    fields = [each for each in fields if each.key not in kept]
    encoded = _encoded(definition, schema, defaults, names.difference(kept), fields)
    commands = definition.commands_under(spec)
    pairs = Pairs(recorded_calls(spec), commands.tree(spec.version))
    added = added_defaults(commands.union, spec.version, pairs, encoded.arguments)
    if ARGUMENTS_FLAG in flags:
        added |= encoded.arguments
    arguments = encoded.arguments | _within_limit(added, encoded.arguments)
    by_tag = renamed_keys(encoded.fields, schema.recorded_tags)
    return with_defaults(spec, EncodedDefaults(encoded.attributes, by_tag, arguments))


def _fitted(spec: MachineSpec, recorded: Container[str]) -> MachineSpec:
    """Return `spec` within its size limit, by dropping the largest defaults of new attributes.

    The state then stores those values explicitly. The defaults of the attributes in `recorded` are never
    dropped.
    """
    defaults = contents_of(spec).defaults
    kept = dict(defaults.attributes)
    spare = sorted((len(each), name) for name, each in kept.items() if name not in recorded)
    while spare and not has_room(spec):
        del kept[spare.pop()[1]]
        spec = with_defaults(spec, replace(defaults, attributes=kept))
    return spec


def _without_unused(definition: Definition, spec: MachineSpec, flags: Container[str]) -> RowSchema:
    """Return the `RowSchema` for `spec`, without the defaults of new items on which no command has relied.

    An attribute, field or argument is new while the schema in `spec` lacks it. `flags` are the usage flags
    that tell which of their defaults are in use.
    """
    schema, calls = definition.row_schema(spec), recorded_calls(spec).parts
    defaults, parts = schema.defaults, _parts_of(schema.in_force)
    parts |= {("", name) for name in defaults.attributes if attribute_flag(name) in flags}
    for tag, fields in defaults.fields.items():
        parts |= {(tag, name) for name in fields if field_flag(name) in flags}
    arguments = defaults.arguments.items()
    used = {path: each for path, each in arguments if path in calls or ARGUMENTS_FLAG in flags}
    return schema._replace(defaults=replace(_selected(defaults, parts), arguments=used))


def _of_other_releases(old: RowSchema, new: RowSchema) -> EncodedDefaults:
    """Return the log's defaults for attributes and fields that neither the `old` nor the `new` schema has.

    They belong to a later version, or to another release of the application.
    """
    defaults = old.defaults
    parts = {("", name) for name in defaults.attributes}
    fields = {(tag, name) for tag, each in defaults.fields.items() for name in each}
    parts |= {it for it in fields if it[0] in new.stored.classes}
    # Results and events may also lack a field of a class that is not stored.
    pending = fields - _parts_of(old.in_force) - _parts_of(new.in_force)
    parts |= {it for it in pending if it[0] in new.in_force.classes}
    retired = _parts_of(old.code) - _parts_of(old.code.without_retired())
    return _selected(defaults, parts - _parts_of(old.stored) - _parts_of(new.stored) - retired)


def _parts_of(schema: Schema) -> set[tuple[str, str]]:
    """Return (class name, field name) for each field of a schema, and ("", name) for each attribute."""
    fields = {
        (tag, it) for tag, cls in schema.classes.items() for it in (*cls.fields, *cls.private)
    }
    return fields | {("", name) for name in schema.attributes}


def _selected(defaults: EncodedDefaults, parts: set[tuple[str, str]]) -> EncodedDefaults:
    attributes = {name: each for name, each in defaults.attributes.items() if ("", name) in parts}
    fields = {
        tag: {name: each for name, each in values.items() if (tag, name) in parts}
        for tag, values in defaults.fields.items()
    }
    return EncodedDefaults(attributes, {tag: each for tag, each in fields.items() if each})


def _encoded(
    definition: Definition,
    schema: RowSchema,
    defaults: Defaults,
    names: Iterable[str],
    fields: Iterable[StoredField],
) -> EncodedDefaults:
    """Return the encoded defaults in `schema`, plus those of the attributes `names` and of `fields`."""
    workspace = Workspace(definition.state, schema, defaults, definition.drops(schema.version))
    attributes = {name: rows for name in names if (rows := encode_attribute(workspace, name))}
    values: dict[tuple[str, str], bytes] = {}
    recorded: set[tuple[str, str]] = set()
    for each in fields:
        key = each.tag, each.field.stored_name
        with suppress(*UNSAVABLE):
            values[key] = encode_value(workspace.classes, defaults.of_field(each.cls, each.field))
        if each.key in defaults.fields:
            recorded.add(key)
    by_tag = {tag: dict(each) for tag, each in schema.defaults.fields.items()}
    for (tag, name), value in _within_limit(values, recorded).items():
        by_tag.setdefault(tag, {})[name] = value
    attributes = schema.defaults.attributes | _within_limit(attributes, defaults.attributes)
    return replace(schema.defaults, attributes=attributes, fields=by_tag)


def with_fields(
    defaults: EncodedDefaults, values: Mapping[tuple[str, str], bytes], earlier: EncodedDefaults
) -> EncodedDefaults:
    """Return `defaults` plus the encoded field defaults in `values`, as far as the size limit allows.

    A default that is also in `earlier`, and so is in the log already, is always added.
    """
    recorded = {(tag, name) for tag, each in earlier.fields.items() for name in each}
    by_tag = {tag: dict(each) for tag, each in defaults.fields.items()}
    for (tag, name), value in _within_limit(values, recorded).items():
        by_tag.setdefault(tag, {})[name] = value
    return replace(defaults, fields=by_tag)


def _within_limit[K: (str, tuple[str, str])](
    values: Mapping[K, bytes], recorded: Collection[K]
) -> dict[K, bytes]:
    """Return the encoded defaults whose keys are in `recorded`, and as many others as fit `MAX_NEW_BYTES`.

    The smallest of the others are chosen first.
    """
    chosen: dict[K, bytes] = {}
    room = MAX_NEW_BYTES
    for key in sorted(values, key=lambda key: (len(values[key]), key)):
        room -= 0 if key in recorded else len(values[key])
        if key in recorded or room >= 0:
            chosen[key] = values[key]
    return chosen

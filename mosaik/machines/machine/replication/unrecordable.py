"""Find a default of a new field or argument that the log cannot record before the upgrade is complete.

See `mosaik.replica.apply.versions.defaults` for what happens to a command that relies on one.
"""

from collections.abc import Iterator
from contextlib import suppress

from mosaik.encoding.annotations import union_members
from mosaik.encoding.records import NEVER
from mosaik.machines.machine.declarations.defaults import OF_CODE
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.evaluation.recorded_defaults import encode_value, read_defaults
from mosaik.machines.machine.evaluation.transaction import UNSAVABLE
from mosaik.machines.machine.replication import spec_builder
from mosaik.machines.machine.returned.classes import Gaps, described_fields
from mosaik.machines.machine.returned.defaults import pending_result_defaults
from mosaik.machines.schema.calls.defaults import added_defaults, unfit_defaults
from mosaik.machines.schema.calls.retired import recorded_calls
from mosaik.machines.schema.calls.tree import Pairs
from mosaik.machines.schema.contents import EncodedDefaults
from mosaik.machines.schema.spec import call_defaults_of, contents_of
from mosaik.primitives.machine_spec import MachineSpec


def describe_unrecordable(definition: Definition, spec: MachineSpec) -> str:
    """Return why the log cannot record the default of a field or argument that this code adds, or "".

    Either another release has recorded a default of another type under that name, or the new defaults are too
    large. The text includes the remedy.
    """
    if name := next(_of_another_type(definition, spec), ""):
        return (
            f"it relies on new defaults, and another release has recorded a default of another type "
            f"for {name}. Give that another name, or the type that it has in the other release"
        )
    if name := next(_too_large(definition, spec), ""):
        return (
            f"it relies on new defaults, and that of {name} cannot be recorded, because together they "
            f"exceed {spec_builder.MAX_NEW_BYTES >> 10} KiB. Use a smaller default, such as None. Or "
            "deploy the new code on every member, and run `mosaik upgrade`"
        )
    return ""


def _of_another_type(definition: Definition, spec: MachineSpec) -> Iterator[str]:
    """Yield the new fields and arguments for which another release recorded a default of another type."""
    gaps = Gaps(definition, spec)
    schema = gaps.schema
    contradicted = read_defaults(definition.state, schema).contradicted
    yield from (
        f"{it.cls.__name__}.{it.field.name}" for it in schema.fields() if it.key in contradicted
    )
    results, recorded = pending_result_defaults(definition, spec), contents_of(spec).defaults
    for cls, tag in definition.tags.items():
        recorded_tag = schema.recorded_tags.get(tag, tag)
        for field in described_fields(cls):
            own = results.get((recorded_tag, field.stored_name))
            other = recorded.fields.get(recorded_tag, {}).get(field.stored_name, own)
            if own not in (None, other) and not gaps.recorded_default(cls, field):
                yield f"{cls.__name__}.{field.name}"
    in_force = recorded_calls(spec).parts
    pending = {path: it for path, it in recorded.arguments.items() if path not in in_force}
    for call in union_members(definition.commands_under(spec).union) if pending else ():
        yield from unfit_defaults(call, spec.version, pending)


def _too_large(definition: Definition, spec: MachineSpec) -> Iterator[str]:
    """Yield the names of new fields and arguments whose defaults exceed the size that the log can record."""
    # Without usage flags, every default that is not in force counts as new.
    amended = spec_builder.amended(definition, spec, ())
    schema, classes = definition.row_schema(amended), definition.state.classes_for(None)
    for cls, tag, field, is_in_force in schema.fields():
        is_recorded = field.stored_name in schema.defaults.fields.get(tag, {})
        if not (is_in_force or is_recorded) and field.retired == NEVER:
            with suppress(*UNSAVABLE):  # A field without a constant default needs a migration.
                encode_value(classes, OF_CODE.of_field(cls, field))
                yield f"{cls.__name__}.{field.name}"
    results, none = pending_result_defaults(definition, spec), EncodedDefaults()
    fitting = spec_builder.with_fields(none, results, none).fields
    yield from (f"{tag}.{name}" for tag, name in results if name not in fitting.get(tag, {}))
    commands = definition.commands_under(spec)
    pairs = Pairs(recorded_calls(spec), commands.tree(spec.version))
    added = added_defaults(commands.union, spec.version, pairs, {})
    yield from sorted(added.keys() - call_defaults_of(amended).keys())

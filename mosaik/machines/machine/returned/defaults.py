"""Choose the defaults that the log records for new fields of results, events and `Rejected` exceptions."""

from contextlib import suppress

from mosaik.encoding.records import private_fields_of
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.evaluation.recorded_defaults import encode_value
from mosaik.machines.machine.evaluation.transaction import UNSAVABLE
from mosaik.machines.machine.returned.classes import Gaps, ReturnedClasses, described_fields
from mosaik.machines.schema.constant_defaults import constant_default
from mosaik.machines.schema.model import Role
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.state_machine.values.copying import copy_value


def pending_result_defaults(
    definition: Definition, spec: MachineSpec
) -> dict[tuple[str, str], bytes]:
    """Return the encoded defaults of the fields that this code adds to the classes of results.

    They fill in for results from older code. The keys are the class's name in `spec` and the field's stored
    name. Classes that are stored in the state are left out, because their defaults are recorded anyway.
    """
    gaps = Gaps(definition, spec)
    schema = gaps.schema
    tags = schema.in_force.tags_with(Role.RETURNED) - schema.stored.classes.keys()
    classes = ReturnedClasses(gaps, definition.description.classes, str)
    defaults: dict[tuple[str, str], bytes] = {}
    for cls, tag in definition.tags.items():
        for field in described_fields(cls) if tag in tags else ():
            if not (gaps.is_in_force(cls, field) or gaps.is_retired(field)):
                with suppress(*UNSAVABLE):  # Such a field cannot be filled.
                    encoded = encode_value(classes, copy_value(constant_default(field)))
                    defaults[schema.recorded_tags.get(tag, tag), field.stored_name] = encoded
    return defaults


def returned_defaults(
    definition: Definition, previous: MachineSpec, structure: MachineSpec
) -> dict[tuple[str, str], bytes]:
    """Return the encoded defaults that a new schema records for the fields of results and events.

    `previous` has the current schema, and `structure` the new one. The keys are the class's name in the
    schema and the field's stored name. A field gets a recorded default when it is added to a class that the
    log's schema already had, and then keeps it. Classes that are stored in the state under both schemas are
    left out, because their defaults are recorded anyway.
    """
    old, new = Gaps(definition, previous), Gaps(definition, structure)
    in_force = new.schema.in_force
    tags = in_force.tags_with(Role.RETURNED | Role.QUERY_RETURNED)
    tags &= old.schema.in_force.classes.keys()
    tags -= old.schema.stored.classes.keys() & new.schema.stored.classes.keys()
    classes = ReturnedClasses(new, in_force.classes, str)
    defaults: dict[tuple[str, str], bytes] = {}
    for cls, tag in definition.tags.items():
        for field in (*described_fields(cls), *private_fields_of(cls)) if tag in tags else ():
            if field.stored_name not in (
                *in_force.classes[tag].fields,
                *in_force.classes[tag].private,
            ):
                continue
            if encoded := old.recorded_default(cls, field):
                defaults[tag, field.stored_name] = encoded
            elif not old.is_in_force(cls, field):
                with suppress(*UNSAVABLE):  # Such a field cannot be filled.
                    default = copy_value(constant_default(field))
                    defaults[tag, field.stored_name] = encode_value(classes, default)
    return defaults

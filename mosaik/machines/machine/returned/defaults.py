"""Choose the defaults that the log records for the fields of results, events and rejections."""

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
    """Return the defaults that this code fills into results that lack a new field, by tag and stored name.

    The tags are those of the spec. Stored classes are left out, because their rows need the same defaults.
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
    """Return the defaults of returned fields for the next machine spec, by tag and stored name.

    A field gets one when it comes into force in a class that was in force already, and then keeps it. The
    classes that were and remain stored are left out, because their rows need the same defaults.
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

"""Find the defaults that another release has recorded in the log, and that this code's types forbid.

They belong to attributes, fields and arguments that the log's schema does not have yet; see
`pending_defaults`.
"""

from collections.abc import Container
from typing import Any

from mosaik.encoding.annotations import union_members
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.evaluation.pending_defaults import ARGUMENTS_FLAG
from mosaik.machines.machine.evaluation.recorded_defaults import read_defaults
from mosaik.machines.schema.calls.defaults import unfit_defaults
from mosaik.machines.schema.calls.retired import recorded_calls
from mosaik.machines.schema.spec import call_defaults_of
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.state_machine.protocol.schema_change import SchemaChange, needs_mark


def contradicted_arguments(definition: Definition, spec: MachineSpec) -> dict[Any, SchemaChange]:
    """Return the commands in which a new argument's type forbids the default that the log records for it.

    Another release has then added an argument with the same name and another type. The result maps the class
    of each such call to the reason for refusing it.
    """
    in_force = recorded_calls(spec).parts
    pending = {path: it for path, it in call_defaults_of(spec).items() if path not in in_force}
    calls = union_members(definition.commands_under(spec).union) if pending else ()
    return {
        call: needs_mark(
            f"the type of {path} does not allow the default with which another release has run commands",
            "Keep that type in a union, or give the argument another name",
        )
        for call in calls
        for path in unfit_defaults(call, spec.version, pending)
    }


def contradicted_defaults(
    definition: Definition, spec: MachineSpec, flags: Container[str]
) -> list[SchemaChange]:
    """Return an error for each default from another release that is in use, but unfit for this code's types.

    This concerns only attributes, fields and arguments that the log's schema does not have yet. `flags` are
    the usage flags of the defaults on which a command has relied; see `pending_defaults`.
    """
    defaults = read_defaults(definition.state, definition.row_schema(spec))
    arguments = contradicted_arguments(definition, spec) if ARGUMENTS_FLAG in flags else {}
    return [*defaults.refusals(flags).values(), *arguments.values()]

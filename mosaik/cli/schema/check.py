"""Finds the schema changes that ``mosaik schema check`` lists.

The verdict on a change comes from the same code with which a node compares its machine with the schema that
the log records (the `MachineSpec`).
"""

import json
from collections.abc import Iterator, Sequence
from typing import Final

from mosaik.cli.schema.defaults import ARGUMENTS, ATTRIBUTES, FIELDS, TASK_ARGUMENTS
from mosaik.cli.schema.file import SchemaFile, describe_machine
from mosaik.machines.machine.base import runner_of
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.evaluation.contradictions import contradicted_defaults
from mosaik.machines.machine.evaluation.transition import describe_undeclared
from mosaik.machines.machine.sweeps.planning import describe_lost_mark
from mosaik.machines.schema.calls.retired import recorded_calls
from mosaik.primitives.call_names import TASK_PREFIX, describe_call
from mosaik.primitives.machine_spec import MachineSpec, Schema
from mosaik.protocol.reports.operations import RecordedSchema
from mosaik.replica.apply.kind import MachineKind
from mosaik.state_machine.protocol.forgotten_version import describe_forgotten_version
from mosaik.state_machine.protocol.schema_change import (
    SchemaChange,
    Verdict,
    describe_refusals,
    needs_mark,
)

#: What an edited default applies to.
_SCOPES: Final = {
    ATTRIBUTES: "groups",
    FIELDS: "values",
    ARGUMENTS: "calls",
    TASK_ARGUMENTS: "tasks",
}


def compare_with_file(kind: MachineKind, file: SchemaFile) -> list[SchemaChange]:
    """Return how a machine's code differs from the schema in a file that ``mosaik schema dump`` wrote."""
    spec = file.spec()
    if other := _other_machine(kind, spec, f"{file.machine} in the file"):
        return [other]
    earlier = [tuple(sorted(each.items())) for each in file.earlier_commands]
    changes = _compare(kind, spec, earlier)
    if not describe_refusals(changes):  # Otherwise a default may differ only because its type does.
        changes += _edited_defaults(file, describe_machine(kind))
    return _by_verdict(changes)


def compare_with_group(kind: MachineKind, recorded: RecordedSchema) -> list[SchemaChange]:
    """Return how a machine's code differs from the schema that a running group has recorded."""
    if other := _other_machine(kind, recorded.spec, f"the group's {recorded.machine}"):
        return [other]
    changes = _compare(kind, recorded.spec, recorded.earlier)
    refusals: dict[str, SchemaChange] = {}
    if (runner := runner_of(kind.machine)) and recorded.spec.version <= kind.code.version:
        schema = runner.definition.row_schema(recorded.spec)
        changes += contradicted_defaults(runner.definition, recorded.spec, recorded.stored)
        if lost := describe_lost_mark(runner.definition, recorded.spec, recorded.stored):
            changes.append(needs_mark(lost, ""))
        refusals.update(
            _refuse_undeclared(f"{type(kind.machine).__name__}.", schema, recorded.stored)
        )
    for name, holder in sorted(recorded.holders.items()):
        call = describe_call("command", type(kind.machine).__name__, name)
        refusals[call] = _refuse_removal(f"{call} was removed or renamed", name, holder)
    for at, change in enumerate(changes):
        if change.subject in refusals and change.verdict is not Verdict.NEEDS_MARK:
            changes[at] = refusals[change.subject]._replace(subject=change.subject)
    return _by_verdict(changes)


def judge_rows(misfit: str, *, migrates: bool) -> SchemaChange:
    """Return the verdict on whether the stored rows fit the narrower types of the new code.

    ``misfit`` describes the first row that does not fit, and is empty if all rows fit. Such a row prevents
    the deploy, unless the code ``migrates`` to a new version and so can convert the row.
    """
    if not misfit:
        return SchemaChange(Verdict.NARROWING, "the rows were checked, and all of them fit now")
    if migrates:
        advice = "Or convert them in migrate(), before which calls that read them fail"
        return SchemaChange(Verdict.NARROWING, misfit, advice)
    return needs_mark(misfit, "Or keep the wider type in this release")


def _refuse_undeclared(
    prefix: str, schema: RowSchema, stored: list[str]
) -> Iterator[tuple[str, SchemaChange]]:
    """Yield a name and a refusal for each attribute that has stored data, but is missing from the code."""
    for name, attribute in schema.stored.attributes.items():
        if name in stored and name not in schema.code.attributes and attribute.index is None:
            subject = f"attribute {prefix}{attribute.label or name}"
            yield subject, needs_mark(describe_undeclared(name, prefix), "")


def _refuse_removal(removal: str, name: str, holder: str) -> SchemaChange:
    if name.startswith(TASK_PREFIX):
        return needs_mark(
            f"{removal}, but it has pending or failed calls, such as {holder}",
            "Keep it until they have ended, or use `mosaik task cancel`. If it was renamed, "
            f"write @task(name={name.removeprefix(TASK_PREFIX)!r})",
        )
    return needs_mark(
        f"{removal}, but the timer {holder!r} would run it",
        "Keep it until such timers have fired, or use `mosaik timer cancel`. If it was renamed, "
        f"write @command(name={name!r})",
    )


def removed_commands(kind: MachineKind, spec: MachineSpec) -> list[str]:
    """Return the names of the commands and tasks that the recorded schema has, but a `Machine`'s code lacks.

    A command that the code still declares as retired is not included.
    """
    if (runner := runner_of(kind.machine)) is None or not kind.code.describes(spec):
        return []
    declared = {each.method.name for each in runner.definition.commands.values()}
    declared |= {each.name for each in runner.definition.tasks.values()}
    return sorted(recorded_calls(spec).calls.keys() - declared)


def _other_machine(kind: MachineKind, spec: MachineSpec, other: str) -> SchemaChange | None:
    if spec.signature == bytes(kind.machine.signature()):
        return None
    is_machine = runner_of(kind.machine) is not None
    identity = "name= or signature" if is_machine else "signature()"
    remedy = f"restore the earlier {identity}, or run `mosaik log rebind` on each node"
    if spec.is_of_machine != is_machine and (spec.schema or spec.is_of_machine):
        remedy = (
            "start a new group, and copy the data with queries and commands. A Machine and a plain "
            "StateMachine cannot read each other's log"
        )
    return needs_mark(
        f"{type(kind.machine).__name__} has another {identity} than {other}, so it would not "
        "find that machine's data",
        f"If these are the right machines, {remedy}",
    )


def _compare(kind: MachineKind, spec: MachineSpec, earlier: Sequence[Schema]) -> list[SchemaChange]:
    if forgotten := describe_forgotten_version(kind.machine):
        return [needs_mark(forgotten, "")]
    for version, schema in enumerate(earlier, 1):
        changes = kind.code.compare(MachineSpec(version, spec.signature, schema))
        if refused := [each for each in changes if each.verdict is Verdict.NEEDS_MARK]:
            return refused
    return kind.code.compare(spec)


def _edited_defaults(file: SchemaFile, own: SchemaFile) -> list[SchemaChange]:
    changes: list[SchemaChange] = []
    for group, scope in _SCOPES.items():
        before, after = file.defaults.get(group, {}), own.defaults.get(group, {})
        for key in sorted(before.keys() & after.keys()):
            name = key if group in (FIELDS, TASK_ARGUMENTS) else f"{own.machine}.{key}"
            old, new = (json.dumps(each[key], ensure_ascii=False) for each in (before, after))
            if old != new:
                text = f"default of {name}: {old} -> {new} (new {scope} only)"
                changes.append(SchemaChange(Verdict.FREE, text))
    return changes


def _by_verdict(changes: list[SchemaChange]) -> list[SchemaChange]:
    return sorted(changes, key=lambda each: [*Verdict].index(each.verdict))

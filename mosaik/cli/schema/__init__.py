"""``mosaik schema``: write down a machine's schema, and compare code with it or with a running group."""

import sys
from collections.abc import Generator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from typing import Any, Final

import click

from mosaik._util.logging import printable
from mosaik.cli.cluster.connection import Exit, connection_options, with_operator
from mosaik.cli.echo import echo
from mosaik.cli.local_classes import search_working_directory
from mosaik.cli.options import json_option
from mosaik.cli.output import format_error, print_result, print_warning
from mosaik.cli.schema.check import (
    compare_with_file,
    compare_with_group,
    judge_rows,
    removed_commands,
)
from mosaik.cli.schema.file import describe_machine, format_file, read_file
from mosaik.client.operator import Operator, fetch_misfit, fetch_schema
from mosaik.errors import ConfigError
from mosaik.machines.schema.contents import EncodedDefaults
from mosaik.machines.schema.spec import with_defaults, with_plain_indexes
from mosaik.primitives.machine_spec import machine_spec_codec
from mosaik.replica.apply.kind import MachineKind
from mosaik.replica.apply.kind_choice import kind_of
from mosaik.state_machine.protocol.factory import create_machine
from mosaik.state_machine.protocol.schema_change import SchemaChange, Verdict

#: The arguments or options are wrong. `mosaik schema` also exits with 2 for other failures, such as an
#: unreadable file, so that its status 1 always means a failed check.
_NOT_COMPARED: Final = 2
_VERDICT_WIDTH: Final = max(map(len, Verdict)) + 2

_machine_argument: Final = click.argument("machine", metavar="MODULE:CLASS")


@click.group()
def schema() -> None:
    """Check whether a machine's code can be deployed on existing data.

    MODULE:CLASS names the machine or its factory, as `[group] machine` does.
    """


@schema.command()
@_machine_argument
def dump(machine: str) -> None:
    """Print the schema of the code as JSON.

    Commit the output with each release, and check later code against it. It shows each default value, even
    one that comes from the environment. It leaves out only times, UUIDs and values of a secret type such as
    SecretStr.
    """
    with _input_errors():
        echo(format_file(describe_machine(_load(machine))))


@schema.command()
@_machine_argument
@click.option(
    "--against",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="The output of `mosaik schema dump` for the deployed code.  [default: the running group]",
)
@connection_options(takes_id=True)
@json_option
def check(machine: str, against: Path | None, as_json: bool, **connection: Any) -> int:
    """List how the code differs from a schema file, or from the running group.

    Each change gets one of four verdicts. "free" needs nothing. An "addition" can be used once every member
    has it. "if data fits" is possible if the stored values fit the new types. "needs mark" means that a node
    refuses the code until you edit it as the message says, for example by marking the change with a version.

    Every change of a query is free, and a warning follows a free change that callers may notice. After an
    addition whose line says "(ends the way back)", the old code may be refused. For "if data fits", the
    leader checks the stored values once every member runs the new code, and the status names a row that
    does not fit. That verdict alone does not fail the check.

    Queries are compared only with a file. Timers, pending tasks, rows and the names that earlier releases
    removed are compared only with a group, so some verdicts differ between the two. If a change needs data
    that fits, a member checks the rows, and a row that does not fit fails the check.

    Exits with status 0 if the code can be deployed, 1 if not, and another if nothing could be compared.
    """
    if against is not None and connection["bootstrap"]:
        raise click.UsageError("--against reads a file; leave out --bootstrap")
    with _input_errors():
        kind = _load(machine)
        changes = [] if against is None else compare_with_file(kind, read_file(against))
    if against is None and (status := _fetch_changes(kind=kind, changes=changes, **connection)):
        return _NOT_COMPARED if status == Exit.FAILED else status
    is_deployable = all(each.verdict is not Verdict.NEEDS_MARK for each in changes)
    result = {"deployable": is_deployable, "changes": [each._asdict() for each in changes]}
    print_result(result, [*map(_format_change, changes)] or "no changes", as_json=as_json)
    return Exit.OK if is_deployable else Exit.FAILED


def _load(machine: str) -> MachineKind:
    search_working_directory()
    # What the module prints must not end up in the schema file.
    with redirect_stdout(sys.stderr):
        return kind_of(create_machine(machine))


@contextmanager
def _input_errors() -> Generator[None]:
    try:
        yield
    except ConfigError as error:
        print_warning(printable(format_error(error)))
        raise click.exceptions.Exit(_NOT_COMPARED) from error


@with_operator
async def _fetch_changes(
    operator: Operator, kind: MachineKind, changes: list[SchemaChange]
) -> None:
    changes += await fetch_changes(operator, kind)


async def fetch_changes(operator: Operator, kind: MachineKind) -> list[SchemaChange]:
    """Return how a machine's code differs from the schema that the running group has recorded in its log."""
    recorded = await fetch_schema(operator, ())
    # Looking for timers and tasks reads all of them, so ask for that only if it matters.
    if removed := removed_commands(kind, recorded.spec):
        recorded = await fetch_schema(operator, removed)
    changes = compare_with_group(kind, recorded)
    verdicts, declaration = {each.verdict for each in changes}, kind.code.declaration
    if declaration is None or Verdict.NARROWING not in verdicts or Verdict.NEEDS_MARK in verdicts:
        return changes
    # The search needs no index, and an older member could not decode them all.
    searched = with_defaults(with_plain_indexes(declaration), EncodedDefaults())
    encoded = machine_spec_codec.encode(searched)
    misfit = await fetch_misfit(operator, encoded)
    return [*changes, judge_rows(misfit, migrates=kind.code.version > recorded.spec.version)]


def _format_change(change: SchemaChange) -> str:
    return f"{change.verdict:<{_VERDICT_WIDTH}}{printable(str(change))}"

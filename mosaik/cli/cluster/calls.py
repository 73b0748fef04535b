"""``mosaik query`` and ``mosaik execute``: call the configured state machine with JSON arguments."""

import asyncio
from pathlib import Path
from shlex import quote
from typing import Any, Final

import click
import msgspec
from click.core import ParameterSource

from mosaik._util.validation import did_you_mean
from mosaik.cli.cluster.clients import with_machine
from mosaik.cli.cluster.connection import Exit
from mosaik.cli.cluster.importing.options import refuse_row_options, row_options
from mosaik.cli.cluster.values import format_value
from mosaik.cli.echo import echo
from mosaik.cli.output import print_warning
from mosaik.client import Client
from mosaik.encoding.annotations import (
    bare_type,
    bound_fields,
    class_in,
    union_members,
)
from mosaik.encoding.codec import decode_json
from mosaik.encoding.masking import masked_text
from mosaik.encoding.records import is_record
from mosaik.errors import CommandFailed, VersionNotInForce
from mosaik.machines import StateMachine
from mosaik.primitives.entry import InternalCommand
from mosaik.primitives.idempotency_key import IdempotencyKey
from mosaik.primitives.pack import Pack
from mosaik.protocol.calls.importing import ROW_TIMEOUT
from mosaik.state_machine.protocol.calls import code_name_of, name_of
from mosaik.state_machine.protocol.internals import internals_of

_json_option: Final = click.option(
    "--json", "as_json", is_flag=True, help="Print the JSON on one line."
)


@click.command()
@with_machine
@click.argument("name")
@click.argument("arguments", default="{}")
@_json_option
async def query(
    client: Client[Any, Any, Any],
    machine: StateMachine[Any, Any, Any],
    name: str,
    arguments: str,
    as_json: bool,
) -> None:
    """Run the query NAME of the configured machine, and print its result as JSON.

    ARGUMENTS is a JSON object, such as '{"seat": "A1"}'. The read is linearizable.
    """
    request = _build(machine, "query", name, arguments)
    _print_result(machine, request, await client.query(request), as_json)


@click.command()
@with_machine
@click.argument("name")
@click.argument("arguments", default="{}")
@_json_option
@click.option("--idempotency-key", metavar="KEY", help="A repeat with KEY gets the first result.")
@click.option("--idempotency-scope", metavar="SCOPE", help="The key's scope, such as a customer.")
@row_options
async def execute(
    client: Client[Any, Any, Any],
    machine: StateMachine[Any, Any, Any],
    name: str,
    arguments: str,
    as_json: bool,
    idempotency_key: str | None,
    idempotency_scope: str | None,
    rows: Path | None,
    **options: Any,
) -> int:
    """Apply the command NAME of the configured machine exactly once, and print its result as JSON.

    ARGUMENTS is a JSON object, such as '{"seat": "A1", "who": "ann"}'.

    With --rows, the columns are the command's arguments, or the fields of its one record. The rows are
    applied in order, and each is retried for 60 seconds, or for --timeout. If the import stops, it says
    which rows were applied, and how to continue.

    A row that cannot be read or that a validator refuses stops the import after exactly the rows before
    it. With --dry-run or --keep-going, the exit status is 1 if a row was invalid or rejected. After
    Ctrl-C or SIGTERM, the import waits three seconds for the rows that were sent, reports the rest as in
    doubt, and exits with status 130. After a timeout, the rows in flight are in doubt, and the status is
    6.

    Files: The suffix selects the format: .csv, .tsv or .txt for CSV, .jsonl or .ndjson for JSON Lines,
    and .parquet. A text file is UTF-8, or UTF-16 with a byte order mark. A row may have up to 8 MiB of
    text and 100,000 values. A larger row of a CSV file stops even an import with --keep-going, because it
    is not known where that row ends. So does a malformed row that spans several lines. A pipe is first
    copied to a temporary file.

    Columns: A CSV file needs a header within its first 50 lines, and its separator is a comma, a
    semicolon or a tab. The import skips and counts a title above the header, empty rows and repetitions
    of a header with several columns. In the name of a column, only the letters and digits matter. An
    argument or field that has no column gets its default. The column `_key` of an export is passed as the
    argument `key`, or is ignored if the command has no such argument.

    Cells: The declared type decides how a CSV cell is read. A str, UUID, URL, path or secret is the text,
    and a str keeps its spaces unless the header also has one after each separator. An enum or a Literal
    is its value. A number has no unit, and a float may also be NaN, Infinity or -Infinity. In every
    format, an int may be written as 12.0, unless it is so large that a float may have lost digits. A bool is
    true, t, yes or 1, or false, f, no or 0, in upper or lower case. Bytes and registered types are
    Base64. A container, a record, Any, or a union of text and another type is JSON, in which text has
    quotes.

    Times: A date or a time is ISO 8601, or as PostgreSQL and spreadsheets write it, such as 14 Mar 2026
    2:30 PM. Its year has four digits, and no time zone is assumed. A timedelta is ISO 8601, such as
    PT90S. A fraction of 7 to 9 digits in a text is cut to microseconds, and the report counts the times
    that lose a digit other than 0. Such a time in a Parquet column is refused.

    Readings: Before it sends anything, the import reads the whole file, also the rows that it skips. Each
    column gets the decimal mark or the order of dates that fits all its cells, apart from those that fit
    neither. So 12,50 makes 1.250 mean 1250, and 5/19/2006 makes 3/4/2012 a day in March. If both fit with
    different values, or the cells contradict each other, the import sends nothing, and asks for
    --decimal-mark or --date-order. Where commas separate the columns, and in JSON Lines and Parquet, 1.250
    has its usual meaning.

    Null: As in PostgreSQL, an empty CSV cell is null, and `""` is the empty text. In every format, null
    becomes None if the type allows it, and otherwise the default. For a plain str in a CSV file, it
    becomes the empty text. For a number, a time or a bool, these words are null too: N/A, NA, n.a., #N/A,
    <NA>, null, None and NaT, and NaN except for a float or a Decimal.

    Formulas: Unless you pass --raw, the import removes the first apostrophe of a CSV cell if apostrophes
    precede the start of a formula, as in `'=1+1`. It leaves `'t Hooft` as it is.
    """
    key: IdempotencyKey | None = idempotency_key
    if idempotency_scope is not None:
        if idempotency_key is None:
            raise click.UsageError("--idempotency-scope needs --idempotency-key")
        key = (idempotency_scope, idempotency_key)
    if rows is not None:
        if arguments != "{}" or idempotency_key is not None:
            raise click.UsageError("with --rows, leave out ARGUMENTS and --idempotency-key")
        from mosaik.cli.cluster.importing.run import import_file

        call = _find(machine, "execute", name)
        return await import_file(
            client, machine, rows, name, call, timeout=_row_timeout(), as_json=as_json, **options
        )
    refuse_row_options(options)
    command = _build(machine, "execute", name, arguments)
    try:
        applied = await client.execute(command, idempotency_key=key)
    except asyncio.CancelledError:
        print_warning(
            "interrupted; the command may still be applied, so check before you repeat it"
        )
        raise
    except VersionNotInForce:
        raise  # It says what to do, and the leader logs nothing.
    except CommandFailed as error:
        # Its text alone, such as "KeyError: 1", would read like a crash of this tool.
        raise CommandFailed(
            f"{name} failed on the leader, whose log has the details, and had no effect: {error}"
        ) from error.__cause__
    _print_result(machine, command, applied.result, as_json)
    return Exit.OK


def _print_result(
    machine: StateMachine[Any, Any, Any], request: Any, result: Any, as_json: bool
) -> None:
    of = internals_of(machine).result_type(request)
    echo(format_value(result, of, indent=None if as_json else 2))


def _row_timeout() -> float:
    context = click.get_current_context()
    is_default = context.get_parameter_source("timeout") is ParameterSource.DEFAULT
    return ROW_TIMEOUT if is_default else float(context.params["timeout"])


def _by_name(of: Any) -> dict[str, Any]:
    """Return the classes of a machine's command or query union that a client can submit, by their names.

    A renamed method has two names. If one name stands for two classes, the declared name counts.
    """
    records = (it for it in union_members(of) if is_record(class_in(it)))
    calls = [it for it in records if not issubclass(class_in(it), InternalCommand | Pack)]
    return {name(class_in(it)): bare_type(it) for name in (code_name_of, name_of) for it in calls}


def _find(machine: StateMachine[Any, Any, Any], verb: str, name: str) -> Any:
    """Return the type of the requests that ``mosaik VERB NAME`` submits."""
    by_verb = {"execute": _by_name(machine.command_type), "query": _by_name(machine.query_type)}
    calls = by_verb.pop(verb)
    if name not in calls:
        other_verb, other_calls = by_verb.popitem()
        if name in other_calls:
            remedy = f"use `mosaik {other_verb} {quote(name)}`"
        elif calls:
            remedy = did_you_mean(name, calls)
        else:
            remedy = f"the machine has no named method or class to {verb}; use a Client"
        raise click.BadParameter(remedy, param_hint=f"NAME {name!r}")
    return calls[name]


def _build(machine: StateMachine[Any, Any, Any], verb: str, name: str, arguments: str) -> Any:
    """Create the request that ``mosaik VERB NAME ARGUMENTS`` submits."""
    call = _find(machine, verb, name)
    fields = {each.name: each.annotation for each in bound_fields(call)}
    try:
        given = msgspec.json.decode(arguments, type=dict[str, msgspec.Raw])
        values = {key: _argument(key, text, fields.get(key, Any)) for key, text in given.items()}
        return class_in(call)(**values)
    except (ValueError, TypeError, RecursionError) as error:
        takes = f"{name} takes a JSON object with: {', '.join(fields) or 'no keys'}"
        raise click.BadParameter(f"{error}\n{takes}", param_hint="ARGUMENTS") from error


def _argument(name: str, text: msgspec.Raw, of: Any) -> Any:
    try:
        # Validators and default factories run only at the caller, which is this process.
        return decode_json(text, of, construct=True)
    except ValueError as error:
        raise ValueError(f"{name}: {masked_text(error)}") from None

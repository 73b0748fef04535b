"""``mosaik query`` and ``mosaik execute``: call the configured state machine with JSON arguments."""

from __future__ import annotations

import sys
from collections import UserList, deque
from collections.abc import Mapping
from typing import Any

import click
import msgspec

from mosaik._util.validation import did_you_mean
from mosaik.cli.cluster.connection import with_machine
from mosaik.client import Client
from mosaik.machines import StateMachine
from mosaik.machines.calls import name_of
from mosaik.machines.declarations.schedule import FireTimer
from mosaik.primitives.encoding.annotations import (
    annotations_within,
    bare_type,
    bound_fields,
    class_in,
    union_members,
)
from mosaik.primitives.encoding.codec import decode_json, to_plain
from mosaik.primitives.encoding.records import is_model, is_record


@click.command()
@with_machine
@click.argument("name")
@click.argument("arguments", default="{}")
async def query(
    client: Client[Any, Any, Any], machine: StateMachine[Any, Any, Any], name: str, arguments: str
) -> None:
    """Run the query NAME of the configured machine, and print its result as JSON.

    ARGUMENTS is a JSON object, such as '{"seat": "A1"}'. The read is linearizable.
    """
    _print(await client.query(_build(machine.query_type, name, arguments)))


@click.command()
@with_machine
@click.argument("name")
@click.argument("arguments", default="{}")
@click.option("--idempotency-key", metavar="KEY", help="A repeat with KEY gets the first result.")
async def execute(
    client: Client[Any, Any, Any],
    machine: StateMachine[Any, Any, Any],
    name: str,
    arguments: str,
    idempotency_key: str | None,
) -> None:
    """Apply the command NAME of the configured machine exactly once, and print its result as JSON.

    ARGUMENTS is a JSON object, such as '{"seat": "A1", "who": "ann"}'.
    """
    command = _build(machine.command_type, name, arguments)
    _print((await client.execute(command, idempotency_key=idempotency_key)).result)


def _build(of: Any, name: str, arguments: str) -> Any:
    """Create the member of a command or query type that has this name."""
    calls = {
        name_of(class_in(it)): bare_type(it) for it in union_members(of) if is_record(class_in(it))
    }
    calls.pop(name_of(FireTimer), None)
    if name not in calls:
        raise click.BadParameter(did_you_mean(name, calls), param_hint=f"NAME {name!r}")
    fields = {each.name: each.annotation for each in bound_fields(calls[name])}
    try:
        given = msgspec.json.decode(arguments, type=dict[str, msgspec.Raw])
        values = {key: _argument(key, text, fields.get(key, Any)) for key, text in given.items()}
        return class_in(calls[name])(**values)
    except (ValueError, TypeError, RecursionError) as error:
        takes = f"{name} takes a JSON object with: {', '.join(fields) or 'no keys'}"
        raise click.BadParameter(f"{error}\n{takes}", param_hint="ARGUMENTS") from error


def _argument(name: str, text: msgspec.Raw, of: Any) -> Any:
    try:
        # A model's validators and default factories run only at the caller, which is this process.
        if any(is_model(part) for _, part in annotations_within(of)):
            return sys.modules["pydantic"].TypeAdapter(of).validate_json(bytes(text))
        return decode_json(text, of)
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from error


def _print(result: object) -> None:
    def convert(value: Any) -> Any:
        items: Any = value
        if isinstance(value, Mapping | deque | UserList):
            return dict(items) if isinstance(value, Mapping) else list(items)
        return to_plain(value)

    try:
        text = msgspec.json.encode(result, enc_hook=convert)
    except (TypeError, ValueError, NotImplementedError, RecursionError):
        # Such as a dict whose keys are tuples. The call has succeeded, so this must not fail.
        text = msgspec.json.encode(ascii(result))
    click.echo(msgspec.json.format(text))

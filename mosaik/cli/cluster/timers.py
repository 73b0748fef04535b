"""``mosaik timer``: list, retry and cancel the timers and backfills of a `Machine`.

A timer runs a command at a later time. A backfill visits every row of an attribute in the background.
"""

from datetime import UTC, datetime
from typing import Final

import click

from mosaik._util.logging import printable
from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.options import json_option
from mosaik.cli.output import format_table, print_result
from mosaik.cli.selection import selection
from mosaik.client.operator import Operator

limit_option: Final = click.option(
    "--limit", default=20, show_default=True, help="The most to list, up to 1000."
)


@click.group()
def timer() -> None:
    """List, retry and cancel the timers and backfills of a Machine.

    A timer runs a command at a later time, and a backfill visits every row of an attribute in the background.
    All these commands need a quorum. If a timer's command crashes each new leader, first start the nodes with
    --safe-mode, in which no timer runs.
    """


@timer.command("list")
@with_operator
@limit_option
@json_option
async def list_timers(operator: Operator, limit: int, as_json: bool) -> None:
    """List the timers in the order in which they will fire, with their failed attempts."""
    timers = await operator.timers.list(limit=limit)
    rows = [("DUE", "COMMAND", "KEY", "FAILURES")]
    for each in timers:
        failures = f"{each.failures} ({printable(each.error)})" if each.failures else "-"
        rows.append(
            (format_due(each.due_ms), printable(each.command), printable(each.key), failures)
        )
    print_result(timers, format_table(rows), as_json=as_json)


@timer.command()
@with_operator
@click.argument("key")
@json_option
async def cancel(operator: Operator, key: str, as_json: bool) -> int:
    """Remove the timer or backfill KEY, without running its command.

    Exits with status 5 if there is no such timer.
    """
    found = await operator.timers.cancel(key)
    missing = f"no timer {key!r}; `mosaik timer list{selection()}` shows them"
    text = f"cancelled {key!r}" if found else missing
    print_result({"cancelled": found}, text, as_json=as_json)
    return Exit.OK if found else Exit.NOT_FOUND


@timer.command()
@with_operator
@click.argument("key")
@json_option
async def retry(operator: Operator, key: str, as_json: bool) -> int:
    """Try the failed timer or stopped backfill KEY again now.

    Exits with status 5 if no failed timer has that key.
    """
    found = await operator.timers.retry(key)
    missing = f"no failed timer {key!r}; see `mosaik timer list{selection()}`"
    text = f"{key!r} is due" if found else missing
    print_result({"retried": found}, text, as_json=as_json)
    return Exit.OK if found else Exit.NOT_FOUND


def format_due(time_ms: int, timespec: str = "milliseconds") -> str:
    """Format a time in Unix milliseconds as ISO 8601, in UTC."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec=timespec)

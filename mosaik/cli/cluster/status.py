"""``mosaik status``: the health of a group at a glance."""

from __future__ import annotations

import asyncio
import sys
import time
from typing import Final, NoReturn

import click
import msgspec

from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.options import json_option
from mosaik.cli.output import (
    format_error,
    format_members,
    format_problems,
    print_json,
    print_lines,
    print_warning,
    printable,
)
from mosaik.errors import DialError
from mosaik.groups.status import GroupReport
from mosaik.operator.remote import Operator

__all__ = ["status"]

#: Seconds between two reports of ``--watch``.
_WATCH_INTERVAL: Final = 1.0


@click.command()
@with_operator
@click.option("--watch", is_flag=True, help="Repeat every second until interrupted.")
@json_option
async def status(operator: Operator, watch: bool, as_json: bool) -> int:
    """Show a group's members, their lag, and any problems.

    The report comes from the leader, or from another member if no leader answers. LAG is the number of
    committed entries that a member lacks. VERSION is that of mosaik, and CODE that of the state machine.

    Exits with status 1 if the group has no quorum. With --watch, --json prints one line per report.
    """
    if watch:
        await _watch(operator, as_json=as_json)
    report = await operator.status()
    if as_json:
        print_json(report)
    else:
        print_lines(_lines(report))
    return Exit.OK if report.has_quorum else Exit.FAILED


async def _watch(operator: Operator, *, as_json: bool) -> NoReturn:
    """Print reports forever. Only the first must succeed, so that the watch outlasts an outage."""
    report: GroupReport | DialError = await operator.status()
    while True:
        if sys.stdout.isatty() and not as_json:
            click.clear()
        if isinstance(report, DialError):
            print_warning(format_error(report))
        elif as_json:
            click.echo(msgspec.json.encode(report))
        else:
            print_lines([time.strftime("%H:%M:%S"), *_lines(report), ""])
        await asyncio.sleep(_WATCH_INTERVAL)
        try:
            report = await operator.status()
        except DialError as error:
            report = error


def _lines(report: GroupReport) -> list[str]:
    health = "NO QUORUM" if not report.has_quorum else "degraded" if report.problems else "healthy"
    machine = f"{printable(report.machine)}, version {report.machine_version}"
    return [
        f"group {report.group[:10]} ({machine}): {health}",
        f"term {report.term}, commit index {report.commit_index:,}, reported by {report.peer[:10]}",
        "",
        *format_members(report),
        *format_problems(report),
    ]

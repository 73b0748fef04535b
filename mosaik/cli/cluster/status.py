"""``mosaik status``: the health of a group at a glance."""

import asyncio
import json
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NoReturn

import click
import msgspec

from mosaik._util.commands import for_group
from mosaik._util.logging import printable
from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.echo import echo
from mosaik.cli.options import Duration, json_option
from mosaik.cli.output import (
    format_error,
    format_members,
    format_pending,
    format_problems,
    print_lines,
    print_result,
    print_warning,
    wrap_advice,
)
from mosaik.cli.selection import selection
from mosaik.client.operator import Operator
from mosaik.client.settings import Settings
from mosaik.errors import ConfigError, DialError, InvalidTicket, MosaikError, PermissionDenied
from mosaik.protocol.reports.backup import format_utc
from mosaik.protocol.reports.group import GroupReport
from mosaik.protocol.reports.sweeps import SweepReport, describe_sweep

#: Seconds between two reports of ``--watch``.
_WATCH_INTERVAL: Final = 1.0
#: Seconds between two checks of ``--wait``.
_WAIT_INTERVAL: Final = 0.25
_MIB: Final = 1 << 20

type _OtherGroups = Mapping[str, Callable[[], Settings]]


@click.command()
@partial(with_operator, lists_others=True)
@click.option("--watch", is_flag=True, help="Repeat every second until interrupted.")
@click.option(
    "--wait",
    type=Duration(0, 86_400),
    help="Wait until the group is healthy, and fail if it is not by then.",
)
@click.option(
    "--voters", metavar="N", type=click.IntRange(1), help="With --wait, require at least N voters."
)
@json_option
async def status(
    operator: Operator,
    other_groups: _OtherGroups,
    watch: bool,
    wait: float | None,
    voters: int | None,
    as_json: bool,
) -> int:
    """Show a group's members, their lag, and any problems.

    The report comes from the leader, or from another member if no leader answers. LAG is the number of
    committed entries that a member lacks. VERSION is that of mosaik, and CODE that of the state machine.
    LOG is the size of the member's log store.

    A member marked "volatile" keeps its log in memory, and loses it when it stops. A member may keep its
    LAG while new entries take all the bandwidth of its disk or connection, or while commands above 2 MiB
    follow each other without a pause. A busy application lowers that bandwidth, because the member reads at
    most 256 KiB from a connection in each iteration of its event loop.

    Exits with status 1 if the group has no quorum. With --watch, --json prints one line per report. Without
    these two options, it also names the other configured groups that have a problem. They do not change the
    exit status.

    Use --wait between the restarts of a rolling upgrade. It succeeds once the group reports no problem,
    every member has caught up, and all voters are connected to each other. Problems of calls, timers, tasks,
    zones, the backup, coming expiries, stores on temporary file systems, dropped voters and stranded nodes
    are shown, but do not make it fail.
    """
    if watch and wait is not None:
        raise click.UsageError("pass either --watch or --wait, not both")
    if voters is not None and wait is None:
        raise click.UsageError("--voters needs --wait; use --wait 0 to check once")
    if watch:
        await _watch(operator, as_json=as_json)
    if wait is None:
        report, obstacle = await operator.status(), None
    else:
        report, obstacle = await _wait_until_healthy(operator, wait, voters or 1)
    print_result(report, _lines(report), as_json=as_json)
    if not as_json:
        asked = (_describe_other(name, read, report.group) for name, read in other_groups.items())
        for text in filter(None, await asyncio.gather(*asked)):
            print_lines(["", *wrap_advice(text)])
    if obstacle is not None:
        print_warning(f"the group is not healthy after {wait:g} s: {printable(obstacle)}")
    return Exit.OK if report.has_quorum and obstacle is None else Exit.FAILED


async def _describe_other(name: str, read_settings: Callable[[], Settings], shown: str) -> str:
    """Return a notice if this configured group has a problem and its id is not ``shown``, or else "".

    Each group is asked with its own key, so that the key of one tells nothing about the others.
    """
    try:
        async with Operator(**read_settings()) as operator:
            report = await operator.status()
    except ConfigError, InvalidTicket, PermissionDenied:
        return ""  # This operator may be in charge of only some groups.
    except MosaikError:
        state = "does not answer"
    else:
        if report.group == shown or not report.problems:
            return ""
        state = f"has a {'critical ' * (report.problems[0].severity == 'critical')}problem"
    return for_group(f"The group {name} {state}; see `mosaik status`.", b"", section=name)


async def _wait_until_healthy(
    operator: Operator, seconds: float, voters: int
) -> tuple[GroupReport, str | None]:
    """Return the first healthy report and None, or else the last report and what is wrong with it."""
    deadline = time.monotonic() + seconds
    # Under load the lag is never zero, so the members must reach a fixed index.
    target: int | None = None
    while True:
        try:
            report = await operator.status()
        except DialError:
            if time.monotonic() >= deadline:
                raise
        else:
            if target is None and report.has_quorum:
                target = report.commit_index
            obstacle = _find_obstacle(report, voters, target or 0)
            if obstacle is None or time.monotonic() >= deadline:
                return report, obstacle
        await asyncio.sleep(_WAIT_INTERVAL)  # members do not push their status


def _find_obstacle(report: GroupReport, voters: int, target: int) -> str | None:
    """Return why the group is not healthy enough to stop another node, or None if it is.

    The group needs at least ``voters`` voters, and every member must have reached the log index ``target``.
    """
    for problem in report.problems:
        if not problem.is_background:
            return problem.message
    if not report.has_quorum:
        return "It has no quorum."
    found = sum(member.role == "voter" for member in report.members)
    if found < voters:
        return f"It has {found} of {voters} voters. Start the missing nodes, or wait longer."
    for member in report.members:
        # An index is None until the member has reported it.
        if any(each is not None and each < target for each in (member.match_index, member.applied)):
            return f"The member {member.peer[:10]} has not caught up. Wait longer."
        # This becomes a problem only after some seconds, but no node may be stopped meanwhile either.
        if member.role == "voter" and member.unconnected:
            pair = f"{member.peer[:10]} and {member.unconnected[0][:10]}"
            return f"The voters {pair} are not connected to each other yet. Wait longer."
    return None


async def _watch(operator: Operator, *, as_json: bool) -> NoReturn:
    """Print the status every second, forever. After the first report, an outage only causes a warning."""
    report: GroupReport | DialError = await operator.status()
    while True:
        if sys.stdout.isatty() and not as_json:
            click.clear()
        if isinstance(report, DialError):
            print_warning(format_error(report))
        elif as_json:
            echo(json.dumps(msgspec.to_builtins(report), separators=(",", ":")))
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
    if report.name:
        machine = f"{printable(report.name)}, {machine}"
    tolerated = (sum(member.role == "voter" for member in report.members) - 1) // 2
    warning = ["", "With fewer than three voters, the group tolerates no failure."]
    rotating = ["", f"Two group keys are accepted; see `mosaik key rotate status{selection()}`."]
    return [
        f"group {report.group[:10]} ({machine}): {health}",
        f"term {report.term}, commit index {report.commit_index:,}, reported by {report.peer[:10]}",
        *_format_sizes(report),
        *_format_tasks(report),
        *_format_read_leases(report),
        *_format_backup(report),
        *map(format_sweep, report.sweeps),
        "",
        *format_members(report),
        *format_pending(report),
        *format_problems(report),
        *(rotating if len(report.keys) > 1 else []),
        *(warning if health == "healthy" and not tolerated else []),
    ]


def format_sweep(sweep: SweepReport) -> str:
    """Format the progress of an index build, a backfill or the like as one line."""
    state = "is stopped" if sweep.fault else "is"
    share = f"{100 * sweep.done // max(sweep.total, 1)}%"
    return printable(
        f"{describe_sweep(sweep)} {state} at {share}: {sweep.done:,} of {sweep.total:,} rows"
    )


def _format_sizes(report: GroupReport) -> list[str]:
    lines: list[str] = []
    if (memory := report.row_memory_bytes or 0) >= _MIB:
        lines.append(f"rows and their cache: {memory / _MIB:,.1f} MiB in memory")
    if (results := report.idempotency_result_bytes) >= _MIB:
        lines.append(
            f"idempotency keys: {report.idempotency_keys:,}, whose results take "
            f"{results / _MIB:,.1f} of {report.idempotency_result_budget_bytes / _MIB:,.0f} MiB"
        )
    if report.page_file_bytes is not None:
        lines.append(f"page file: {report.page_file_bytes / _MIB:,.1f} MiB")
    return lines


def _format_read_leases(report: GroupReport) -> list[str]:
    if not (seconds := report.settings.get("read_lease")):
        return []
    holders = [each.name or each.peer[:10] for each in report.members if each.read_lease == "held"]
    held = f", held by {printable(', '.join(holders))}" if holders else ""
    return [f"read lease: {seconds:g} s{held}"]


def _format_backup(report: GroupReport) -> list[str]:
    if (backup := report.backup) is None:
        return []
    state = "nothing to restore yet" if backup.is_listed else "not listed yet"
    if backup.recovery_time is not None:
        point = f"index {backup.recovery_index:,} at {format_utc(backup.recovery_time)}"
        state = f"recovery point {point}, {backup.lag:,.0f} s behind"
    lines = [f"backup: {backup.url}, {state}"]
    lines += [
        f"  restorable: {format_utc(each.first_time) if each.first_index else 'the beginning'} "
        f"to {format_utc(each.last_time)} (indices {each.first_index:,} to {each.last_index:,})"
        for each in backup.ranges
    ]
    for kind, ids in (("clusters", backup.other_clusters), ("group ids", backup.other_groups)):
        if ids:
            listed = ", ".join(each[:10] for each in ids)
            lines.append(f"  other {kind}, which are never deleted: {listed}")
    return [*map(printable, lines)]


def _format_tasks(report: GroupReport) -> list[str]:
    if (tasks := report.tasks) is None:
        return []
    waiting = f"{tasks.waiting:,} {'held' if tasks.held else 'waiting'}"
    return [f"tasks: {waiting}, {tasks.running:,} running, {tasks.failed:,} failed"]

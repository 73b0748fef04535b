"""``mosaik purge``: erase deleted data from every member."""

from typing import Final

import click

from mosaik._system.signals import interrupted_at_once
from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.options import json_option, yes_option
from mosaik.cli.output import (
    confirm,
    format_table,
    print_result,
    print_warning,
    printable,
    progress_bar,
)
from mosaik.client.operator import Operator
from mosaik.groups.runtime.purge.progress import PurgeReport

_CONSEQUENCES: Final = (
    "A purge keeps the current state. On every member, it destroys for good:",
    "  - the history and all events so far; a watcher that is behind gets Compacted",
    "  - restores to earlier points, except from backups that you have already taken",
    "  - cached results; a repeated command gets ResultUnavailable, and is not applied again",
)
_PAUSE: Final = (
    "commands will wait while a voter rewrites its files, because the others are no majority"
)


@click.command()
@with_operator
@click.option(
    "--status", "only_status", is_flag=True, help="Only show the progress of the latest purge."
)
@yes_option
@json_option
async def purge(operator: Operator, only_status: bool, yes: bool, as_json: bool) -> int:
    """Erase deleted data from every member of a running group.

    This destroys the history, the events and the cached results, and gives their disk space back. The
    members rewrite their files one at a time, and go on if this command is interrupted. One that is down
    does so when it returns. Exits with status 1 if a member is outstanding.
    """
    report = await operator.purge_status()
    if not only_status:
        if report.pauses_commands:
            print_warning(_PAUSE)
        if not yes:
            with interrupted_at_once():
                confirm(_CONSEQUENCES, "purge")
        report = await _run(operator, len(report.members))
    print_result(report, _format(report), as_json=as_json)
    return Exit.FAILED if report.outstanding else Exit.OK


async def _run(operator: Operator, members: int) -> PurgeReport:
    with progress_bar("purging", members, "members") as bar:
        shown = 0

        def show(report: PurgeReport) -> None:
            nonlocal shown
            done = len(report.members) - len(report.outstanding)
            bar(done - shown)
            shown = done

        return await operator.purge(show)


def _format(report: PurgeReport) -> list[str]:
    if not report.index:
        return ["this group has never been purged"]
    members = report.members
    rows = [(each.peer[:10], printable(each.name or "-"), each.state) for each in members]
    lines = [*format_table([("MEMBER", "NAME", "PURGE"), *rows]), ""]
    lines += [f"{each.peer[:10]} failed with {each.error}" for each in members if each.error]
    if report.outstanding:
        peers = ", ".join(peer[:10] for peer in report.outstanding)
        lines.append(f"the purge at index {report.index:,} is NOT complete; outstanding: {peers}")
        lines.append("they go on by themselves once they can; check with `mosaik purge --status`")
        if any(each.state == "removed" for each in members):
            lines.append("if a removed member will not return, delete its files and purge again")
    else:
        lines.append(f"every member has erased what was deleted before index {report.index:,}")
    lines += ["", "a purge does not reach:"]
    lines += [f"  - on {each.peer[:10]}: {text}" for each in members for text in each.remains]
    lines += [f"  - {text}" for text in report.remains]
    return [*map(printable, lines)]

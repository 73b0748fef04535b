"""``mosaik purge``: erase deleted data from every member."""

from typing import Final

import click

from mosaik._system.signals import interrupted_at_once
from mosaik._util.logging import printable
from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.options import json_option, yes_option
from mosaik.cli.output import confirm, format_table, print_result, print_warning, progress_bar
from mosaik.cli.selection import selection
from mosaik.client.operator import Operator
from mosaik.protocol.operators.purge_waiting import is_awaited
from mosaik.protocol.reports.backup import BackupPurgeReport, format_utc
from mosaik.protocol.reports.purge import PurgeReport
from mosaik.protocol.reports.sweeps import describe_sweep

_CONSEQUENCES: Final = (
    "A purge keeps the current state. On every member, it destroys for good:",
    "  - the history and all events so far; a watcher that is behind gets Compacted",
    "  - restores to earlier points, except from backups that you have already taken",
    "  - cached results; a repeated command learns only whether it was applied or rejected",
)
_BACKUPS: Final = "  - every earlier point of the continuous backup"
_PAUSE: Final = (
    "commands will wait while a voter rewrites its files, because the others are no majority"
)
_WAITING: Final = (
    "waiting for {}, which has visited {.done:,} rows; if you interrupt that, no purge begins"
)


@click.command()
@with_operator
@click.option(
    "--status", "only_status", is_flag=True, help="Only show the progress of the latest purge."
)
@click.option(
    "--backups", is_flag=True, help="Also delete the older objects of the continuous backup."
)
@yes_option
@json_option
async def purge(
    operator: Operator, only_status: bool, backups: bool, yes: bool, as_json: bool
) -> int:
    """Erase deleted data from every member of a running group.

    This keeps the current state. It destroys the history of past changes, the events and the cached results
    of commands, and gives their disk space back. The members rewrite their files one at a time, and go on if
    this command is interrupted. One that is down does so when it returns.

    Each member replaces all its snapshots, and verifies the new ones before it deletes anything. It then
    rewrites every store in its data directory. The copy of a store is made in that store's directory, and
    never in the temporary directory. A leader transfers the leadership before its turn. A crash at any
    point is safe, and so is repeating a purge.

    Exits with status 1 unless the purge is complete, and then prints each obstacle with its remedy: a member
    or former member that has not purged, a file that was not rewritten, or unfinished work.

    Unfinished work is a failed task or timer that keeps its arguments, or a stopped index build or
    backfill. A purge is also incomplete while the continuous backup is unreachable. It never deletes old
    stores or copies in a data directory, nor backup objects from before a restore or a rebind, so delete
    those yourself.

    A continuous backup keeps the erased values for its retention. With --backups, it deletes them as soon as
    a new snapshot has been uploaded and read back, and the status is 1 until it has.
    """
    report = await operator.purge_status()
    if not only_status:
        if report.pauses_commands:
            print_warning(_PAUSE)
        if not yes:
            with interrupted_at_once():
                confirm((*_CONSEQUENCES, _BACKUPS) if backups else _CONSEQUENCES, "purge")
        for sweep in (await operator.status()).sweeps:
            if is_awaited(sweep):
                print_warning(printable(_WAITING.format(describe_sweep(sweep), sweep)))
        report = await _run(operator, len(report.members), backups=backups)
    print_result(report, _format(report), as_json=as_json)
    return Exit.OK if report.is_complete else Exit.FAILED


async def _run(operator: Operator, members: int, *, backups: bool) -> PurgeReport:
    with progress_bar("purging", members, "members") as bar:
        shown = 0

        def show(report: PurgeReport) -> None:
            nonlocal shown
            done = len(report.members) - len(report.outstanding)
            bar(done - shown)
            shown = done

        return await operator.purge(show, backups=backups)


def _format_backup(backup: BackupPurgeReport | None) -> list[str]:
    """Return the line that says whether the continuous backup still holds the erased values.

    Return no line if there is no backup, or if the backup keeps the purge from being complete.
    """
    if backup is not None and backup.erased_at is not None:
        return [
            f"the backup in {backup.url} holds erased values until {format_utc(backup.erased_at)}; "
            f"to delete them now, run `mosaik purge --backups{selection()}`"
        ]
    if backup is not None and backup.state == "done" and not backup.other_chains:
        return [f"the backup in {backup.url} holds none of the erased values"]
    return []


def _format(report: PurgeReport) -> list[str]:
    if not report.index:
        return [*report.obstacles]
    members = report.members
    rows = [(each.peer[:10], printable(each.name or "-"), each.state) for each in members]
    lines = [*format_table([("MEMBER", "NAME", "PURGE"), *rows]), "", "a purge does not reach:"]
    lines += [f"  - on {each.peer[:10]}: {text}" for each in members for text in each.remains]
    lines += [f"  - {text}" for text in report.remains]
    lines += ["", *_format_backup(report.backup)]
    if report.is_complete:
        lines.append(f"every member has erased what was deleted before index {report.index:,}")
    else:
        lines.append(f"the purge at index {report.index:,} is NOT complete:")
        lines += [f"  - {text}" for text in report.obstacles]
    return [*map(printable, lines)]

"""``mosaik backup``, ``snapshot``, ``upgrade`` and ``reconfigure``."""

from __future__ import annotations

import click

from mosaik._util.validation import did_you_mean
from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.options import json_option
from mosaik.cli.output import (
    format_error,
    format_size,
    format_table,
    print_json,
    print_lines,
    print_result,
    print_warning,
    progress_bar,
)
from mosaik.client.operator import Operator
from mosaik.errors import MosaikError
from mosaik.groups.config import SETTINGS
from mosaik.groups.status import SnapshotReport


@click.command()
@with_operator
@click.argument("file", type=click.Path())
@click.option("--member", metavar="PEER", help="Read from this member.  [default: the leader]")
@json_option
async def backup(operator: Operator, file: str, member: str | None, as_json: bool) -> None:
    """Back up a running group to FILE.

    The member keeps serving while it sends its snapshot and committed entries, which are verified as they
    arrive. FILE must not exist. If it is a directory, a file named after the member and the time is
    created in it. It can also be a URL, such as s3://bucket/app.backup.

    The backup contains every command unencrypted, and only you can read it. Restore it with `mosaik
    log restore`.
    """
    with progress_bar("backing up", None, "bytes") as count:
        target, size = await operator.backup(file, member, on_progress=count)
    print_result({"file": target, "bytes": size}, f"{target}: {format_size(size)}", as_json=as_json)


@click.command()
@with_operator
@click.argument("peer", required=False)
@json_option
async def snapshot(operator: Operator, peer: str | None, as_json: bool) -> int:
    """Take a snapshot on PEER, or on each connected member in turn.

    Each member then prunes its log as its snapshot policy allows. PEER is a unique prefix of a member's
    id, or its address. No quorum is needed. For a copy to keep elsewhere, use `mosaik backup`.
    """
    if peer is None:
        peers = [each.peer for each in (await operator.status()).members if each.bonded]
    else:
        peers = [(await operator.resolve(peer)).hex()]
    taken: dict[str, SnapshotReport] = {}
    failures: dict[str, MosaikError] = {}
    for each in peers:
        try:
            taken[each] = await operator.snapshot(each)
        except MosaikError as error:
            failures[each] = error
    if failures and not taken:
        raise next(iter(failures.values()))
    if as_json:
        print_json(taken)
    else:
        rows = [(id[:10], f"{s.index:,}", format_size(s.size)) for id, s in taken.items()]
        print_lines(format_table([("MEMBER", "INDEX", "SIZE"), *rows]))
    for each, failure in failures.items():
        print_warning(f"no snapshot on {each[:10]}: {format_error(failure)}")
    return Exit.OK if taken and not failures else Exit.FAILED


@click.command()
@with_operator
@json_option
async def upgrade(operator: Operator, as_json: bool) -> None:
    """Put the newest machine version that every member runs in force.

    This is needed only with auto_upgrade = false. It cannot be undone: afterwards, a node with older
    code refuses to start.
    """
    version = await operator.upgrade()
    text = f"machine version {version} is in force"
    print_result({"machine_version": version}, text, as_json=as_json)


def _parse_changes(
    _context: click.Context, _argument: click.Parameter, pairs: tuple[str, ...]
) -> dict[str, float]:
    changes: dict[str, float] = {}
    for pair in pairs:
        name, _, value = pair.partition("=")
        if name not in SETTINGS:
            raise click.BadParameter(f"unknown setting {name!r}; {did_you_mean(name, SETTINGS)}")
        try:
            changes[name] = int(value) if value.isdecimal() else float(value)
        except ValueError:
            raise click.BadParameter(f"write {name}=NUMBER, with durations in seconds") from None
    return changes


def _complete_setting(_context: click.Context, _argument: click.Parameter, text: str) -> list[str]:
    return [f"{name}=" for name in SETTINGS if name.startswith(text)]


@click.command(epilog=f"Names: {', '.join(SETTINGS)}.")
@with_operator
@click.argument(
    "changes",
    metavar="NAME=VALUE...",
    nargs=-1,
    required=True,
    callback=_parse_changes,
    shell_complete=_complete_setting,
)
@json_option
async def reconfigure(operator: Operator, changes: dict[str, float], as_json: bool) -> None:
    """Change timeouts or max_voters on every member, and print the values in force.

    Durations are in seconds. The change is stored in the log and survives restarts. Leave the nodes'
    configuration files as they are, because the values there are part of the group id.
    """
    settings = await operator.reconfigure(**changes)
    table = format_table((name, f"{value:g}") for name, value in settings.items())
    print_result(settings, "\n".join(table), as_json=as_json)

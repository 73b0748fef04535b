"""``mosaik backup``: a backup file of a running group."""

from contextlib import suppress
from pathlib import Path

import click

from mosaik._util.loops import run_in_thread
from mosaik.cli.cluster.connection import Exit, with_keys
from mosaik.cli.config import load_config
from mosaik.cli.options import history_option, json_option
from mosaik.cli.output import format_size, print_result, print_warning, progress_bar
from mosaik.cli.points import point_lines, points_as_json
from mosaik.client.node_backup import BackupSummary, back_up_groups, summarize
from mosaik.client.operator import Operator
from mosaik.client.settings import Settings
from mosaik.encoding.digest import short
from mosaik.errors import ConfigError
from mosaik.primitives.encryption import Keys, read_keys, using_keys


@click.command()
@with_keys
@click.argument("file", type=click.Path())
@click.option("--all-groups", is_flag=True, help="Back up every group with a configured key.")
@click.option("--member", metavar="PEER", help="Read from this member.  [default: the leader]")
@history_option
@json_option
async def backup(
    keys: list[Settings],
    group: str,
    file: str,
    all_groups: bool,
    member: str | None,
    history: bool,
    as_json: bool,
) -> int:
    """Back up a running group to FILE.

    The member keeps serving while it sends its snapshot and committed entries, which are verified as they
    arrive. FILE must not exist. If it is a directory, a file named after the member and the time is
    created in it.

    With --all-groups, FILE becomes a directory with one file for each group. If the member has further
    groups, the command names them and exits with status 1.

    The backup is encrypted only if the member has an encryption key. The command prints the index and the
    time of the backup's last entry, unless reading them needs a key which is not configured here. Restore it
    with `mosaik log restore`.

    To list what a backup holds, use `mosaik log restore --dry-run`, `mosaik state show --from` or `mosaik
    log dump`.
    """
    with progress_bar("backing up", None, "bytes") as count:
        if all_groups:
            target, size = await back_up_groups(
                keys, file, member, history=history, on_progress=count
            )
        else:
            async with Operator(**keys[0], group=group) as operator:
                target, size = await operator.backup(
                    file, member, history=history, on_progress=count
                )
    config_file = click.get_current_context().params["config_file"]
    summary = await run_in_thread(_read_back, Path(target), config_file)
    points = summary.points if summary else {}
    result = {"file": target, "bytes": size, "points": points_as_json(points) if summary else None}
    print_result(result, [f"{target}: {format_size(size)}", *point_lines(points)], as_json=as_json)
    omitted = summary.omitted if summary and all_groups else []
    if summary is None and all_groups:
        print_warning(
            "without the encryption key, it is unknown whether the member has further groups"
        )
    elif omitted:
        print_warning(
            f"the backup LACKS the groups {', '.join(map(short, omitted))}. They must run, and the file "
            "of --config must have a [groups.NAME] with the key_file of each"
        )
    return Exit.FAILED if omitted else Exit.OK


def _read_back(backup: Path, config_file: str | None) -> BackupSummary | None:
    """Read a new backup and summarize it, using the configured encryption keys if this user may read them."""
    config = load_config(config_file, {})
    keys: Keys = ()
    with suppress(ConfigError):
        keys = read_keys(config.storage.key_files(), config.network.allow_group_access)
    with using_keys(keys), progress_bar("reading it back", None) as advance:
        return summarize(backup, advance)

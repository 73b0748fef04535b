"""``mosaik log convert``: turn backups of mosaik 0.12.0 into one that this release restores."""

import sys
from collections.abc import Iterator
from contextlib import redirect_stdout
from pathlib import Path
from typing import Final

import click

from mosaik.admin.convert.run import Conversion, ConvertedLog, convert_backups
from mosaik.cli.local_classes import search_working_directory
from mosaik.cli.options import (
    encryption_option,
    group_id_of,
    json_option,
    offline_config,
    offline_config_option,
)
from mosaik.cli.output import format_count, format_size, print_result, progress_bar
from mosaik.encoding.digest import short
from mosaik.primitives.membership import DEFAULT_KEY_LIMITS
from mosaik.replica.apply.applier import AnyMachine
from mosaik.state_machine.protocol.factory import create_machine
from mosaik.storage.backup.point import format_time

_NOT_CARRIED_OVER: Final = {
    "events": "Events: a watch from an earlier revision gets Compacted.",
    "sessions": "Sessions, leases and locks: their holders must get new ones.",
    "dropped_results": "Results that were already dropped: a repeat is not applied, and gets OutcomeUnknown.",
    "history": "History: the states before each snapshot.",
}


@click.command()
@click.argument(
    "files",
    metavar="FILE...",
    nargs=-1,
    required=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
)
@click.option(
    "--output", metavar="FILE", required=True, help="The new backup. It must not exist yet."
)
@click.option(
    "--group",
    "groups",
    metavar="NAME|ID",
    multiple=True,
    help="Convert only this group; repeatable.",
)
@click.option(
    "--machine",
    "machines",
    metavar="MODULE:CLASS",
    multiple=True,
    help="The unchanged Machine of a group, or its factory; repeatable.  [default: those of the "
    "configuration]",
)
@offline_config_option
@encryption_option
@json_option
def convert(
    files: tuple[Path, ...],
    output: str,
    groups: tuple[str, ...],
    machines: tuple[str, ...],
    as_json: bool,
) -> None:
    """Convert backups of mosaik 0.12.0 to one that this release restores.

    Name the backups of a majority of each group's voters, made after all members had stopped. For a group in
    memory, name the backup of one running member. The command takes the newest log of each group, and refuses
    whatever it cannot convert exactly. The old backups stay as they are. A `Machine` must be the code that
    ran last, with its classes listed in `events=` and `rejections=`.

    Restore the result on one node with `mosaik log restore --new-cluster`. "Upgrade from 0.12" in the
    documentation has all steps.
    """
    result = convert_backups(
        files, output, [*map(group_id_of, groups)], progress_bar, _load(machines)
    )
    print_result(_as_json(result), _lines(result), as_json=as_json)


def _load(names: tuple[str, ...]) -> Iterator[AnyMachine]:
    config = offline_config()
    configured = (config.for_group(each).group.machine for each in config.group_names)
    search_working_directory()
    for name in names or filter(None, configured):
        with redirect_stdout(sys.stderr):  # What the module prints must not end up in the JSON.
            machine = create_machine(name)
        yield machine


def _snapshot_index(log: ConvertedLog) -> int | None:
    return log.header.snapshot.last_included.index if log.header.snapshot else None


def _lines(result: Conversion) -> Iterator[str]:
    yield f"{result.path}: {format_count(len(result.logs), 'log')}, {format_size(result.size)}"
    for log in result.logs:
        group = short(log.header.identity.group)
        yield f"group {group}: up to {log.source.end}, from {log.source.path}"
        if log.source.is_hot:
            yield "  Its member was running. Later commands are not included."
        if log.replays_resealed:
            yield "  Its entries have new checksums. If the machine has files, move them away."
        if log.max_idempotency_keys != DEFAULT_KEY_LIMITS.count:
            yield (
                f"  Its max_idempotency_keys stays {log.max_idempotency_keys:,}, but keys without a "
                "scope now get only 30% of that. Raise it with `mosaik reconfigure`."
            )
    for left_out in result.left_out:
        yield f"group {short(left_out)}: NOT CONVERTED; a node had it too, so convert its backups as well"
    yield "These do not carry over:"
    yield from (f"  {text}" for text in _NOT_CARRIED_OVER.values())
    yield "Restore the file on one voter of all these groups, with `mosaik log restore --new-cluster`."


def _as_json(result: Conversion) -> dict[str, object]:
    logs = [
        {
            "group": log.header.identity.group.hex(),
            "from": str(log.source.path),
            "was_running": log.source.is_hot,
            "snapshot": _snapshot_index(log),
            "last_index": log.header.last_id.index,
            "last_time": format_time(log.source.end.time),
            "new_checksums": log.replays_resealed,
        }
        for log in result.logs
    ]
    return {
        "file": str(result.path),
        "bytes": result.size,
        "logs": logs,
        "left_out": [group.hex() for group in result.left_out],
        "not_carried_over": [*_NOT_CARRIED_OVER],
    }

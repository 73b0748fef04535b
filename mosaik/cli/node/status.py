"""``mosaik node inspect`` and ``backup``: commands that talk to a running node."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

import click

from mosaik.cli.config import load_config
from mosaik.cli.options import config_option, json_option
from mosaik.cli.output import (
    QUARANTINED,
    format_components,
    format_fields,
    format_members,
    format_problems,
    format_size,
    format_suspect,
    print_json,
    print_lines,
    progress_bar,
)
from mosaik.errors import ConfigError
from mosaik.groups.status import GroupReport
from mosaik.operator.client import back_up_node, inspect_node
from mosaik.operator.protocol import NodeReport

_data_dir_option: Final = click.option(
    "--data-dir", type=click.Path(path_type=Path), metavar="DIR", help="The node's data directory."
)


def _data_dir(config_file: str | None, data_dir: Path | None) -> Path:
    if data_dir is None:
        configured = load_config(config_file, {}).network.data_dir
        if configured is None:
            raise ConfigError("no data directory; pass --data-dir, or set [network] data_dir")
        data_dir = Path(configured)
    return data_dir.absolute()


@click.command()
@config_option
@_data_dir_option
@json_option
def inspect(config_file: str | None, data_dir: Path | None, as_json: bool) -> int:
    """Show the details of one running node.

    Prints its role, leader, term and indices, its store, and the members of its group. It uses
    the socket in the data directory, and needs no key. For the group as a whole, use `mosaik status`.

    Exits with status 1 if the node is not part of a quorum.
    """
    report = asyncio.run(inspect_node(_data_dir(config_file, data_dir)))
    if as_json:
        print_json(report)
    else:
        print_lines(_lines(report))
    return 0 if _has_quorum(report.group) else 1


def _has_quorum(group: GroupReport) -> bool:
    # A node of the previous release reports neither `has_quorum` nor a member's version.
    if all(member.version is None for member in group.members):
        return group.online
    return group.has_quorum


@click.command()
@click.argument("file", type=click.Path())
@config_option
@_data_dir_option
@json_option
def backup(file: str, config_file: str | None, data_dir: Path | None, as_json: bool) -> None:
    """Back up a running node's snapshot and committed entries to FILE.

    The node keeps serving meanwhile. FILE must not exist. If it is a directory, a file named after
    the node and the time is created in it. It can also be a URL, such as s3://bucket/app.backup.

    The backup contains every command unencrypted, and only you can read it. Restore it with `mosaik
    log restore`.
    """
    directory = _data_dir(config_file, data_dir)
    with progress_bar("backing up", None, "bytes") as count:
        target, size = asyncio.run(back_up_node(directory, file, count))
    if as_json:
        print_json({"file": str(target), "bytes": size})
    else:
        click.echo(f"{target}: {format_size(size)}")


def _lines(report: NodeReport) -> list[str]:
    group = report.group
    own = [f"{m.store[:10]}.{m.incarnation}" for m in group.members if m.peer == report.peer]
    lines = [
        f"node {report.peer[:10]}",
        *format_fields(
            [
                ("replica", own[0] if own else "not a member"),
                ("pid", report.pid),
                ("version", report.version),
                ("addresses", ", ".join(report.addresses)),
            ]
        ),
        "",
        f"group {group.group[:10]}",
        *format_fields(_group_fields(group)),
        "",
    ]
    return [*lines, *format_members(group), *format_problems(group)]


def _group_fields(group: GroupReport) -> list[tuple[str, object]]:
    fields: list[tuple[str, object]] = [
        ("state", "online" if group.online else "offline"),
        ("role", group.role),
        ("leader", group.leader[:10] if group.leader else "unknown"),
        ("term", group.term),
        ("last index", group.last_index),
        ("commit index", group.commit_index),
        ("applied index", group.applied),
        ("machine version", group.machine_version),
        ("cluster id", group.cluster_id[:10] or "none (not bootstrapped)"),
        ("storage", group.kind or "unknown"),
        ("components", format_components(group.components)),
        ("in force", ", ".join(f"{name}={value:g}" for name, value in group.settings.items())),
    ]
    fields += [
        ("refused peers", f"{count} {name}") for name, count in sorted(group.refused.items())
    ]
    fields += [
        ("DIVERGED", f"the state differs from that of {peer[:10]} at index {index}")
        for peer, index in sorted(group.diverged.items())
    ]
    if group.quarantined:
        fields.append(("quarantined", QUARANTINED))
    if group.cluster_lost:
        fields.append(("cluster lost", "yes (in-memory voters lost the log; writes are disabled)"))
    if (log := group.log) is not None:
        fields += [
            ("store", log.url),
            ("engine", log.engine),
            ("capabilities", ", ".join(log.capabilities) or "none"),
            ("last pruned", log.pruned_index or "none"),
        ]
        if log.suspect:
            fields.append(("suspect tail", format_suspect(*log.suspect)))
    if (snapshot := group.snapshot) is None:
        fields.append(("snapshot", "none"))
    else:
        state = ", being restored" if group.restoring else ""
        fields += [
            ("snapshot", f"index {snapshot.index}, {snapshot.size:,} bytes{state}"),
            ("snapshot store", snapshot.url or "none"),
        ]
    for each in group.transfers:
        peer = f"{'from' if each.direction == 'download' else 'to'} {each.peer[:10]}"
        progress = f"{each.transferred:,} of {each.size:,} bytes"
        fields.append((f"snapshot {each.direction}", f"index {each.index} {peer}, {progress}"))
    return fields

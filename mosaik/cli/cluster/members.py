"""``mosaik member`` and ``mosaik leader``: the membership and the leadership of a group."""

from __future__ import annotations

import click

from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.options import json_option
from mosaik.cli.output import (
    QUARANTINED,
    format_components,
    format_fields,
    format_members,
    format_problems,
    format_suspect,
    print_json,
    print_lines,
    print_result,
    printable,
)
from mosaik.client.operator import Operator
from mosaik.groups.status import GroupReport


@click.group()
def member() -> None:
    """List, inspect and remove the members of a running group.

    To add a member, start a node with the group's key.
    """


@member.command("list")
@with_operator
@json_option
async def list_members(operator: Operator, as_json: bool) -> None:
    """List the members. Unlike `mosaik status`, it succeeds without a quorum."""
    report = await operator.status()
    if as_json:
        print_json(report.members)
    else:
        print_lines(format_members(report))


@member.command()
@with_operator
@click.argument("peer")
@json_option
async def inspect(operator: Operator, peer: str, as_json: bool) -> int:
    """Show one node's own view: its role, indices, store and snapshot.

    PEER is a unique prefix of a member's id, or the address of any node of the group. No quorum is
    needed. Exits with status 1 if the node is not part of a quorum.
    """
    report = await operator.status(peer)
    if as_json:
        print_json(report)
    else:
        details = format_fields((name, printable(str(value))) for name, value in _details(report))
        title = f"node {report.peer[:10]} of group {report.group[:10]}"
        print_lines([title, *details, "", *format_members(report), *format_problems(report)])
    return Exit.OK if report.has_quorum else Exit.FAILED


@member.command()
@with_operator
@click.argument("peer")
@json_option
async def remove(operator: Operator, peer: str, as_json: bool) -> None:
    """Remove a member that has stopped.

    PEER is a unique prefix of its id, or its address. The removal is refused if the member is still
    running, or if the remaining voters would have no quorum.

    The member's data is not deleted. If it is started again, it joins as a learner.
    """
    removed = await operator.remove(peer)
    print_result({"removed": removed.hex()}, f"removed {removed.short}", as_json=as_json)


@click.group()
def leader() -> None:
    """Transfer the leadership of a running group."""


@leader.command()
@with_operator
@click.argument("peer", required=False)
@json_option
async def transfer(operator: Operator, peer: str | None, as_json: bool) -> None:
    """Make PEER the leader, or the most up-to-date other voter.

    PEER is a unique prefix of a voter's id, or its address. Commands that arrive meanwhile wait for
    the new leader.
    """
    new = await operator.transfer_leadership(peer)
    print_result({"leader": new.hex()}, f"the leader is {new.short}", as_json=as_json)


def _details(group: GroupReport) -> list[tuple[str, object]]:
    own = [f"{m.store[:10]}.{m.incarnation}" for m in group.members if m.peer == group.peer]
    fields: list[tuple[str, object]] = [
        ("replica", own[0] if own else "not a member"),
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

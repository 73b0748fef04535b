"""The commands for the members, the leader, the snapshots and the upgrades of a running group."""

import asyncio
from contextlib import suppress

import click

from mosaik._util.logging import printable
from mosaik.cli.cluster.connection import Exit, with_operator
from mosaik.cli.cluster.status import format_sweep
from mosaik.cli.options import json_option
from mosaik.cli.output import (
    QUARANTINED,
    format_components,
    format_error,
    format_fields,
    format_members,
    format_pending,
    format_problems,
    format_size,
    format_suspect,
    format_table,
    print_result,
    print_warning,
    progress_bar,
)
from mosaik.cli.selection import selection
from mosaik.client.operator import Operator
from mosaik.encoding.digest import describe_group
from mosaik.errors import GroupTerminated, MosaikError, OutcomeUnknown
from mosaik.protocol.reports.group import GroupReport, SnapshotReport
from mosaik.protocol.reports.sweeps import SweepReport, describe_sweep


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
    print_result(report.members, format_members(report), as_json=as_json)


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
    details = format_fields((name, printable(str(value))) for name, value in _details(report))
    group = describe_group(bytes.fromhex(report.group), printable(report.name))
    title = f"node {report.peer[:10]} of {group}"
    lines = [title, *details, "", *format_members(report)]
    lines += [*format_pending(report), *format_problems(report)]
    print_result(report, lines, as_json=as_json)
    return Exit.OK if report.has_quorum else Exit.FAILED


@member.command()
@with_operator
@click.argument("peer")
@json_option
async def remove(operator: Operator, peer: str, as_json: bool) -> None:
    """Remove a member that has stopped.

    PEER is a unique prefix of its id, its name or its address. The removal is refused if the member is still
    running, or if the remaining voters would have no quorum.

    The member's data is not deleted, so `mosaik purge`, which erases deleted data everywhere, waits for it
    until you run `mosaik member forget`. If it is started again, it joins as a learner, which does not vote.

    To go from two voters to one, keep both running. The member then leaves the group, and deletes its
    copy of the log.
    """
    removed = await operator.remove(peer)
    text = (
        f"removed {removed.short}\n"
        f"If it has left files, a purge waits for it until "
        f"`mosaik member forget {removed.short}{selection()}`."
    )
    print_result({"removed": removed.hex()}, text, as_json=as_json)


@member.command()
@with_operator
@click.argument("peer")
@json_option
async def forget(operator: Operator, peer: str, as_json: bool) -> None:
    """Stop `mosaik purge` from waiting for a former member that will never return.

    A member that was removed may still have deleted data in its files, so `mosaik purge` fails until that
    member has returned and erased it. This command ends that wait. It erases nothing: delete the member's
    files first.

    PEER is a unique prefix of its id, or its name. The word "unlisted" stands for the former members of which
    `mosaik purge` shows only the number, because its list was full.
    """
    forgotten = await operator.forget(peer)
    text = f"forgot {forgotten.short if forgotten else 'the unlisted former members'}"
    print_result({"forgotten": forgotten.hex() if forgotten else peer}, text, as_json=as_json)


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
        ("in force", ", ".join(f"{name}={value:.10g}" for name, value in group.settings.items())),
    ]
    fields += [("clients", f"{count} {name}") for name, count in group.client_names.items()]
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
            ("store size", "unknown" if log.size is None else format_size(log.size)),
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


@click.command()
@with_operator
@click.argument("peer", required=False)
@json_option
async def snapshot(operator: Operator, peer: str | None, as_json: bool) -> int:
    """Take a snapshot on PEER, or on each connected member in turn.

    Each member then prunes its log as its snapshot policy allows. PEER is a unique prefix of a member's
    id, or its address. No quorum is needed, unless the member has not reached a leader since it restarted.
    For a copy to keep elsewhere, use `mosaik backup`.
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
    rows = [(id[:10], f"{s.index:,}", format_size(s.size)) for id, s in taken.items()]
    print_result(taken, format_table([("MEMBER", "INDEX", "SIZE"), *rows]), as_json=as_json)
    for each, failure in failures.items():
        print_warning(f"no snapshot on {each[:10]}: {format_error(failure)}")
    return Exit.OK if taken and not failures else Exit.FAILED


@click.command()
@with_operator
@json_option
async def upgrade(operator: Operator, as_json: bool) -> None:
    """Activate the state machine's new version and additions, once every member runs that code.

    Additions are changes such as new commands or fields. This is needed only with auto_upgrade = false, or to
    repeat a migration that failed. It waits until the migration has ended and the indexes are built, and
    shows their progress. It cannot be undone: if `mosaik status` marks a change with "ends the way back", a
    node may refuse to run older code afterwards.
    """
    # The upgrade succeeds only if all members have the same changes, so any of them can list those.
    recorded = (await operator.status()).pending_changes
    display = asyncio.create_task(_show_progress(operator))
    try:
        version = await _upgrade(operator)
    finally:
        display.cancel()
        await asyncio.wait([display])
    lines = [f"recorded {printable(each)}" for each in recorded]
    lines.append(f"machine version {version} is in force")
    lines += map(format_sweep, await _sweeps(operator))
    print_result({"machine_version": version, "recorded": recorded}, lines, as_json=as_json)


async def _upgrade(operator: Operator) -> int:
    """Upgrade the group and return its machine version. Retry once if the leader fails in an index build.

    If changes are still pending after the failure, the error is raised instead, because the migration itself
    may have crashed the leader.
    """
    try:
        return await operator.upgrade()
    except GroupTerminated, OutcomeUnknown:
        if (await operator.status()).pending_changes:
            raise
    return await operator.upgrade()


async def _sweeps(operator: Operator) -> tuple[SweepReport, ...]:
    """Return the progress of the leader's background work on rows, such as building an index.

    Return an empty tuple if the group cannot be asked. The call that upgrades reports such an outage itself.
    """
    with suppress(MosaikError):
        return (await operator.status()).sweeps
    return ()


async def _show_progress(operator: Operator) -> None:
    """Show a progress bar for each of the leader's jobs in turn, such as an index build, until cancelled."""

    async def first_sweep() -> SweepReport | None:
        await asyncio.sleep(0.5)  # members do not push their status
        return next(iter(await _sweeps(operator)), None)

    while True:
        if (sweep := await first_sweep()) is None:
            continue
        label, shown = describe_sweep(sweep), 0
        with progress_bar(printable(label), sweep.total, "rows") as advance:
            while sweep is not None and describe_sweep(sweep) == label:
                advance(sweep.done - shown)
                shown = sweep.done
                sweep = await first_sweep()

"""Collects the problems for a group's status, by running the checks of each feature in order.

A cause hides its consequences. A node whose store is closed knows no leader, for example, and only
the store is reported.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from mosaik.consensus import View, last_resort
from mosaik.protocol.reports.group import GroupReport, Problem
from mosaik.protocol.reports.tasks import TaskHealth
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.backup.problems import backup_problems
from mosaik.services.status.limits import NODE_LIMITS
from mosaik.services.status.problems import (
    access,
    calls,
    cluster,
    idempotency,
    limits,
    log_time,
    members,
    node,
    resources,
    store,
    tasks,
    upgrades,
)
from mosaik.services.status.problems.catalog import DISABLING, problem


def find_problems(
    running: RunningGroup, view: View, report: GroupReport, health: TaskHealth | None
) -> tuple[Problem, ...]:
    """Return the problems of a group, the critical ones first."""
    found = _local(own_problems(running, view))
    if report.log is not None and not (report.ended or view.quarantined or view.lost):
        found += _group_problems(running, view, report)
        if health is not None and report.online:  # Otherwise its tasks are those of the past.
            found += tasks.task_problems(health, is_leader=view.is_leader)
    if any(each.code == "cannot_catch_up" for each in found) or running.state.fenced.value:
        # Waiting is then no remedy.
        found = [each for each in found if each.code != "catching_up"]
    if not report.ended:
        found = node.with_listen_problem(found, running)
        found = access.with_tickets(found, report)
        found += _local(access.local_problems(running))
        found += _local(store.place_problems(running))
    # A readiness probe quotes the first problem as its reason, which a background problem never is.
    found.sort(key=lambda each: each.is_background)
    # Each of these explains a split, and its remedy also ends that split.
    first = "awaiting_members", "stranded"
    found.sort(key=lambda each: (each.severity != "critical", each.code not in first))
    return tuple(found)


def _local(found: Iterable[Problem]) -> list[Problem]:
    return [replace(each, is_local=True) for each in found]


def _catching_up(report: GroupReport) -> Problem:
    found = problem("catching_up", progress=cluster.catch_up_progress(report))
    return replace(found, is_local=True)


def own_problems(running: RunningGroup, view: View) -> Iterator[Problem]:
    """Yield the problems of this node itself, which its peers cannot see."""
    if running.cause is not None:
        yield problem("ended", error=running.cause_summary)
    if running.has_ended:
        return
    if running.view is None:
        error = running.store_error
        yield problem("store_unavailable", cause=f" after {error}" if error else " yet")
        return
    yield from store.write_problems(running)
    yield from cluster.safety_problems(running, view)
    yield from cluster.release_problems(running, view)
    yield from store.data_problems(running, view)
    yield from access.rotation_problems(running)
    yield from store.snapshot_problems(running)
    yield from resources.resource_problems(running)
    yield from idempotency.result_problems(running)
    yield from limits.limit_problems(running.state.node_limits.reports())
    yield from upgrades.upgrade_problems(running, view)
    yield from access.renewal_problems(running)
    for code, values in backup_problems(running).items():
        yield problem(code, None, **values)
    yield from node.delay_problems(running)
    yield from tasks.runner_problems(running)


def is_disabled(running: RunningGroup, view: View, peer: bytes) -> bool:
    """Return True if a member is known to have a problem that keeps it from storing entries."""
    if peer == running.node.peer:
        return any(each.code in DISABLING for each in own_problems(running, view))
    return not DISABLING.isdisjoint(members.reported_codes(running, peer))


def _group_problems(running: RunningGroup, view: View, report: GroupReport) -> Iterator[Problem]:
    yield from cluster.stranded_problems(running, view)
    if view.suspects_loss:
        yield problem("majority_restarted")
    if report.online and not running.state.has_been_ready:
        yield problem("awaiting_vote")
    if view.leader is not None and not (report.members and view.bootstrapped):
        yield _catching_up(report)
        # A first voter that cannot list its backup holds up the bootstrap for all.
        for member in report.members:
            found = members.member_problems(running, member, report)
            yield from (each for each in found if each.code == "member_backup_problem")
        return
    if not report.members:
        yield cluster.bootstrap_problem(running, view)
        return
    voters = [member for member in report.members if member.role == "voter"]
    available = [
        voter
        for voter in voters
        if voter.bonded
        and not voter.is_foreign
        and not is_disabled(running, view, bytes.fromhex(voter.peer))
    ]
    needed = len(voters) // 2 + 1
    counts = {"available": len(available), "voters": len(voters), "needed": needed}
    if not report.has_quorum:
        code = "no_quorum" if len(available) < needed else "no_leader"
        yield problem(code, None, last_resort=last_resort(view.configuration), **counts)
    else:
        if not (report.online or is_disabled(running, view, running.node.peer)):
            yield _catching_up(report)
        if report.online:  # A member that is catching up may have an old configuration.
            yield from cluster.restore_problems(view)
            yield from cluster.size_problems(running, view)
        if len(available) == needed < len(voters):
            yield problem("quorum_at_risk", None, **counts)
        yield from cluster.zone_problems(report)
    yield from members.link_problems(running, report)
    yield from limits.limit_problems(each for each in report.limits if each.name not in NODE_LIMITS)
    yield from log_time.offset_problems(running)
    yield from idempotency.key_problems(running)
    yield from calls.call_problems(running, report)
    yield from tasks.timer_problems(running)
    yield from tasks.sweep_problems(report)
    for member in report.members:
        yield from members.member_problems(running, member, report)

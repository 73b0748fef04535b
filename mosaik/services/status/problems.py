"""The diagnosis of a group: what is wrong, in a sentence, and what the operator should do.

A cause hides its consequences. A node whose store is closed knows no leader, for example, and only
the store is reported. No message quotes an error, because its text may contain application data.
"""

import time
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from msgspec.structs import asdict, replace

from mosaik.consensus import View
from mosaik.encoding.digest import short
from mosaik.replica.apply.sweep_reports import describe_stop
from mosaik.replica.apply.task_reports import TaskHealth, TaskReport
from mosaik.replica.bonds.bootstrap_guard import format_some
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.log.io import slow_write_timeout
from mosaik.replica.requests.owner import EXECUTE_TIMEOUTS
from mosaik.replica.sessions.keys.shares import Limit
from mosaik.replica.state import LAG_SECONDS
from mosaik.replica.telemetry.expiries import ExpiryReport
from mosaik.replica.telemetry.limits import LimitReport
from mosaik.services.backup.problems import BACKUP_PROBLEMS, backup_problems
from mosaik.services.status.call_problems import CALL_PROBLEMS, call_problems
from mosaik.services.status.limits import LIMITS, NEARLY_FULL, NODE_LIMITS, is_nearly_reached
from mosaik.services.status.reports import GroupReport, MemberReport, Problem
from mosaik.services.status.resource_problems import (
    MOVE_ROWS,
    RESOURCE_PROBLEMS,
    SHORTAGES,
    describe_shortage,
)
from mosaik.state_machine.protocol.call_health import CallReport
from mosaik.storage.snapshots.stalls import STALL_TIMEOUT

_RECONNECT: Final = "Start it or repair the network."
_RESET: Final = "Stop the node, run `mosaik log reset`, and start it again as a new member."
_RENEW_TICKET: Final = (
    "Write a new ticket to that node's ticket_file and run `mosaik reload`, or call add_ticket()."
)
_RENEW_CREDENTIAL: Final = "Give the client a new one from `mosaik key issue`."
_RENEW_CERTIFICATE: Final = "Replace the files. The node loads them within seconds."
_MORE_KEYS: Final = (
    "Raise max_idempotency_keys or shorten idempotency_period with `mosaik reconfigure`."
)

_FEWER_RESULTS: Final = (
    "Return smaller results, shorten idempotency_period with `mosaik reconfigure`, or give the node a "
    "durable log and a larger data volume."
)

#: The bytes of keys and results from which it is a problem that they have no file.
_MANY_KEY_BYTES: Final = 48 << 20
#: The most failed timers that a report counts. It is built on the event loop.
_MAX_COUNTED: Final = 100
#: Seconds that a due task may wait before that is a problem.
_OVERDUE: Final = 600
#: Seconds for which commands may wait for a new schema of the same version before that is a problem.
_BRIEF_WAIT: Final = 2.0

_PAUSE_REASONS: Final = {
    "operator": "an operator has asked for that",
    "crashes": "one leader after another vanished or handed over while it ran",
    "full": "there is no room to keep more of its failed commands",
}

#: A member that reports only these is not unhealthy, which would hold up a rolling restart.
_CURED_BY_DEPLOY: Final = (
    "code_changed",
    "task_awaits_code",
    "task_hung",
    "task_delays_node",
    "limit_nearly_reached",
)
#: Nor is one that reports these, which concern only its clients.
_RENEWALS: Final = (
    "credential_expiring",
    "credential_expired",
    "certificate_expiring",
    "certificate_expired",
    "certificate_not_loaded",
)
#: What follows when a member is refused for its ticket.
_AFTER_EXPIRY: Final = ("no_quorum", "no_leader", "quorum_at_risk", "not_bootstrapped")

#: The part of `CATALOG` that is about calls, timers, tasks, idempotency keys, limits, code, settings,
#: renewals and the backup. None is a reason to put off a restart, which may deploy the fix.
BACKGROUND_PROBLEMS: Final = {
    **BACKUP_PROBLEMS,
    **RESOURCE_PROBLEMS,
    "quota_reached": (
        "critical",
        "The store has {size:,} bytes and its quota is {quota:,}, so it refuses to grow.",
        "Delete keys, or raise the quota: the default one with more memory, any with `mosaik kv quota`. "
        "Writes then continue by themselves.",
    ),
    "idempotency_keys_full": (
        "critical",
        "{holder} has {count:,} idempotency keys and its limit is {limit:,} ({share}), so its "
        "new ones are refused.",
        _MORE_KEYS,
    ),
    "idempotency_keys_nearly_full": (
        "warning",
        "{holder} has {count:,} idempotency keys, and its new ones will be refused at {limit:,} ({share}).",
        _MORE_KEYS,
    ),
    "idempotency_scope_full": (
        "warning",
        "A scope has reached its limit of {limit:,} idempotency keys ({share}), so its new ones are "
        "refused. Other scopes are not affected.",
        "If that is no abuse, raise max_idempotency_keys with `mosaik reconfigure`.",
    ),
    "idempotency_results_dropped": (
        "warning",
        "The results of idempotency keys have exceeded this node's budget of {budget:,.0f} MiB, so it has "
        "dropped the oldest. Their repeats are still not applied again, but get no result.",
        _FEWER_RESULTS,
    ),
    "idempotency_results_nearly_full": (
        "warning",
        "The results of idempotency keys take {size:,.0f} MiB, and this node will drop the oldest at "
        "{budget:,.0f} MiB.",
        _FEWER_RESULTS,
    ),
    "idempotency_keys_in_memory": (
        "warning",
        "Idempotency keys and their results take {size:,.0f} MiB of memory, because this node has no "
        "durable log or no data directory.",
        "Give it both, or shorten idempotency_period with `mosaik reconfigure`.",
    ),
    **CALL_PROBLEMS,
    "timer_failed": (
        "warning",
        "A timer's command `{command}` raised {error} in attempt {failures:,}, and will be tried again. "
        "Failing timers: {count}.",
        "The leader's log has the traceback. Deploy a fix or correct the data, or use `mosaik timer list` "
        "and `mosaik timer cancel`.",
    ),
    "backfill_stopped": (
        "warning",
        "After {done:,} of {total:,} rows, {stop}.",
        "The leader's log has the traceback. Deploy a fix or correct the row. `mosaik timer list` shows "
        "the key for `mosaik timer retry` and `mosaik timer cancel`.",
    ),
    "schema_work_stopped": (
        "warning",
        "After {done:,} of {total:,} rows, {stop}.",
        "Correct or delete the row with a command, and it goes on. The leader's log has the details.",
    ),
    "tasks_held": (
        "warning",
        "No task runs, because this cluster was restored or recovered. Tasks waiting: {count:,}.",
        "They may have run before. Check `mosaik task list`, and cancel those that must not run again. "
        "Then run `mosaik task release`, unless this is a copy for testing.",
    ),
    "task_paused": (
        "warning",
        "The task {name} is paused, because {reason}. Calls waiting: {count:,}.",
        "`mosaik task list --function` shows its calls. Remove the cause, and use `mosaik task resume`.",
    ),
    "task_suspected": (
        "warning",
        "The leader vanished during {count} runs in a row of the task {name}, which waits to run alone.",
        "It goes on by itself. If it is what kills the leaders, use `mosaik task pause`.",
    ),
    "task_failed": (
        "warning",
        "Tasks have failed and are set aside: {count:,}. One is `{name}`, with {error}.{sequel}",
        "`mosaik task list --failed` has the errors. Remove the cause, and use `mosaik task retry` or "
        "`mosaik task cancel`.",
    ),
    "periodic_task_failed": (
        "warning",
        "The last run of the periodic task {name} failed with {error}.",
        "It runs again by itself, unless it hangs. `mosaik task list` has the error, and the node that "
        "ran it has logged the traceback.",
    ),
    "task_unknown": (
        "warning",
        "The leader's code lacks the task {name}, so its calls and their queues wait.",
        "Deploy code that has a task of that name, or use `mosaik task list` and `mosaik task cancel`.",
    ),
    "task_hung": (
        "warning",
        "The task {name} does not stop on this node after a timeout or a cancellation. Its threads or "
        "coroutines still take {count:,} of the slots of its concurrency.",
        "Restart this node to free them. Give the task's calls timeouts, or declare it with "
        "process=True, so that it can be killed.",
    ),
    "task_awaits_code": (
        "warning",
        "{tasks} cannot start a process on {member}, because {file} differs from the code that runs there.",
        "Deploy the files with `mosaik reload` or a restart, or put the old ones back. The calls wait, and "
        "use up no attempts.",
    ),
    "task_delays_node": (
        "warning",
        "This node was lately delayed while these tasks ran on threads: {names}.",
        "Declare a task that computes with process=True.",
    ),
    "member_task_slow": (
        "warning",
        "A task hangs on {member}, or has delayed that member.",
        "Its own status names the task. Declare one that computes or may hang with process=True.",
    ),
    "tasks_overdue": (
        "warning",
        "A call of the task {name} has been due for {minutes:,.0f} minutes, and has not started.",
        "`mosaik task list` shows what runs before it. Raise the task's concurrency, split its queue, or "
        "make the runs faster.",
    ),
    "limit_nearly_reached": (
        "warning",
        "{subject} are at {used:,} of {limit:,} ({name}). Beyond that, {consequence}.",
        "{remedy}",
    ),
    "member_near_limit": (
        "warning",
        "The member {member} is near a limit of its connections, watches, open files or groups.",
        "Its own status names the limit and the remedy.",
    ),
    "ticket_expiring": ("warning", "The ticket of {name} expires at {when}.", _RENEW_TICKET),
    "credential_expiring": (
        "warning",
        "The credential {name!r} of a connected client expires at {when}.",
        _RENEW_CREDENTIAL,
    ),
    "credential_expired": (
        "warning",
        "A client was refused, because its credential {name!r} expired at {when}.",
        _RENEW_CREDENTIAL,
    ),
    "certificate_expiring": (
        "warning",
        "A certificate in [etcd] {name} expires at {when}.",
        _RENEW_CERTIFICATE,
    ),
    "certificate_expired": (
        "critical",
        "A certificate in [etcd] {name} expired at {when}, so etcd clients cannot connect.",
        _RENEW_CERTIFICATE,
    ),
    "certificate_not_loaded": (
        "warning",
        "The TLS files of the etcd port have changed and are unusable, so it keeps the previous ones.",
        "Correct the files before you restart the node. Its log has the error.",
    ),
    "member_needs_renewal": (
        "warning",
        "The member {member} reports: {problems}.",
        "Its own status says what to renew, and by when.",
    ),
    "lease_withheld": (
        "warning",
        "The {role} {member} kept delaying commits, so it gets no read lease and its strong queries ask "
        "the leader.",
        "Check its disk, its CPU and the network, or use weak queries there. It is tried again every minute.",
    ),
    "zone_holds_quorum": (
        "warning",
        "The zone {zone} has {count} of the {voters} votes, so its loss would stop the group.",
        "Run members that may vote in three zones, with a max_voters of at least 3. The leader moves "
        "the votes once all voters respond.",
    ),
    "code_changed": (
        "warning",
        "The files on disk differ from the code that {member} runs.",
        "Run `mosaik reload` on that member's host. That deploys them, or says why they are refused.",
    ),
}

#: The severity, message and remedy of each problem, by its code.
CATALOG: Final = {
    "ended": (
        "critical",
        "The group has ended on this node because of {error}.",
        "The node's log has the details. Remove the cause and restart the node.",
    ),
    "store_unavailable": (
        "critical",
        "The store is not open{cause}, so this node takes no part in the group.",
        "The node keeps trying to open it. If that lasts, check the disk or the database server; "
        "the node's log has the error.",
    ),
    "disk_full": (
        "critical",
        "The disk is full, so this node accepts no writes.",
        "Free some space or enlarge the volume. The node continues by itself.",
    ),
    "store_stalled": (
        "critical",
        "A write to the store has not returned, so this node accepts no writes.",
        "Check the disk or the database server. The node continues when the write returns.",
    ),
    "quarantined": (
        "critical",
        "This node's store was rolled back to an earlier state, so the node is quarantined.",
        _RESET,
    ),
    "split_cluster": (
        "critical",
        "The group is split into clusters that hold different commands: {clusters}.",
        "They cannot be merged. Stop the clients, back up each cluster, and choose one. Stop all nodes "
        "of the others, run `mosaik log reset` on each, set bootstrap_expect, and start them again.",
    ),
    "cluster_lost": (
        "critical",
        "A majority of the in-memory voters restarted and lost the log, so writes are disabled.",
        "Save what you need from this node, then restart it to discard its copy.",
    ),
    "diverged": (
        "critical",
        "The state of {member} differs from this node's at index {index}.",
        "Find the cause, such as a StateMachine that is not deterministic. Then replace the members that "
        "differ from the majority.",
    ),
    "ticket_expired": (
        "critical",
        "The ticket of {name} expired at {when}, so the other members refuse it.",
        _RENEW_TICKET,
    ),
    "member_ticket_expired": (
        "warning",
        "The ticket of {name} expired at {when}, so this node refuses it.",
        _RENEW_TICKET,
    ),
    "not_bootstrapped": (
        "critical",
        "This node is waiting to bootstrap or join the group{progress}.",
        "Start the other nodes. Check that they have the same key, state machine and settings, and "
        "that the bootstrap addresses are reachable.",
    ),
    "no_quorum": (
        "critical",
        "The group has no quorum: {available} of {voters} voters available, {needed} needed.",
        "Start the missing voters, or repair their stores or the network. If they are permanently "
        "lost, see `mosaik recover`.",
    ),
    "no_leader": (
        "critical",
        "No leader with a quorum is known, although a majority of the voters is reachable.",
        "An election should end within seconds. If it does not, check the other members' status "
        "and the network between them.",
    ),
    "snapshot_missing": (
        "critical",
        "The snapshot that this node's log depends on is lost, and has not been taken again yet.",
        "Do not stop the node: it holds the state in memory. Make the snapshot store writable.",
    ),
    "files_lost": (
        "warning",
        "Files of this node, such as {name}, were deleted or replaced in the last ten minutes.",
        "The node writes again what it still holds. Find and stop the program that did it.",
    ),
    "files_unchecked": (
        "warning",
        "Checking or restoring the files that a restart needs failed with {error}.",
        "Check the data directory and the snapshot store before you stop the node. Its log has the "
        "error.",
    ),
    "old_key_in_use": (
        "warning",
        "This group has left its old key, but on this node that key still opens {uses}.",
        "Finish the rotation of each group and collection, and reopen each stream with the new key.",
    ),
    "suspect_tail": (
        "warning",
        "The end of this node's log is unreadable, so the node does not count towards the quorum.",
        "A leader sends the entries again. If that recurs, check the disk.",
    ),
    "untrusted_store": (
        "warning",
        "A write to this node's store failed, and the store may not survive a failed sync. Commands "
        "are committed only when a voter with a trusted store has them too.",
        "Move the log to a new store with `mosaik log copy`. The node's log has the details.",
    ),
    "store_outdated": (
        "warning",
        "This node's store lacks writes that were among its files, and are now kept in {name}.",
        "After a power failure that is harmless: delete that directory. If files were copied over the "
        'store, acknowledged commands may be missing; see "A store is outdated" in the runbook.',
    ),
    "store_slow": (
        "warning",
        "The latest write to the store took more than {seconds:g} s.",
        "Check the disk or the database server. A leader hands over if the others are much faster.",
    ),
    "loop_delayed": (
        "warning",
        "Other work keeps this node's event loop busy, so it runs about {ms:.0f} ms late and delays writes.",
        "Split long computations with `await asyncio.sleep(0)` or move them to another process. Or run "
        "the application as `mosaik node -- COMMAND`. If this is `mosaik node`, it is overloaded.",
    ),
    "threads_delayed": (
        "warning",
        "Other threads hold the interpreter lock, so this node's event loop and its writer wait about "
        "{ms:.0f} ms for it in each step of a write.",
        "Move the computation to another process, or call `sys.setswitchinterval(0.0002)`. Or run "
        "the application as `mosaik node -- COMMAND`.",
    ),
    "snapshot_failed": (
        "warning",
        "The last attempt to take a snapshot failed with {error}, so the log keeps growing.",
        "The node retries. Its log has the error, which is in the snapshot store or in the state.",
    ),
    "snapshot_stalled": (
        "warning",
        "The snapshot store has not answered for {seconds:g} s, so the log keeps growing.",
        "Check its volume, or its server and the link to it. The node continues when the call returns.",
    ),
    "pages_not_written": (
        "warning",
        "The page file cannot be written ({error}), so changed rows and new idempotency keys stay in memory.",
        "Free some space in the data directory, or check its disk. The node continues by itself.",
    ),
    "safe_mode": (
        "warning",
        "This node is in safe mode: as the leader, it runs no timer or task, and refuses upgrades.",
        "Deploy a fix, or cancel the cause with `mosaik timer` or `mosaik task`. Then restart the node "
        "without safe_mode.",
    ),
    "migrating": (
        "warning",
        "This node is migrating the state to {target}, so commands wait, for {seconds:,.0f} s so far.",
        "Wait. If migrate() hangs, restart the nodes with safe_mode, and deploy a fix. A @backfill "
        "rewrites many rows without that wait.",
    ),
    "migration_failed": (
        "warning",
        "The migration to version {version} failed with {error}, so the old version stays in force.",
        "The node's log has the traceback. Deploy a fix, or correct the data and run `mosaik upgrade`.",
    ),
    "schema_failed": (
        "warning",
        "The new schema is not in force, because {cause}.",
        "The old schema stays in force. `mosaik upgrade` tries again, and prints the details.",
    ),
    "code_cannot_read": (
        "critical",
        "This node's code cannot read the data: {misfit}. Calls that read such a value fail on this "
        "node, which leads only if no other voter can.",
        "Deploy code that allows the value, or replace it with a command. `mosaik schema check` names "
        "the row.",
    ),
    "calls_waiting": (
        "warning",
        "Calls that worked before wait for the new schema or another leader: {reason}.",
        "Finish the deployment. They go on by themselves, unless their timeout ends first.",
    ),
    "calls_refused": (
        "critical",
        "Calls that worked before fail since a deployment: {reason}.",
        "Start every member with the new code and run `mosaik upgrade`, which says what it waits for. "
        "Or deploy the previous code again.",
    ),
    "schemas_differ": (
        "warning",
        "No change of the schema is recorded until the members agree: {conflict}.",
        "Start every member with the same release of the application.",
    ),
    **BACKGROUND_PROBLEMS,
    "unserved_logs": (
        "warning",
        "The store holds commands of groups that this node does not serve: {groups}.",
        "Join them with their key and state machine, or discard each with `mosaik log reset URL "
        "--group ID`. If the application joins groups on demand, set allow_unserved_logs.",
    ),
    "cannot_catch_up": (
        "critical",
        "This node cannot catch up: {count} snapshots in a row were outdated once downloaded.",
        "The group writes faster than this node downloads. Raise `rate` or `size` under [snapshots] "
        "on the leader, speed up this node's link or disk, or write less until it has caught up.",
    ),
    "catching_up": (
        "warning",
        "This node is catching up: {progress}.",
        "Wait. It serves requests once it has caught up.",
    ),
    "quorum_at_risk": (
        "warning",
        "One more failure loses the quorum: {available} of {voters} voters available.",
        "Restore or replace the missing voters before you stop another node.",
    ),
    "member_unreachable": (
        "warning",
        "The {role} {member} is unreachable from this node.",
        _RECONNECT + " If it is permanently lost, run `mosaik member remove {short}`.",
    ),
    "member_unhealthy": (
        "warning",
        "The {role} {member} reports a problem: {problems}.",
        "See that member's own status and log.",
    ),
    "member_lagging": (
        "warning",
        "The {role} {member} is {lag:,} entries and more than {seconds:g} s behind.",
        "That is normal shortly after it has joined or restarted. Otherwise check its disk, its "
        "CPU and the network.",
    ),
    "loop_stalled": (
        "critical",
        "The node's event loop has not answered for {seconds:.1f} s, so this status is out of date.",
        "Look for blocking code in the application, such as a slow `apply`, and for a lack of CPU.",
    ),
    "node_closed": ("critical", "The node is closed.", "Start it again."),
}

#: A member that reports one of these does not help the quorum.
DISABLING: Final = frozenset(
    {"ended", "store_unavailable", "disk_full", "store_stalled", "quarantined", "suspect_tail"}
)


def problem(code: str, peer: str | None = None, **values: object) -> Problem:
    """Return the problem with this code, with ``values`` filled into its texts."""
    severity, message, remedy = CATALOG[code]
    message, remedy = message.format_map(values), remedy.format_map(values)
    return Problem(code=code, severity=severity, message=message, remedy=remedy, peer=peer)


def find_problems(
    running: RunningGroup, view: View, report: GroupReport, tasks: TaskHealth | None
) -> tuple[Problem, ...]:
    """Return the problems of a group, the critical ones first."""
    found = list(own_problems(running, view))
    if report.log is not None and not (report.ended or view.quarantined or view.lost):
        found += _group_problems(running, view, report)
        if tasks is not None and report.online:  # Otherwise its tasks are those of the past.
            found += _task_problems(tasks, is_leader=view.is_leader)
    if any(each.code == "cannot_catch_up" for each in found) or running.state.fenced.value:
        # Waiting is then no remedy.
        found = [each for each in found if each.code != "catching_up"]
    if not report.ended:
        found = _with_tickets(found, report)
    return tuple(sorted(found, key=lambda each: each.severity != "critical"))


def _with_tickets(found: list[Problem], report: GroupReport) -> list[Problem]:
    """Add the problems of tickets. An expired one replaces the remedies of what it causes."""
    tickets: list[Problem] = []
    for each in report.expiries:
        if each.kind != "ticket" or report.time < each.warns_at:
            continue
        peer = None if each.name == report.peer else each.name
        code = "member_ticket_expired" if peer else "ticket_expired"
        if report.time < each.expires_at:
            code = "ticket_expiring"
        name = f"the member {short(bytes.fromhex(peer))}" if peer else "this node"
        tickets.append(problem(code, peer, name=name, when=_format_end(each)))
    expired = {each.peer for each in tickets if each.code != "ticket_expiring"}
    is_own = None in expired
    costs_votes = is_own or any(
        each.role == "voter" and each.peer in expired for each in report.members
    )
    remedy = "Renew the expired tickets."
    return tickets + [
        replace(each, remedy=remedy) if costs_votes and each.code in _AFTER_EXPIRY else each
        for each in found
        if not (each.code == "member_unreachable" and (is_own or each.peer in expired))
    ]


def _renewal_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield the problems of certificates and credentials, each for the earliest that has it."""
    watched, now = running.state.expiries, time.time()
    certificates = watched.certificates()
    if certificates.has_bad_files:
        yield problem("certificate_not_loaded")
    due = [
        each for each in (*certificates.expiries, *watched.credentials(now)) if now >= each.warns_at
    ]
    earliest: dict[str, ExpiryReport] = {}
    for each in sorted(due, key=lambda each: each.expires_at):
        earliest.setdefault(
            f"{each.kind}_{'expiring' if now < each.expires_at else 'expired'}", each
        )
    for code, each in earliest.items():
        yield problem(code, name=each.name, when=_format_end(each))


def _format_end(expiry: ExpiryReport) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(expiry.expires_at))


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
    if blocker := running.state.write_blocker:
        yield problem(blocker)
    elif running.port.log_io is not None and running.port.log_io.is_slow:
        yield problem("store_slow", seconds=slow_write_timeout(running.settings.election_timeout))
    if clusters := _describe_split(running):
        yield problem("split_cluster", clusters=clusters)
    if view.quarantined:
        yield problem("quarantined")
    if index := running.state.fenced.value:
        yield _fenced(index)
    if view.lost:
        yield problem("cluster_lost")
    if running.files.recent_loss:
        yield problem("files_lost", name=running.files.recent_loss)
    if running.files.error:
        yield problem("files_unchecked", error=running.files.error)
    if running.snapshots.is_missing:
        yield problem("snapshot_missing")
    if view.suspect_index:
        yield problem("suspect_tail")
    if running.opened is not None and running.opened.recovered.sync_failure:
        yield problem("untrusted_store")
    if running.opened is not None and (copies := running.opened.store.later_copies):
        yield problem("store_outdated", name=copies[0])
    if not running.guard.expects_joins and (logs := running.guard.unserved_logs()):
        yield problem("unserved_logs", groups=format_some([short(each.group) for each in logs]))
    new, *older = running.config.keys.accepted
    if not older and (
        uses := [each.name for each in islice(running.node.key_uses.before(new), 16)]
    ):
        yield problem("old_key_in_use", uses=", ".join(uses))
    if (count := running.transfers.outdated_downloads) > 1:
        yield problem("cannot_catch_up", count=count)
    if (inventory := running.snapshots.inventory) and inventory.archive.watch.is_stalled:
        yield problem("snapshot_stalled", seconds=STALL_TIMEOUT)
    if running.snapshots.last_error:
        yield problem("snapshot_failed", error=running.snapshots.last_error)
    if running.page_files is not None and running.page_files.file.write_error:
        yield problem("pages_not_written", error=running.page_files.file.write_error)
    yield from _resource_problems(running)
    yield from _result_problems(running)
    yield from _limit_problems(running.state.node_limits.reports())
    if running.state.has_outdated_code:
        yield problem("code_changed", member="this node")
    yield from _upgrade_problems(running, view)
    yield from _renewal_problems(running)
    for code, values in backup_problems(running).items():
        yield problem(code, None, **values)
    if delay := running.port.sharer.delay:
        code = "loop_delayed" if delay.cause == "callbacks" else "threads_delayed"
        yield problem(code, ms=delay.seconds * 1000)
    if (runner := running.host.leader.task_runner) is not None:
        for name, count in runner.hung_functions().items():
            yield problem("task_hung", name=name, count=count)
        for name, path in runner.waiting_functions().items():
            tasks = f"The task {name}"
            yield problem("task_awaits_code", tasks=tasks, member="this node", file=path)
        if names := runner.delaying_functions():
            yield problem("task_delays_node", names=", ".join(names))


def _limit_problems(limits: Iterable[LimitReport]) -> Iterator[Problem]:
    for each in filter(is_nearly_reached, limits):
        if each.name == "quota_bytes" and each.used >= each.limit:
            yield problem("quota_reached", size=each.used, quota=each.limit)
            continue
        subject, consequence, remedy = LIMITS[each.name]
        texts = {"subject": subject, "consequence": consequence, "remedy": remedy}
        yield problem("limit_nearly_reached", None, **texts, **asdict(each))


def _resource_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield the first shortage of memory and of disk. A disk that is full has its own problem."""
    seen = {"disk_low"} if running.state.write_blocker == "disk_full" else set[str]()
    for each in running.state.resources():
        code, advice = SHORTAGES[each.kind]
        if each.is_low and code not in seen:
            seen.add(code)
            if each.kind == "memory" and (size := _movable_rows(running) >> 20):
                advice = MOVE_ROWS.format(size)
            yield problem(code, shortage=describe_shortage(each), advice=advice)


def _movable_rows(running: RunningGroup) -> int:
    """Return the bytes of memory that a `Machine` takes for rows that it could keep in a file."""
    paging, files = running.host.kind.paging, running.page_files
    if paging is None or running.host.applier.is_suspended or (files and files.has_rows):
        return 0
    return paging.memory_bytes()


def _result_problems(running: RunningGroup) -> Iterator[Problem]:
    keys = running.host.applier.sessions.keys
    size, budget = keys.result_bytes, running.host.applier.sessions.store.budget
    if running.host.key_usage().has_dropped_results:
        yield problem("idempotency_results_dropped", budget=budget / 2**20)
    elif size >= NEARLY_FULL * budget:
        yield problem("idempotency_results_nearly_full", size=size / 2**20, budget=budget / 2**20)
    if running.page_files is None and keys.page_bytes >= _MANY_KEY_BYTES:
        yield problem("idempotency_keys_in_memory", size=keys.page_bytes / 2**20)


def _key_problems(running: RunningGroup) -> Iterator[Problem]:
    """Yield the problem of what is closest to its limit. Any user can fill a scope, so that only warns."""
    usage, most = running.host.key_usage(), running.host.applier.sessions.keys.limits.count
    fullest = usage.fullest
    credential = f"The credential {fullest.caller!r}" if fullest.caller else "The group key"
    holders = [
        ("The group", usage.keys, Limit.TABLE),
        (credential, fullest.credential, Limit.CREDENTIAL),
        ("A caller that passes no scope", fullest.unscoped, Limit.SCOPE),
    ]
    if fullest.scope < (limit := Limit.SCOPE.of(most)):
        holders.append(("A scope", fullest.scope, Limit.SCOPE))
    else:
        yield problem("idempotency_scope_full", limit=limit, share=Limit.SCOPE.describe(most))
    holder, count, kind = max(holders, key=lambda each: min(1, each[1] / each[2].of(most)))
    if count >= NEARLY_FULL * (limit := kind.of(most)):
        code = "idempotency_keys_full" if count >= limit else "idempotency_keys_nearly_full"
        yield problem(code, holder=holder, count=count, limit=limit, share=kind.describe(most))


def _upgrade_problems(running: RunningGroup, view: View) -> Iterator[Problem]:
    activation = running.host.activation
    if running.config.consensus.safe_mode:
        yield problem("safe_mode")
    elif failure := activation.failure:
        is_migration = failure.version > running.host.applier.version and not failure.misfit
        code = "migration_failed" if is_migration else "schema_failed"
        yield problem(code, version=failure.version, error=failure.error, cause=failure.summary)
    elif running.host.leader.runs_migrations:
        version, seconds = activation.pending_version(view), activation.pending_seconds(view)
        if version or seconds > _BRIEF_WAIT:
            target = f"version {version}" if version else "the new schema"
            yield problem("migrating", target=target, seconds=seconds)
    yield from _failing_calls(running, view)
    if view.is_leader and (conflict := activation.rollout(view).describe_conflict()):
        yield problem("schemas_differ", conflict=conflict)


def _failing_calls(running: RunningGroup, view: View) -> Iterator[Problem]:
    host, timeout = running.host, EXECUTE_TIMEOUTS * running.settings.forward_timeout
    # The migration of a newer version may convert the values, and must not hold up its own rollout.
    if (misfit := host.fitness.misfit) and host.applier.code.version == host.applier.version:
        yield problem("code_cannot_read", misfit=misfit)
    deferrals = host.deferrals
    if deferrals.reason and deferrals.have_failed(timeout):
        yield problem("calls_refused", reason=deferrals.reason)
    elif deferrals.query_reason and deferrals.have_queries_failed:
        yield problem("calls_refused", reason=deferrals.query_reason)
    elif host.leader.runs_migrations and host.activation.pending_seconds(view) > timeout:
        yield problem("calls_refused", reason="the migration outlasts the timeout of commands")
    elif reason := deferrals.reason or deferrals.query_reason:
        yield problem("calls_waiting", reason=reason)


def _describe_split(running: RunningGroup) -> str:
    core = running.port.core
    clusters = core.clusters_with_commands() if core is not None else {}
    names = [
        f"{short(cluster)} (on {format_some(sorted(map(short, peers)))})"
        for cluster, peers in sorted(clusters.items())
    ]
    return format_some(names) if len(names) > 1 else ""


def _fenced(index: int) -> Problem:
    found = problem("diverged", member="a majority of the voters", index=index)
    return replace(
        found,
        message=f"{found.message} This node is fenced: it votes, but serves nothing.",
        remedy=f'Find the cause; see "A member has diverged" in the runbook. {_RESET}',
    )


def is_fenced(running: RunningGroup, peer: bytes) -> bool:
    """Return True if another member has reported that it is fenced."""
    return "diverged" in _reported_codes(running, peer)


def is_disabled(running: RunningGroup, view: View, peer: bytes) -> bool:
    """Return True if a member is known to have a problem that keeps it from storing entries."""
    if peer == running.node.peer:
        return any(each.code in DISABLING for each in own_problems(running, view))
    return not DISABLING.isdisjoint(_reported_codes(running, peer))


def _group_problems(running: RunningGroup, view: View, report: GroupReport) -> Iterator[Problem]:
    if view.leader is not None and not (report.members and view.bootstrapped):
        yield problem("catching_up", progress=_catch_up_progress(report))
        return
    if not report.members:
        waiting, progress = view.bootstrap_progress, ""
        if waiting is not None and waiting.candidates < waiting.expected:
            progress = f": {waiting.candidates} of the {waiting.expected} expected nodes have met"
        yield problem("not_bootstrapped", progress=progress)
        return
    voters = [member for member in report.members if member.role == "voter"]
    available = [
        voter
        for voter in voters
        if voter.bonded and not is_disabled(running, view, bytes.fromhex(voter.peer))
    ]
    needed = len(voters) // 2 + 1
    counts = {"available": len(available), "voters": len(voters), "needed": needed}
    if not report.has_quorum:
        yield problem("no_quorum" if len(available) < needed else "no_leader", None, **counts)
    else:
        if not (report.online or is_disabled(running, view, running.node.peer)):
            yield problem("catching_up", progress=_catch_up_progress(report))
        if len(available) == needed < len(voters):
            yield problem("quorum_at_risk", None, **counts)
        yield from _zone_problems(report)
    yield from _limit_problems(each for each in report.limits if each.name not in NODE_LIMITS)
    yield from _key_problems(running)
    yield from _call_problems(running, report)
    yield from _timer_problems(running)
    yield from _sweep_problems(report)
    for member in report.members:
        yield from _member_problems(running, member, report)


def _zone_problems(report: GroupReport) -> Iterator[Problem]:
    zones = sorted({member.zone for member in report.members if member.zone})
    votes = [member.zone for member in report.members if member.role == "voter"]
    if len(zones) > 1:
        zone = max(zones, key=votes.count)
        if 2 * (count := votes.count(zone)) >= len(votes):
            yield problem("zone_holds_quorum", zone=zone, count=count, voters=len(votes))


def _call_problems(running: RunningGroup, report: GroupReport) -> Iterator[Problem]:
    reports: dict[str, tuple[CallReport, ...]] = {}
    for member in report.members:
        if member.peer == report.peer:
            reports[_label(member)] = report.calls
        elif (reply := running.mesh.statuses.recent(bytes.fromhex(member.peer))) is not None:
            reports[_label(member)] = reply.calls
    for code, values in call_problems(reports):
        yield problem(code, None, **values)


def _label(member: MemberReport) -> str:
    brief = short(bytes.fromhex(member.peer))
    return f"{brief} ({member.name})" if member.name else brief


def _timer_problems(running: RunningGroup) -> Iterator[Problem]:
    if running.host.applier.is_suspended:  # A thread may be replacing the state.
        return
    if failed := list(islice(running.host.kind.failed_timers(), _MAX_COUNTED + 1)):
        count = len(failed) if len(failed) <= _MAX_COUNTED else f"more than {_MAX_COUNTED}"
        _, _, command, failures, error = failed[0]
        yield problem("timer_failed", count=count, command=command, failures=failures, error=error)


def _sweep_problems(report: GroupReport) -> Iterator[Problem]:
    first_stopped = {each.kind: each for each in reversed(report.sweeps) if each.fault}
    for kind, sweep in first_stopped.items():
        code = "backfill_stopped" if kind == "backfill" else "schema_work_stopped"
        yield problem(code, done=sweep.done, total=sweep.total, stop=describe_stop(sweep))


def _task_problems(tasks: TaskHealth, *, is_leader: bool) -> Iterator[Problem]:
    counts = tasks.counts
    if counts.held:
        yield problem("tasks_held", count=counts.waiting)
    for each in counts.functions:
        if each.paused:
            reason = _PAUSE_REASONS[each.paused]
            yield problem("task_paused", name=each.name, reason=reason, count=each.waiting)
    if task := tasks.suspect:
        yield problem("task_suspected", name=task.name, count=task.lost_runs)
    if task := tasks.failed:
        sequel = "" if task.queue is None else " Its queue went on without it."
        if task.every_ms:
            sequel = " It is periodic, and has stopped."
        error = _error_class(task)
        yield problem(
            "task_failed", count=counts.failed, name=task.name, error=error, sequel=sequel
        )
    if task := tasks.failed_periodic:
        yield problem("periodic_task_failed", name=task.name, error=_error_class(task))
    if tasks.unknown and is_leader:
        yield problem("task_unknown", name=tasks.unknown.name)
    if tasks.overdue and counts.overdue_seconds >= _OVERDUE:
        yield problem("tasks_overdue", name=tasks.overdue.name, minutes=counts.overdue_seconds / 60)


def _error_class(task: TaskReport) -> str:
    return task.error.partition(":")[0]


def _member_problems(
    running: RunningGroup, member: MemberReport, report: GroupReport
) -> Iterator[Problem]:
    peer = member.peer
    brief = short(bytes.fromhex(peer))
    label = _label(member)
    name = f"{label} at {member.addresses[0]}" if member.addresses else label
    if peer in report.diverged:
        yield problem("diverged", peer, member=name, index=report.diverged[peer])
    reported = _reported_codes(running, bytes.fromhex(peer))
    if member.bonded and "calls_refused" in reported:
        yield problem("calls_refused", peer, reason=f"the status of {name} says why")
    if member.bonded and "code_changed" in reported:
        yield problem("code_changed", peer, member=name)
    if member.bonded and "task_awaits_code" in reported:
        yield problem("task_awaits_code", peer, tasks="A task", member=name, file="a file")
    if member.bonded and not {"task_hung", "task_delays_node"}.isdisjoint(reported):
        yield problem("member_task_slow", peer, member=name)
    if member.bonded and (due := [code for code in reported if code in _RENEWALS]):
        yield problem(
            "member_needs_renewal", peer, member=name, problems=", ".join(due).replace("_", " ")
        )
    if member.bonded and "limit_nearly_reached" in reported:
        yield problem("member_near_limit", peer, member=name)
    low = [code for code in reported if code in RESOURCE_PROBLEMS]
    if member.bonded and low:
        problems = ", ".join(low).replace("_", " ")
        yield problem("member_resources_low", peer, member=name, problems=problems)
    of_backup = [code for code in reported if code in BACKUP_PROBLEMS]
    if member.bonded and of_backup and not backup_problems(running).keys() >= {*of_backup}:
        problems = ", ".join(of_backup).replace("_", " ")
        yield problem("member_backup_problem", peer, member=name, problems=problems)
    if member.bonded and member.read_lease == "withheld":
        yield problem("lease_withheld", peer, role=member.role, member=name)
    if not member.bonded:
        found = problem("member_unreachable", peer, role=member.role, member=name, short=brief)
        # Without a quorum, no member can be removed.
        yield found if report.has_quorum else replace(found, remedy=_RECONNECT)
    elif codes := [
        code for code in reported if code not in (*_CURED_BY_DEPLOY, *_RENEWALS, *of_backup, *low)
    ]:
        problems = ", ".join(codes).replace("_", " ")
        yield problem("member_unhealthy", peer, role=member.role, member=name, problems=problems)
    elif member.lag and (member.match_index or 0) < running.state.commit_history.old_index():
        values = {"role": member.role, "member": name, "lag": member.lag, "seconds": LAG_SECONDS}
        yield problem("member_lagging", peer, **values)


def _reported_codes(running: RunningGroup, peer: bytes) -> tuple[str, ...]:
    reply = running.mesh.statuses.recent(peer)
    return reply.problems if reply is not None else ()


def _catch_up_progress(report: GroupReport) -> str:
    for each in report.transfers:
        if each.direction == "download":
            return f"it has downloaded {each.transferred:,} of a snapshot's {each.size:,} bytes"
    if report.restoring:
        return "it is restoring a snapshot"
    return f"it has applied the log up to index {report.applied:,}"

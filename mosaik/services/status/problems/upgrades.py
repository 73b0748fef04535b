"""The problems of deploying an application's new code, version or schema."""

from collections.abc import Iterator
from typing import Final

from mosaik.consensus import View
from mosaik.protocol.reports.group import Problem
from mosaik.replica.lifecycle import RunningGroup
from mosaik.replica.requests.owner import EXECUTE_TIMEOUTS
from mosaik.services.status.problems.texts import describe

#: Seconds for which commands may wait for a new schema of the same version before that is a problem.
_BRIEF_WAIT: Final = 2.0

TEXTS: Final = {
    "code_changed": (
        "warning",
        "The files on disk differ from the code that {member} runs.",
        "Run `mosaik reload` on that member's host. That deploys them, or says why they are refused.",
    ),
    "safe_mode": (
        "warning",
        "This node is in safe mode: as the leader, it runs no timer or task, and refuses upgrades.",
        "Deploy a fix, or for a Machine, cancel the cause with `mosaik timer cancel KEY` or "
        "`mosaik task cancel`. Then restart the node without safe_mode. "
        'See "A timer or migration kills the leader" in the runbook.',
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
        "The node's log has the traceback. Correct the data and run `mosaik upgrade`. Or deploy the "
        "previous release, or a fix under the same version. Begin with this node, because a restart clears "
        "the problem.",
    ),
    "schema_failed": (
        "warning",
        "The new schema is not in force, because {cause}.",
        'The old schema stays in force. `mosaik upgrade` tries again, and prints the details. See "A row '
        'does not fit" in the runbook.',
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
        "Start every member with the new code and run `mosaik upgrade`, which says what it waits for. A "
        "rollback may then be impossible. Or deploy the previous code again on one voter, which then "
        "leads.",
    ),
    "schemas_differ": (
        "warning",
        "No change of the schema is recorded until the members agree: {conflict}.",
        "Start every member with the same release of the application. `mosaik status --wait 120` fails "
        "until then, so between two restarts, wait until `mosaik status` shows each node up and without lag.",
    ),
}

MEANINGS: Final = {
    "code_changed": (
        "Under `mosaik node -- COMMAND`, the files on disk differ from the code that a member runs."
    ),
    "migrating": (
        "The leader is migrating a `Machine` to a new version or schema. Commands wait, and queries "
        "continue."
    ),
    "migration_failed": (
        "The machine's `migrate` raised an exception on this node. Nothing has changed, and the old "
        "version stays in force. This node does not try the migration again by itself."
    ),
    "schema_failed": (
        "The schema changes of a new release cannot take effect, for example because a row does not fit or "
        "a new unique index meets a duplicate."
    ),
    "code_cannot_read": (
        "A row holds a value that this node's code does not allow, as after the rollback of a release that "
        "added a value to an enum. Calls that read the row fail on this node. The node keeps voting, but "
        "leads only if no other voter can."
    ),
    "calls_waiting": (
        "Commands or queries that worked before a deployment wait for the new schema, or for another "
        "leader."
    ),
    "calls_refused": (
        "Commands or queries that worked before a deployment fail, or have waited for as long as their "
        "default timeout. They need an addition that is not yet in force, and no voter with the previous "
        "code can take over as the leader. The refused commands have no effect."
    ),
    "schemas_differ": (
        "The members run code with different additions to a `Machine`. The group keeps serving, but the "
        "leader puts no addition and no new version in force, so calls that need one wait or fail."
    ),
}


def upgrade_problems(running: RunningGroup, view: View) -> Iterator[Problem]:
    """Yield the problems of deploying this node's application code, such as a failed migration."""
    if running.state.has_outdated_code:
        yield describe(TEXTS, "code_changed", member="this node")
    activation = running.host.activation
    if running.config.consensus.safe_mode:
        yield describe(TEXTS, "safe_mode")
    elif failure := activation.failure:
        is_migration = failure.version > running.host.applier.version and not failure.misfit
        code = "migration_failed" if is_migration else "schema_failed"
        yield describe(
            TEXTS, code, version=failure.version, error=failure.error, cause=failure.summary
        )
    elif running.host.leader.runs_migrations:
        version, seconds = activation.pending_version(view), activation.pending_seconds(view)
        if version or seconds > _BRIEF_WAIT:
            target = f"version {version}" if version else "the new schema"
            yield describe(TEXTS, "migrating", target=target, seconds=seconds)
    yield from _failing_calls(running, view)
    if view.is_leader and (conflict := activation.rollout(view).describe_conflict()):
        yield describe(TEXTS, "schemas_differ", conflict=conflict)


def _failing_calls(running: RunningGroup, view: View) -> Iterator[Problem]:
    host, timeout = running.host, EXECUTE_TIMEOUTS * running.settings.forward_timeout
    # The migration of a newer version may convert the values, and must not hold up its own rollout.
    if (misfit := host.fitness.misfit) and host.applier.code.version == host.applier.version:
        yield describe(TEXTS, "code_cannot_read", misfit=misfit)
    deferrals = host.deferrals
    if deferrals.reason and deferrals.have_failed(timeout):
        yield describe(TEXTS, "calls_refused", reason=deferrals.reason)
    elif deferrals.query_reason and deferrals.have_queries_failed:
        yield describe(TEXTS, "calls_refused", reason=deferrals.query_reason)
    elif host.leader.runs_migrations and host.activation.pending_seconds(view) > timeout:
        yield describe(
            TEXTS, "calls_refused", reason="the migration outlasts the timeout of commands"
        )
    elif reason := deferrals.reason or deferrals.query_reason:
        yield describe(TEXTS, "calls_waiting", reason=reason)

"""The changes that a caller can ask of a running group: of its members, leader, version and settings."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from mosaik._util.validation import did_you_mean
from mosaik.consensus import LAST_VOTER, ChangeSettings, Done, Leave, Refused, TransferLeadership
from mosaik.errors import (
    ConfigError,
    GroupError,
    Offline,
    OutcomeUnknown,
    QueryOffline,
    VersionNotInForce,
)
from mosaik.primitives.membership import Configuration
from mosaik.protocol.identity.config import SETTINGS, ConsensusConfig
from mosaik.protocol.reports.sweeps import SweepReport, describe_stop
from mosaik.replica.closing import drain_requests
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.operations.timers import list_sweeps, retry_timer

#: Seconds. A shorter timeout may never outlast a round trip and a sync. Nothing could then be committed,
#: not even the entry that would undo the change.
_MIN_TIMEOUT: Final = 0.1
#: The most seconds between two requests for an upgrade.
_UPGRADE_INTERVAL: Final = 0.1


def current_configuration(running: RunningGroup) -> Configuration:
    """Return the newest configuration in this node's log, or raise the error of a closed store."""
    view = running.view
    if view is None:
        raise running.store_unavailable()
    return view.configuration


async def leave(running: RunningGroup, *, end_cluster: bool) -> None:
    """Remove this replica from the group permanently and delete its log."""
    async with running.task_drain.before_transfer():
        await drain_requests(running)
        try:
            await _request_change(running, lambda token: Leave(token, None, end_cluster), "leave")
        except OutcomeUnknown as error:
            if (core := running.port.core) is None or not core.stranded_by():
                raise
            raise OutcomeUnknown(
                f"{error}. This node's cluster has no leader, and the group now runs as another cluster. If "
                "you no longer need the old commands, call leave(end_cluster=True) to discard this node's log"
            ) from None
    await running.delete()


async def remove(running: RunningGroup, peer: bytes) -> None:
    """Remove another peer's replica permanently."""
    if peer == running.node.peer:
        raise GroupError("remove() cannot remove this node itself; use leave()")
    # Catch up first: a stale configuration may name an earlier replica of that peer, or none.
    await _request_change(
        running, lambda token: Leave(token, peer), "remove", after=running.caught_up
    )


async def transfer(
    running: RunningGroup, peer: bytes | None, *, is_from_task: bool = False
) -> None:
    """Transfer leadership to ``peer``, or to the best voter if ``peer`` is None."""
    drain = running.task_drain

    def request(token: int) -> TransferLeadership:
        if peer is None:
            return running.port.transfer_to_best(token, pin=True)
        return TransferLeadership(token, peer, pin=True)

    async with drain.keeping_runs() if is_from_task else drain.before_transfer():
        await _request_change(running, request, "transfer_leadership")


async def upgrade(running: RunningGroup) -> int:
    """Switch the group to the newest machine version and schema that all members run. Return the version."""
    version = await _record_upgrade(running)
    await _complete_schema_work(running)
    return version


async def _complete_schema_work(running: RunningGroup) -> None:
    """Wait until a new schema's indexes are built, and the values that it no longer has are deleted.

    If that background work has stopped on an error, retry it once, and then raise `VersionNotInForce`.
    """
    state, has_retried = running.state, False
    try:
        while (work := _schema_work(running)) or running.host.applier.is_suspended:
            applied = state.applied.value
            if work and work[0].fault:
                if has_retried:
                    raise VersionNotInForce(
                        f"the new schema is in force, but {describe_stop(work[0])}. It goes on once "
                        "a command has corrected that"
                    )
                has_retried = True
                for key in running.host.kind.schedule().stopped_schema_work():
                    await retry_timer(running, key)
            async with asyncio.timeout(running.leader_timeout):
                await state.applied.until(applied.__lt__)
            await asyncio.sleep(_UPGRADE_INTERVAL)  # A busy group applies entries all the time.
    except TimeoutError, Offline, QueryOffline:
        raise OutcomeUnknown(
            "upgrade: the new schema is in force, but the work on its rows does not advance. It needs "
            "a leader that is not in safe mode. Calling it again is safe"
        ) from None


def _schema_work(running: RunningGroup) -> list[SweepReport]:
    return [each for each in list_sweeps(running) if each.kind in ("index", "deletion")]


async def _record_upgrade(running: RunningGroup) -> int:
    activation = running.host.activation
    in_force = running.state.machine_version
    call = secrets.token_bytes(16)
    reason = "no leader replied"
    try:
        async with asyncio.timeout(running.leader_timeout) as limit:
            await running.caught_up()
            while (view := running.view) is None:
                await running.caught_up()
            target = activation.target(view)
            while not activation.is_upgraded(target):
                if (reply := activation.replies.get(call)) is None:
                    pass
                elif reply.in_force >= target > in_force.value:
                    reason = f"this node is still applying version {target}, which is in force"
                elif reply.refusal:
                    raise VersionNotInForce(
                        f"version {reply.in_force} stays in force, because {reply.refusal}"
                    )
                elif reply.is_underway:
                    reason = "the leader failed during the migration"
                    limit.reschedule(asyncio.get_running_loop().time() + running.leader_timeout)
                else:
                    reason = "the leader is not connected to every member, or their code differs"
                # Repeat the request: the leader may change, or lack a bond for a moment.
                activation.request_upgrade(call)
                interval = min(running.settings.heartbeat_interval, _UPGRADE_INTERVAL)
                with suppress(TimeoutError):
                    async with asyncio.timeout(interval):
                        await running.state.applied.until(lambda _: activation.is_upgraded(target))
            return in_force.value
    except TimeoutError:
        raise OutcomeUnknown(
            f"upgrade: not confirmed within {running.leader_timeout:g} s, probably because "
            f"{reason}. Calling it again is safe"
        ) from None
    finally:
        activation.replies.pop(call, None)


async def _request_change(
    running: RunningGroup,
    request: Callable[[int], Leave | TransferLeadership],
    operation: str,
    *,
    after: Callable[[], Awaitable[None]] | None = None,
) -> None:
    if running.has_ended:
        raise running.terminated()

    async def request_after(other: Callable[[], Awaitable[None]]) -> Done | Refused:
        await other()
        return await running.requests.change(request)

    # Without ``after``, submit in this turn of the loop, so that later calls are ordered behind it.
    reply = running.requests.change(request) if after is None else request_after(after)
    try:
        answer = await asyncio.wait_for(reply, running.leader_timeout)
    except TimeoutError:
        raise OutcomeUnknown(
            f"{operation}: no reply within {running.leader_timeout:g} s; it may still happen"
        ) from None
    if isinstance(answer, Refused):
        if answer.reason == LAST_VOTER:
            raise ConfigError(
                "the only voter cannot leave, because that would end the cluster and "
                "discard its data; call leave(end_cluster=True) if that is intended"
            )
        raise GroupError(f"{operation}: {answer.reason}")


async def reconfigure(running: RunningGroup, changes: Mapping[str, Any]) -> ConsensusConfig:
    """Change the settings, and return them once they are committed and applied on this node.

    The leader does not reply to a change; see `mosaik.consensus.membership.reconfigure`. So this function
    repeatedly makes a linearizable read of the settings, and requests a compare-and-swap as long as they
    differ.
    """
    for name in changes:
        if name not in SETTINGS:
            raise ConfigError(f"{name!r} cannot be reconfigured; {did_you_mean(name, SETTINGS)}")
    changes = {name: value for name, value in changes.items() if value is not None}
    timeout = running.leader_timeout
    try:
        async with asyncio.timeout(timeout):
            while (settings := await _try_reconfigure(running, changes)) is None:
                pass
            return settings
    except TimeoutError:
        raise OutcomeUnknown(
            f"reconfigure: not committed within {timeout:g} s; it may still happen. Check that the "
            "group has a quorum, and repeat the call"
        ) from None


async def _try_reconfigure(
    running: RunningGroup, changes: Mapping[str, Any]
) -> ConsensusConfig | None:
    """Return the committed settings if they include the changes. Otherwise request the changes."""
    await running.caught_up()
    applier, declared = running.host.applier, running.config.consensus
    applied = applier.applied
    for index, configuration in applier.metadata(b"").configs[-1:]:
        current = declared.with_settings(configuration.settings)
        wanted = current.with_changes(changes)
        if wanted == current:
            return current
        _require_feasible(configuration, wanted)
        _require_reversible(wanted, known=(declared, current))
        if running.view is not None:
            running.port.push(ChangeSettings(index, wanted.settings()))
    with suppress(TimeoutError):
        async with asyncio.timeout(running.settings.heartbeat_interval):
            await running.state.applied.until(lambda now: now != applied)
    return None


def _require_feasible(configuration: Configuration, wanted: ConsensusConfig) -> None:
    voters = len(configuration.voters)
    # While a vote moves between zones, the voters exceed the limit in force.
    limit = configuration.settings.max_voters if configuration.settings else voters
    if wanted.max_voters < min(voters, limit):
        raise ConfigError(
            f"max_voters ({wanted.max_voters}) is below the number of voters ({voters}). Stop and "
            "remove() the surplus voters first; started again afterwards, they join as learners"
        )


def _require_reversible(wanted: ConsensusConfig, known: tuple[ConsensusConfig, ...]) -> None:
    """Raise `ConfigError` for timeouts with which the group might be unable to change them back.

    A value that is no more extreme than in one of the ``known`` configurations is accepted.
    """
    for name in ("election_timeout", "query_timeout"):
        least = min(_MIN_TIMEOUT, *(getattr(each, name) for each in known))
        if getattr(wanted, name) < least:
            raise ConfigError(
                f"{name} ({getattr(wanted, name)} s) must be at least {least} s, or the group may "
                "be unable to change it back"
            )
    if _heartbeat_margin(wanted) < min(_MIN_TIMEOUT, *map(_heartbeat_margin, known)):
        raise ConfigError(
            f"with heartbeat_interval ({wanted.heartbeat_interval} s), heartbeat_jitter "
            f"({wanted.heartbeat_jitter:g} s) and max_missed_heartbeats "
            f"({wanted.max_missed_heartbeats}), members could disconnect between two heartbeats "
            "and be unable to change it back; raise max_missed_heartbeats"
        )
    most = max(wanted.dead_voter_timeout, *(each.election_timeout_jitter for each in known))
    if wanted.election_timeout_jitter > most:
        raise ConfigError(
            f"election_timeout_jitter ({wanted.election_timeout_jitter} s) must be at most {most} s, "
            "because the group may wait that long for each new leader; durations are in seconds"
        )


def _heartbeat_margin(config: ConsensusConfig) -> float:
    """Return the seconds by which a heartbeat may be late before two members can disconnect."""
    shortest = config.heartbeat_interval - config.heartbeat_jitter
    return shortest * config.max_missed_heartbeats - config.heartbeat_interval

"""The changes that a caller can ask of a running group: leave, remove, transfer and upgrade."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from mosaik.consensus import LAST_VOTER, Done, Leave, Refused, TransferLeadership
from mosaik.errors import ConfigError, GroupError, OutcomeUnknown
from mosaik.groups.runtime.lifecycle import RunningGroup


async def leave(running: RunningGroup, *, end_cluster: bool) -> None:
    """Remove this replica from the group permanently and delete its log."""
    await running.drain_requests()
    await _request_change(running, lambda token: Leave(token, None, end_cluster), "leave")
    await running.delete()


async def remove(running: RunningGroup, peer: bytes) -> None:
    """Remove another peer's replica permanently."""
    if peer == running.node.peer:
        raise GroupError("remove() cannot remove this node itself; use leave()")
    # Catch up first: a stale configuration may name an earlier replica of that peer, or none.
    await _request_change(
        running, lambda token: Leave(token, peer), "remove", after=running.caught_up
    )


async def transfer(running: RunningGroup, peer: bytes | None) -> None:
    """Transfer leadership to ``peer``, or to a voter of the core's choice."""
    await _request_change(
        running, lambda token: TransferLeadership(token, peer), "transfer_leadership"
    )


async def upgrade(running: RunningGroup) -> int:
    """Put the newest machine version that every member runs in force, and return it."""
    target = 0
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(running.leader_timeout):
            await running.caught_up()
            while (view := running.view) is None:
                await running.caught_up()
            target = running.host.activation.target(view)
            while running.state.machine_version.value < target:
                # Repeat the request: the leader may change, or lack a bond for a moment.
                running.host.activation.request_upgrade()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(running.settings.heartbeat_interval):
                        await running.state.machine_version.until(lambda now: now >= target)
            return running.state.machine_version.value
    reason = "the leader is not connected to every member" if target else "no leader replied"
    raise OutcomeUnknown(
        f"upgrade: not confirmed within {running.leader_timeout:g} s, probably because {reason}. "
        "Calling it again is safe"
    )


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

"""The default quota (size limit) that ``mosaik node`` gives a `KeyValue` store, so that it fits in memory.

Theory of operation
-------------------
A member never refuses a put because of its own memory, because all members must decide alike. The default
quota is replicated state, which a command sets. It applies while no operator has set a quota, and only to the
commands that follow it in the log.

Each member works out the quota that fits its own memory. The default is the largest that fits a majority of
the voters, since those keep the group running. So a small node that joins for a while cannot make the store
refuse writes; its own status warns of its memory. An embedded member sets no bound, because it cannot know
what its application needs.

Any voter may propose the default. If some voters do not answer, it changes the default only as far as all
their possible answers require. So two voters never undo each other's change.

An empty store gets no default quota, because the command that sets it would keep two clusters that have
bootstrapped separately from merging.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from math import inf
from operator import lt
from typing import Any, Final

from mosaik._system.memory import MemoryLimit, memory_limits
from mosaik._util.loops import run_in_thread
from mosaik._util.pacing import Backoff
from mosaik.errors import MosaikError
from mosaik.groups import Group
from mosaik.machines.key_value.requests import KeyValueCommand, SetDefaultQuota
from mosaik.replica.lifecycle import RunningGroup
from mosaik.state_machine.protocol.internals import internals_of

#: The memory for everything but the keys: the interpreter, the history, sessions and buffers.
RESERVED_MEMORY: Final = 128 << 20
#: The bytes of memory per byte of quota. Tiny keys with leases take about twice what they count, and a
#: snapshot keeps the old values of all that is overwritten meanwhile.
MEMORY_PER_BYTE: Final = 4
#: The bytes of memory per byte of quota if the log is in memory too. The log grows to several times the
#: size of the store, beside three snapshots.
MEMORY_PER_BYTE_WITH_LOG: Final = 16
#: Seconds between two checks. With many stores, the second value bounds the node's total effort.
_INTERVAL: Final = 10.0
_INTERVAL_PER_STORE: Final = 0.1
#: Seconds before the first repeat of a check that has failed or was incomplete.
_RETRY_DELAY: Final = 0.25


def fitting_quota(limits: Sequence[MemoryLimit], stores: int, *, is_log_in_memory: bool) -> int:
    """Return the quota in bytes for each of a node's stores, or 0 if its memory is unknown."""
    # Stacks and mapped files take address space, but hardly any memory.
    sizes = [each.size // 2 if each.name == "address space" else each.size for each in limits]
    if not sizes:
        return 0
    usable = max(min(sizes) - RESERVED_MEMORY, min(sizes) // 4)
    per_byte = MEMORY_PER_BYTE_WITH_LOG if is_log_in_memory else MEMORY_PER_BYTE
    return max((usable // per_byte // stores) >> 20, 1) << 20


async def keep_default_quotas(groups: Sequence[Group[Any, Any, Any]]) -> None:
    """Keep each `KeyValue` group's default size limit fitted to its voters' memory, until cancelled."""
    runs = [group._running for group in groups]  # pyright: ignore[reportPrivateUsage]
    # A subclass that numbers its own versions lacks the command.
    stores = [each for each in runs if each.machine.command_type is KeyValueCommand]
    await asyncio.gather(*(_keep(each, len(stores)) for each in stores))
    await asyncio.Event().wait()


def _default_quota(running: RunningGroup) -> int | None:
    """Return the default quota in force, or None while the store is empty or cannot be read."""
    if running.host.applier.is_suspended:
        return None
    return internals_of(running.machine).default_quota()


async def _keep(running: RunningGroup, stores: int) -> None:
    state = running.state
    interval = max(_INTERVAL, _INTERVAL_PER_STORE * stores)
    retries = Backoff(_RETRY_DELAY, interval)
    state.fitting_quota = None
    while not running.has_ended:
        pause = retries.next()
        # The group may be offline or in an older version, or no thread may be available.
        with suppress(MosaikError, RuntimeError):
            await state.online.until(bool)
            limits = await run_in_thread(memory_limits)
            state.fitting_quota = fitting_quota(
                limits, stores, is_log_in_memory=running.is_volatile
            )
            while _default_quota(running) is None:
                await state.applied.until(partial(lt, state.applied.value))
            fits = await _fits_of_voters(running)
            current = _default_quota(running)
            if current is not None and (quota := choose_quota(fits, current)) != current:
                await running.requests.execute(SetDefaultQuota(quota))
                size = f"{quota >> 20:,} MiB" if quota else "none"
                message = f"set the default quota to {size}, which fits the memory of most voters"
                running.activity.record("default_quota", message, quota=quota)
            if None not in fits:  # A voter that has just started will soon answer.
                retries.reset()
                pause = interval
        await asyncio.sleep(pause)


async def _fits_of_voters(running: RunningGroup) -> list[int | None]:
    """Return the quota that fits each voter's memory, with None for a voter that has not reported it.

    If this node is not a voter, the list is empty.
    """
    own, statuses = running.node.peer, running.mesh.statuses
    if own in _voters(running):
        await statuses.refresh()
    if own not in (voters := _voters(running)):
        return []
    replies = [statuses.recent(peer) for peer in voters if peer != own]
    return [running.state.fitting_quota, *(it.fitting_quota if it else None for it in replies)]


def _voters(running: RunningGroup) -> list[bytes]:
    return [each.peer for each in running.view.configuration.voters] if running.view else []


def choose_quota(fits: Sequence[int | None], current: int) -> int:
    """Return the largest quota in bytes that fits a majority of the voters. A quota of 0 means no limit.

    ``fits`` has the quota that fits each voter's memory, or None if a voter has not reported it. The
    ``current`` quota is changed only as far as every possible value of the missing reports would require.
    """
    if not fits:
        return current

    def for_majority(unknown: float) -> float:
        ranked = sorted((unknown if it is None else it or inf for it in fits), reverse=True)
        return ranked[len(fits) // 2]

    quota = min(max(current or inf, for_majority(unknown=0)), for_majority(unknown=inf))
    return 0 if quota == inf else int(quota)

"""The default quota that ``mosaik node`` gives a `KeyValue` store, so that the store fits in memory.

Theory of operation
-------------------
A member never refuses a put by its own memory, because all members must decide alike. The default quota is
replicated state, which a command sets. It applies while no operator has set a quota, and only to the commands
that follow it in the log.

Each member works out the quota that fits its own memory, and the smallest must be in force. So a member
lowers the default at once. It raises the default only if every member has said what fits there. An embedded
member has no opinion, because it cannot know what its application needs.

An empty store gets none. A command would keep two clusters that have bootstrapped separately from merging.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from operator import lt
from typing import Any, Final

from mosaik._system.memory import MemoryLimit, memory_limits
from mosaik._util.loops import run_in_thread
from mosaik.errors import MosaikError
from mosaik.groups import Group
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.machines.key_value.requests import KeyValueCommand, SetDefaultQuota
from mosaik.state_machine.protocol.state_machine import internals_of

#: The memory for everything but the keys: the interpreter, the history, sessions and buffers.
RESERVED_MEMORY: Final = 128 << 20
#: The bytes of memory per byte of quota. Tiny keys with leases take about twice what they count, and a
#: snapshot keeps the old values of all that is overwritten meanwhile.
MEMORY_PER_BYTE: Final = 4
#: The same if the log is in memory. It grows to several times the size of the store, beside three snapshots.
MEMORY_PER_BYTE_WITH_LOG: Final = 16
#: Seconds between two checks, and after an attempt that has failed.
_INTERVAL: Final = 10.0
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
    """Keep the default quotas of a node's `KeyValue` groups fitting, until cancelled."""
    runs = [group._running for group in groups]  # pyright: ignore[reportPrivateUsage]
    # A subclass that numbers its own versions lacks the command.
    stores = [each for each in runs if each.machine.command_type is KeyValueCommand]
    await asyncio.gather(*(_keep(each, len(stores)) for each in stores))
    await asyncio.Event().wait()


async def _keep(running: RunningGroup, stores: int) -> None:
    state, read_default = running.state, internals_of(running.machine).default_quota
    while not running.has_ended:
        pause = _RETRY_DELAY
        # The group may be offline or in an older version, or no thread may be available.
        with suppress(MosaikError, RuntimeError):
            await state.online.until(bool)
            limits = await run_in_thread(memory_limits)
            fit = fitting_quota(limits, stores, is_log_in_memory=running.is_volatile)
            state.fitting_quota = fit
            while running.host.applier.is_suspended or (current := read_default()) is None:
                await state.applied.until(partial(lt, state.applied.value))
            quota = await _choose(running, fit, current)
            if quota != current:
                await running.requests.execute(SetDefaultQuota(quota))
                message = f"set the default quota to {quota >> 20:,} MiB, which fits the memory"
                running.activity.record("default_quota", message, quota=quota)
            pause = _INTERVAL
        await asyncio.sleep(pause)


async def _choose(running: RunningGroup, fit: int, current: int) -> int:
    """Return the default quota that should be in force, given the one that fits this member."""
    if fit in (0, current):
        return current
    if current == 0 or fit < current:
        return fit
    statuses = running.mesh.statuses
    await statuses.refresh()
    if running.view is None:
        return current
    for member in running.view.configuration.members:
        if member.replica.peer != running.node.peer:
            reply = statuses.recent(member.replica.peer)
            if reply is None or not reply.has_quorum:
                return current
            fit = min(fit, reply.fitting_quota or fit)
    return fit

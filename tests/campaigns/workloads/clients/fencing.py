"""Three processes compete for a lock while they, the leader and the wall clocks fail.

Each holder shares one node's side of every partition. The checks use only what the holders report
(see `holder`), so a slow machine can make a holder lose its lease but cannot fail a check.

Fencing tokens must only rise. No lease may end, and no other process may acquire the lock, while the holder
relies on it.

The wall clocks jump by an hour. That affects Python's `time` module, and not the kernel's clock. A member's
clock jumps back after one TTL, because members whose clocks stay further apart than discovery's
`max_time_drift` may be unable to reconnect.
"""

import asyncio
import signal
import sys
import time
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import pairwise
from typing import Final

from mosaik.testing import ClusterNode
from mosaik.testing.processes.process import Process, ProcessEvent
from tests.campaigns.faults import (
    LEADER_FAULTS,
    Fault,
    failed_leader,
)
from tests.campaigns.workload import Workload
from tests.campaigns.workloads.clients import holder, key_value
from tests.campaigns.workloads.clients.holder import TTL
from tests.campaigns.workloads.clients.key_value import CLOCK_JUMPS, JUMPED

FAULTS: Final = ("clock jump", "pause holder", "partition holder", *LEADER_FAULTS)


class Fencing(Workload):
    """The holders are the load. They compete from the first round to the last."""

    name = "clients-fencing"
    machine = f"{key_value.__name__}:with_jumping_clock"
    runs_alone = "it moves the wall clocks of its nodes"

    async def open(self, stack: AsyncExitStack) -> None:
        self.holders = {node: self._make_holder(node) for node in self.cluster}
        for process in self.holders.values():
            stack.push_async_callback(process.kill)
            await process.start()
        for process in self.holders.values():
            await process.wait_for_event("ready")

    async def faults(self) -> AsyncGenerator[Fault]:
        for fault in self.campaign.in_turn(FAULTS):
            yield Fault(fault, partial(self._inject, fault))

    def _make_holder(self, beside: ClusterNode) -> Process:
        cluster, source = self.cluster, beside.settings["network"]["source"]
        command = [sys.executable, "-m", holder.__name__, cluster.network]
        command += [str(cluster.directory / "group.key"), source, *cluster.addresses]
        return Process(command, log=cluster.directory / f"holder-at-{beside.name}.log")

    async def _held(self, matches: Callable[[ProcessEvent], bool]) -> tuple[ClusterNode, int]:
        """Wait for a matching ``held`` event, and return its holder's node and its token."""

        async def wait(node: ClusterNode) -> tuple[ClusterNode, int]:
            event = await self.holders[node].wait_for_event(
                lambda each: each["event"] == "held" and matches(each), timeout=90
            )
            return node, event["token"]

        tasks = [asyncio.create_task(wait(node)) for node in self.holders]
        try:
            return await next(asyncio.as_completed(tasks))
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _holder_after(self, seconds: float) -> tuple[ClusterNode, int]:
        """Wait until a process holds the lock at least this much later."""
        later = time.monotonic() + seconds
        return await self._held(lambda event: event["at"] > later)

    async def _inject(self, fault: str) -> None:
        """Inject a fault while the lock is held, and undo it once a TTL has passed."""
        node, token = await self._holder_after(self.fault_rng.uniform(0, TTL / 4))
        process = self.holders[node]
        if fault == "clock jump":
            # The second jump undoes the first. Members whose clocks stay further apart than
            # discovery's `max_time_drift` may be unable to reconnect after a later fault.
            leader = await self.cluster.leader()
            for jump in self.fault_rng.sample(list(CLOCK_JUMPS), 2):
                leader.process.send_signal(jump)
                process.send_signal(self.fault_rng.choice(list(CLOCK_JUMPS)))
                await self._holder_after(TTL)
        elif fault == "pause holder":
            process.send_signal(signal.SIGSTOP)
            await self._held(lambda event: event["token"] > token)
            process.send_signal(signal.SIGCONT)
        elif fault == "partition holder":
            self.cluster.partition([node])
            await self._held(lambda event: event["token"] > token)
            self.cluster.heal()
        else:
            # By the end of this block, the old leader's timer for the lease is overdue.
            async with failed_leader(self.group, fault):
                await self._holder_after(TTL)
        node, later_token = await self._holder_after(TTL / 4)
        self.counts[f"{fault}: lock {'kept' if later_token == token else 'moved'}"] += 1
        if self.fault_rng.random() < 0.5:
            self.holders[node].send_signal(signal.SIGHUP)
            await self._held(lambda event: event["token"] > later_token)

    async def finish(self) -> None:
        holders = self.holders.values()
        await asyncio.gather(*(process.kill() for process in holders))
        assert_exclusive([process.events for process in holders])
        assert any(JUMPED in it.data_dir.with_suffix(".log").read_bytes() for it in self.cluster)
        events = [event for process in holders for event in process.events]
        self.counts["tokens"] = len({event["token"] for event in events if "token" in event})
        self.counts["writes"] = sum(event["event"] == "wrote" for event in events)
        self.counts["late writes refused"] = sum(event["event"] == "refused" for event in events)


def assert_exclusive(reports: Sequence[Sequence[ProcessEvent]]) -> None:
    """Assert that tokens only rise, and that no lease ended while its holder could rely on it.

    Args:
        reports: The events of each holder.
    """
    owners: dict[int, int] = {}
    starts: dict[int, float] = {}
    ends: dict[int, float] = {}
    writes: list[tuple[int, int]] = []
    for number, events in enumerate(reports):
        for event in (each for each in events if "token" in each):
            token = event["token"]
            assert owners.setdefault(token, number) == number, f"two holders had the token {token}"
            if event["event"] == "held":
                starts.setdefault(token, event["at"])
                ends[token] = event["until"]
            elif event["event"] == "released" and token in ends:
                ends[token] = min(ends[token], event["at"])
            elif event["event"] == "wrote":
                writes.append((event["revision"], token))
            elif event["event"] == "refused":
                assert not event["is_held"], f"the lease of token {token} was revoked while held"
    for earlier, later in pairwise(sorted(starts, key=starts.__getitem__)):
        assert earlier < later, f"the token fell from {earlier} to {later}"
        overlap = ends[earlier] - starts[later]
        assert overlap <= 0, f"the tokens {earlier} and {later} overlapped for {overlap:.3f} s"
    for (_, earlier), (revision, later) in pairwise(sorted(writes)):
        assert earlier <= later, f"token {later} wrote revision {revision} after token {earlier}"

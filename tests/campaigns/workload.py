"""What the runner asks of a workload, and what it provides. `runner` explains the order of the calls."""

import asyncio
import time
from collections import Counter
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import cycle
from random import Random
from typing import Any, Final

from mosaik.testing import Cluster
from tests.campaigns.faults import Fault
from tests.campaigns.group import CampaignGroup

Caller = Callable[[], Awaitable[object]]

FAST: Final[Mapping[str, Any]] = {
    "bootstrap_delay": 0.3,
    "heartbeat_interval": 0.1,
    "election_timeout": 1.0,
    "election_timeout_jitter": 0.2,
    "forward_timeout": 1.0,
    "query_timeout": 1.0,
}
FREQUENT_SNAPSHOTS: Final[Mapping[str, Any]] = {"entries": 20}


@dataclass
class Campaign:
    """What the workloads of a run share. `runner.run` describes the first three fields.

    Attributes:
        tasks: For work that spans rounds. An error in it ends the run.
        rounds: The rounds that have ended.
        target: The group at which the fault of this round is aimed.
    """

    seed: int
    faults: int | None
    seconds: float
    groups: list[CampaignGroup] = field(default_factory=list[CampaignGroup])
    tasks: asyncio.TaskGroup = field(default_factory=asyncio.TaskGroup)
    started: float = field(default_factory=time.monotonic)
    rounds: int = 0
    target: CampaignGroup | None = None

    @property
    def elapsed(self) -> float:
        return time.monotonic() - self.started

    def spawn(self, stack: AsyncExitStack, work: Coroutine[Any, Any, None]) -> None:
        """Run in the background until the stack unwinds to this point."""
        task = self.tasks.create_task(work)
        stack.push_async_callback(asyncio.wait, [task])
        stack.callback(task.cancel)

    def is_enough(self, faults: int) -> bool:
        """Return True if the run asks for no more of a workload that has had so many faults."""
        return self.faults is not None and faults >= self.faults and self.elapsed >= self.seconds

    def in_turn[T](self, faults: Sequence[T]) -> Iterator[T]:
        """Repeat a workload's faults for the length of the run."""
        least = len(faults) if self.faults is None else self.faults
        for number, fault in enumerate(cycle(faults)):
            if number >= least and self.elapsed >= self.seconds:
                return
            yield fault


class Workload:
    """A load on one group, with its checks and its faults. A check fails by raising.

    The arguments of its constructor are its options on the command line.

    Attributes:
        machine: As for `Cluster`. So are ``consensus``, ``snapshots``, ``instrumented`` and ``wrapper``.
        setup: A function that each node calls at its start, as ``module:name``.
        environ: Further environment variables of the nodes.
        runs_alone: Why it cannot share its nodes, if it cannot.
        ends_nodes: Whether `finish` leaves no node for the other workloads.
        timeout: Seconds after which a call or a wait fails the run.
        round_timeout: The same for the load and the fault of a round.
        rng: For the load.
        fault_rng: For the faults, which so do not depend on how many calls were made.
        counts: What was done and checked, including each of its faults by name.
    """

    name: str
    machine = "mosaik.machines:string_map"
    consensus: Mapping[str, Any] = FAST
    snapshots: Mapping[str, Any] = {}
    instrumented = True
    wrapper: Sequence[str] = ()
    setup = ""
    environ: Mapping[str, str] = {}
    runs_alone = ""
    ends_nodes = False
    timeout = 90.0
    round_timeout = 3600.0

    def attach(self, campaign: Campaign, group: CampaignGroup) -> None:
        self.campaign = campaign
        self.group = group
        self.cluster: Cluster = group.cluster
        self.rng = Random(f"{campaign.seed} {self.name}")
        self.fault_rng = Random(f"{campaign.seed} faults of {self.name}")
        self.counts = Counter[str]()

    async def prepare(self, stack: AsyncExitStack) -> None:
        """Change settings and start servers, before the nodes start."""

    async def open(self, stack: AsyncExitStack) -> None:
        """Connect the clients, once the group is online."""

    def faults(self) -> AsyncGenerator[Fault]:
        """Yield its faults, one for each round. The code between two of them runs without load."""
        raise NotImplementedError

    def callers(self) -> Sequence[Caller]:
        """Return the functions that `load` repeats, each in a task."""
        return ()

    @asynccontextmanager
    async def load(self) -> AsyncGenerator[None]:
        """Make calls during the block, and wait for the last ones on leaving it."""
        is_running = True

        async def repeat(caller: Caller) -> None:
            while is_running:
                await caller()

        async with asyncio.TaskGroup() as tasks:
            for caller in self.callers():
                tasks.create_task(repeat(caller))
            yield
            is_running = False

    @property
    def share(self) -> float:
        """The fraction of its load that it makes now. Outside its own rounds, it leaves CPU to others."""
        return 1 if self.campaign.target is self.group else 1 / len(self.campaign.groups)

    async def think(self, seconds: float) -> None:
        """Wait between two calls."""
        await asyncio.sleep(seconds / self.share)

    async def warm_up(self) -> None:
        """Wait under load, before one of its own faults."""

    async def recover(self) -> None:
        """Check under load, after the fault of any workload."""

    async def check(self) -> None:
        """Check at the end of each round, without load."""

    async def finish(self) -> None:
        """Check the whole run."""


def choose(option: str, value: str, choices: Collection[str]) -> str:
    """Return the value of a workload's option, or raise `ValueError` with the choices."""
    if value and value not in choices:
        raise ValueError(f"{option} must be one of {', '.join(choices)}")
    return value

"""Whole groups of what ships, on virtual time, under faults, as one function of a seed.

Theory of operation
-------------------
Every node has an event loop of its own (`loop`) on which the shipped discovery, bonds, replica, consensus and
state machine run unchanged; wires (`network`), disks (`disk`) and the writer's thread (`worker`) are
simulated, and what else the code asks the system for is answered here (`surroundings`). All of it is
driven by one scheduler, and every choice comes from generators that are seeded once.

An observer looks at each step of each core, at each batch before and after it becomes durable, and at every
answer to a client, and asks the rules (`rules`). Faults (`faults`) come at rates that the seed draws, and
never destroy so much that an acknowledged command could be gone, unless the scenario says so. When the
time is up the world heals, and within a bounded virtual time the group must serve again, all machines must
be equal, and the clients' history must be linearizable (`settle`, `clients`).
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, TextIO
from zlib import crc32

import msgspec

from mosaik.consensus import BootstrapGate, Consensus, Effects, EventKind, Input, View
from mosaik.consensus.parameters import Parameters
from mosaik.discovery import DiscoveryConfig
from mosaik.groups import ConsensusConfig, GroupKey
from mosaik.groups.config import Observer
from mosaik.primitives.ids import Digest
from mosaik.storage import writer
from mosaik.storage.contract import Store
from mosaik.testing.simulation.checks import Ledger, Property, Violation, monitor
from mosaik.testing.simulation.checks.convergence import settle
from mosaik.testing.simulation.checks.pending_calls import Waiting
from mosaik.testing.simulation.faults.injector import Faults
from mosaik.testing.simulation.faults.operator import Operator
from mosaik.testing.simulation.faults.over_budget import Beyond
from mosaik.testing.simulation.faults.split_bootstrap import found_apart
from mosaik.testing.simulation.scenario import Scenario, draw
from mosaik.testing.simulation.workload.clients import Clients
from mosaik.testing.simulation.workload.sessions import Applications
from mosaik.testing.simulation.world.loop import VirtualLoop
from mosaik.testing.simulation.world.network import Wires
from mosaik.testing.simulation.world.node import SimNode
from mosaik.testing.simulation.world.patches import EPOCH_MS, surrounded
from mosaik.testing.simulation.world.scheduler import Scheduler
from mosaik.testing.simulation.world.scratch import scratch_directory

__all__ = ["Simulation"]

#: A storm that has not reached its goals after so many times its seconds never will.
_LONGEST: Final = 10
_LOOK_EVERY: Final = 1.0
#: So many founders never meet.
_NOBODY: Final = 100
#: What divides a load of a few commands as a large one is divided: a few entries fit.
_PIECES: Final = {"message_bytes": 300, "write_bytes": 300, "window": 3}


class _ObservedCore(Consensus):
    """A replica's core, with somebody looking at it."""

    def __init__(
        self, parameters: Parameters, recovered: Any, rng: random.Random, now: float
    ) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        node: SimNode = loop.owner
        parameters = node.simulation.adjusted(parameters)
        super().__init__(parameters, recovered, rng, now)
        self._node: Final = node
        node.core = self
        node.incarnation += 1
        node.cluster_id, node.commit = node.store.hard_state.cluster_id, 0
        self._shown = self.view

    def step(self, inputs: Sequence[Input], now: float, wall_ms: int) -> Effects:
        node = self._node
        if node.simulation.apart:
            # This phase is about groups that bootstrap separately, which the gate would mostly prevent.
            inputs = [item for item in inputs if not isinstance(item, BootstrapGate)]
        effects = super().step(inputs, now, wall_ms)
        if node.core is self:
            self._shown = node.simulation.stepped(node, effects, self._shown)
        return effects


class Simulation:
    """One run.

    Args:
        seed: decides everything.
        scenario: what to run, in the place of what the seed draws.
        trace: where to write what happens.
        ignored: rules that are not checked, to see what a planted bug leads to that they would notice early.

    Attributes:
        hash: of everything that happened.
        ledger: what the observer knows.
    """

    def __init__(
        self,
        seed: int,
        scenario: Scenario | None = None,
        *,
        trace: TextIO | None = None,
        ignored: frozenset[Property] = frozenset(),
    ) -> None:
        self.seed: Final = seed
        self.chance: Final = random.Random(seed)
        drawn = draw(self.chance)  # in any case, so that what follows draws the same
        self.scenario: Final = scenario or drawn
        #: What the shipped code draws does not move what the simulation draws.
        self.entropy: Final = random.Random(self.chance.random())
        self.scheduler: Final = Scheduler()
        self.hash = 0
        self.steps = 0
        self._storm_began = 0.0
        self._storm_ended: float | None = None
        self.ledger: Final = Ledger(ignored)
        self.network_id: Final = Digest("simulation")
        self.key: Final = GroupKey.from_secret("a simulated group")
        self.discovery: Final = DiscoveryConfig(max_backoff=2.0)
        self.wires: Final = Wires(self.scheduler, self.chance)
        self.nodes: list[SimNode] = []
        self.clients: Final = Clients(self)
        self.waiting: Final = Waiting()
        self.applications: Final = Applications(self)
        self.operator: Final = Operator(self)
        self.faults: Final = Faults(self)
        self.quorum_loss: Final = Beyond(self)
        #: Nodes may found histories by themselves.
        self.apart = self.scenario.apart
        self.core: Final[Callable[..., Consensus]] = _ObservedCore
        #: What the files that are open would hold after a power failure; only watermarks are files.
        self.durable: Final[dict[int, bytes]] = {}
        self._trace = trace
        self._found: BaseException | None = None
        self._directory: Path | None = None

    # -- running ------------------------------------------------------------------------------------

    def run(self) -> Simulation:
        """Runs to the end.

        Raises:
            Violation: a rule was broken, or the group did not come back to life.
        """
        with scratch_directory() as self._directory, surrounded(self):
            try:
                self._run()
            finally:
                for node in self.nodes:
                    node.crash(lands=False)
        return self

    def _run(self) -> None:
        scenario = self.scenario
        for number in range(scenario.initial_voters + scenario.initial_learners):
            node = self.add()
            node.disk.volatile = scenario.in_memory or number >= scenario.initial_voters
            node.start()
        if scenario.apart:
            found_apart(self)
        self._storm_began = self.scheduler.now
        self.wires.quality = scenario.quality
        self.clients.begin(scenario.clients)
        self.faults.begin()
        if scenario.quorum_loss:
            self.quorum_loss.begin()
        self.run_for(scenario.seconds)
        while not self._enough():
            self.ledger.require(
                self.scheduler.now < _LONGEST * scenario.seconds,
                Property.LIVENESS,
                f"{len(self.clients.answers.acknowledged)} commands and {self.faults.count} faults "
                f"in {self.scheduler.now:.0f} s",
            )
            for node in self.nodes:
                node.set_calendar()  # years apart, the last two might never find each other again
            self.run_for(_LOOK_EVERY)
        self._storm_ended = self.scheduler.now
        settle(self)

    @property
    def storm(self) -> float:
        """For how many seconds there were faults and load."""
        ended = self.scheduler.now if self._storm_ended is None else self._storm_ended
        return ended - self._storm_began

    def _enough(self) -> bool:
        scenario = self.scenario
        if scenario.quorum_loss:
            return self.quorum_loss.struck
        return (
            len(self.clients.answers.acknowledged) >= scenario.min_commands
            and self.faults.count >= scenario.min_faults
        )

    def run_for(self, seconds: float) -> None:
        """Lets virtual time pass.

        Raises:
            Violation: a rule was broken meanwhile.
        """
        until = self.scheduler.now + seconds
        while self.scheduler.now < until:
            self.scheduler.run_until(min(until, self.scheduler.now + 0.25))
            if self._found is not None:
                raise self._found

    def failed(self, error: BaseException | None, message: str) -> None:
        """Something was raised that nobody catches."""
        if self._found is not None:
            return
        if isinstance(error, Violation):
            self._found = error
        else:
            self._found = Violation(Property.NO_BUG_REPORTED, f"{message}: {error!r}")
            self._found.__cause__ = error

    @contextmanager
    def judging(self) -> Generator[None]:
        """A rule that is found broken here ends the run, whoever catches that on its way: what ships takes an
        exception out of a store for a failed write, and goes on."""
        try:
            yield
        except Violation as violation:
            self.failed(violation, "")
            raise

    def note(self, line: str) -> None:
        """Takes an event into the trace and its hash."""
        line = f"{self.scheduler.now:9.4f} {line}"
        self.hash = crc32(line.encode(), self.hash)
        if self._trace is not None:
            print(line, file=self._trace)  # what a trace is for

    # -- what nodes ask for -------------------------------------------------------------------------

    @property
    def calendar_ms(self) -> int:
        return EPOCH_MS

    def consensus(self, *, observer: bool) -> ConsensusConfig:
        """The group's parameters: the defaults, about three times as fast."""
        return ConsensusConfig(
            heartbeat_interval=0.2,
            election_timeout=0.7,
            election_timeout_jitter=0.3,
            bootstrap_delay=0.5,
            forward_timeout=1.0,
            query_timeout=1.0,
            bootstrap_expect=1 if self.scenario.apart else self.scenario.initial_voters,
            max_voters=self.scenario.max_voters,
            dead_voter_timeout=6.0,
            leadership=Observer() if observer else None,
        )

    @property
    def tail_entries(self) -> int:
        return self.scenario.tail_entries

    def adjusted(self, parameters: Parameters) -> Parameters:
        """What a core is told: what the group's members agreed on, but for what nobody else can notice.

        Once clients give commands nobody founds a history alone: with commands in it, it would stay apart.
        Nor do several who come when there is one: `docs/explanation/membership.md` promises one history to those who
        started before it was founded.
        """
        held = {
            node.disk.contents.hard_state.cluster_id for node in self.nodes if node.disk.contents
        }
        there = any(
            self.ledger.clusters[each].bootstrapped for each in held & self.ledger.clusters.keys()
        )
        expect = _NOBODY if there else self.scenario.initial_voters
        changed = msgspec.structs.replace(
            parameters,
            tail_entries=self.tail_entries,
            bootstrap_expect=1 if self.apart else expect,
        )
        return msgspec.structs.replace(changed, **_PIECES) if self.scenario.pieces else changed

    def add(self) -> SimNode:
        """Makes a node; it does not run yet."""
        assert self._directory is not None
        node = SimNode(self, len(self.nodes) + 1, self._directory)
        self.nodes.append(node)
        return node

    def running(self) -> list[SimNode]:
        """The nodes whose process runs."""
        return [node for node in self.nodes if node.up]

    def any_node(self) -> SimNode | None:
        """One that runs, by chance."""
        running = self.running()
        return self.chance.choice(running) if running else None

    def any_leader(self) -> SimNode | None:
        """One that leads, or believes so."""
        leading = [node for node in self.running() if node.leading]
        return self.chance.choice(leading) if leading else None

    def open_storage(self, url: str, **_: Any) -> Store:
        """Opens a node's store, for the process that runs on it."""
        name = url.removeprefix("sim://")
        return next(node for node in self.nodes if node.name == name).open_store()

    def synced(self, descriptor: int) -> None:
        """What a file holds is durable from now on."""
        self.durable[descriptor] = os.pread(descriptor, os.fstat(descriptor).st_size, 0)

    def forget_worker(self, store: Store) -> None:
        """The process of a worker is gone."""
        writer.workers.pop(id(store), None)

    def stepped(self, node: SimNode, effects: Effects, before: View) -> View:
        """A core was stepped; answers what it shows now."""
        self.steps += 1
        with self.judging():
            view = monitor.after_step(self.ledger, node, effects, before)
        self.note(
            f"{node.name} {view.role} t{view.term} i{view.last_index} c{view.commit_index} {len(effects.send)}"
        )
        self.ledger.counts["fetches"] += len(effects.fetch)
        for event in effects.events:
            self.note(f"{node.name} reports {event.kind}: {event.detail}")
            if event.kind is EventKind.QUARANTINED:
                with self.judging():
                    self.ledger.require(
                        node.replica in self.ledger.rolled_back,
                        Property.STORE_CONTRACT,
                        f"{node.name} takes its store for rolled back, which it never was: {event.detail}",
                    )
                self.operator.quarantined(node)
        return view

    def terminated(self, node: SimNode, cause: BaseException | None) -> None:
        """The group ended on a node."""
        how = "as was asked" if cause is None else type(cause).__name__
        self.note(f"{node.name}: the group ended: {how}")
        self.ledger.counts[f"ended: {how}"] += 1
        if cause is not None and not node.disk.may_have_done(cause):
            self.failed(cause, f"{node.name}: the group ended")
            return
        self.operator.ended(node, cause)

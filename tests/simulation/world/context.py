"""The state that all parts of one run share."""

import random
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Final
from zlib import crc32

from tests.simulation.checks import Ledger, Property, Violation
from tests.simulation.checks.key_value import KeyValueRecord
from tests.simulation.checks.keys import KeyChecker
from tests.simulation.checks.reference_office import ReferenceOffice
from tests.simulation.scenario import Scenario, draw_scenario
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.network import SimNetwork
from tests.simulation.world.scheduler import Scheduler

__all__ = ["RunContext"]

#: Virtual seconds between two checks for a reported error.
_SLICE_SECONDS: Final = 0.25
#: With read leases, the virtual seconds for which faults have their full rate.
_DENSE_FAULT_SECONDS: Final = 25.0
#: The same for a `Machine` without them.
_DENSE_MACHINE_FAULT_SECONDS: Final = 100.0


class RunContext:
    """The clock, random sources, network, trace and ledger of one run. `World` adds the nodes.

    Attributes:
        rng: The source of the simulator's own random choices.
        entropy: The source of randomness for the code under test. It is separate from `rng`, so that
            a new draw in the library does not shift the simulator's draws.
        key_rng: The source of the choices that only a run with `Scenario.key_limit` makes.
        flood_rng: The same for `Scenario.floods`.
        command_seconds: The CPU time that a command takes. Only a flood raises it above 0.
        keys: What replicas and callers have made of idempotency keys in such a run.
        key_value: What the group has done, in a scenario with `Scenario.coordination`.
        addresses: The address of every node, in order of creation.
        synced_files: The content of each open file at its last sync, by descriptor. A power failure
            restores it. Watermarks are the only real files.
        hash: CRC-32 of the trace so far.
        trace_hooks: Called with each line of the trace.
        on_migration_part: Called when a leader appends a part of a `Machine`'s migration.
        on_deposed_leader_resumed: Called when a leader wakes up that does not know of its successor.
        blocked_seconds: The total of all calls of `block` and `charge_command`.
        busy_seconds: The part of that which used the CPU.
    """

    def __init__(self, seed: int, scenario: Scenario | None, ignored: frozenset[Property]) -> None:
        self.rng: Final = random.Random(seed)
        drawn = draw_scenario(self.rng)  # drawn even if overridden, to keep later draws the same
        self.scenario: Final = scenario or drawn
        self.entropy: Final = random.Random(self.rng.random())
        self.scheduler: Final = Scheduler()
        self.ledger: Final = Ledger(ignored)
        self.key_rng: Final = random.Random(f"keys {seed}")
        self.flood_rng: Final = random.Random(f"floods {seed}")
        self.command_seconds = 0.0
        self.keys: Final = KeyChecker(self.ledger)
        has_drift = "clock drift" in self.scenario.faults or self.scenario.leases
        max_clock_rate = self.scenario.clock_rates[1] if has_drift else 1.0
        self.key_value: Final = KeyValueRecord(self.require, max_clock_rate)
        self.network: Final = SimNetwork(self.scheduler, self.rng)
        self.addresses: Final[list[str]] = []
        self.synced_files: Final[dict[int, bytes]] = {}
        self.hash = 0
        self.trace_hooks: Final[list[Callable[[str], None]]] = []
        self.on_migration_part: Callable[[], None] = lambda: None
        self.on_deposed_leader_resumed: Callable[[], None] = lambda: None
        self.blocked_seconds = 0.0
        self.busy_seconds = 0.0
        self._offices: Final[dict[bytes, ReferenceOffice]] = {}
        self._error: Violation | None = None

    @property
    def now(self) -> float:
        """The virtual time in seconds."""
        return self.scheduler.now

    def draw_fault_delay(self, mean_seconds: float) -> float:
        """Return the time until the next fault or deployment.

        With read leases, leaders may fall faster than they can wait one out. The releases of a `Machine`
        may restart them faster than they can send a snapshot. Faults therefore become
        rarer in a run that takes long to reach its minimum of commands.
        """
        is_late = self.scenario.machine and self.now > _DENSE_MACHINE_FAULT_SECONDS
        overrun = self.now / _DENSE_FAULT_SECONDS if self.scenario.leases or is_late else 1.0
        return self.rng.expovariate(1 / mean_seconds) * max(1.0, overrun)

    def office(self, cluster_id: bytes) -> ReferenceOffice:
        """Return the model of a cluster's `Machine`, creating it on first use."""
        if cluster_id not in self._offices:
            self._offices[cluster_id] = ReferenceOffice(self.ledger, cluster_id)
        return self._offices[cluster_id]

    def block(self, seconds: float, *, uses_cpu: bool) -> None:
        """Make the running callback take time. Its process does nothing else until that has passed."""
        loop = self.scheduler.current_loop
        assert isinstance(loop, VirtualLoop)
        self.trace(f"{loop.owner.name} blocks for {seconds} s")
        self.blocked_seconds += seconds
        self.busy_seconds += seconds * uses_cpu
        loop.pause()
        self.scheduler.after(seconds, loop.resume)

    def charge_command(self) -> None:
        """Let the command that is running take `command_seconds` of its process's time."""
        if seconds := self.command_seconds:
            loop = self.scheduler.current_loop
            assert isinstance(loop, VirtualLoop)
            self.blocked_seconds += seconds
            self.busy_seconds += seconds
            loop.work(seconds)

    def run_for(self, seconds: float) -> None:
        """Advance virtual time.

        Raises:
            Violation: An error was reported during that time.
        """
        end = self.now + seconds
        while self.now < end:
            self.scheduler.run_until(min(end, self.now + _SLICE_SECONDS))
            if self._error is not None:
                raise self._error

    def report_error(self, error: BaseException | None, message: str) -> None:
        """Fail the run with an exception that cannot propagate to the caller. The first one is kept."""
        if self._error is not None:
            return
        if isinstance(error, Violation):
            self._error = error
        else:
            self._error = Violation(Property.NO_BUG_REPORTED, f"{message}: {error!r}")
            self._error.__cause__ = error

    @contextmanager
    def checking(self) -> Generator[None]:
        """Fail the run if the block raises a `Violation`, even if the code under test catches it.

        For example, the library treats any exception from a store as a failed write and continues.
        """
        try:
            yield
        except Violation as violation:
            self.report_error(violation, "")
            raise

    def require(self, condition: bool, which: Property, detail: str) -> None:
        """Check a property from within the code under test. See `checking`."""
        with self.checking():
            self.ledger.require(condition, which, detail)

    def trace(self, event: str) -> None:
        """Append an event to the trace and update the hash."""
        line = f"{self.now:9.4f} {event}"
        self.hash = crc32(line.encode(), self.hash)
        for hook in self.trace_hooks:
            hook(line)

"""`MachineHost`, the owner of the application's state machine and of all that depends on its state."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Any, Final, Protocol

from mosaik.errors import GroupTerminated
from mosaik.groups.results import Pending
from mosaik.groups.runtime.machine.apply import AnyMachine, Applier
from mosaik.groups.runtime.machine.timers import LeaderClock
from mosaik.groups.runtime.machine.versions.activation import Activation
from mosaik.groups.runtime.machine.versions.gate import VersionGate
from mosaik.groups.runtime.machine.watchers import Watchers
from mosaik.groups.runtime.port import CorePort
from mosaik.machines.state_machine import internals_of


class _Requests(Protocol):
    """The host's use of `Requests`."""

    def execute(self, command: Any) -> Pending[Any]: ...
    def catch_up(self) -> Pending[int]: ...
    def retry_queued(self) -> None: ...
    def on_applied(self, first: int, term: int, results: Sequence[Any]) -> None: ...
    def on_restored(self, index: int) -> None: ...
    def on_state_replaced(self) -> None: ...


class _Snapshots(Protocol):
    """The host's use of `SnapshotManager`."""

    is_restoring: bool

    def on_applied(self) -> None: ...
    def on_machine_reset(self) -> None: ...


class MachineHost:
    """The state machine with its applier, versions, watches and timers.

    `Requests` and `SnapshotManager` are built on the host. Each registers itself here, and is then
    told whenever the state changes.
    """

    requests: _Requests
    snapshots: _Snapshots

    def __init__(self, port: CorePort, machine: AnyMachine) -> None:
        self._port = port
        self._publisher = port.publisher
        self.machine: Final = machine
        self.applier: Final = Applier(machine, port.config.group_id, self._on_applied, port.guarded)
        self.gate: Final = VersionGate(machine, self.applier)
        self.activation: Final = Activation(port, self.applier, self.gate)
        self.watchers: Final = Watchers(machine, self._catch_up)
        self._timers: Final = internals_of(machine).leader_timers
        #: Runs the machine's timers while this node is the leader.
        self._clock: LeaderClock | None = None

    def _catch_up(self) -> Pending[int]:
        return self.requests.catch_up()

    def _on_applied(self, first: int, term: int, results: Sequence[Any]) -> None:
        self.requests.on_applied(first, term, results)
        self.watchers.on_applied()
        self._publisher.on_applied(first + len(results) - 1, self.applier.version)
        self.snapshots.on_applied()
        self.poll_timers()
        self.requests.retry_queued()

    # -- replacing the state ------------------------------------------------------------------------

    def reset(self) -> None:
        """Reset the state machine, so that the log is applied from its start."""
        self.snapshots.on_machine_reset()
        if self.snapshots.is_restoring:
            self.applier.rewind()  # A thread may be using the machine. The next restore resets it.
        else:
            self.applier.restart()
        self._publisher.on_machine_reset()
        self._on_state_replaced()

    def suspend(self) -> None:
        """Stop applying and querying, because the machine is about to be restored."""
        self.applier.suspend()
        self._on_state_replaced()

    def on_restored(self) -> None:
        """Resolve the requests that were waiting for the entries that `Applier.resume` has skipped."""
        self.requests.on_restored(self.applier.applied)
        self._publisher.on_restored(self.applier.applied, self.applier.version)
        self._on_state_replaced()

    def _on_state_replaced(self) -> None:
        is_suspended = self.applier.is_suspended
        self._port.housekeeping_due = -inf
        self.watchers.on_state_replaced(is_suspended=is_suspended)
        self._stop_clock()
        self._publisher.set_suspended(is_suspended=is_suspended)
        self.requests.on_state_replaced()

    def detach(self) -> None:
        """Stop applying and proposing, because the core is gone. The applied state is kept."""
        self.applier.detach()
        self._stop_clock()

    def stop(self, error: Callable[[], GroupTerminated]) -> None:
        self.applier.stop()
        self.watchers.stop(error)

    # -- timers -------------------------------------------------------------------------------------

    def update_clock(self) -> None:
        """Run the machine's timers if this node is the leader, from the start in each new term."""
        view, timers = self._port.view, self._timers
        if timers is None or view is None or not view.is_leader or self.applier.is_suspended:
            self._stop_clock()
        elif self._clock is None or self._clock.term != view.term:
            self._clock = LeaderClock(timers, view.term, self._propose)

    def poll_timers(self) -> None:
        """Propose the commands of the timers that are due, and schedule a turn for the next one."""
        if self._clock is not None:
            self._port.turns.request_by(self._clock.poll())

    def _propose(self, command: Any) -> Pending[Any]:
        return self.requests.execute(command)

    def _stop_clock(self) -> None:
        if self._clock is not None:
            self._clock.stop()
            self._clock = None

"""`MachineHost`, the owner of the application's state machine and of all that depends on its state."""

import asyncio
from collections.abc import Callable, Sequence
from math import inf
from typing import Any, Final, Protocol

from sortedcontainers import SortedList

from mosaik.consensus import Submit
from mosaik.errors import GroupTerminated, Offline
from mosaik.groups.results import Pending, Watch
from mosaik.groups.runtime.machine.apply import AnyMachine, Applier
from mosaik.groups.runtime.machine.versions.activation import Activation, VersionGate
from mosaik.groups.runtime.machine.watchers import Watchers
from mosaik.groups.runtime.port import CorePort, Reply
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.replication.leader.owner import MachineLeader
from mosaik.machines.protocol.state_machine import Timers, internals_of

#: The most timers to start in one turn of the event loop, after this node has become the leader.
_STARTS_PER_TURN: Final = 500
#: The most timer commands in flight. It keeps a mass expiry from delaying other commands.
_MAX_IN_FLIGHT: Final = 256
#: Seconds between polls while that many are in flight.
_BUSY_DELAY: Final = 0.005
#: Seconds until a timer fires again, unless its command has been applied by then.
_RETRY_DELAY: Final = 1.0
#: The range of the seconds between two checkpoints. Within it, the interval is a fraction of the term so far
#: and of the delays of recent timers, so that a change of leader loses little of either.
_MIN_INTERVAL: Final = 0.25
_MAX_INTERVAL: Final = 60.0
_INTERVAL_FRACTION: Final = 0.1
#: A checkpoint is also due after this many starts, because applying it visits each of them.
_STARTS_PER_CHECKPOINT: Final = 1000


class LeaderClock:
    """The deadlines of a machine's timers in one term of this node as the leader, and its checkpoints.

    The node must have applied all entries of earlier terms, so that it continues from their last checkpoint.
    """

    def __init__(
        self, timers: Timers, term: int, propose: Callable[[Any], asyncio.Future[Any]]
    ) -> None:
        self.term: Final = term
        self._timers: Final = timers
        self._propose: Final = propose
        self._loop: Final = asyncio.get_running_loop()
        self._deadlines: Final[dict[int, float]] = {}
        self._queue: Final[SortedList[tuple[float, int]]] = SortedList()
        self._unstarted: Final = list(timers.delays)
        self._in_flight = 0
        self._checkpointed_at = self._loop.time()
        #: The loop time at which `Timers.clock` would have been 0.
        self._origin: Final = self._checkpointed_at - timers.clock
        self._interval, self._starts = _MIN_INTERVAL, 0
        timers.on_change = self._restart

    def stop(self) -> None:
        self._timers.on_change = None

    def poll(self, applied: int) -> float:
        """Propose the commands and the checkpoint that are due. Return the loop time of the next poll."""
        now = self._loop.time()
        if not self._deadlines and not self._unstarted:
            self._checkpointed_at = now
            return inf
        for _ in range(min(len(self._unstarted), _STARTS_PER_TURN)):
            id = self._unstarted.pop()
            if id not in self._deadlines:
                self._restart(id)
        queue = self._queue
        while queue and queue[0][0] <= now and self._in_flight < _MAX_IN_FLIGHT:
            self._fire(queue[0][1])
        if not queue:
            self._checkpointed_at = now  # There is nothing to count, so the group may go idle.
        elif (
            now >= self._checkpointed_at + self._interval or self._starts >= _STARTS_PER_CHECKPOINT
        ):
            self._checkpoint(now, applied)
        if self._unstarted:
            return now
        if self._in_flight >= _MAX_IN_FLIGHT:
            return now + _BUSY_DELAY
        return min(queue[0][0], self._checkpointed_at + self._interval) if queue else inf

    def _checkpoint(self, now: float, applied: int) -> None:
        longer = self._interval + (now - self._checkpointed_at) * _INTERVAL_FRACTION
        self._checkpointed_at, self._interval, self._starts = now, min(longer, _MAX_INTERVAL), 0
        self._submit(self._timers.checkpoint(now - self._origin, applied, self.term))

    def _restart(self, id: int) -> None:
        delay = self._timers.delays.get(id)
        if delay is not None:
            self._starts += 1
            self._interval = min(self._interval, max(delay * _INTERVAL_FRACTION, _MIN_INTERVAL))
            delay -= self._timers.elapsed(id)
        self._schedule(id, delay)

    def _schedule(self, id: int, delay: float | None) -> None:
        if id in self._deadlines:
            self._queue.remove((self._deadlines.pop(id), id))
        if delay is not None:
            deadline = self._deadlines[id] = self._loop.time() + delay
            self._queue.add((deadline, id))

    def _fire(self, id: int) -> None:
        # Applying the command cancels or restarts the timer. Until then, it stays due for a retry.
        self._schedule(id, _RETRY_DELAY)
        self._submit(self._timers.command(id, self.term))

    def _submit(self, command: Any) -> None:
        try:
            pending = self._propose(command)
        except Offline:
            return
        self._in_flight += 1
        pending.add_done_callback(self._on_done)

    def _on_done(self, pending: asyncio.Future[Any]) -> None:
        self._in_flight -= 1
        pending.exception()  # Retrieved, so that asyncio does not log it.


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
        self.applier: Final = Applier(
            machine,
            port.config.group_id,
            self._on_applied,
            port.guarded,
            port.activity.commands,
            port.isolation,
        )
        self.gate: Final = VersionGate(machine, self.applier)
        internals_of(machine).set_query_context(lambda: self.applier.context_at(self._log_time()))
        self.leader: MachineLeader | None = None
        """What the leader does for a `Machine`. None for any other state machine."""
        if (runner := internals_of(machine).runner) is not None:
            runner.join(
                lambda: self.applier.context_at(self._log_time()),
                lambda: Budget(port.settings.election_timeout),
            )
            self.leader = MachineLeader(port, machine, runner, self.applier, self._propose)
        evaluator = self.leader.evaluator if self.leader else None
        self.activation: Final = Activation(port, self.applier, self.gate, evaluator)
        self.watchers: Final = Watchers(machine, self._catch_up)
        #: The number of revoked names, so that a revocation can be awaited.
        self.revocations: Final = Watch(0)
        self.authorize: Final = internals_of(machine).authorize
        self._timers: Final = internals_of(machine).leader_timers
        #: Runs the machine's timers while this node is the leader.
        self._clock: LeaderClock | None = None
        self._loop: Final = asyncio.get_running_loop()
        self._is_readable = True

    def append(
        self, payloads: Sequence[bytes], reply: Callable[[Reply], None], *, is_forwarded: bool
    ) -> None:
        """At the leader, append commands. ``reply`` gets one answer for each part of them, in order."""
        if self.leader is None:
            token = self._port.expect(reply)
            self._port.inbox.append(Submit(token, payloads, is_forwarded=is_forwarded))
        else:
            self.leader.evaluator.submit(payloads, reply, is_forwarded=is_forwarded)

    def _log_time(self) -> int:
        core = self._port.core
        return 0 if core is None else core.log_time(self._loop.time())

    def count_keys(self) -> int:
        """Return the number of idempotency keys that have not expired by now."""
        return self.applier.sessions.keys.count(self._log_time())

    def _catch_up(self) -> Pending[int]:
        return self.requests.catch_up()

    def _on_applied(self, first: int, term: int, results: Sequence[Any]) -> None:
        if self._is_readable and not self.applier.is_prepared:
            self._publish_readable()
        self.requests.on_applied(first, term, results)
        self.watchers.on_applied()
        self.revocations.set(len(self.applier.sessions.access.revoked))
        self._publisher.on_applied(first + len(results) - 1, self.applier.version)
        if not self._is_readable and self.applier.is_prepared:
            self._publish_readable()
        self.snapshots.on_applied()
        if self._clock is None and self._timers is not None:
            self.update_clock()
        self.poll_timers()
        self.requests.retry_queued()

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
        self.revocations.set(len(self.applier.sessions.access.revoked))
        self.requests.on_restored(self.applier.applied)
        self._publisher.on_restored(self.applier.applied, self.applier.version)
        self._on_state_replaced()

    def _on_state_replaced(self) -> None:
        self._stop_clock()
        if self.leader is not None:
            self.leader.evaluator.drop_tip()
        self._publish_readable()

    def _publish_readable(self) -> None:
        self._is_readable = self.applier.is_readable
        is_suspended = not self._is_readable
        self._port.housekeeping_due = -inf
        self.watchers.on_state_replaced(is_suspended=is_suspended)
        self._publisher.set_suspended(is_suspended=is_suspended)
        self.requests.on_state_replaced()

    def detach(self) -> None:
        """Stop applying and proposing, because the core is gone. The applied state is kept."""
        self.applier.detach()
        self.follow_leadership()
        self._stop_clock()

    def stop(self, error: Callable[[], GroupTerminated]) -> None:
        self.applier.stop()
        self.watchers.stop(error)

    def follow_leadership(self) -> None:
        """Call it after every step that may have begun or ended this node's leadership."""
        if self.leader is not None:
            self.leader.evaluator.follow(self._port.view)

    def update_clock(self) -> None:
        """Run the machine's timers if this node is the leader and has applied an entry of its term."""
        view, timers = self._port.view, self._timers
        if timers is None or view is None or not view.is_leader or self.applier.is_suspended:
            self._stop_clock()
        elif self._clock is None or self._clock.term != view.term:
            self._stop_clock()
            if self.applier.last_id.term == view.term:
                self._clock = LeaderClock(timers, view.term, self._propose)

    def poll_timers(self) -> None:
        """Propose the commands of the timers that are due, and schedule a turn for the next one."""
        if self._clock is not None:
            self._port.turns.request_by(self._clock.poll(self.applier.applied))
        if self.leader is not None:
            self.leader.schedule_work()

    def _propose(self, command: Any) -> Pending[Any]:
        return self.requests.execute(command)

    def _stop_clock(self) -> None:
        if self._clock is not None:
            self._clock.stop()
            self._clock = None

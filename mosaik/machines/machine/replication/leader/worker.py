"""`TaskWorker`, which runs the tasks of a `Machine` at the leader. The rules are in `tasks.lifecycle`.

Theory of operation
-------------------
The worker acts on the applied rows alone, and only once they include an entry of its term. It proposes to end
the runs of earlier leaders, and to start due tasks. For each run of its own term that appears in the rows, it
calls the task's function, and then proposes the outcome until the run has left the rows. Every applied entry
and every due time wakes it, so nothing polls.

A task lease (see `extend_lease`) lets a run go on after this node has stopped leading. Nothing wakes the
worker of a follower, so that worker compares its runs with the rows whenever it renews the lease. If the node
is cut off from the group, the worker cancels its runs before a leader repeats them.

A function may outlive its run, because a thread cannot be stopped. The function then still counts
against its task's `concurrency` on this node, and the status names it. `mosaik.replica.task_drain`
has the wait before a stop or a transfer.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from mosaik._util.logging import get_logger
from mosaik._util.pacing import Backoff
from mosaik.consensus import Consensus
from mosaik.encoding.masking import masked_error
from mosaik.errors import MosaikError, Offline, OutcomeUnknown, Rejected
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.evaluation.task_execution import Execution
from mosaik.machines.machine.processes.pool import ProcessPool
from mosaik.machines.machine.processes.waiting import WaitingFunctions
from mosaik.machines.machine.replication.leader.alarm import Alarm
from mosaik.machines.machine.replication.leader.start_pacer import StartPacer
from mosaik.machines.machine.replication.leader.tracing import start_traced
from mosaik.machines.machine.tasks.commands import (
    AdoptTasks,
    AwaitPurge,
    ExtendLease,
    FailRun,
    FinishRun,
    HandOverRun,
    StartTasks,
    TaskCommand,
)
from mosaik.machines.machine.tasks.lifecycle import changed_periods, find_run, next_start, orphans
from mosaik.machines.machine.tasks.retry import Retry
from mosaik.machines.machine.tasks.store import (
    Phase,
    TaskState,
    TaskStore,
    change_stamp,
    data_stamp,
    has_had_tasks,
)
from mosaik.replica.apply.applier import Applier
from mosaik.replica.apply.kind import Propose
from mosaik.replica.port import CorePort, LeaderTerm
from mosaik.replica.task_drain import HANDOVER_TIMEOUT

log = get_logger("mosaik.groups")

#: Seconds after which a function that was told to stop counts as hung.
_HUNG_AFTER: Final = 3.0
#: A task's thread is blamed for delaying the node if it used this many CPU seconds, and the event loop
#: noticed its end at least as many seconds late.
_LONG_COMPUTING: Final = 0.1
#: Seconds for which the status reports such a delay. A stalled node cannot answer during the stall itself.
_DELAY_REPORTED: Final = 300.0
#: The first and the longest delay in seconds before an outcome is proposed again.
_FIRST_RETRY: Final = 0.05
_LONGEST_RETRY: Final = 5.0
#: Seconds between two renewals of a lease, and its duration besides the time for two elections.
_RENEWAL_INTERVAL: Final = 1.0
_LEASE: Final = 8.0
#: The renewal intervals in a row without a quorum, after which a former leader cancels its runs.
_CUT_OFF_INTERVALS: Final = 5


@dataclass(slots=True)
class _Run:
    """One attempt of a task that this node is running.

    ``timer`` enforces the task's timeout. Once the attempt has an ``outcome``, it repeats the proposal of
    that.
    """

    execution: Execution
    timer: asyncio.TimerHandle | None = None
    outcome: TaskCommand | None = None
    backoff: Backoff = field(default_factory=lambda: Backoff(_FIRST_RETRY, _LONGEST_RETRY))
    #: True once its function may have been called.
    has_begun: bool = False
    #: True once it has outlived its term.
    is_leased: bool = False
    #: The `data_stamp` at the run's start, if the previous run was waiting for a purge that this one may
    #: reuse.
    stamp: object = None
    #: The number of its unfinished calls of ``purge``, and the seconds left of the timeout that they have
    #: paused.
    purge_calls: int = 0
    time_left: float = 0.0

    def hand_over(self) -> HandOverRun:
        task = self.execution.task
        return HandOverRun(task.id, task.runs, is_in_doubt=self.has_begun)


@dataclass(slots=True)
class _Lull:
    """The cached result of a search for due tasks: none can start before `due_ms`, unless the tasks change.

    `stamp` is the `change_stamp` that detects such a change. The result was last confirmed at the applied log
    `index`, when the node's next wake-up was set for `timer_at`.
    """

    stamp: object
    due_ms: int | None
    index: int = 0
    timer_at: float = 0.0


class TaskWorker:
    """Runs due tasks while this node leads."""

    def __init__(
        self,
        port: CorePort,
        runner: Runner,
        applier: Applier,
        propose: Propose,
    ) -> None:
        self._port = port
        self._runner = runner
        self._applier = applier
        self._propose = propose
        self._loop = asyncio.get_running_loop()
        self._alarm = Alarm(port.turns, propose)
        self._leadership: LeaderTerm | None = None
        self._has_adopted = False
        #: The applied index and the `run_stamps` with which `_runs` was last compared.
        self._seen_index = 0
        self._seen_stamps: dict[str, int] = {}
        self._lull: _Lull | None = None
        self._runs: Final[dict[str, _Run]] = {}
        #: The functions that have outlived their runs, and since when.
        self._lingering: Final[dict[Execution, float]] = {}
        #: By name, when a run on a thread last delayed the node.
        self._delayed_at: Final[dict[str, float]] = {}
        self._pacer = StartPacer()
        self._holds = 0
        #: The number of open `leasing_runs` blocks.
        self._lease_blocks = 0
        self._renewal: asyncio.Task[None] | None = None
        self._quorum_timer: asyncio.TimerHandle | None = None
        #: At the leader, fires when the first lease of an earlier term may have expired.
        self._lease_timer: asyncio.TimerHandle | None = None
        #: Held from the first run of a term to the end of that term and of its runs.
        self._pool: ProcessPool | None = None
        self._waiting: Final = WaitingFunctions(runner.definition.code_files, self._on_free_slot)
        self._is_closing = False
        self._is_idle: Final = asyncio.Event()

    def follow_leadership(self) -> None:
        """Cancel the tasks that this node is running if its term as the leader has ended.

        Tasks that run during a `leasing_runs` block continue. This node keeps renewing their task lease, so
        the next leader does not start them again.
        """
        port = self._port
        leadership = port.leadership if port.view is not None and port.view.is_leader else None
        if leadership != self._leadership:
            self._leadership = leadership
            self._has_adopted = False
            self._seen_index = 0
            self._seen_stamps = {}
            self._lull = None
            for id, run in [*self._runs.items()]:
                run.is_leased |= self._lease_blocks > 0
                if not run.is_leased:
                    self._forget(id)
            self._waiting.clear()
            if self._lease_timer is not None:
                self._lease_timer.cancel()
            if not self._runs:
                self._on_last_run_ended()
            elif self._renewal is None or self._renewal.done():
                self._renewal = self._loop.create_task(self._renew(), name="mosaik task lease")
            if self._quorum_timer is None:
                self._check_quorum(0)

    def _on_last_run_ended(self) -> None:
        self._is_idle.set()
        if self._pool is not None:
            self._pool.release()
            self._pool = None

    def poll(self, core: Consensus) -> None:
        """At the leader, start and stop task functions to match the state, and propose due tasks.

        The applied state must be readable.
        """
        if self._is_in_lull(core):
            return
        runner, applier, leadership = self._runner, self._applier, self._leadership
        if leadership is None or not (runner.definition.tasks or has_had_tasks(runner.rows)):
            return
        # After a restore from a snapshot, the rows may show runs again that have ended.
        if applier.last_id.term != leadership.term or applier.applied < self._seen_index:
            return
        store = TaskStore(runner.rows)
        if applier.applied > self._seen_index:
            self._seen_index = applier.applied
            self._follow_rows(store, leadership.term)
        if self._alarm.is_ringing:
            return
        if self._is_closing or self._holds:
            self._hand_over_kept_commands(store)
            if not self._runs:
                self._is_idle.set()
        elif self._has_adopted or self._adopt(store, core):
            self._start_due(store, core)

    def _hand_over_kept_commands(self, store: TaskStore) -> None:
        """Put each running task back into the queue if it only waits for its returned command to be applied.

        A restart of this node must not wait for such a task, because the command may need the new code that
        the restart brings.
        """
        for id, run in self._runs.items():
            task = store.find(id) if isinstance(run.outcome, FinishRun) else None
            if task is not None and task.has_returned:
                self._conclude(run, run.hand_over())

    def _is_in_lull(self, core: Consensus) -> bool:
        """Return True if no task has changed or become due, so that `poll` can skip its search."""
        lull, turns, index = self._lull, self._port.turns, self._applier.applied
        if lull is None:
            return False
        if index == lull.index and turns.timer_at == lull.timer_at:
            return True
        if lull.stamp != change_stamp(self._runner.rows):
            return False
        if lull.due_ms is not None:
            now = self._loop.time()
            if (delay_ms := lull.due_ms - core.log_time(now)) <= 0:
                return False
            turns.request_by(now + delay_ms / 1000)
        lull.index = index
        lull.timer_at = turns.timer_at
        return True

    def _adopt(self, store: TaskStore, core: Consensus) -> bool:
        """As a new leader, take over the tasks from earlier leaders. Return True once that is done.

        Until then, propose to end the attempts that earlier leaders left running, and to update the schedules
        of periodic tasks.
        """
        term = core.view.term
        periods = changed_periods(store, self._runner.definition.periods(self._runner.spec))
        time_ms = core.log_time(self._loop.time())
        orphan = next(orphans(store, term, time_ms), None)
        self._has_adopted = orphan is None and not periods
        if not self._has_adopted:
            adoption = AdoptTasks(term, core.leads_by_transfer, periods)
            commands = [*map(self._extension, self._delayed_leases(store, term)), adoption]
            self._alarm.poll((term, orphan), 0, self._loop.time(), commands)
        elif leased := {task.term for task in store.running()} - {term}:
            expiry_ms = min(map(store.leases().__getitem__, leased))
            self._lease_timer = self._later((expiry_ms - time_ms) / 1000, self._adopt_again)
        return self._has_adopted

    def _start_due(self, store: TaskStore, core: Consensus) -> None:
        if self._port.config.consensus.safe_mode:
            return
        taken = Counter(each.task.name for each in self._lingering)
        declared = self._runner.definition.tasks.items()
        slots = {name: each.options.concurrency - taken[name] for name, each in declared}
        slots |= dict.fromkeys(self._waiting.paths, 0)
        now = self._loop.time()
        time_ms = core.log_time(now)
        upcoming = next_start(store, slots, time_ms)
        self._lull = _Lull(change_stamp(self._runner.rows), upcoming[0] if upcoming else None)
        if upcoming is not None:
            due_ms, task = upcoming
            if due_ms <= time_ms and not self._port.is_quorum(lambda _: True):
                return  # A later leader would commit the start, and count the run as lost.
            self._alarm.poll(task, due_ms - time_ms, now, [StartTasks(core.view.term, slots)])

    def _follow_rows(self, store: TaskStore, term: int) -> None:
        seen, stamps = self._seen_stamps, store.run_stamps()
        if stamps == seen:
            return
        self._seen_stamps = stamps
        for id in self._runs.keys() - stamps.keys():
            self._forget(id)
        changed = (store.find(id) for id, stamp in stamps.items() if seen.get(id) != stamp)
        for task in filter(None, changed):
            if task.id in self._runs and self._runs[task.id].execution.task.runs != task.runs:
                self._forget(task.id)
            if task.term == term and task.id not in self._runs:
                self._begin(task)
            if task.term == term and task.phase is Phase.CANCELLING:
                self._runs[task.id].execution.cancel()

    # -- leases -------------------------------------------------------------------------------------

    def _extension(self, term: int) -> ExtendLease:
        seconds = _LEASE + 2 * self._port.settings.election_timeout
        return ExtendLease(term, round(seconds * 1000))

    def _delayed_leases(self, store: TaskStore, term: int) -> list[int]:
        """Return the earlier Raft terms whose running tasks a new leader lets continue with a longer lease.

        Normally only the leases of tasks on this node are extended; see `extend_lease`. But a member cannot
        renew its lease while it rewrites its files for `Group.purge`. So while a connected member does that,
        every earlier term's lease is extended.
        """
        port, holder = self._port, self._applier.sessions.purge.holder
        if holder is not None and port.bonds.contains_peer(holder.peer):
            return sorted(store.leases().keys() - {term})
        return self._leased_terms()

    def _leased_terms(self) -> list[int]:
        return sorted({run.execution.task.term for run in self._runs.values() if run.is_leased})

    def _adopt_again(self) -> None:
        self._has_adopted = False
        self._on_free_slot()

    async def _renew(self) -> None:
        while terms := self._leased_terms():
            with suppress(MosaikError):  # The group has no leader, or the store is closed.
                for term in terms:
                    await self._propose(self._extension(term))
                self._port.guarded(self._follow_leased_runs)
            if self._leased_terms():
                await asyncio.sleep(_RENEWAL_INTERVAL)

    def _follow_leased_runs(self) -> None:
        """On a former leader that still runs tasks, stop those that the state shows as ended or cancelled.

        Call it only directly after renewing the lease that lets those tasks continue. At other times, this
        node's state may be older than the tasks.
        """
        if not self._applier.is_readable:
            return
        store = TaskStore(self._runner.rows)
        for id, run in [*self._runs.items()]:
            if (task := find_run(store, id, run.execution.task.runs)) is None:
                self._forget(id)
            elif task.phase is Phase.CANCELLING:
                run.execution.cancel()
        self._on_leased_runs_changed()

    def _check_quorum(self, misses: int) -> None:
        """Cancel the tasks that this node kept from its time as leader, if it is cut off from the majority.

        Otherwise check again later. `misses` counts the checks in a row that found no quorum. Failed renewals
        of the tasks' lease would not prove a partition, because they also fail while a member rewrites its
        files for `Group.purge`.
        """
        port = self._port
        is_cut_off = port.view is not None and not port.is_quorum(lambda _: True)
        misses = misses + 1 if is_cut_off else 0
        self._quorum_timer = None
        if misses >= _CUT_OFF_INTERVALS:
            for id in [id for id, run in self._runs.items() if run.is_leased]:
                self._forget(id)
            self._on_leased_runs_changed()
        elif self._leased_terms():
            self._quorum_timer = self._later(_RENEWAL_INTERVAL, partial(self._check_quorum, misses))

    def _on_leased_runs_changed(self) -> None:
        if self._leadership is not None:
            self._port.turns.request()
        elif not self._runs:
            self._on_last_run_ended()

    # -- one run ------------------------------------------------------------------------------------

    def _begin(self, task: TaskState) -> None:
        port = self._port
        self._pool = self._pool or ProcessPool.acquire(self._runner.definition)
        group = port.borrow_handle(lambda: self._waiting_for_purge(run))
        execution = Execution(self._runner, task, group, self._pool, self._applier.code.has_changes)
        run: _Run = _Run(execution)
        if task.purge_call is not None and task.purge_call.run == task.runs - 1:
            run.stamp = data_stamp(self._runner.rows)
        execution.before_call = partial(self._admit, task.id)
        self._runs[task.id] = run
        execution.stopped.add_done_callback(lambda _: port.guarded(partial(self._on_stopped, run)))
        port.isolation.run(start_traced, execution, port.traces, self._runner.rows)

    async def _admit(self, id: str) -> None:
        """Wait until the task `id` may call its function, and then start the task's timeout."""
        await self._pacer.wait_for_turn()
        run = self._runs[id]
        run.has_begun = True
        timeout = run.execution.method.options.timeout
        run.timer = self._later(timeout, partial(self._on_timeout, run))
        durations = self._port.activity.task_durations[run.execution.task.name]
        began = self._loop.time()
        run.execution.stopped.add_done_callback(
            lambda _: durations.observe(self._loop.time() - began)
        )

    @asynccontextmanager
    async def _waiting_for_purge(self, run: _Run) -> AsyncGenerator[int]:
        """Record in the log that a task waits for `Group.purge`, which erases deleted data from the disks.

        Yield the log index after which that purge must begin. If the task's previous attempt was waiting too,
        its index is reused unless data has changed since. This implements `PurgeWait`.
        """
        task, index = run.execution.task, self._applier.applied
        stamp, run.stamp = run.stamp, None
        if task.purge_call is not None and stamp == data_stamp(self._runner.rows):
            index = task.purge_call.index
        with self._pausing_timeout(run):
            try:
                await self._propose(AwaitPurge(task.id, task.runs, index))
                yield index
            finally:
                if not run.execution.is_cancelled:
                    with suppress(MosaikError):
                        await self._propose(AwaitPurge(task.id, task.runs, None))

    @contextmanager
    def _pausing_timeout(self, run: _Run) -> Generator[None]:
        """Pause a task's timeout while it waits for `Group.purge`, which erases deleted data from the disks.

        A purge takes longer as the state grows, and a retry after a timeout would begin another.
        """

        def is_timed() -> bool:
            return not run.purge_calls and run.outcome is None and self._is_current(run)

        if is_timed() and run.timer is not None:
            run.time_left = run.timer.when() - self._loop.time()
            run.timer.cancel()
        run.purge_calls += 1
        try:
            yield
        finally:
            run.purge_calls -= 1
            if is_timed():
                run.timer = self._later(run.time_left, partial(self._on_timeout, run))

    def _later(self, seconds: float, work: Callable[[], None]) -> asyncio.TimerHandle:
        return self._loop.call_later(seconds, self._port.guarded, work)

    def _is_current(self, run: _Run) -> bool:
        return self._runs.get(run.execution.task.id) is run

    def _on_timeout(self, run: _Run) -> None:
        execution = run.execution
        if not execution.stopped.done():
            timeout = execution.method.options.timeout
            error = TimeoutError(
                f"the run took more than {timeout:g} s, which is the task's timeout"
            )
            self._conclude(run, execution.failure(error))

    def _on_stopped(self, run: _Run) -> None:
        execution = run.execution
        lateness = time.monotonic() - execution.thread_ended_at
        if min(execution.cpu_seconds, lateness) >= _LONG_COMPUTING:
            self._delayed_at[execution.task.name] = self._loop.time()
        if execution in self._lingering:
            del self._lingering[execution]
            self._on_free_slot()
        if self._is_current(run) and run.outcome is None:
            if execution.differing_file:
                self._wait_for_release(run)
            else:
                self._conclude(run, execution.stopped.result())

    def _on_free_slot(self) -> None:
        if self._leadership is not None:
            self._lull = None
            self._port.turns.request()

    def _wait_for_release(self, run: _Run) -> None:
        """Requeue a task because a source file that its child process needs has changed on disk.

        This does not count as a failed attempt. No task of that function starts until the file matches this
        node's code again.
        """
        task, path = run.execution.task, run.execution.differing_file
        if self._port.failures.is_news((task.name, WaitingFunctions)):
            template = "%s: task %s waits until %s is deployed or restored"
            log.warning(template, self._port.name, task.name, path)
        self._waiting.add(task.name, path)
        self._conclude(run, run.hand_over())

    def _conclude(self, run: _Run, outcome: TaskCommand) -> None:
        if isinstance(outcome, FailRun):
            is_verdict = outcome.has_returned or isinstance(run.execution.error, Rejected | Retry)
            if self._is_closing and not is_verdict:
                # The application may have closed what the function uses.
                outcome = run.hand_over()
            elif not run.execution.is_cancelled:
                self._log_failure(run.execution, outcome)
        run.outcome = outcome
        self._stop(run)
        self._submit(run)

    def _submit(self, run: _Run) -> None:
        """Propose the outcome of a task's attempt, and repeat with backoff until the state shows it."""

        def repeat_later() -> None:
            if self._is_current(run):
                run.timer = self._later(run.backoff.next(), partial(self._submit, run))

        def on_done(proposal: asyncio.Future[Any]) -> None:
            proposal.exception()  # Only the rows tell whether it has counted.
            repeat_later()

        self._propose(run.outcome).add_done_callback(on_done)

    def _stop(self, run: _Run) -> None:
        if run.timer is not None:
            run.timer.cancel()
        if not run.execution.stopped.done():
            run.execution.cancel()
            self._lingering.setdefault(run.execution, self._loop.time())

    def _forget(self, id: str) -> None:
        self._stop(self._runs.pop(id))

    def _log_failure(self, execution: Execution, outcome: FailRun) -> None:
        task, error, activity = execution.task, execution.error, self._port.activity
        kind = task.name, type(error), outcome.retry_ms is None, outcome.awaits_upgrade
        if not self._port.failures.is_news(kind):
            return
        if outcome.awaits_upgrade:
            template = (
                "%s: task %s (%s) met %s, and waits for the upgrade without using up an attempt"
            )
            log.warning(template, self._port.name, task.name, task.id, type(error).__name__)
            return
        message = f"task {task.name} ({task.id}) failed with {type(error).__name__}"
        if outcome.retry_ms is None and not task.period:
            activity.remember("task_failed", message, logging.WARNING)
            level, sequel = logging.ERROR, "is kept for `mosaik task retry`"
            if task.is_replaced or execution.method.options.on_failure is not None:
                sequel = "gets no further run"
        elif outcome.retry_ms is None:
            level, sequel = logging.WARNING, "runs again at its next time"
        else:
            level, sequel = logging.WARNING, "will be tried again"
        extra = activity.log_fields("task_failed", task=task.name, task_id=task.id)
        template = "%s: %s in attempt %d, and %s"
        name = self._port.name
        log.log(
            level,
            template,
            name,
            message,
            task.runs,
            sequel,
            exc_info=masked_error(error),
            extra=extra,
        )

    # -- `TaskRunner` -------------------------------------------------------------------------------

    def hung_functions(self) -> dict[str, int]:
        limit = self._loop.time() - _HUNG_AFTER
        return Counter(each.task.name for each, since in self._lingering.items() if since <= limit)

    def waiting_functions(self) -> dict[str, str]:
        return dict(self._waiting.paths)

    def delaying_functions(self) -> list[str]:
        limit = self._loop.time() - _DELAY_REPORTED
        names = {name for name, at in self._delayed_at.items() if at > limit}
        if not names and (delay := self._port.sharer.delay) and delay.cause == "threads":
            executions = (*self._lingering, *(run.execution for run in self._runs.values()))
            names = {each.task.name for each in executions if each.is_on_thread}
        return sorted(names)

    def has_runs(self) -> bool:
        if self._runs or self._alarm.is_ringing or not self._applier.is_readable:
            return True
        # A start may have been applied since the last `poll`.
        return TaskStore(self._runner.rows).count_running() > 0

    @contextmanager
    def holding_starts(self) -> Generator[None]:
        self._holds += 1
        self._lull = None
        try:
            yield
        finally:
            self._holds -= 1
            if self._leadership is not None:
                self._port.turns.request()

    @asynccontextmanager
    async def leasing_runs(self) -> AsyncGenerator[None]:
        self._lease_blocks += 1
        try:
            with self.holding_starts():
                if self._leadership is not None and self.has_runs():
                    with suppress(
                        Offline, OutcomeUnknown
                    ):  # The next leader then repeats the runs.
                        await self._propose(self._extension(self._leadership.term))
                yield
        finally:
            self._lease_blocks -= 1

    def stop(self) -> None:
        for id in [*self._runs]:
            self._forget(id)
        for pending in (self._renewal, self._lease_timer, self._quorum_timer):
            if pending is not None:
                pending.cancel()
        self._on_last_run_ended()

    async def close(self, timeout: float) -> None:
        self._is_closing = True
        self._lull = None
        await self.drain(timeout)

    async def drain(self, timeout: float) -> None:
        await self.wait_until_idle(timeout)
        for run in self._runs.values():
            if run.outcome is None:
                task = run.execution.task
                if self._port.failures.is_news((task.name, HandOverRun)):
                    template = (
                        "%s: task %s is interrupted after task_grace_period, and will run again"
                    )
                    log.warning(template, self._port.name, task.name)
                self._conclude(run, run.hand_over())
        await self.wait_until_idle(HANDOVER_TIMEOUT)

    async def wait_until_idle(self, timeout: float) -> None:
        may_run = self._leadership is not None or bool(self._runs)
        can_serve = may_run and not self._port.fenced.value
        if can_serve and (self._runs or self._alarm.is_ringing):
            self._is_idle.clear()
            self._port.turns.request()
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await self._is_idle.wait()

"""Run the commands of a `Pack`, which share one log entry in a bulk import, as if they ran one by one.

Theory of operation
-------------------
**A pack has only successes.** It ends before a call that would do anything else: be rejected, fail, be
deferred, or run out of time or room. Its result is the number of calls that have taken effect. The importer
sends the others as ordinary commands, so every error comes from the path that a lone command takes.

**Consecutive calls share a transaction**, so the attributes are loaded once, and a write is not undone and
applied again. Each call still has the changes that it would have alone, and `Transaction.advance` makes them
final. Where that would not be exact, as after a call that has set a timer, the transaction ends as that of a
lone command does, and the next call starts another. A call that does not succeed undoes only its own writes.

**Calls are decoded ahead**, a few milliseconds' worth at a time; see `read_ahead`. If the pack ends before a
decoded call runs, that call has no effect.

**The calls have no log position of their own.** One that asks for it ends the pack; see `PackedContext`.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from contextvars import Context, copy_context
from typing import Any, Final

from mosaik._util.read_ahead import read_ahead
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.evaluation.draft import Draft
from mosaik.machines.machine.evaluation.effects import (
    CommandEffects,
    CommandStatus,
    PackEffects,
    encode_effects,
    encode_within,
)
from mosaik.machines.machine.evaluation.runner import Evaluated, Runner
from mosaik.machines.machine.evaluation.transaction import Transaction
from mosaik.state_machine.protocol.call_health import NEAR
from mosaik.state_machine.protocol.context import ApplyContext
from mosaik.state_machine.protocol.isolation import Isolation

#: No further call starts after this CPU time in seconds, which is twice what the importer aims at.
_CPU_SECONDS: Final = 0.1
#: No further call starts after this fraction of the election timeout has elapsed, because calls may sleep.
_FRACTION: Final = 0.2
#: No further call starts once the effects have this size. Followers and watchers handle them all at once.
_ENOUGH_BYTES: Final = 1 << 20
#: An upper bound on the bytes by which the combined effects exceed the sum of the calls' effects.
_FRAMING: Final = 32

#: A decoded call, and the context variables in which it was decoded and will run.
type _Admitted = tuple[Any, Context]


class PackRun:
    """Runs the commands of one `Pack` on `draft`, the leader's uncommitted copy of the state.

    ``admit`` decodes a call, or raises if the call must not run.
    """

    def __init__(
        self,
        runner: Runner,
        draft: Draft,
        context: ApplyContext,
        budget: Budget,
        isolation: Isolation,
        admit: Callable[[bytes], Any],
    ) -> None:
        self._runner: Final = runner
        self._draft: Final = draft
        self._context: Final = context
        self._budget: Final = budget
        self._isolation: Final = isolation
        self._admit: Final = admit
        self._total: Final = PackEffects(CommandStatus.SUCCEEDED, 0)
        self._size = _FRAMING

    def run(self, calls: Iterable[bytes], room: int, election_timeout: float) -> Evaluated:
        """Run calls in order until one does not succeed, time is up, or the changes exceed `room` bytes.

        Return the combined effects, whose result is the number of calls that have succeeded.
        """
        remaining = self._within_limits(read_ahead(self._admitted(calls)), election_timeout)
        draft, total = self._draft, self._total
        while (last := self._run_transaction(remaining, room)) is not None:
            draft.rows.apply(last.changes)
        total.result = len(total.change_counts)
        return Evaluated(total, encode_effects(total), None)

    def _admitted(self, calls: Iterable[bytes]) -> Iterator[_Admitted]:
        """Decode and yield the calls, each with a copy of its context variables, up to the first invalid one.

        Decoding does not read the state, so it may run ahead of the calls.
        """
        for call in calls:
            variables = self._isolation.run(copy_context)
            try:
                command = variables.run(self._admit, call)
            except KeyboardInterrupt:
                raise
            except BaseException:  # noqa: BLE001 - as in `_run_call`
                return
            yield command, variables

    def _run_transaction(self, calls: Iterator[_Admitted], room: int) -> CommandEffects | None:
        """Run calls of the pack in one transaction, for as long as they can share it.

        Return the last call's effects, which the caller must apply before it starts another
        transaction. Return None if the pack ends.
        """
        with self._runner.packing(self._draft, self._context, self._budget) as transaction:
            for command, variables in calls:
                effects = variables.run(self._run_call, transaction, command, room)
                if effects is None or self._size > room:
                    return None
                self._total.changes += effects.changes
                self._total.events += effects.events
                self._total.change_counts.append(len(effects.changes))
                self._draft.event_revision += len(effects.events)
                if not transaction.advance(effects.changes):
                    return effects
        return None

    def _run_call(self, transaction: Transaction, command: Any, room: int) -> CommandEffects | None:
        """Run one call and add up its size. Return its effects, or None if it did not succeed."""
        started = time.perf_counter()
        try:
            effects = self._runner.run_packed(transaction, command)
            size = len(encode_within(effects, room))
            self._size += size
            self._budget.check()
        except KeyboardInterrupt:
            raise
        except BaseException:  # noqa: BLE001 - the call gets its error when it is sent alone
            return None
        if NEAR * room < size <= room or time.perf_counter() > self._budget.near_from:
            self._runner.report_use(self._budget, size, room, started)
        return effects if effects.status is CommandStatus.SUCCEEDED else None

    def _within_limits(
        self, calls: Iterable[_Admitted], election_timeout: float
    ) -> Iterator[_Admitted]:
        started = time.perf_counter()
        cpu_until = time.thread_time() + _CPU_SECONDS
        for call in calls:
            yield call
            elapsed = time.perf_counter() - started
            if self._size >= _ENOUGH_BYTES or elapsed > _FRACTION * election_timeout:
                return
            # Reading the CPU time is a system call.
            if elapsed > _CPU_SECONDS and time.thread_time() > cpu_until:
                return

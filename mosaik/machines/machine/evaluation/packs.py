"""Runs the calls of a `Pack` on the leader, with the outcome that they would have had one by one.

Theory of operation
-------------------
**A pack has only successes.** It ends before a call that would do anything else: be rejected, fail, be
deferred, or run out of time or room. Its result is the number of calls that have taken effect. The importer
sends the others as ordinary commands, so every error comes from the path that a lone command takes.

**Consecutive calls share a transaction**, which is most of the saving. After each call,
`Transaction.settle` leaves nothing but rows: the indexes are up to date, each object is encoded, and the next
call decodes its own. Where that would not be exact, as after a call that has set a timer, the transaction
ends as that of a lone command does, and the next call starts another.

There is no savepoint between the calls, because it would cost much of what the sharing saves. So a call that
does not succeed discards its whole transaction, and the earlier calls in that run again as commands.

**The calls have no log position of their own.** One that asks for it ends the pack; see `PackedContext`.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.evaluation.draft import Draft
from mosaik.machines.machine.evaluation.effects import CommandEffects, CommandStatus, encode_effects
from mosaik.machines.machine.evaluation.runner import Evaluated, Runner
from mosaik.machines.machine.evaluation.transaction import Transaction
from mosaik.state_machine.protocol.context import ApplyContext
from mosaik.state_machine.protocol.isolation import Isolation

#: No further call starts after this CPU time in seconds, which is twice what the importer aims at.
_CPU_SECONDS: Final = 0.1
#: Nor after this fraction of the election timeout in elapsed time, because calls may sleep.
_FRACTION: Final = 0.2
#: More than the bytes by which the joined effects can exceed the sum of their parts.
_FRAMING: Final = 32


class PackRun:
    """One run of a pack, which advances `draft`. ``admit`` decodes a call, or raises if it must not run."""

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

    def run(self, calls: Iterable[bytes], room: int, election_timeout: float) -> Evaluated:
        """Run as many of the first calls as succeed, and whose effects fit in `room` bytes."""
        remaining = _while_time_is_left(calls, election_timeout)
        total = CommandEffects(CommandStatus.SUCCEEDED, 0)
        done, size = 0, _FRAMING
        while (part := self._run_transaction(remaining)) is not None:
            count, effects = part
            size += len(encode_effects(effects))
            if size > room:
                break
            self._draft.rows.apply(effects.changes)
            self._draft.event_revision += len(effects.events)
            total.changes += effects.changes
            total.events += effects.events
            done += count
        total.result = done
        return Evaluated(total, encode_effects(total), None)

    def _run_transaction(self, calls: Iterator[bytes]) -> tuple[int, CommandEffects] | None:
        """Return the number of calls and their effects, or None if none is left or one did not succeed."""
        count = 0
        with self._runner.packing(self._draft, self._context, self._budget) as transaction:
            try:
                for call in calls:
                    if not self._isolation.run(self._run_call, transaction, call):
                        return None
                    count += 1
                    if not transaction.settle():
                        break
                effects = self._runner.effects_of(transaction)
                self._budget.check()
            except KeyboardInterrupt:
                raise
            except BaseException:  # noqa: BLE001 - the call gets its error when it is sent alone
                return None
        return (count, effects) if count else None

    def _run_call(self, transaction: Transaction, call: bytes) -> bool:
        return self._runner.run_packed(transaction, self._admit(call))


def _while_time_is_left(calls: Iterable[bytes], election_timeout: float) -> Iterator[bytes]:
    until = time.perf_counter() + _FRACTION * election_timeout
    cpu_until = time.thread_time() + _CPU_SECONDS
    for call in calls:
        yield call
        if time.perf_counter() > until or time.thread_time() > cpu_until:
            return

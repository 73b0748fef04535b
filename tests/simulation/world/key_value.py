"""The state machine of a simulated node in a scenario with `Scenario.coordination`."""

from collections.abc import Iterable
from typing import Any, Final

from mosaik.machines import ApplyContext
from mosaik.machines.key_value import KeyValue
from mosaik.machines.key_value.requests import Expire, Renew
from tests.simulation.checks.key_value import HISTORY_EVENTS
from tests.simulation.world.context import RunContext

__all__ = ["RecordingKeyValue"]


class RecordingKeyValue(KeyValue):
    """A `KeyValue` machine that reports every command to the run's `KeyValueRecord`."""

    def __init__(self, context: RunContext, node: str) -> None:
        super().__init__(history_events=HISTORY_EVENTS)
        self._context: Final = context
        self._node: Final = node

    def apply(self, command: Any, context: ApplyContext) -> Any:
        run, at, history = self._context, context.cursor, self._store.history
        revision = history.revision
        ttl = (
            self._store.leases.timers.delays.get(command.lease)
            if isinstance(command, Expire)
            else None
        )
        last_id = self._store.leases.last_id
        result = super().apply(command, context)
        is_first = run.key_value.on_applied(self._node, at, result, list(history.after(revision)))
        if is_first:
            renewed = [command.lease] if isinstance(command, Renew) and result else []
            for lease in (*renewed, *range(last_id + 1, self._store.leases.last_id + 1)):
                run.key_value.on_started(lease, run.now)
        if is_first and ttl is not None and result:
            run.trace(f"lease {command.lease} expires")
            run.ledger.counts["leases expired"] += 1
            run.key_value.on_expired(command.lease, ttl, at.term, run.now)
        return result

    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(chunks)
        self._context.trace(f"{self._node} restores a snapshot")
        self._context.ledger.counts["restores"] += 1

    @property
    def supports_snapshots(self) -> bool:
        """True, because this class adds no replicated state."""
        return True

"""Observe how every replica admits commands with keys, and scale the pages down to a small workload."""

from typing import Any

from mosaik.errors import IdempotencyConflict
from mosaik.primitives.session_header import SessionHeader
from mosaik.replica.sessions.idempotency import KeysFull
from mosaik.replica.sessions.keys import results, table
from mosaik.replica.sessions.session_table import CachedResult, SessionTable, Skipped
from mosaik.state_machine.values.result_codec import NO_ERROR, NO_RESULT, UnavailableResult
from tests.simulation.checks.keys import GONE_APPLIED, GONE_REJECTED
from tests.simulation.checks.reference_keys import Verdict
from tests.simulation.world.context import RunContext
from tests.simulation.world.loop import VirtualLoop

__all__ = ["key_patches"]


def key_patches(context: RunContext) -> list[tuple[Any, str, Any]]:
    """Return the attributes to replace for a run with `Scenario.key_limit`."""
    admit = SessionTable.admit

    def admit_and_record(
        this: SessionTable, header: SessionHeader, index: int, time_ms: int
    ) -> object:
        outcome = admit(this, header, index, time_ms)
        # The entries of a leader's tip may never commit.
        if header.key and not isinstance(this.keys, table.KeysAhead):
            loop = context.scheduler.current_loop
            assert isinstance(loop, VirtualLoop)
            node = loop.owner
            context.keys.admissions[node.cluster_id].append((index, node.name, _describe(outcome)))
        return outcome

    return [
        (SessionTable, "admit", admit_and_record),
        (table, "PAGE_KEYS", context.key_rng.choice((1, 3, 8))),
        (results, "RESULT_PAGE_BYTES", context.key_rng.choice((100, 400))),
    ]


def _describe(outcome: object) -> object:
    """Return an outcome of `SessionTable.admit` in the form of `KeyChecker.admissions`."""
    if outcome is None:
        return Verdict.NEW
    if outcome is Skipped.NO_COMMAND:
        return Verdict.SEND_AGAIN
    if not isinstance(outcome, CachedResult):
        return outcome
    result: object = outcome.result
    if isinstance(result, UnavailableResult):
        return {NO_RESULT: GONE_APPLIED, NO_ERROR: GONE_REJECTED}.get(result.encoded, result)
    if isinstance(result, IdempotencyConflict):
        return Verdict.CONFLICT
    return Verdict.FULL if isinstance(result, KeysFull) else outcome.applied_at

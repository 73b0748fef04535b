"""HARD rules: the hard state, which is what a replica persists besides its entries."""

from __future__ import annotations

from typing import Any

from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor
from mosaik.storage import GroupLog
from mosaik.testing.storage.builders import make_hard_state
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import assert_equal


def _replica(name: str) -> Replica:
    return Replica(name.encode() * 32, b"s" * 16, 0)


def _full_hard_state(log: GroupLog[Any]) -> HardState:
    """Return a hard state with non-default values in its fields."""
    return make_hard_state(
        log,
        term=7,
        voted_for=_replica("a"),
        incarnation=1,
        cluster_id=b"h" * 32,
        configs=(1, 3),
        bootstrapped=2,
        first_command=4,
        abandon=5,
        abandoned=((b"d" * 32, b"e" * 32), (b"f" * 32, b"")),
        quarantine=True,
        acked_positions=((_replica("b"), Cursor(3, 12)),),
    )


@rule("HARD-06", Guarantee.KILL_SAFE)
def reopen(context: RuleContext) -> None:
    """The hard state is unchanged after the store is reopened."""
    log = context.open_log()
    store_id, state = log.hard_state.store, _full_hard_state(log)
    log = context.reopen()
    if log.hard_state.store != store_id:
        raise RuleViolation("a log that was never written has a different store id after reopening")
    log.write(WriteBatch(hard_state=state, reset_to=LogId()))
    for _ in range(2):
        log = context.reopen()
        assert_equal(log.hard_state, state, "after reopening read back")

"""HARD rules: the hard state, which is what a replica persists besides its entries."""

from __future__ import annotations

from typing import Any

from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor
from mosaik.storage import GroupLog
from mosaik.testing.storage.builders import make_entries, make_hard_state
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_equal, assert_rejected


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


@rule("HARD-01")
def replace(context: RuleContext) -> None:
    """A batch replaces the hard state as a whole, and it is read back exactly as it was written."""
    log = context.open_log()
    state = _full_hard_state(log)
    log.write(WriteBatch(hard_state=state, reset_to=LogId()))
    assert_equal(log.hard_state, state, "read back")
    later = make_hard_state(log, term=8, voted_for=None, quarantine=False, acked_positions=())
    log.write(WriteBatch(hard_state=later))
    assert_equal(log.hard_state, later, "read back")


@rule("HARD-02")
def batch_without_hard_state(context: RuleContext) -> None:
    """A batch without a hard state leaves the hard state unchanged."""
    log = context.open_log()
    state = _full_hard_state(log)
    log.write(WriteBatch(hard_state=state, reset_to=LogId()))
    log.append(make_entries(3, term=7))
    log.truncate(2)
    log.prune_prefix(1)
    assert_equal(log.hard_state, state, "after other batches read back")


@rule("HARD-03")
def one_vote(context: RuleContext) -> None:
    """A batch that changes or withdraws the vote within a term raises `InvalidBatch`."""
    log = context.open_log()
    log.write(WriteBatch(hard_state=make_hard_state(log, term=3, voted_for=_replica("a"))))
    for what, voted in {"a second vote": _replica("b"), "a withdrawn vote": None}.items():
        assert_rejected(log, WriteBatch(hard_state=make_hard_state(log, voted_for=voted)), what)
    # Repeating the same vote is allowed.
    log.write(WriteBatch(hard_state=make_hard_state(log, voted_for=_replica("a"))))
    log.write(WriteBatch(hard_state=make_hard_state(log, term=4, voted_for=_replica("b"))))


@rule("HARD-04")
def monotonic(context: RuleContext) -> None:
    """A batch raises `InvalidBatch` if it lowers the term or the incarnation, starts an incarnation
    without resetting the log, changes the cluster id within an incarnation, or clears the store id.
    """
    log = context.open_log()
    state = make_hard_state(log, term=3, incarnation=1, cluster_id=b"h" * 32)
    log.write(WriteBatch(hard_state=state, reset_to=LogId(), entries=make_entries(2, term=3)))
    changes: dict[str, dict[str, Any]] = {
        "an earlier term": {"term": 2},
        "an earlier incarnation": {"incarnation": 0, "term": 9},
        "a new incarnation over old entries": {"incarnation": 2},
        "a second cluster id in one incarnation": {"cluster_id": b"x" * 32},
        "no store id": {"store": b""},
    }
    for what, change in changes.items():
        assert_rejected(log, WriteBatch(hard_state=make_hard_state(log, **change)), what)


@rule("HARD-05")
def new_incarnation(context: RuleContext) -> None:
    """A new incarnation or a new store id starts with an empty log, and may start at a lower term."""
    log = context.open_log()
    state = make_hard_state(log, term=5, voted_for=_replica("a"), cluster_id=b"h" * 32)
    log.write(WriteBatch(hard_state=state, entries=make_entries(3, term=5)))
    next_state = make_hard_state(log, incarnation=1, term=0, voted_for=None, cluster_id=b"")
    log.write(WriteBatch(hard_state=next_state, reset_to=LogId()))
    assert_entries(log, [], "in a new incarnation")
    assert_equal(log.hard_state, next_state, "read back")
    log.append(make_entries(2))
    new_store_state = make_hard_state(log, store=b"n" * 16, incarnation=0)
    assert_rejected(log, WriteBatch(hard_state=new_store_state), "a new store id over old entries")
    log.write(WriteBatch(hard_state=new_store_state, reset_to=LogId()))
    assert_entries(log, [], "with a new store id")
    assert_equal(log.hard_state, new_store_state, "read back")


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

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
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_rejected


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


@rule(
    "HARD-01",
    "A batch replaces the hard state as a whole, and it is read back exactly as it was written.",
)
def replace(context: RuleContext) -> None:
    log = context.open_log()
    state = _full_hard_state(log)
    log.write(WriteBatch(hard_state=state, reset_to=LogId()))
    if log.hard_state != state:
        raise RuleViolation(f"wrote {state}, but read back {log.hard_state}")
    later = make_hard_state(log, term=8, voted_for=None, quarantine=False, acked_positions=())
    log.write(WriteBatch(hard_state=later))
    if log.hard_state != later:
        raise RuleViolation(f"wrote {later}, but read back {log.hard_state}")


@rule("HARD-02", "A batch without a hard state leaves the hard state unchanged.")
def batch_without_hard_state(context: RuleContext) -> None:
    log = context.open_log()
    state = _full_hard_state(log)
    log.write(WriteBatch(hard_state=state, reset_to=LogId()))
    log.append(make_entries(3, term=7))
    log.truncate(2)
    log.prune_prefix(1)
    if log.hard_state != state:
        raise RuleViolation(f"wrote {state}, but after other batches read back {log.hard_state}")


@rule("HARD-03", "A batch that changes or withdraws the vote within a term raises `InvalidBatch`.")
def one_vote(context: RuleContext) -> None:
    log = context.open_log()
    log.write(WriteBatch(hard_state=make_hard_state(log, term=3, voted_for=_replica("a"))))
    for what, voted in {"a second vote": _replica("b"), "a withdrawn vote": None}.items():
        assert_rejected(log, WriteBatch(hard_state=make_hard_state(log, voted_for=voted)), what)
    log.write(
        WriteBatch(hard_state=make_hard_state(log, voted_for=_replica("a")))
    )  # Repeating the same vote is allowed.
    log.write(WriteBatch(hard_state=make_hard_state(log, term=4, voted_for=_replica("b"))))


@rule(
    "HARD-04",
    (
        "A batch raises `InvalidBatch` if it lowers the term or the incarnation, starts an "
        "incarnation without resetting the log, changes the cluster id within an incarnation, or "
        "clears the store id."
    ),
)
def monotonic(context: RuleContext) -> None:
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


@rule(
    "HARD-05",
    (
        "A new incarnation or a new store id starts with an empty log, and may start at a lower "
        "term."
    ),
)
def new_incarnation(context: RuleContext) -> None:
    log = context.open_log()
    state = make_hard_state(log, term=5, voted_for=_replica("a"), cluster_id=b"h" * 32)
    log.write(WriteBatch(hard_state=state, entries=make_entries(3, term=5)))
    next_state = make_hard_state(log, incarnation=1, term=0, voted_for=None, cluster_id=b"")
    log.write(WriteBatch(hard_state=next_state, reset_to=LogId()))
    assert_entries(log, [], "in a new incarnation")
    if log.hard_state != next_state:
        raise RuleViolation(f"wrote {next_state}, but read back {log.hard_state}")
    log.append(make_entries(2))
    new_store_state = make_hard_state(log, store=b"n" * 16, incarnation=0)
    assert_rejected(log, WriteBatch(hard_state=new_store_state), "a new store id over old entries")
    log.write(WriteBatch(hard_state=new_store_state, reset_to=LogId()))
    assert_entries(log, [], "with a new store id")
    if log.hard_state != new_store_state:
        raise RuleViolation(f"wrote {new_store_state}, but read back {log.hard_state}")


@rule("HARD-06", "The hard state is unchanged after the store is reopened.", Guarantee.KILL_SAFE)
def reopen(context: RuleContext) -> None:
    log = context.open_log()
    store_id, state = log.hard_state.store, _full_hard_state(log)
    log = context.reopen()
    if log.hard_state.store != store_id:
        raise RuleViolation("a log that was never written has a different store id after reopening")
    log.write(WriteBatch(hard_state=state, reset_to=LogId()))
    for _ in range(2):
        log = context.reopen()
        if log.hard_state != state:
            raise RuleViolation(f"wrote {state}, but after reopening read back {log.hard_state}")

"""GROUP: the logs of several groups in one store know nothing of each other."""

from __future__ import annotations

from mosaik.errors import StorageClosed
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.testing.storage.builders import make_entries, make_hard_state, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_raises

__all__: list[str] = []


@rule("GROUP-01", "What one log appends, cuts, prunes or resets does not change another.")
def apart(context: RuleContext) -> None:
    store = context.open()
    a, b, c = (store.log(make_identity(name)) for name in "abc")
    expected = make_entries(60, size=3_000)
    for log in (a, b, c):
        log.append(expected)
    others = make_entries(60, size=3_000, tag="b")
    b.write(WriteBatch(truncate_from=1, entries=others))
    assert_entries(a, expected, "another log was overwritten, and")
    b.prune_prefix(31)
    a.truncate(30)
    c.reset_to(LogId(4, 9, 9))
    a.write(WriteBatch(hard_state=make_hard_state(a, term=9)))
    assert_entries(a, expected[:29], "others were pruned and reset, and")
    assert_entries(
        b, others[31:], "others were cut and reset, and", LogId(1, 31, others[30].checksum)
    )
    assert_entries(c, [], "others were cut and pruned, and", LogId(4, 9, 9))
    if (b.hard_state.term, c.hard_state.term) != (0, 0):
        raise RuleViolation("one log's term has become another's")


@rule("GROUP-02", "A store names the logs that it holds, each with the identity it was made with.")
def named(context: RuleContext) -> None:
    store = context.open()
    created = [make_identity(name, machine="counter", term=name) for name in "abc"]
    for each in created:
        store.log(each)
    if sorted(store.logs(), key=lambda each: each.group) != created:
        raise RuleViolation(f"three logs were made, and it names {store.logs()}")


@rule(
    "GROUP-03", "A retired log is forgotten, alone; opened again it is new, with another store id."
)
def retired(context: RuleContext) -> None:
    store = context.open()
    log, other = store.log(make_identity("a")), store.log(make_identity("b"))
    expected = make_entries(30, size=3_000)
    log.append(expected)
    other.append(expected)
    store_id = log.hard_state.store
    log.delete()
    with assert_raises(StorageClosed, "an append to a retired log"):
        log.append(make_entries(1, log.last_id))
    if store.logs() != [make_identity("b")]:
        raise RuleViolation(f"a log was retired, and the store names {store.logs()}")
    log = store.log(make_identity("a"))
    assert_entries(log, [], "retired and made anew,")
    if log.hard_state.store == store_id:
        raise RuleViolation(
            "a log that was retired came back with the same store id, and has forgotten all"
        )
    assert_entries(other, expected, "its neighbour was retired, and")


@rule(
    "GROUP-04",
    "Each log is there again, as itself, when the store is opened again.",
    Guarantee.KILL_SAFE,
)
def reopen(context: RuleContext) -> None:
    store = context.open()
    runs = {name: make_entries(20, size=2_000, tag=name) for name in "abcd"}
    created = {name: make_identity(name, machine="counter", term=name) for name in runs}
    store.commit(
        [(store.log(created[name]), WriteBatch(entries=run)) for name, run in runs.items()]
    )
    store.log(created.pop("d")).delete()
    store_ids = {name: store.log(each).hard_state.store for name, each in created.items()}
    context.close()
    store = context.open()
    if sorted(store.logs(), key=lambda each: each.group) != [*created.values()]:
        raise RuleViolation(f"opened again, the store names {store.logs()}")
    for name, store_id in store_ids.items():
        log = store.log(created[name])
        assert_entries(log, runs[name], f"opened again, log {name}:")
        if log.hard_state.store != store_id:
            raise RuleViolation(f"opened again, log {name} has another store id, as if it were new")

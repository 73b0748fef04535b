"""GROUP rules: the logs of different groups in one store are independent."""

from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.storage import LogIdentity, Store
from mosaik.testing.storage.builders import last_id_of, make_entries, make_hard_state, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.registry import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_equal


def _listed(store: Store) -> list[LogIdentity]:
    return sorted(store.logs(), key=lambda each: each.group)


@rule("GROUP-01")
def independent_logs(context: RuleContext) -> None:
    """Appending to, truncating, pruning or resetting one log does not change another log."""
    store = context.open()
    a, b, c = (store.log(make_identity(name)) for name in "abc")
    expected = make_entries(60, size=3_000)
    for log in (a, b, c):
        log.append(expected)
    others = make_entries(60, size=3_000, tag="b")
    b.write(WriteBatch(truncate_from=1, entries=others))
    assert_entries(a, expected, "after another log was overwritten")
    b.prune_prefix(31)
    a.truncate(30)
    c.reset_to(LogId(4, 9, 9))
    a.write(WriteBatch(hard_state=make_hard_state(a, term=9)))
    assert_entries(a, expected[:29], "after other logs were pruned and reset")
    assert_entries(b, others[31:], "after other logs were cut and reset", last_id_of(others[:31]))
    assert_entries(c, [], "after other logs were truncated and pruned", LogId(4, 9, 9))
    if (b.hard_state.term, c.hard_state.term) != (0, 0):
        raise RuleViolation("changing one log's term changed the term of another log")


@rule("GROUP-03")
def delete_log(context: RuleContext) -> None:
    """Deleting a log removes only that log. Opening it again creates an empty log with a new store
    id.
    """
    store = context.open()
    log, other = store.log(make_identity("a")), store.log(make_identity("b"))
    expected = make_entries(30, size=3_000)
    log.append(expected)
    other.append(expected)
    store_id = log.hard_state.store
    log.delete()
    assert_equal(
        store.logs(), [make_identity("b")], "after one of two logs was deleted, logs() returns"
    )
    log = store.log(make_identity("a"))
    assert_entries(log, [], "after the log was deleted and created again")
    if log.hard_state.store == store_id:
        raise RuleViolation(
            "a deleted log was created again with the same store id, although it has lost its state"
        )
    assert_entries(other, expected, "after another log was deleted")


@rule("GROUP-04", Guarantee.KILL_SAFE)
def reopen(context: RuleContext) -> None:
    """After the store is reopened, every log has the same identity, entries and store id, and
    deleted logs stay deleted.
    """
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
    assert_equal(_listed(store), [*created.values()], "after reopening, logs() returns")
    for name, store_id in store_ids.items():
        log = store.log(created[name])
        assert_entries(log, runs[name], f"log {name} after reopening")
        assert_equal(
            log.hard_state.store, store_id, f"after reopening, log {name} has the store id"
        )

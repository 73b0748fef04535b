"""Rules in the style of the conformance kit that only mosaik's own code can fail.

The framework enforces most of them before it calls an engine. The rest concern the options of the LMDB
backend. The kit leaves them out, because they say nothing about another backend.
"""

import asyncio
import shutil
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager
from typing import Any, Final
from unittest.mock import patch

import msgspec

from mosaik.errors import (
    ConfigError,
    InvalidBatch,
    StorageClosed,
    StorageError,
    StorageFull,
    StorageMismatch,
)
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId, SnapshotRef, WriteBatch
from mosaik.primitives.membership import Replica
from mosaik.primitives.position import Cursor
from mosaik.storage import GroupLog, Store, Writer
from mosaik.storage.framework.format import metadata
from mosaik.testing.storage.backend import PEER
from mosaik.testing.storage.builders import last_id_of, make_entries, make_hard_state, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, RuleViolation
from mosaik.testing.storage.registry import Guarantee, Rule
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_equal
from mosaik.testing.storage.rulebook.group import _listed
from mosaik.testing.storage.rulebook.space import _check_way_out
from mosaik.testing.storage.workload import read_view

_Check = Callable[[RuleContext], None]


#: A peer id other than the kit's.
_OTHER_PEER: Final = b"x" * 32
_ALL: Final = 1 << 62

FRAMEWORK_RULES: Final[list[Rule]] = []


def rule(id_: str, guarantee: Guarantee = Guarantee.FUNCTIONAL) -> Callable[[_Check], _Check]:
    """Add the decorated function to `FRAMEWORK_RULES`."""

    def register(check: _Check) -> _Check:
        FRAMEWORK_RULES.append(Rule(id_, " ".join((check.__doc__ or "").split()), guarantee, check))
        return check

    return register


@contextmanager
def assert_raises[E: Exception](kind: type[E], what: str) -> Generator[list[E]]:
    """Assert that the block `what` raises `kind`. The yielded list then holds the exception."""
    raised: list[E] = []
    try:
        yield raised
    except kind as error:
        raised.append(error)
        return
    except Exception as error:  # Any other exception is a violation.
        raise RuleViolation(
            f"{what} should raise {kind.__name__}, but raised {type(error).__name__}: {error}"
        ) from error
    raise RuleViolation(f"{what} should raise {kind.__name__}, but succeeded")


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
def hard_state_is_replaced(context: RuleContext) -> None:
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
def hard_state_survives_reopening(context: RuleContext) -> None:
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


@rule("LOG-01")
def empty(context: RuleContext) -> None:
    """A new log has no entries and no snapshot, its last index is 0, and it has its own random
    store id.
    """
    store = context.open()
    log = store.log(make_identity())
    assert_entries(log, [], "in a new log")
    assert_equal(
        (tuple(log.last()), log.snapshot, log.suspect), ((0, 0), None, None), "a new log has"
    )
    if len(log.hard_state.store) != 16 or not any(log.hard_state.store):
        raise RuleViolation(
            f"a new log has the store id {log.hard_state.store!r}, expected 16 random bytes"
        )
    if store.log(make_identity("other")).hard_state.store == log.hard_state.store:
        raise RuleViolation("two new logs have the same store id")


@rule("LOG-03")
def range_bounds(context: RuleContext) -> None:
    """`get_range` clamps the range to the available entries. An empty or reversed range returns no
    entries.
    """
    log, written = context.open_log(), make_entries(20)
    log.append(written)
    log.prune_prefix(5)
    ranges = (0, 99), (6, 20), (1, 7), (19, _ALL), (8, 8), (6, 5), (21, 30), (0, 5), (9, 3)
    for first, last in ranges:
        expected = [entry for entry in written[5:] if first <= entry.index <= last]
        assert_equal(log.get_range(first, last), expected, f"get_range({first}, {last}) returned")


@rule("LOG-06")
def terms(context: RuleContext) -> None:
    """`term_at` and `term_starts` are correct after every append, truncation and prune."""
    log, expected = context.open_log(), make_entries(3, term=2)
    expected += make_entries(2, last_id_of(expected), term=5)
    expected += make_entries(4, last_id_of(expected), term=9)
    log.append(expected)
    assert_entries(log, expected, "after appending three terms")
    log.truncate(8)
    expected = expected[:7]
    expected += make_entries(2, last_id_of(expected), term=11)
    log.append(expected[7:])
    assert_entries(log, expected, "after truncating within a term and starting another")
    log.truncate(6)
    expected = expected[:5]
    assert_entries(log, expected, "after truncating whole terms")
    expected += make_entries(4, last_id_of(expected), term=12)
    log.append(expected[5:])
    log.prune_prefix(4)
    assert_entries(log, expected[4:], "after pruning", last_id_of(expected[:4]))


@rule("LOG-08")
def overwrite(context: RuleContext) -> None:
    """A single batch can truncate a conflicting suffix and append its replacement."""
    log, expected = context.open_log(), make_entries(30, size=500)
    log.append(expected)
    for at in (30, 17, 1):
        run = make_entries(25, last_id_of(expected[: at - 1]), term=100 - at, tag="new")
        log.write(WriteBatch(truncate_from=at, entries=run))
        expected = [*expected[: at - 1], *run]
        assert_entries(log, expected, f"after overwriting the entries from {at}")


@rule("LOG-11")
def continuity(context: RuleContext) -> None:
    """A batch raises `InvalidBatch` and changes nothing if it has a gap, a duplicate index, a lower
    term or timestamp, a wrong predecessor checksum, or a negative index.
    """
    log = context.open_log()
    log.append(make_entries(4, term=3))
    tail = log.last_id
    valid = make_entries(3, tail, term=3)
    wrong_checksum = LogId(tail.term, tail.index, tail.checksum ^ 1)
    earlier: Entry[Any] = seal(EntryKind.COMMAND, tail.index + 1, 3, 0, b"", tail.checksum)
    for what, run in {
        "a gap": valid[1:],
        "a gap between its entries": [valid[0], valid[2]],
        "a duplicate entry": [valid[0], valid[0]],
        "an entry that is already in the log": make_entries(4, term=3)[3:],
        "an earlier term": make_entries(1, tail, term=2),
        "a term that decreases between its entries": [
            *valid,
            *make_entries(1, last_id_of(valid), term=2),
        ],
        "a wrong predecessor checksum": make_entries(1, wrong_checksum, term=3),
        "an earlier timestamp": [earlier],
        "an index inside the log": make_entries(1, tail._replace(index=1), term=3),
    }.items():
        assert_rejected(log, WriteBatch(entries=run), what)
    for what, batch in {
        "a negative truncation index": WriteBatch[Any](truncate_from=-1),
        "a negative prune index": WriteBatch[Any](prune_to=-1),
        "a negative reset index": WriteBatch[Any](reset_to=LogId(0, -1, 0)),
        "a valid hard state and an invalid entry": WriteBatch[Any](
            hard_state=make_hard_state(log, term=9), entries=valid[1:]
        ),
    }.items():
        assert_rejected(log, batch, what)
    log.append(valid)  # The rejected batches must not have left anything that blocks this one.
    assert_entries(log, [*make_entries(4, term=3), *valid], "after rejected batches")


@rule("LOG-12")
def snapshot(context: RuleContext) -> None:
    """`snapshot` returns the snapshot reference from the most recent batch that had one."""
    log, expected = context.open_log(), make_entries(9)
    log.append(expected)
    for at in (3, 7):
        ref = SnapshotRef(last_id_of(expected[:at]), f"snapshot-{at}", 10, bytes([at]) * 32)
        log.write(WriteBatch(snapshot=ref, prune_to=at - 1))
        assert_equal(log.snapshot, ref, "read back")
    assert_entries(
        log, expected[6:], "after recording a snapshot and pruning", last_id_of(expected[:6])
    )


@rule("BATCH-02")
def atomic_commit(context: RuleContext) -> None:
    """A commit of batches for several logs is atomic: if one batch is invalid, no log changes."""
    store = context.open()
    logs = [store.log(make_identity(name)) for name in "abc"]
    runs = [make_entries(5, tag=name) for name in "abc"]
    store.commit([(log, WriteBatch(entries=run)) for log, run in zip(logs, runs, strict=True)])
    for log, run in zip(logs, runs, strict=True):
        assert_entries(log, run, "after a commit of three logs")
    before = [read_view(log) for log in logs]
    gap = make_entries(2, last_id_of(runs[2]))[1:]
    with assert_raises(InvalidBatch, "a commit of two valid batches and one with a gap"):
        store.commit(
            [
                (logs[0], WriteBatch(entries=make_entries(1, last_id_of(runs[0])))),
                (logs[1], WriteBatch(truncate_from=2)),
                (logs[2], WriteBatch(entries=gap)),
            ]
        )
    if [read_view(log) for log in logs] != before:
        raise RuleViolation("a commit was rejected because of one batch, but changed a log")


@rule("BATCH-03")
def invalid_commit(context: RuleContext) -> None:
    """A commit raises `InvalidBatch` if it has two batches for one log, or a batch for another
    store's log.
    """
    store = context.open()
    log, run = store.log(make_identity()), make_entries(2)
    with assert_raises(InvalidBatch, "a commit of two batches for one log"):
        store.commit([(log, WriteBatch(entries=run[:1])), (log, WriteBatch(entries=run[1:]))])
    other_store = context.open(context.make_directory("elsewhere"))
    other: GroupLog[Any] = other_store.log(make_identity("other"))
    with assert_raises(InvalidBatch, "a commit to another store's log"):
        store.commit([(log, WriteBatch(entries=run)), (other, WriteBatch(entries=run))])
    assert_entries(log, [], "after rejected commits")
    assert_entries(other, [], "the other store's log, after a rejected commit")


@rule("BATCH-04")
def empty_commit(context: RuleContext) -> None:
    """An empty batch and an empty commit succeed and change nothing."""
    log, expected = context.open_log(), make_entries(3)
    log.append(expected)
    log.append([])
    log.write(WriteBatch())
    log.store.commit([])
    assert_entries(log, expected, "after empty batches")


@rule("GROUP-02")
def list_logs(context: RuleContext) -> None:
    """`logs()` lists every log in the store, each with the identity it was created with."""
    store = context.open()
    created = [make_identity(name, machine="counter", term=name) for name in "abc"]
    for each in created:
        store.log(each)
    assert_equal(_listed(store), created, "three logs were created, but logs() returns")


@rule("GROUP-05")
def deleted_log_is_closed(context: RuleContext) -> None:
    """Writing to a deleted log raises `StorageClosed`."""
    log = context.open_log()
    log.append(make_entries(30, size=3_000))
    log.delete()
    with assert_raises(StorageClosed, "an append to a deleted log"):
        log.append(make_entries(1, log.last_id))


@rule("IDENT-02", Guarantee.KILL_SAFE)
def one_owner(context: RuleContext) -> None:
    """A store belongs to the node that created it. Opening it as another node raises
    `StorageMismatch`.
    """
    context.open_log()
    context.close()
    with assert_raises(StorageMismatch, "opening another node's store"):
        context.open(peer=_OTHER_PEER).log(make_identity(peer=_OTHER_PEER))


@rule("IDENT-03")
def own_logs(context: RuleContext) -> None:
    """Opening a log for a node other than the one that opened the store raises `StorageMismatch`."""
    store = context.open()
    with assert_raises(StorageMismatch, "opening a log for another node"):
        store.log(make_identity(peer=_OTHER_PEER))
    if store.logs():
        raise RuleViolation(f"opening a log failed, but created it: {store.logs()}")


@rule("IDENT-04")
def same_parameters(context: RuleContext) -> None:
    """Opening the log of a group key and machine with different group id components raises
    `StorageMismatch`, which names the component that differs.
    """
    store = context.open()
    created = make_identity("a", machine="counter", pace="0.5")
    store.log(created).append(make_entries(3))
    changed = msgspec.structs.replace(
        created, group=b"n" * 32, components={"machine": "counter", "pace": "0.25"}
    )
    with assert_raises(StorageMismatch, "opening a key's log with different components") as raised:
        store.log(changed)
    error = raised[0]
    if error.part != "pace" or "0.5" not in str(error) or "0.25" not in str(error):
        raise RuleViolation(
            f"the component pace changed from 0.5 to 0.25, but the error says: {error}"
        )
    assert_equal(store.logs(), [created], "opening a log failed, but logs() now returns")


@rule("IDENT-05")
def same_key(context: RuleContext) -> None:
    """Opening the log of a group with a different group key raises `StorageMismatch`."""
    store = context.open()
    created = make_identity("a")
    store.log(created).append(make_entries(3))
    with assert_raises(StorageMismatch, "opening a group's log with a different key"):
        store.log(msgspec.structs.replace(created, key=b"x" * 32))


@rule("IDENT-06", Guarantee.KILL_SAFE)
def swapped_files(context: RuleContext) -> None:
    """If a store's files are replaced with those of another node's store, opening it raises
    `StorageMismatch`.
    """
    context.open_log().append(make_entries(10))
    context.close()
    context.require_files(context.directory)
    foreign = context.make_directory("foreign")
    store = context.open(foreign, peer=_OTHER_PEER)
    store.log(make_identity(peer=_OTHER_PEER)).append(make_entries(10, tag="foreign"))
    context.close()
    shutil.rmtree(context.directory)
    foreign.rename(context.directory)
    foreign.mkdir()
    with assert_raises(
        StorageMismatch, "opening a store that was replaced with another node's files"
    ):
        context.open_log()


@rule("IDENT-08", Guarantee.KILL_SAFE)
def newer_format(context: RuleContext) -> None:
    """Opening a store of a newer format raises `StorageMismatch` and does not modify it."""
    with patch.object(metadata, "FORMAT", metadata.FORMAT + 1):
        store = context.open()
        store.log(make_identity()).append(make_entries(3))
        context.close()
    with assert_raises(StorageMismatch, "opening a store of a newer format"):
        context.open_log()
    with patch.object(metadata, "FORMAT", metadata.FORMAT + 1):
        assert_entries(
            context.open_log(),
            make_entries(3),
            "after an older version refused to open the store",
        )


#: The number of batches written while the log is read, and the number of entries in each.
_BATCHES: Final = 40


_BATCH_SIZE: Final = 7


@rule("READ-01")
def read_between_commits(context: RuleContext) -> None:
    """A read between two commits sees only whole batches, including all acknowledged ones."""
    asyncio.run(_read_while_written(context))


async def _read_while_written(context: RuleContext) -> None:
    total = _BATCHES * _BATCH_SIZE
    writer = await Writer.open(context.open)
    try:
        log = await writer.call(lambda: writer.store.log(make_identity()))
        outcomes: list[StorageError | None] = []
        written = make_entries(total, size=300)
        for at in range(0, total, _BATCH_SIZE):
            writer.write(log, WriteBatch(entries=written[at : at + _BATCH_SIZE]), outcomes.append)
            minimum = len(outcomes) * _BATCH_SIZE
            seen = len((await writer.call(lambda: read_view(log))).entries)
            if seen % _BATCH_SIZE or seen < minimum:
                raise RuleViolation(
                    f"with {minimum} entries acknowledged in batches of {_BATCH_SIZE}, a "
                    f"read saw {seen}"
                )
    finally:
        await writer.close()
    assert_equal(outcomes, [None] * _BATCHES, "the batches failed with")


@rule("READ-02")
def closed_store(context: RuleContext) -> None:
    """Reading from or writing to a closed store raises `StorageClosed`. Closing it twice is
    allowed.
    """
    store = context.open()
    log = store.log(make_identity())
    log.append(make_entries(3))
    store.close()
    store.close()
    calls: dict[str, Any] = {
        "get": lambda: log.get(1),
        "get_range": lambda: log.get_range(1, 3),
        "append": lambda: log.append(make_entries(1, log.last_id)),
        "commit": lambda: store.commit([(log, WriteBatch(truncate_from=1))]),
        "log": lambda: store.log(make_identity("other")),
    }
    for name, call in calls.items():
        with assert_raises(StorageClosed, f"{name} on a closed store"):
            call()


@rule("READ-03")
def verify_reports_progress(context: RuleContext) -> None:
    """`verify` reads the whole log and reports its progress in index order."""
    store = context.open()
    log = store.log(make_identity())
    store.verify(log)
    log.append(make_entries(3_000, size=500))
    log.prune_prefix(10)
    reported: list[int] = []
    store.verify(log, reported.append)
    if reported != sorted(reported) or reported[-1:] != [3_000]:
        raise RuleViolation(f"verifying entries 11 to 3000 reported the progress {reported}")


@rule("READ-05")
def open_twice(context: RuleContext) -> None:
    """Opening a store twice in one process either gives two handles to the same data or raises a
    `StorageError`.
    """
    first = context.open()
    log, expected = first.log(make_identity()), make_entries(5)
    log.append(expected)
    try:
        second = context.open()
    except StorageError:
        return
    if second.key != first.key:
        return  # This is a separate store, as with every open of an in-memory store.
    twin = second.log(make_identity())
    more = make_entries(2, log.last_id)
    twin.append(more)
    second.close()
    assert_entries(log, [*expected, *more], "after an append through another handle")
    log.append(make_entries(1, log.last_id))  # Closing the second handle must not close the first.


def _open_with_small_map(context: RuleContext, size: str) -> Store:
    place = context.backend.place(context.directory)
    url = f"{place.url}{'&' if '?' in place.url else '?'}map_size={size}&max_map_size={size}"
    try:
        return context.backend._launcher.open(place._replace(url=url), PEER)
    except ConfigError as error:
        raise NotApplicable(f"the store has no map_size option: {error}") from error


@rule("ERR-08")
def map_full(context: RuleContext) -> None:
    """A store with a `map_size` option raises `StorageFull` when its map is full, keeps its data,
    and accepts writes again once the map may grow.
    """
    with closing(_open_with_small_map(context, "1MiB")) as store:
        log = store.log(make_identity())
        try:
            for _ in range(64):
                log.append(make_entries(1, log.last_id, size=50_000))
        except StorageFull:
            pass
        else:
            raise RuleViolation("64 entries of 50,000 bytes were accepted into a map of 1 MiB")
        acknowledged = log.get_range(1, log.last_id.index)
    log = context.open_log()
    if not acknowledged or log.get_range(1, log.last_id.index) != acknowledged:
        raise RuleViolation(
            f"{len(acknowledged)} entries were acknowledged, but the reopened log ends at {log.last()}"
        )
    log.append(make_entries(1, log.last_id, size=50_000))


@rule("SPACE-03")
def full_map_can_be_pruned(context: RuleContext) -> None:
    """A store with a `map_size` option whose map is full accepts a batch that records a snapshot
    and prunes, and then accepts entries again.
    """
    with closing(_open_with_small_map(context, "2MiB")) as store:
        _check_way_out(store.log(make_identity()), "map")


#: The rules about calls that the framework refuses before it asks an engine. One backend shows them.
_REFUSALS: Final = {"HARD-03", "HARD-04", "LOG-11", "BATCH-03", "IDENT-03", "IDENT-04", "IDENT-05"}
#: The rules that every engine must pass.
ENGINE_RULES: Final = [each for each in FRAMEWORK_RULES if each.id not in _REFUSALS]


def assert_rejected(log: GroupLog[Any], batch: WriteBatch[Any], what: str) -> None:
    """Assert that writing a batch raises `InvalidBatch` and leaves the log unchanged."""
    before = (read_view(log), log.hard_state)
    with assert_raises(InvalidBatch, f"a batch with {what}"):
        log.write(batch)
    if (read_view(log), log.hard_state) != before:
        raise RuleViolation(f"a batch with {what} was rejected, but changed the log")

"""LOG: entries are read as they were written, and nothing else is."""

from __future__ import annotations

from typing import Any, Final

from mosaik.primitives.entry import HEADER_SIZE, MAX_ENTRY_SIZE, Entry, EntryKind, seal
from mosaik.primitives.hard_state import LogId, SnapshotRef, WriteBatch
from mosaik.storage.engine import SEGMENT_SIZE
from mosaik.testing.storage.builders import make_entries, make_hard_state, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.rule import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import (
    assert_entries,
    assert_rejected,
    last_id_of,
    view_of,
)

__all__: list[str] = []

#: Far beyond what 32 bits hold.
_FAR: Final = 1 << 40
_ALL: Final = 1 << 62
#: Bytes of the largest payload that an entry holds.
_LARGEST: Final = MAX_ENTRY_SIZE - HEADER_SIZE


@rule("LOG-01", "A new log is empty: nothing to read, both ends at zero, a store id of its own.")
def empty(context: RuleContext) -> None:
    log = context.open_log()
    assert_entries(log, [], "new,")
    if tuple(log.last()) != (0, 0) or log.snapshot is not None or log.suspect is not None:
        raise RuleViolation(f"a new log: last {log.last()}, {log.snapshot}, suspect {log.suspect}")
    if len(log.hard_state.store) != 16 or not any(log.hard_state.store):
        raise RuleViolation(
            f"a new log has the store id {log.hard_state.store!r}, not 16 random bytes"
        )
    if log.store.log(make_identity("other")).hard_state.store == log.hard_state.store:
        raise RuleViolation("two new logs have the same store id")


@rule("LOG-02", "Appended entries are read back, byte for byte, as soon as append has returned.")
def appended(context: RuleContext) -> None:
    log, written = context.open_log(), make_entries(25)
    for first, last in ((0, 1), (1, 2), (2, 9), (9, 25)):
        log.append(written[first:last])
        assert_entries(log, written[:last], f"after {last} entries")
    for entry in written:
        if (observed := log.get(entry.index)) is None or observed.sealed != entry.sealed:
            raise RuleViolation(f"get({entry.index}) gives {observed}")


@rule("LOG-03", "A range is clamped to what is there; an empty or reversed one gives nothing.")
def clamped(context: RuleContext) -> None:
    log, written = context.open_log(), make_entries(20)
    log.append(written)
    log.prune_prefix(5)
    for first, last in (
        (0, 99),
        (6, 20),
        (1, 7),
        (19, _ALL),
        (8, 8),
        (6, 5),
        (21, 30),
        (0, 5),
        (9, 3),
    ):
        is_valid = [entry for entry in written[5:] if first <= entry.index <= last]
        if log.get_range(first, last) != is_valid:
            raise RuleViolation(
                f"get_range({first}, {last}) of 6 to 20: {log.get_range(first, last)}"
            )


@rule("LOG-04", "A range stops once so many bytes were collected, after at least one entry.")
def paged(context: RuleContext) -> None:
    log, written = context.open_log(), make_entries(400, size=700)
    log.append(written)
    size = len(written[0].sealed)
    for limit in (0, 1, size - 1, size, size + 1, 10 * size, 333 * size):
        got: list[int] = []
        while page := log.get_range(len(got) + 1, _ALL, limit=limit):
            bytes_ = sum(len(entry.sealed) for entry in page)
            early = bytes_ < limit and page[-1] != written[-1]
            if early or (len(page) > 1 and bytes_ - len(page[-1].sealed) >= limit):
                raise RuleViolation(
                    f"with limit={limit} a page of {len(page)} entries has {bytes_} bytes"
                )
            if [entry.sealed for entry in page] != [
                entry.sealed for entry in written[len(got) : len(got) + len(page)]
            ]:
                raise RuleViolation(
                    f"with limit={limit} a page from {len(got) + 1} on is not what is there"
                )
            got += [entry.index for entry in page]
            if limit < size and len(got) == 5:
                break  # one at a time is slow, and all the same
        else:
            if len(got) != len(written):
                raise RuleViolation(f"with limit={limit} the pages end at entry {len(got)} of 400")


@rule("LOG-05", "Entries of no bytes and of the largest size are kept, alone and side by side.")
def sizes(context: RuleContext) -> None:
    log = context.open_log()
    expected: list[Entry[Any]] = []
    for size in (0, 1, SEGMENT_SIZE - 100, SEGMENT_SIZE, SEGMENT_SIZE + 1, 0, _LARGEST, 3, 3):
        run = make_entries(2, last_id_of(expected), size=size)
        log.append(run)
        expected += run
    assert_entries(log, expected, "after entries of every size")
    log.truncate(1)
    mixed: list[Entry[Any]] = []
    for size in (5, 200_000, 0, 70_000, 5):
        mixed += make_entries(1, last_id_of(mixed), size=size)
    log.append(mixed)
    assert_entries(log, mixed, "after one batch of entries of several sizes")
    log.prune_prefix(1)
    log.truncate(5)
    assert_entries(
        log, mixed[1:4], "after small ones were cut off around large ones", last_id_of(mixed[:1])
    )
    log.prune_prefix(2)
    log.truncate(4)
    assert_entries(log, mixed[2:3], "after large ones were cut off", last_id_of(mixed[:2]))


@rule("LOG-06", "The terms of all entries are known, and change with every append and removal.")
def terms(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(3, term=2)
    expected += make_entries(2, last_id_of(expected), term=5)
    expected += make_entries(4, last_id_of(expected), term=9)
    log.append(expected)
    assert_entries(log, expected, "after three terms")
    log.truncate(8)
    expected = expected[:7]
    expected += make_entries(2, last_id_of(expected), term=11)
    log.append(expected[7:])
    assert_entries(log, expected, "after a term was cut and another one began")
    log.truncate(6)
    expected = expected[:5]
    assert_entries(log, expected, "after whole terms were cut")
    expected += make_entries(4, last_id_of(expected), term=12)
    log.append(expected[5:])
    log.prune_prefix(4)
    assert_entries(log, expected[4:], "after the beginning was pruned", last_id_of(expected[:4]))


@rule(
    "LOG-07",
    "Truncation removes exactly the entries from its index on, and others take their place.",
)
def truncated(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(200, size=900)
    log.append(expected)
    log.truncate(201)
    assert_entries(log, expected, "after a truncation beyond the end")
    for at in (200, 137, 64, 2):  # within rows and between them
        log.truncate(at)
        expected = expected[: at - 1]
        assert_entries(log, expected, f"after truncate({at})")
        expected += (others := make_entries(40, last_id_of(expected), term=300 - at, tag="other"))
        log.append(others)
        assert_entries(log, expected, f"after others were appended at {at}")
    log.truncate(0)
    assert_entries(log, [], "after truncate(0)")


@rule("LOG-08", "A conflicting end is overwritten in one batch.")
def overwritten(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(30, size=500)
    log.append(expected)
    for at in (30, 17, 1):
        run = make_entries(25, last_id_of(expected[: at - 1]), term=100 - at, tag="new")
        log.write(WriteBatch(truncate_from=at, entries=run))
        expected = [*expected[: at - 1], *run]
        assert_entries(log, expected, f"after the end from {at} on was overwritten")


@rule(
    "LOG-09",
    "Pruning removes exactly the beginning; the rest keep their indices, and the end its cursor.",
)
def pruned(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(200, size=900)
    log.append(expected)
    gone = 0
    for up_to in (0, 1, 64, 64, 3, 150):
        log.prune_prefix(up_to)
        gone = max(up_to, gone)
        assert_entries(
            log, expected[gone:], f"after prune_prefix({up_to})", last_id_of(expected[:gone])
        )
    log.truncate(10)
    assert_entries(log, [], "truncated below what was pruned", last_id_of(expected[:150]))
    log.append(expected[150:])
    log.prune_prefix(_ALL)
    assert_entries(log, [], "after all was pruned", last_id_of(expected))
    more = make_entries(3, last_id_of(expected), term=4)
    log.append(more)
    assert_entries(log, more, "appended after all was pruned", last_id_of(expected))


@rule("LOG-10", "A reset drops everything, and the log continues after the anchor, however far up.")
def reset(context: RuleContext) -> None:
    log = context.open_log()
    for last_pruned in (
        LogId(7, 100, 1234),
        LogId(9, _FAR, (1 << 32) - 1),
        LogId(3, 5, 0),
        LogId(),
    ):
        log.append(make_entries(20, log.last_id, term=max(1, log.last_id.term), size=5_000))
        log.reset_to(last_pruned)
        assert_entries(log, [], f"after reset_to({last_pruned.index})", last_pruned)
        run = make_entries(4, last_pruned, term=max(1, last_pruned.term))
        log.append(run)
        assert_entries(log, run, f"appended after reset_to({last_pruned.index})", last_pruned)


@rule(
    "LOG-11", "A gap, an entry twice, an earlier term or time, another predecessor: refused, whole."
)
def continuity(context: RuleContext) -> None:
    log = context.open_log()
    log.append(make_entries(4, term=3))
    tail = log.last_id
    good = make_entries(3, tail, term=3)
    torn = LogId(tail.term, tail.index, tail.checksum ^ 1)
    past: Entry[Any] = seal(EntryKind.COMMAND, tail.index + 1, 3, 0, b"", tail.checksum)
    for what, run in {
        "a gap": good[1:],
        "a gap within": [good[0], good[2]],
        "an entry twice": [good[0], good[0]],
        "an entry that is there already": make_entries(4, term=3)[3:],
        "an earlier term": make_entries(1, tail, term=2),
        "a term that goes back within": [*good, *make_entries(1, last_id_of(good), term=2)],
        "another predecessor": make_entries(1, torn, term=3),
        "an earlier time": [past],
        "an index of long ago": make_entries(1, tail._replace(index=1), term=3),
    }.items():
        assert_rejected(log, WriteBatch(entries=run), what)
    for what, batch in {
        "a negative truncation": WriteBatch[Any](truncate_from=-1),
        "a negative pruning": WriteBatch[Any](prune_to=-1),
        "a negative reset": WriteBatch[Any](reset_to=LogId(0, -1, 0)),
        "a good term and a bad entry": WriteBatch[Any](
            hard_state=make_hard_state(log, term=9), entries=good[1:]
        ),
    }.items():
        assert_rejected(log, batch, what)
    log.append(good)  # and nothing stayed behind that the next one would trip over
    assert_entries(log, [*make_entries(4, term=3), *good], "after refusals")


@rule("LOG-12", "The newest snapshot is remembered, with the batch that recorded it.")
def snapshot(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(9)
    log.append(expected)
    for at in (3, 7):
        ref = SnapshotRef(last_id_of(expected[:at]), f"snapshot-{at}", 10, bytes([at]) * 32)
        log.write(WriteBatch(snapshot=ref, prune_to=at - 1))
        if log.snapshot != ref:
            raise RuleViolation(f"recorded {ref}, and the log says {log.snapshot}")
    assert_entries(log, expected[6:], "after a snapshot and its pruning", last_id_of(expected[:6]))


@rule(
    "LOG-13",
    "Closed and opened again, a log is what it was, however it became so.",
    Guarantee.KILL_SAFE,
)
def reopen(context: RuleContext) -> None:
    log, expected = context.open_log(), make_entries(300, size=400)
    expected = [*expected[:250], *make_entries(10, last_id_of(expected[:250]), term=4, size=70_000)]
    ref = SnapshotRef(last_id_of(expected[:20]), "snapshot", 10, bytes(32))
    log.append(make_entries(300, size=400))
    log.write(
        WriteBatch(
            hard_state=make_hard_state(log, term=4),
            truncate_from=251,
            entries=expected[250:],
            prune_to=20,
            snapshot=ref,
        )
    )
    before = (view_of(log), log.hard_state, log.snapshot, log.last_id, log.last_pruned)
    for time in ("once", "twice"):
        log = context.reopen()
        assert_entries(log, expected[20:], f"opened again {time}", last_id_of(expected[:20]))
        if (view_of(log), log.hard_state, log.snapshot, log.last_id, log.last_pruned) != before:
            raise RuleViolation(f"opened again {time}: {log.hard_state}, {log.snapshot}")
    run = make_entries(2, LogId(8, _FAR, 7), term=8)
    log.write(WriteBatch(reset_to=LogId(8, _FAR, 7), entries=run))
    log = context.reopen()
    assert_entries(log, run, "opened again after a reset", LogId(8, _FAR, 7))

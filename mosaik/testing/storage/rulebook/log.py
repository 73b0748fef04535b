"""LOG rules: appending, reading, truncating and pruning entries."""

from typing import Any, Final

from mosaik.errors import CorruptEntry, StorageError
from mosaik.primitives.entry import HEADER_SIZE, MAX_ENTRY_SIZE, Entry
from mosaik.primitives.hard_state import LogId, SnapshotRef, WriteBatch
from mosaik.storage import GroupLog
from mosaik.storage.engine import SEGMENT_SIZE
from mosaik.testing.storage.builders import last_id_of, make_entries, make_hard_state
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.registry import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import (
    assert_entries,
)
from mosaik.testing.storage.workload import read_view

#: An index that does not fit in 32 bits.
_LARGE_INDEX: Final = 1 << 40
#: The indexes at which a key gains a decimal or hexadecimal digit, or a signed integer overflows.
_KEY_BOUNDARIES: Final = sorted(
    {*(10**n for n in range(1, 15)), *(16**n for n in range(1, 12)), 1 << 15, 1 << 31}
)
_ALL: Final = 1 << 62
#: The largest payload of an entry, in bytes.
_MAX_PAYLOAD: Final = MAX_ENTRY_SIZE - HEADER_SIZE


@rule("LOG-02")
def append(context: RuleContext) -> None:
    """Appended entries can be read back, byte for byte, as soon as `append` returns."""
    log, written = context.open_log(), make_entries(25)
    for first, last in ((0, 1), (1, 2), (2, 9), (9, 25)):
        log.append(written[first:last])
        assert_entries(log, written[:last], f"after appending {last} entries")
    for entry in written:
        if (observed := log.get(entry.index)) is None or observed.sealed != entry.sealed:
            raise RuleViolation(f"get({entry.index}) returned {observed}, not the appended entry")


@rule("LOG-04")
def range_limit(context: RuleContext) -> None:
    """`get_range` stops as soon as it has collected `limit` bytes, but returns at least one entry."""
    log, written = context.open_log(), make_entries(400, size=700)
    log.append(written)
    size = len(written[0].sealed)
    for limit in (0, 1, size - 1, size, size + 1, 10 * size, 333 * size):
        indexes: list[int] = []
        while page := log.get_range(len(indexes) + 1, _ALL, limit=limit):
            page_bytes = sum(len(entry.sealed) for entry in page)
            early = page_bytes < limit and page[-1] != written[-1]
            if early or (len(page) > 1 and page_bytes - len(page[-1].sealed) >= limit):
                raise RuleViolation(
                    f"with limit={limit} a page of {len(page)} entries has {page_bytes} bytes"
                )
            if [entry.sealed for entry in page] != [
                entry.sealed for entry in written[len(indexes) : len(indexes) + len(page)]
            ]:
                raise RuleViolation(
                    f"with limit={limit} the page from entry {len(indexes) + 1} has the wrong entries"
                )
            indexes += [entry.index for entry in page]
            if limit < size and len(indexes) == 5:
                break  # Reading one entry per call is slow, and more calls would show nothing new.
        else:
            if len(indexes) != len(written):
                raise RuleViolation(
                    f"with limit={limit} the pages end at entry {len(indexes)} of 400"
                )


@rule("LOG-05")
def sizes(context: RuleContext) -> None:
    """Entries of any size, from the smallest to the maximum, are stored correctly, alone or mixed
    in one batch.
    """
    log = context.open_log()
    expected: list[Entry[Any]] = []
    for size in (0, 1, SEGMENT_SIZE - 100, SEGMENT_SIZE, SEGMENT_SIZE + 1, 0, _MAX_PAYLOAD, 3, 3):
        run = make_entries(2, last_id_of(expected), size=size)
        try:
            log.append(run)
        except StorageError as error:
            error.add_note(f"The batch had two entries of {len(run[0].sealed):,} bytes each.")
            raise
        expected += run
    assert_entries(log, expected, "after appending entries of many sizes")
    log.truncate(1)
    mixed: list[Entry[Any]] = []
    for size in (5, 200_000, 0, 70_000, 5):
        mixed += make_entries(1, last_id_of(mixed), size=size)
    log.append(mixed)
    assert_entries(log, mixed, "after one batch of mixed sizes")
    log.prune_prefix(1)
    log.truncate(5)
    assert_entries(
        log,
        mixed[1:4],
        "after removing the small entries next to large ones",
        last_id_of(mixed[:1]),
    )
    log.prune_prefix(2)
    log.truncate(4)
    assert_entries(log, mixed[2:3], "after removing the large entries", last_id_of(mixed[:2]))


@rule("LOG-07")
def truncate(context: RuleContext) -> None:
    """`truncate` removes exactly the entries at and after its index, and new entries can replace
    them, also in a batch of 1,100 entries or 5 MB.
    """
    log, expected = context.open_log(), make_entries(200, size=900)
    log.append(expected)
    log.truncate(201)
    assert_entries(log, expected, "after truncating beyond the end")
    for at in (200, 137, 64, 2):  # Some indexes are inside a segment and some at a boundary.
        log.truncate(at)
        expected = expected[: at - 1]
        assert_entries(log, expected, f"after truncate({at})")
        expected += (others := make_entries(40, last_id_of(expected), term=300 - at, tag="other"))
        log.append(others)
        assert_entries(log, expected, f"after appending new entries at {at}")
    log.truncate(0)
    assert_entries(log, [], "after truncate(0)")
    for count, size in ((1_100, 16), (20, 250_000)):
        _check_large_replacement(log, count, size)


def _check_large_replacement(log: GroupLog[Any], count: int, size: int) -> None:
    """Replace small entries in one large batch, which may take another path, such as past a cache."""
    start, term = log.last_id, log.last_id.term + 1
    log.write(WriteBatch(reset_to=start))
    small = make_entries(20, start, term=term)
    log.append(small)
    assert_entries(log, small, "after appending small entries", start)  # A read may fill the cache.
    large = make_entries(count, last_id_of(small[:5]), term=term + 1, size=size)
    when = f"after one batch replaced 15 small entries with {count:,} of {size:,} bytes each"
    try:
        log.write(WriteBatch(truncate_from=large[0].index, entries=large))
        assert_entries(log, [*small[:5], *large], when, start)
        for entry in large[:15]:
            if (observed := log.get(entry.index)) is None or observed.sealed != entry.sealed:
                raise RuleViolation(f"{when}: get({entry.index}) did not return the new entry")
    except StorageError as error:
        error.add_note(f"That was {when}.")
        raise


@rule("LOG-09")
def prune(context: RuleContext) -> None:
    """`prune_prefix` removes exactly the entries up to its index. The other entries keep their
    indexes, and the last log id does not change.
    """
    log, expected = context.open_log(), make_entries(200, size=900)
    log.append(expected)
    pruned_to = 0
    for up_to in (0, 1, 64, 64, 3, 150):
        log.prune_prefix(up_to)
        pruned_to = max(up_to, pruned_to)
        assert_entries(
            log,
            expected[pruned_to:],
            f"after prune_prefix({up_to})",
            last_id_of(expected[:pruned_to]),
        )
    log.truncate(10)
    assert_entries(log, [], "after truncating below the pruned prefix", last_id_of(expected[:150]))
    log.append(expected[150:])
    log.prune_prefix(_ALL)
    assert_entries(log, [], "after pruning all entries", last_id_of(expected))
    more = make_entries(3, last_id_of(expected), term=4)
    log.append(more)
    assert_entries(log, more, "after appending to a fully pruned log", last_id_of(expected))


@rule("LOG-10")
def reset(context: RuleContext) -> None:
    """`reset_to` removes all entries, and the log continues after the given log id, even beyond
    32-bit indexes. Entries stay in order where their index gains a digit.
    """
    log = context.open_log()
    for last_pruned in (
        LogId(7, 100, 1234),
        LogId(9, _LARGE_INDEX, (1 << 32) - 1),
        LogId(3, 5, 0),
        LogId(),
    ):
        log.append(make_entries(20, log.last_id, term=max(1, log.last_id.term), size=5_000))
        log.reset_to(last_pruned)
        assert_entries(log, [], f"after reset_to({last_pruned.index})", last_pruned)
        run = make_entries(4, last_pruned, term=max(1, last_pruned.term))
        log.append(run)
        assert_entries(log, run, f"after reset_to({last_pruned.index}) and an append", last_pruned)
    for boundary in _KEY_BOUNDARIES:
        _check_order_at(log, boundary)


def _check_order_at(log: GroupLog[Any], boundary: int) -> None:
    last_pruned = LogId(1, boundary - 4, 0)
    run = make_entries(6, last_pruned)
    try:
        # With two commits, a store that packs entries also has a key on each side.
        log.write(WriteBatch(reset_to=last_pruned, entries=run[:3]))
        log.append(run[3:])
        assert_entries(log, run, f"around index {boundary}", last_pruned)
    except (CorruptEntry, RuleViolation) as error:
        raise RuleViolation(
            f"a read from below index {boundary} to above it went wrong. Keys must sort like their "
            "indexes at every size: use 8 big-endian bytes, or pad them to 19 digits"
        ) from error


@rule("LOG-13", Guarantee.KILL_SAFE)
def reopen(context: RuleContext) -> None:
    """After a clean close and reopen, a log has the same entries, hard state, snapshot and bounds."""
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
    before = (read_view(log), log.hard_state, log.snapshot, log.last_id, log.last_pruned)
    for time in ("once", "twice"):
        log = context.reopen()
        assert_entries(log, expected[20:], f"after reopening {time}", last_id_of(expected[:20]))
        if (read_view(log), log.hard_state, log.snapshot, log.last_id, log.last_pruned) != before:
            raise RuleViolation(
                f"after reopening {time}, the metadata changed: {log.hard_state}, {log.snapshot}"
            )
    run = make_entries(2, LogId(8, _LARGE_INDEX, 7), term=8)
    log.write(WriteBatch(reset_to=LogId(8, _LARGE_INDEX, 7), entries=run))
    log = context.reopen()
    assert_entries(log, run, "after a reset and reopening", LogId(8, _LARGE_INDEX, 7))

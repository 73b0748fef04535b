"""Tests that truncation, pruning, corruption reports and repair are exact inside runs."""

import random
from collections.abc import Iterator
from contextlib import closing
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from mosaik.errors import CorruptEntry
from mosaik.primitives.entry import HEADER_SIZE, Corruption, Entry, EntryKind, seal
from mosaik.primitives.hard_state import LogId, SnapshotRef, WriteBatch
from mosaik.primitives.position import IndexRange
from mosaik.primitives.run import Entries, Run, runs_of, seal_runs
from mosaik.storage import SEGMENT_SIZE
from mosaik.storage.framework.format import expansion
from mosaik.storage.framework.format.segments import (
    HEAD_SIZE,
    ReadSegments,
    expanded,
    pack,
    read,
    read_valid,
    segment_after,
    valid_prefix,
)
from mosaik.storage.framework.repair import splice
from mosaik.storage.framework.verify import scan_entries
from tests.storage.support import (
    Disk,
    abandon,
    end_of,
    entries,
    identity,
    open_disk,
    payload_offset,
)

LOG = identity().group
ALL = 1 << 30


def sealed(*batches: list[bytes]) -> list[Run]:
    runs: list[Run] = []
    for time_ms, payloads in enumerate(batches, 1):
        first, previous = (runs[-1].last + 1, runs[-1].checksums[-1]) if runs else (1, 0)
        runs += seal_runs(EntryKind.COMMAND, first, 1, time_ms, payloads, previous)
    return runs


#: Entries 3 to 6 are a run between two others. Some payloads look like MessagePack themselves.
RUNS = sealed([b"a", b"b"], [b"three", b"\xc4\x00", b"", b"\xc4\x01x"], [b"y", b"z"])
ENTRIES: list[Entry[Any]] = list(Entries[Any](RUNS))
LATER = entries(1, end_of(ENTRIES))
[SEGMENT] = pack(RUNS)


def blamed() -> Iterator[tuple[int, set[int]]]:
    """Yield each offset of the records in `SEGMENT`, and the entries that depend on that byte."""
    start = HEAD_SIZE
    for run in RUNS:
        indices = range(run.first, run.last + 1)
        owners = [{run.first} for _ in run.encoded]
        for at in (1, *range(16, 32)):  # The kind, the term and the time.
            owners[at] = set(indices)
        for number, index in enumerate(indices):
            checksum, payload = HEADER_SIZE + 4 * number, payload_offset(run, index)
            end = payload + len(run.payloads[number])
            for at in (*range(checksum, checksum + 4), *range(payload - 2, end)):
                owners[at] = {index}
        yield from enumerate(owners, start)
        start += len(run.encoded)


def flipped(blob: bytes, at: int, bit: int = 0) -> bytes:
    return blob[:at] + bytes([blob[at] ^ 1 << bit]) + blob[at + 1 :]


def reader_of(stored: dict[int, bytes]) -> ReadSegments:
    def found(first: int, last: int, _limit: int) -> list[tuple[int, bytes]]:
        start = max((each for each in stored if each <= first), default=0)
        return [each for each in sorted(stored.items()) if start <= each[0] <= max(start, last)]

    return found


def assert_every_flip_is_exact() -> None:
    for at, corrupt in blamed():
        for bit in range(8):
            blob = flipped(SEGMENT.blob, at, bit)
            segments, where = reader_of({1: blob}), f"byte {at}, bit {bit}"
            intact = [entry for entry in ENTRIES if entry.index not in corrupt]
            assert list(read_valid(segments, 1, 8)) == intact, where
            with pytest.raises(Corruption) as caught:
                list(read(segments, 1, 8, ALL))
            assert caught.value.index == min(corrupt), where
            assert valid_prefix(1, blob) == ([None, *ENTRIES][min(corrupt) - 1], 8), where


@pytest.mark.slow
def test_every_flipped_bit_is_reported_for_exactly_the_entries_that_depend_on_it() -> None:
    assert_every_flip_is_exact()


def test_planted_expansion_that_reseals_a_corrupt_entry_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def resealed(index: int) -> bytes:
        was = ENTRIES[index - 1]
        return seal(was.kind, index, was.term, was.time_ms, b"corrupt", was.previous).sealed

    monkeypatch.setattr(expansion, "_placeholder", resealed)
    expansion.expand.cache_clear()
    with pytest.raises(AssertionError):
        assert_every_flip_is_exact()
    expansion.expand.cache_clear()


def test_repair_of_the_reported_entries_restores_the_segment_after_any_flip() -> None:
    for at, corrupt in blamed():
        stored = {1: flipped(SEGMENT.blob, at, at % 8)}
        copies = ENTRIES[min(corrupt) - 1 : max(corrupt)]
        repaired = splice(reader_of(stored), LogId(), end_of(ENTRIES), copies)
        assert repaired is not None, at
        stored |= {each.first: each.blob for each in repaired}
        assert list(read(reader_of(stored), 1, 8, ALL)) == ENTRIES, at


def test_repair_of_one_entry_leaves_another_corrupt_entry_of_the_run_corrupt() -> None:
    start = HEAD_SIZE + len(RUNS[0].encoded)
    blob = flipped(SEGMENT.blob, start + payload_offset(RUNS[1], 3))
    stored = {1: flipped(blob, start + payload_offset(RUNS[1], 6))}
    repaired = splice(reader_of(stored), LogId(), end_of(ENTRIES), ENTRIES[2:3])
    assert repaired is not None
    stored |= {each.first: each.blob for each in repaired}
    assert list(read_valid(reader_of(stored), 1, 8)) == [*ENTRIES[:5], *ENTRIES[6:]]


def test_repair_of_a_run_without_a_header_keeps_the_runs_after_it() -> None:
    start = HEAD_SIZE + len(RUNS[0].encoded)
    stored = {1: SEGMENT.blob[:start] + bytes(HEADER_SIZE) + SEGMENT.blob[start + HEADER_SIZE :]}
    repaired = splice(reader_of(stored), LogId(), end_of(ENTRIES[:6]), ENTRIES[2:6])
    assert repaired is not None
    stored |= {each.first: each.blob for each in repaired}
    assert list(read(reader_of(stored), 1, 8, ALL)) == ENTRIES


@pytest.mark.slow_variants
@pytest.mark.parametrize("seed", range(3))
def test_random_corruption_is_never_served_and_is_always_repairable(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(50):
        counts = rng.choices([1, 2, 5, 20], k=4)
        runs = sealed(*([rng.randbytes(rng.choice([0, 9, 300])) for _ in range(n)] for n in counts))
        written, [segment] = list(Entries[Any](runs)), pack(runs)
        blob = bytearray(segment.blob)
        for _ in range(rng.randint(1, 3)):
            at = rng.randrange(HEAD_SIZE, len(blob))
            size = min(rng.choice([1, 8, 100]), len(blob) - at)
            blob[at : at + size] = rng.choice([bytes(size), rng.randbytes(size)])
        stored = {1: bytes(blob)}
        valid = list(read_valid(reader_of(stored), 1, len(written)))
        assert all(entry == written[entry.index - 1] for entry in valid)
        if valid != written:
            first = min({entry.index for entry in written} - {entry.index for entry in valid})
            repaired = splice(reader_of(stored), LogId(), end_of(written), written[first - 1 :])
            assert repaired is not None
            stored |= {each.first: each.blob for each in repaired}
        assert list(read(reader_of(stored), 1, len(written), ALL)) == written


def test_truncated_segment_keeps_the_complete_entries_of_its_last_run() -> None:
    start = HEAD_SIZE + len(RUNS[0].encoded)
    for size in range(start, start + len(RUNS[1].encoded)):
        ends = [payload_offset(RUNS[1], each.index) + len(each.payload) for each in ENTRIES[2:6]]
        complete = 2 + sum(start + end <= size for end in ends)
        assert valid_prefix(1, SEGMENT.blob[:size]) == (ENTRIES[complete - 1], 8), size


def test_zeroed_sector_loses_only_the_entries_in_it() -> None:
    [run] = sealed([b"%03d" % number * 100 for number in range(1, 41)])
    [segment] = pack([run])
    start = HEAD_SIZE + payload_offset(run, 10) + 200
    blob = segment.blob[:start] + bytes(512) + segment.blob[start + 512 :]
    valid = [entry.index for entry in read_valid(reader_of({1: blob}), 1, 40)]
    assert valid == [*range(1, 10), *range(13, 41)]


def test_segments_of_tiny_entries_fit_the_limit_when_expanded() -> None:
    for segment in pack(sealed([b""] * 5000)):
        assert len(expanded(segment.first, segment.blob)) <= SEGMENT_SIZE


@pytest.mark.parametrize("at", range(1, 9))
def test_truncation_and_pruning_inside_a_run_survive_reopening(at: int, tmp_path: Path) -> None:
    disk, following = Disk(), entries(2, end_of(ENTRIES[:at]), term=2, time_ms=9)
    with closing(open_disk(disk, tmp_path)) as store:
        log = store.log(identity())
        log.append(Entries[Any](RUNS))
        assert disk.cache[LOG, 1] == SEGMENT.blob
        log.write(WriteBatch(truncate_from=at + 1, entries=following))
        log.prune_prefix(at - 1)
    with closing(open_disk(disk, tmp_path)) as store:
        assert store.log(identity()).get_range(0, 99) == [ENTRIES[at - 1], *following]


def test_get_range_stops_at_the_entry_that_reaches_the_limit(tmp_path: Path) -> None:
    written = entries(10, size=60, time_ms=1)
    with closing(open_disk(Disk(), tmp_path)) as store:
        log = store.log(identity())
        log.append(written)
        for limit, count in {0: 1, 100: 1, 101: 2, 300: 3, 701: 8, 5000: 8}.items():
            assert log.get_range(2, 9, limit=limit) == written[1 : 1 + count]
        assert len(runs_of(log.get_range(2, 9))) == 1


def corrupt_payload(disk: Disk, index: int) -> None:
    at = HEAD_SIZE + len(RUNS[0].encoded) + payload_offset(RUNS[1], index)
    disk.cache[LOG, 1] = flipped(disk.cache[LOG, 1], at)


def disk_with_corrupt_entry(index: int, path: Path) -> Disk:
    """Store `ENTRIES` and `LATER` in a segment each, and corrupt one payload."""
    disk = Disk()
    with closing(open_disk(disk, path)) as store:
        store.log(identity()).append(Entries[Any](RUNS))
        store.log(identity()).append(LATER)
    corrupt_payload(disk, index)
    return disk


def test_store_names_one_corrupt_entry_of_a_run_and_repairs_it(tmp_path: Path) -> None:
    with closing(open_disk(disk_with_corrupt_entry(4, tmp_path), tmp_path)) as store:
        log = store.log(identity())
        with pytest.raises(CorruptEntry) as caught:
            store.verify(log)
        assert caught.value.index == store.repairs.first_corrupt(identity(), 4) == 4
        assert [
            (each.first, each.last)
            for each in scan_entries(log, log.last_id.index, log.last_id.index, None)
        ] == [(4, 4)]
        assert store.repairs.read_for_repair(identity(), 1, ALL) == ENTRIES[:3]
        assert store.repairs.read_for_repair(identity(), 5, ALL) == ENTRIES[4:] + LATER
        assert store.repairs.repair(identity(), ENTRIES[3:4])
        assert log.get_range(0, 99) == ENTRIES + LATER


def test_suspect_tail_begins_at_the_corrupt_entry_of_a_run(tmp_path: Path) -> None:
    disk = Disk()
    store = open_disk(disk, tmp_path)
    store.log(identity()).append(Entries[Any](RUNS))
    abandon(store)
    corrupt_payload(disk, 4)
    with closing(open_disk(disk, tmp_path)) as store:
        log = store.log(identity())
        assert (list(log.get_range(0, 99)), log.suspect) == (ENTRIES[:3], IndexRange(4, 8))


@pytest.mark.parametrize("covered", [3, 4])
def test_corruption_in_the_pruned_part_of_a_run_is_harmless(covered: int, tmp_path: Path) -> None:
    disk, included = disk_with_corrupt_entry(3, tmp_path), end_of(ENTRIES[:covered])
    with closing(open_disk(disk, tmp_path)) as store:
        log = store.log(identity())
        log.write(WriteBatch(snapshot=SnapshotRef(included, "s", 1, b"d" * 32), prune_to=covered))
    with closing(open_disk(disk, tmp_path)) as store:
        assert store.log(identity()).get_range(0, 99) == ENTRIES[covered:] + LATER


#: Entry 1 is single, entries 2 to 4 and 5 to 7 are runs.
MIXED = sealed([b"a"], [b"b", b"c", b"d"], [b"e", b"f", b"g"])


def test_corrupt_version_of_a_single_entry_leaves_the_runs_after_it_readable() -> None:
    [segment] = pack(MIXED)
    for bit in range(8):
        segments = reader_of({1: flipped(segment.blob, HEAD_SIZE, bit)})
        assert list(read_valid(segments, 1, 7)) == Entries[Any](MIXED[1:]), bit


@pytest.mark.parametrize(("record", "covered"), [(0, 1), (0, 2), (0, 5), (1, 4), (1, 6)])
def test_entries_after_a_snapshot_survive_the_loss_of_an_earlier_header(
    record: int, covered: int, tmp_path: Path
) -> None:
    disk, written = Disk(), list(Entries[Any](MIXED))
    written += entries(1, end_of(written))
    snapshot = SnapshotRef(end_of(written[:covered]), "s", 1, b"d" * 32)
    with closing(open_disk(disk, tmp_path)) as store:
        store.log(identity()).append(written[:-1])
        store.log(identity()).write(WriteBatch(entries=written[-1:], snapshot=snapshot))
    blob, start = disk.cache[LOG, 1], HEAD_SIZE + sum(len(run.encoded) for run in MIXED[:record])
    disk.cache[LOG, 1] = blob[:start] + bytes(HEADER_SIZE) + blob[start + HEADER_SIZE :]
    with closing(open_disk(disk, tmp_path)) as store:
        log = store.log(identity())
        log.prune_prefix(covered)
        assert log.get_range(0, 99) == written[covered:]


def test_entries_after_a_snapshot_are_found_whatever_count_and_length_an_earlier_run_claims() -> (
    None
):
    [segment], written = pack(MIXED), list(Entries[Any](MIXED))
    start = HEAD_SIZE + len(MIXED[0].encoded)
    for count, length in product(range(8), range(0, 150, 5)):
        fields = count.to_bytes(2) + length.to_bytes(4)
        blob = segment.blob[: start + 2] + fields + segment.blob[start + 8 :]
        rest = segment_after(1, blob, end_of(written[:5]))
        assert rest is not None
        assert list(read(reader_of({6: rest.blob}), 6, 7, ALL)) == written[5:], (count, length)


def test_verify_finds_an_entry_that_was_corrupt_before_its_run_was_encoded(tmp_path: Path) -> None:
    written = list(ENTRIES)
    written[3] = replace(written[3], sealed=flipped(written[3].sealed, HEADER_SIZE))
    with closing(open_disk(Disk(), tmp_path)) as store:
        log = store.log(identity())
        log.append(written)
        assert [
            (each.first, each.last)
            for each in scan_entries(log, log.last_id.index, log.last_id.index, None)
        ] == [(4, 4)]
        with pytest.raises(CorruptEntry, match="entry 4 "):
            store.verify(log)


def test_scan_checks_the_own_checksum_of_an_entry_that_its_read_cuts_from_a_run(
    tmp_path: Path,
) -> None:
    written = list(ENTRIES)
    written[2] = replace(written[2], sealed=flipped(written[2].sealed, HEADER_SIZE))
    with closing(open_disk(Disk(), tmp_path)) as store:
        log = store.log(identity())
        log.append(written)
        assert [each.first for each in scan_entries(log, 3, 3, None)] == [3]

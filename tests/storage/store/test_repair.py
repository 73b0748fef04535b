"""An acknowledged entry is damaged: peers give it back, or the log opens without it and what follows."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik.errors import CorruptEntry, InvalidBatch
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId, WriteBatch
from mosaik.primitives.membership import (
    Configuration,
    Member,
    Replica,
    Role,
    configuration_codec,
)
from mosaik.primitives.position import IndexRange
from mosaik.storage import Repairable
from mosaik.storage.store import catalog as records_module
from mosaik.storage.store.crash_recovery import is_complete
from mosaik.storage.store.format.segments import HEAD_SIZE, ReadSegments, Segment, pack
from mosaik.storage.store.log import EngineLog
from mosaik.storage.store.maintenance import inspect_log
from mosaik.storage.store.repair import splice
from mosaik.storage.store.store import EngineStore
from tests.storage.support import PEER, Disk, abandon, end_of, entries, hard, identity, open_disk

LOG = identity().group


class Store:
    """A log of nine entries, each in a row of its own; the first names the voters."""

    def __init__(self, path: Path, *others: bytes) -> None:
        self.path, self.disk = path, Disk()
        store = open_disk(self.disk, path)
        log = store.log(identity())
        voters = [Replica(PEER, log.hard_state.store, 0)]
        voters += [Replica(peer, b"s" * 16, 0) for peer in others]
        named = Configuration(tuple(Member(voter, Role.VOTER) for voter in voters))
        payload = configuration_codec.encode(named)
        first: Entry[Any] = seal(EntryKind.CONFIG, 1, 1, 1, payload, 0)
        self.run = [first, *entries(8, LogId(1, 1, first.checksum))]
        for entry in self.run:
            log.append([entry])
        log.write(WriteBatch(hard_state=hard(log, configs=(1,))))
        store.close()

    def flip(self, index: int) -> None:
        blob = bytearray(self.disk.cache[LOG, index])
        blob[HEAD_SIZE + 45] ^= 1
        self.disk.cache[LOG, index] = bytes(blob)

    def open(self) -> EngineStore:
        return open_disk(self.disk, self.path)


@pytest.fixture
def store(tmp_path: Path) -> Store:
    return Store(tmp_path, b"q" * 32)


def require_distrusted(log: EngineLog[Any], store: Store) -> None:
    assert log.suspect == IndexRange(5, 9)
    assert log.last_id == end_of(store.run[:4])
    assert log.get_range(0, 99) == store.run[:4]


def test_what_follows_a_damaged_entry_is_suspect_and_stays_so(store: Store) -> None:
    store.flip(5)
    handle = store.open()
    assert isinstance(handle, Repairable)
    with pytest.raises(CorruptEntry) as found:
        handle.log(identity()).get_range(1, 9)
    assert handle.mark_faulty(identity(), found.value.index)
    log = handle.log(identity())
    require_distrusted(log, store)
    log.write(WriteBatch(hard_state=hard(log, term=3)))  # a vote leaves it as it is
    require_distrusted(log, store)
    abandon(handle)
    handle = store.open()
    log = handle.log(identity())
    require_distrusted(log, store)
    # Nothing was dropped yet.
    assert (LOG, 9) in store.disk.cache
    log.append(store.run[4:7])
    assert log.suspect == IndexRange(8, 9)
    abandon(handle)
    handle = store.open()
    log = handle.log(identity())
    assert log.suspect == IndexRange(8, 9)
    log.append(store.run[7:])
    assert log.suspect is None
    handle.close()
    handle = store.open()
    assert handle.log(identity()).get_range(0, 99) == store.run
    handle.close()


def test_an_end_that_would_not_open_opens_without_what_is_missing(store: Store) -> None:
    del store.disk.cache[LOG, 8], store.disk.cache[LOG, 9]
    handle = store.open()
    with pytest.raises(CorruptEntry) as found:
        handle.log(identity())
    assert handle.mark_faulty(identity(), found.value.index)
    log = handle.log(identity())
    for _ in range(3):
        assert log.suspect == IndexRange(8, 9)
        assert log.last_id == end_of(store.run[:7])
        handle.close()
        handle = store.open()  # the watermark knows of seven entries by now
        log = handle.log(identity())
    handle.close()


def test_every_handle_of_a_log_knows_what_was_given_up_and_voted_since(store: Store) -> None:
    """As one that an application made and gives to a group again and again."""
    store.flip(5)
    handle = store.open()
    given = handle.log(identity())
    assert handle.mark_faulty(identity(), 5)
    assert given.suspect == IndexRange(5, 9)
    one, other = (Replica(peer * 32, b"s" * 16, 0) for peer in (b"x", b"y"))
    log = handle.log(identity())
    log.write(WriteBatch(hard_state=hard(log, term=9, voted_for=one)))
    with pytest.raises(InvalidBatch, match="a second vote in term 9"):
        given.write(WriteBatch(hard_state=hard(given, term=9, voted_for=other)))
    handle.close()


def test_a_suspect_end_stays_so_when_what_is_before_it_is_mended(tmp_path: Path) -> None:
    """Both are in one row, and nobody gives the end back, since it is not known to have been acknowledged."""
    disk, run = Disk(), entries(9)

    def flip(index: int) -> None:
        blob = bytearray(disk.cache[LOG, 5])
        blob[HEAD_SIZE + sum(len(entry.sealed) for entry in run[4:index]) - 1] ^= 1
        disk.cache[LOG, 5] = bytes(blob)

    store = open_disk(disk, tmp_path)
    store.log(identity()).append(run[:4])
    store.idle()
    store.log(identity()).append(run[4:])
    abandon(store)  # killed before the watermark knows of these
    flip(9)
    store = open_disk(disk, tmp_path)
    assert store.log(identity()).suspect == IndexRange(9, 9)
    store.close()
    flip(7)
    store = open_disk(disk, tmp_path)
    with pytest.raises(CorruptEntry):
        store.log(identity())
    assert store.repair(identity(), run[6:])
    log = store.log(identity())
    assert (log.last_id, log.suspect) == (end_of(run[:8]), IndexRange(9, 9))
    store.close()


def test_another_damaged_entry_before_it_is_not_trusted_either(store: Store) -> None:
    store.flip(5)
    store.flip(4)
    handle = store.open()
    assert handle.mark_faulty(identity(), 5)
    log = handle.log(identity())
    assert log.suspect == IndexRange(4, 9)
    handle.close()


def test_the_only_voter_keeps_its_log_as_it_is(tmp_path: Path) -> None:
    store = Store(tmp_path)
    store.flip(5)
    before = dict(store.disk.cache)
    handle = store.open()
    assert not handle.mark_faulty(identity(), 5)
    assert handle.log(identity()).last_id == end_of(store.run)
    handle.close()
    assert {key: blob for key, blob in store.disk.cache.items() if key[0] == LOG} == {
        key: blob for key, blob in before.items() if key[0] == LOG
    }


def test_one_whose_voters_cannot_be_read_does_too(store: Store) -> None:
    store.flip(1)
    handle = store.open()
    assert not handle.mark_faulty(identity(), 1)
    handle.close()


@pytest.mark.parametrize("others", [1, 2])
def test_a_configuration_that_cannot_be_read_may_have_removed_a_voter(
    tmp_path: Path, others: int
) -> None:
    """With one other voter before, this one may be alone by now, and have acknowledged things alone."""
    store = Store(tmp_path, *[bytes([number]) * 32 for number in range(others)])
    handle = store.open()
    log = handle.log(identity())
    log.write(WriteBatch(hard_state=hard(log, configs=(1, 10)), entries=entries(1, log.last_id)))
    handle.close()
    store.flip(10)
    handle = store.open()
    assert handle.mark_faulty(identity(), 10) is (others > 1)
    handle.close()


def test_a_history_that_was_founded_anew_has_no_other_voter(tmp_path: Path) -> None:
    """Its first configuration removed them all at once, and this replica was in none before."""
    store = Store(tmp_path, b"q" * 32, b"r" * 32, b"s" * 32)
    handle = store.open()
    log = handle.log(identity())
    anew = HardState(store=b"n" * 16, configs=(1, 10))
    log.write(WriteBatch(hard_state=anew, reset_to=LogId(), entries=store.run))
    log.append(entries(1, log.last_id))
    handle.close()
    store.flip(10)
    handle = store.open()
    assert not handle.mark_faulty(identity(), 10)
    handle.close()


def test_what_was_truncated_since_it_was_read_is_not_distrusted(store: Store) -> None:
    handle = store.open()
    handle.log(identity()).truncate(6)
    assert not handle.mark_faulty(identity(), 7)
    handle.close()


def test_an_entry_that_can_be_read_is_not_distrusted(store: Store) -> None:
    handle = store.open()
    assert not handle.mark_faulty(identity(), 5)
    handle.close()


def test_a_lost_vote_is_no_matter_for_peers(store: Store) -> None:
    """The record that is written would hide that an older one was found."""
    before = store.disk.cache[LOG, -1]
    handle = store.open()
    log = handle.log(identity())
    log.write(WriteBatch(hard_state=msgspec.structs.replace(log.hard_state, term=9)))
    handle.close()
    store.disk.cache[LOG, -1] = before
    store.flip(5)
    handle = store.open()
    with pytest.raises(CorruptEntry, match="lacks the last vote"):
        handle.mark_faulty(identity(), 5)
    assert store.disk.cache[LOG, -1] == before
    handle.close()


# -- what peers give back ---------------------------------------------------------------------------


@pytest.mark.parametrize("index", [2, 5, 9])
def test_an_entry_that_is_given_back_stands_where_it_stood(store: Store, index: int) -> None:
    store.flip(index)
    handle = store.open()
    assert handle.repair(identity(), store.run[index - 1 :])
    log = handle.log(identity())
    assert log.suspect is None
    assert log.get_range(0, 99) == store.run
    handle.close()
    handle = store.open()
    assert handle.log(identity()).get_range(0, 99) == store.run
    handle.close()


def test_lost_rows_are_put_back_together(store: Store) -> None:
    del store.disk.cache[LOG, 5], store.disk.cache[LOG, 6]
    handle = store.open()
    assert not handle.repair(identity(), store.run[4:5]), "too few"
    assert handle.repair(identity(), store.run[4:6])
    assert handle.log(identity()).get_range(0, 99) == store.run
    handle.close()


@pytest.mark.parametrize(("first", "last"), [(4, 6), (5, 9), (1, 8)])
def test_neighbours_that_were_damaged_together_are_put_back_together(
    store: Store, first: int, last: int
) -> None:
    """Small rows share a page of the disk."""
    for index in range(first, last + 1):
        store.flip(index)
    handle = store.open()
    assert not handle.repair(identity(), store.run[first - 1 : last - 1]), "too few"
    assert handle.repair(identity(), store.run[first - 1 :])
    assert handle.log(identity()).get_range(0, 99) == store.run
    handle.close()
    handle = store.open()
    handle.verify(handle.log(identity()))
    handle.close()


@pytest.mark.parametrize(("met", "begins"), [(7, 4), (4, 4), (3, 3), (9, 9)])
def test_damage_may_have_begun_before_where_it_was_met(store: Store, met: int, begins: int) -> None:
    for index in (4, 5, 6, 7):
        store.flip(index)
    handle = store.open()
    assert handle.first_corrupt(identity(), met) == begins
    handle.close()


def test_damage_to_what_was_pruned_is_none(tmp_path: Path) -> None:
    """The pruned entries still lie in the row with others."""
    disk, run = Disk(), entries(9)
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.append(run[:2])
    log.append(run[2:])
    log.prune_prefix(5)
    store.close()
    blob = bytearray(disk.cache[LOG, 3])
    blob[HEAD_SIZE + 45] ^= 1
    disk.cache[LOG, 3] = bytes(blob)
    store = open_disk(disk, tmp_path)
    assert store.log(identity()).get_range(0, 99) == run[5:]
    assert store.first_corrupt(identity(), 3) == 6
    store.close()


def test_a_damaged_log_lends_what_can_be_read_of_it(store: Store) -> None:
    store.flip(7)
    del store.disk.cache[LOG, 9]
    handle = store.open()
    with pytest.raises(CorruptEntry):
        handle.log(identity())
    for first, lent in ((3, store.run[2:6]), (7, []), (8, [store.run[7]]), (9, [])):
        assert handle.read_for_repair(identity(), first, 1 << 20) == lent
    assert handle.read_for_repair(identity(), 1, 1) == store.run[:1]
    handle.close()


def test_of_a_row_only_what_is_damaged_need_be_given(tmp_path: Path) -> None:
    """Two entries share it, and the first one is good."""
    disk, run = Disk(), entries(6)
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    for at in range(0, 6, 2):
        log.append(run[at : at + 2])
    store.close()
    blob = bytearray(disk.cache[LOG, 3])
    blob[-1] ^= 1
    disk.cache[LOG, 3] = bytes(blob)
    store = open_disk(disk, tmp_path)
    assert store.repair(identity(), run[3:])
    assert store.log(identity()).get_range(0, 99) == run
    store.close()


@pytest.mark.parametrize("acknowledged", [0, 7])
def test_where_nobody_knows_how_the_log_ended_nothing_is_put_there(
    store: Store, acknowledged: int
) -> None:
    """The watermark may be late, and a store in memory has none."""
    good = store.run[:8]
    [row] = pack(good, [entry.sealed for entry in good])
    mark = end_of(good[:acknowledged]) if acknowledged else LogId()

    def rows(*_: int) -> list[tuple[int, bytes]]:
        return [(1, row.blob)]

    assert splice(rows, LogId(), mark, store.run[8:]) is None


def test_what_a_log_is_done_without_is_named_to_whoever_looks(store: Store) -> None:
    store.flip(5)
    handle = store.open()
    assert handle.mark_faulty(identity(), 5)
    handle.close()
    handle = store.open()
    assert "entry 5 was corrupt" in inspect_log(handle, LOG).loss
    # An engine that set aside what it would have dropped keeps it until nothing is missed.
    assert not is_complete(handle._require_usable(), handle._watermark, url="")
    handle.close()


def others(run: list[Entry[Any]], index: int) -> list[Entry[Any]]:
    """What another leader put in their place."""
    return entries(len(run) - index + 1, end_of(run[: index - 1]), size=17)


@pytest.mark.parametrize("index", [5, 9])
def test_what_never_stood_there_is_refused(store: Store, index: int) -> None:
    store.flip(index)
    before = dict(store.disk.cache)
    handle = store.open()
    assert not handle.repair(identity(), others(store.run, index))
    assert not handle.repair(identity(), [])
    handle.close()
    assert store.disk.cache[LOG, index] == before[LOG, index]


def test_the_planted_bug_that_takes_whatever_fits_before_changes_what_was_acknowledged(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def careless(
        rows: ReadSegments, anchor: LogId, mark: LogId, given: list[Entry[Any]]
    ) -> list[Segment]:
        del rows, anchor, mark
        return pack(given[:1], [given[0].sealed])

    monkeypatch.setattr(records_module, "splice", careless)
    with pytest.raises(AssertionError):
        test_what_never_stood_there_is_refused(store, 5)


@pytest.mark.parametrize("damaged", [[4], [4, 8]])
def test_who_gives_an_entry_need_not_have_all_that_follows_it_in_its_row(
    tmp_path: Path, damaged: list[int]
) -> None:
    """As a follower that lags has not; what can be read here still is not asked of him."""
    disk, run = Disk(), entries(9)
    store = open_disk(disk, tmp_path)
    store.log(identity()).append(run)
    store.close()
    blob = bytearray(disk.cache[LOG, 1])
    for index in damaged:
        blob[HEAD_SIZE + sum(len(entry.sealed) for entry in run[:index]) - 1] ^= 1
    disk.cache[LOG, 1] = bytes(blob)
    store = open_disk(disk, tmp_path)
    assert not store.repair(identity(), others(run, 4)[:2])
    assert store.repair(identity(), run[3:5])
    assert store.read_for_repair(identity(), 1, 1 << 20) == run[: 9 if damaged == [4] else 7]
    assert store.repair(identity(), run[3:8])
    assert store.log(identity()).get_range(0, 99) == run
    store.close()


def test_neighbours_behind_what_was_certainly_acknowledged_are_put_back(tmp_path: Path) -> None:
    """The watermark runs behind, and tools do not know a server's. The good row after them is proof."""
    disk, run = Disk(), entries(9)
    store = open_disk(disk, tmp_path)
    store.log(identity()).append(run[:1])
    store.idle()
    for entry in run[1:]:
        store.log(identity()).append([entry])
    abandon(store)
    for index in (4, 5):
        blob = bytearray(disk.cache[LOG, index])
        blob[-1] ^= 1
        disk.cache[LOG, index] = bytes(blob)
    store = open_disk(disk, tmp_path)
    assert store.repair(identity(), run[3:5])
    assert store.log(identity()).get_range(0, 99) == run
    store.close()

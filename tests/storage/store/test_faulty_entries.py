"""A log that was opened without a damaged entry: what lies behind that stays until others take its place."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import CorruptEntry
from mosaik.primitives.entry import HEADER_SIZE, Entry, EntryKind, seal
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.primitives.membership import Configuration, Member, Replica, Role, configuration_codec
from mosaik.primitives.position import IndexRange
from mosaik.storage.store.format.segments import HEAD_SIZE
from mosaik.storage.store.maintenance import clear_faulty
from mosaik.storage.store.store import EngineStore
from tests.storage.support import PEER, Disk, abandon, end_of, entries, hard, identity, open_disk

LOG = identity().group
COUNT = 12
#: Bytes of an entry that are flipped: of its payload, and of its index, behind which a row cannot be walked.
PAYLOAD, INDEX = HEADER_SIZE + 1, 15


class Store:
    """A log of twelve entries, so many in each row; the first names two voters."""

    def __init__(self, path: Path, row: int = 1) -> None:
        self.path, self.disk = path, Disk()
        store = open_disk(self.disk, path)
        log = store.log(identity())
        voters = [Replica(PEER, log.hard_state.store, 0), Replica(b"q" * 32, b"s" * 16, 0)]
        members = Configuration(tuple(Member(voter, Role.VOTER) for voter in voters))
        payload = configuration_codec.encode(members)
        first: Entry[Any] = seal(EntryKind.CONFIG, 1, 1, 1, payload, 0)
        self.run = [first, *entries(8, end_of([first]))]
        self.run += entries(COUNT - 9, end_of(self.run), term=2)
        for at in range(0, COUNT, row):
            log.append(self.run[at : at + row])
        log.write(WriteBatch(hard_state=hard(log, term=2, configs=(1,))))
        store.close()

    def flip(self, index: int, byte: int = PAYLOAD) -> None:
        first = max(start for log, start in self.disk.cache if log == LOG and start <= index)
        blob = bytearray(self.disk.cache[LOG, first])
        before = sum(len(entry.sealed) for entry in self.run[first - 1 : index - 1])
        blob[HEAD_SIZE + before + byte] ^= 1
        self.disk.cache[LOG, first] = bytes(blob)

    def open(self) -> EngineStore:
        return open_disk(self.disk, self.path)

    def mark_faulty(self, *damaged: int, byte: int = PAYLOAD) -> EngineStore:
        """Damages entries, and opens the log without the first of them; its replica votes then."""
        for index in reversed(damaged):
            self.flip(index, byte)
        store = self.open()
        assert store.mark_faulty(identity(), damaged[0])
        log = store.log(identity())
        assert log.suspect == IndexRange(damaged[0], COUNT)
        log.write(WriteBatch(hard_state=hard(log, term=7)))
        return store


def lies_there(store: EngineStore, first: int) -> list[Entry[Any]]:
    return store.read_for_repair(identity(), first, 1 << 20)


@pytest.mark.parametrize("byte", [PAYLOAD, INDEX])
@pytest.mark.parametrize("row", [1, 3, 5, COUNT])
@pytest.mark.parametrize("step", [1, 2, 3, 8])
def test_only_what_is_given_anew_is_written_over(
    tmp_path: Path, row: int, step: int, byte: int
) -> None:
    """Perhaps nobody else has the rest any more, and the leader is lost, too, before it gave all."""
    store = Store(tmp_path, row)
    handle = store.mark_faulty(5, byte=byte)
    log = handle.log(identity())
    for at in range(4, COUNT, step):
        log.append(store.run[at : at + step])
        end = min(at + step, COUNT)
        for _ in range(2):
            assert log.last_id == end_of(store.run[:end])
            assert log.suspect == (IndexRange(end + 1, COUNT) if end < COUNT else None)
            assert lies_there(handle, end + 1) == store.run[end:]
            abandon(handle)
            handle = store.open()
            log = handle.log(identity())
    assert log.get_range(0, 99) == store.run
    handle.verify(log)
    handle.close()


def test_the_rest_of_another_branch_goes(tmp_path: Path) -> None:
    """As soon as an entry can be read that does not continue what the leader gave."""
    store = Store(tmp_path, 5)
    handle = store.mark_faulty(5, 6)
    log = handle.log(identity())
    other = [*store.run[:4], *entries(COUNT - 4, end_of(store.run[:4]), term=3, size=30)]
    log.append(other[4:5])
    assert lies_there(handle, 11) == store.run[10:], "entry 6 cannot tell"
    log.append(other[5:10])
    assert lies_there(handle, 11) == []
    assert log.suspect == IndexRange(11, COUNT)
    abandon(handle)
    handle = store.open()
    log = handle.log(identity())
    assert (log.last_id, log.suspect) == (end_of(other[:10]), IndexRange(11, COUNT))
    log.append(other[10:])
    assert (log.get_range(0, 99), log.suspect) == (other, None)
    handle.close()


@pytest.mark.parametrize("row", [1, 3, COUNT])
@pytest.mark.parametrize("up_to", [2, 4, 99])
def test_pruning_leaves_what_lies_behind(tmp_path: Path, row: int, up_to: int) -> None:
    store = Store(tmp_path, row)
    handle = store.mark_faulty(5)
    log = handle.log(identity())
    log.prune_prefix(up_to)
    up_to = min(up_to, 4)
    for _ in range(2):
        assert log.available() == IndexRange(up_to, 4)
        assert log.last_id == end_of(store.run[:4])
        assert log.suspect == IndexRange(5, COUNT)
        assert lies_there(handle, 6) == store.run[5:]
        abandon(handle)
        handle = store.open()
        log = handle.log(identity())
    log.append(store.run[4:5])
    assert lies_there(handle, 5) == store.run[4:]
    log.append(store.run[5:])
    assert (log.get_range(0, 99), log.suspect) == (store.run[up_to:], None)
    assert log.term_at(9) == 1
    handle.verify(log)
    handle.close()


def test_an_entry_that_was_pruned_since_it_was_read_is_missed_by_nobody(tmp_path: Path) -> None:
    store = Store(tmp_path)
    store.flip(3)
    handle = store.open()
    log = handle.log(identity())
    with pytest.raises(CorruptEntry):
        log.get(3)
    log.prune_prefix(5)
    assert handle.mark_faulty(identity(), 3), "it opens without that"
    assert (log.available(), log.suspect) == (IndexRange(5, COUNT), None)
    handle.close()


@pytest.mark.parametrize("row", [1, 5, COUNT])
def test_it_is_trusted_again_once_all_of_it_can_be_read(tmp_path: Path, row: int) -> None:
    store = Store(tmp_path, row)
    store.mark_faulty(5, 11).close()
    handle = store.open()
    assert not clear_faulty(handle, LOG)
    assert handle.repair(identity(), store.run[4:5])
    assert not clear_faulty(handle, LOG), "another one is damaged"
    assert handle.repair(identity(), store.run[10:])
    assert clear_faulty(handle, LOG)
    assert not clear_faulty(handle, LOG), "it is already"
    log = handle.log(identity())
    assert (log.get_range(0, 99), log.suspect) == (store.run, None)
    assert log.hard_state.term == 7
    assert [log.term_at(index) for index in (9, 10)] == [1, 2]
    handle.verify(log)
    handle.close()


def test_what_an_engine_has_lost_besides_stays_suspect(tmp_path: Path) -> None:
    """The watermark, which knew of it, follows what the replica could still read."""
    store = Store(tmp_path)
    del store.disk.cache[LOG, COUNT]
    store.mark_faulty(5).close()
    handle = store.open()
    assert handle.repair(identity(), store.run[4:5])
    assert clear_faulty(handle, LOG)
    log = handle.log(identity())
    assert log.get_range(0, 99) == store.run[:-1]
    assert log.suspect == IndexRange(COUNT, COUNT)
    handle.close()


def test_an_end_that_the_watermark_misses_is_not_trusted(tmp_path: Path) -> None:
    store = Store(tmp_path)
    del store.disk.cache[LOG, COUNT]
    handle = store.open()
    assert handle.mark_faulty(identity(), COUNT)
    abandon(handle)  # nothing was written to the log since
    handle = store.open()
    assert not clear_faulty(handle, LOG)
    assert handle.repair(identity(), store.run[-1:])
    assert clear_faulty(handle, LOG)
    assert handle.log(identity()).get_range(0, 99) == store.run
    handle.close()


def test_nothing_of_another_branch_is_trusted(tmp_path: Path) -> None:
    """The entry that would tell is damaged, and the one that stood there does not fit any more."""
    store = Store(tmp_path)
    handle = store.mark_faulty(5, 6)
    handle.log(identity()).append(entries(1, end_of(store.run[:4]), term=3, size=30))
    handle.close()
    handle = store.open()
    assert not handle.repair(identity(), store.run[5:6])
    assert not clear_faulty(handle, LOG)
    assert handle.log(identity()).suspect == IndexRange(6, COUNT)
    handle.close()


def test_the_anchor_is_continued_by_what_is_trusted(tmp_path: Path) -> None:
    store = Store(tmp_path)
    handle = store.mark_faulty(5)
    log = handle.log(identity())
    log.write(WriteBatch(reset_to=LogId(1, 4, 99)))
    handle.close()
    handle = store.open()
    assert not clear_faulty(handle, LOG), "a reset ends it"
    assert handle.log(identity()).suspect is None
    handle.close()

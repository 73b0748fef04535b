"""Tests of a log with an entry marked faulty. The later entries are kept until they are overwritten."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from mosaik.errors import CorruptEntry
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.primitives.position import IndexRange
from mosaik.storage.framework.batch import plan_batch
from mosaik.storage.framework.maintenance import clear_faulty
from tests.storage.framework.stored_log import COUNT, INDEX, LOG, PAYLOAD, StoredLog, stored_entries
from tests.storage.support import abandon, end_of, entries, identity


@pytest.mark.slow_variants
@pytest.mark.parametrize("byte", [PAYLOAD, INDEX])
@pytest.mark.parametrize("per_segment", [1, 3, 5, COUNT])
@pytest.mark.parametrize("step", [1, 2, 3, 8])
def test_append_overwrites_only_entries_with_same_index(
    tmp_path: Path, per_segment: int, step: int, byte: int
) -> None:
    """The remaining entries may be the last copies, and the leader may fail before it has sent them all."""
    stored = StoredLog(tmp_path, per_segment)
    store = stored.mark_faulty(5, byte=byte)
    log = store.log(identity())
    for at in range(4, COUNT, step):
        log.append(stored.run[at : at + step])
        end = min(at + step, COUNT)
        for _ in range(2):
            assert log.last_id == end_of(stored.run[:end])
            assert log.suspect == (IndexRange(end + 1, COUNT) if end < COUNT else None)
            assert stored_entries(store, end + 1) == stored.run[end:]
            abandon(store)
            store = stored.open()
            log = store.log(identity())
    assert log.get_range(0, 99) == stored.run
    store.verify(log)
    store.close()


def test_append_discards_stored_entries_of_another_branch(tmp_path: Path) -> None:
    """They are discarded as soon as a readable entry does not continue the leader's entries."""
    stored = StoredLog(tmp_path, 5)
    store = stored.mark_faulty(5, 6)
    log = store.log(identity())
    other = [*stored.run[:4], *entries(COUNT - 4, end_of(stored.run[:4]), term=3, size=30)]
    log.append(other[4:5])
    assert stored_entries(store, 11) == stored.run[10:], (
        "entry 6 is corrupt, so its branch is unknown"
    )
    log.append(other[5:10])
    assert stored_entries(store, 11) == []
    assert log.suspect == IndexRange(11, COUNT)
    abandon(store)
    store = stored.open()
    log = store.log(identity())
    assert (log.last_id, log.suspect) == (end_of(other[:10]), IndexRange(11, COUNT))
    log.append(other[10:])
    assert (log.get_range(0, 99), log.suspect) == (other, None)
    store.close()


@pytest.mark.slow_variants
@pytest.mark.parametrize("per_segment", [1, 3, COUNT])
@pytest.mark.parametrize("up_to", [2, 4, 99])
def test_pruning_keeps_entries_after_faulty_one(
    tmp_path: Path, per_segment: int, up_to: int
) -> None:
    stored = StoredLog(tmp_path, per_segment)
    store = stored.mark_faulty(5)
    log = store.log(identity())
    log.prune_prefix(up_to)
    up_to = min(up_to, 4)
    for _ in range(2):
        assert log.available() == IndexRange(up_to, 4)
        assert log.last_id == end_of(stored.run[:4])
        assert log.suspect == IndexRange(5, COUNT)
        assert stored_entries(store, 6) == stored.run[5:]
        abandon(store)
        store = stored.open()
        log = store.log(identity())
    log.append(stored.run[4:5])
    assert stored_entries(store, 5) == stored.run[4:]
    log.append(stored.run[5:])
    assert (log.get_range(0, 99), log.suspect) == (stored.run[up_to:], None)
    assert log.term_at(9) == 1
    store.verify(log)
    store.close()


def test_mark_faulty_on_pruned_entry_changes_nothing(tmp_path: Path) -> None:
    stored = StoredLog(tmp_path)
    stored.flip(3)
    store = stored.open()
    log = store.log(identity())
    with pytest.raises(CorruptEntry):
        log.get(3)
    log.prune_prefix(5)
    assert store.repairs.mark_faulty(identity(), 3), "the log opens without that entry"
    assert (log.available(), log.suspect) == (IndexRange(5, COUNT), None)
    store.close()


@pytest.mark.parametrize("per_segment", [1, 5, COUNT])
def test_clear_faulty_succeeds_once_all_entries_are_readable(
    tmp_path: Path, per_segment: int
) -> None:
    stored = StoredLog(tmp_path, per_segment)
    stored.mark_faulty(5, 11).close()
    store = stored.open()
    assert not clear_faulty(store, LOG)
    assert store.repairs.repair(identity(), stored.run[4:5])
    assert not clear_faulty(store, LOG), "another entry is still corrupt"
    assert store.repairs.repair(identity(), stored.run[10:])
    assert clear_faulty(store, LOG)
    assert not clear_faulty(store, LOG), "it is cleared already"
    log = store.log(identity())
    assert (log.get_range(0, 99), log.suspect) == (stored.run, None)
    assert log.hard_state.term == 7
    assert [log.term_at(index) for index in (9, 10)] == [1, 2]
    store.verify(log)
    store.close()


def test_lost_last_entry_stays_suspect_after_clear_faulty(tmp_path: Path) -> None:
    """The watermark has followed the shortened log, so only the record still knows of that entry."""
    stored = StoredLog(tmp_path)
    del stored.disk.cache[LOG, COUNT]
    stored.mark_faulty(5).close()
    store = stored.open()
    assert store.repairs.repair(identity(), stored.run[4:5])
    assert clear_faulty(store, LOG)
    log = store.log(identity())
    assert log.get_range(0, 99) == stored.run[:-1]
    assert log.suspect == IndexRange(COUNT, COUNT)
    store.close()


def test_clear_faulty_fails_while_acknowledged_end_is_missing(tmp_path: Path) -> None:
    stored = StoredLog(tmp_path)
    del stored.disk.cache[LOG, COUNT]
    store = stored.open()
    assert store.repairs.mark_faulty(identity(), COUNT)
    abandon(store)  # Nothing was written to the log since.
    store = stored.open()
    assert not clear_faulty(store, LOG)
    assert store.repairs.repair(identity(), stored.run[-1:])
    assert clear_faulty(store, LOG)
    assert store.log(identity()).get_range(0, 99) == stored.run
    store.close()


def test_repair_refuses_entry_of_replaced_branch(tmp_path: Path) -> None:
    """Entry 6 is corrupt, and its original no longer continues the new entry 5."""
    stored = StoredLog(tmp_path)
    store = stored.mark_faulty(5, 6)
    store.log(identity()).append(entries(1, end_of(stored.run[:4]), term=3, size=30))
    store.close()
    store = stored.open()
    assert not store.repairs.repair(identity(), stored.run[5:6])
    assert not clear_faulty(store, LOG)
    assert store.log(identity()).suspect == IndexRange(6, COUNT)
    store.close()


def test_reset_clears_faulty_entry(tmp_path: Path) -> None:
    stored = StoredLog(tmp_path)
    store = stored.mark_faulty(5)
    log = store.log(identity())
    log.write(WriteBatch(reset_to=LogId(1, 4, 99)))
    store.close()
    store = stored.open()
    assert not clear_faulty(store, LOG), "the reset has cleared it"
    assert store.log(identity()).suspect is None
    store.close()


def test_append_does_not_search_suspect_range_beyond_last_segment(tmp_path: Path) -> None:
    """A server that was rolled back may lack many entries, and each read is a round trip to it."""
    stored = StoredLog(tmp_path)
    store = stored.open()
    lost = IndexRange(COUNT + 1, 10_000)
    state = replace(store.log(identity()).slot.state, suspect=lost, has_corrupt_tail=True)
    read = Mock(wraps=store.catalog.segments(LOG))
    batch = WriteBatch(entries=entries(1, end_of(stored.run), term=2))
    plan = plan_batch(batch, state, read, store=store.metadata.store, identity=identity())
    assert plan.new_state.suspect == IndexRange(COUNT + 2, 10_000)
    assert read.call_count < 10
    store.close()

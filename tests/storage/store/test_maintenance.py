"""Tools open a store whoever's it is, look at what is damaged in it, and make nothing that is not there."""

from __future__ import annotations

from pathlib import Path

import pytest

from mosaik.errors import (
    CorruptEntry,
    InvalidBatch,
    StorageFull,
    StorageLocked,
    StorageUnavailable,
)
from mosaik.primitives.entry import HEADER_SIZE
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.storage import open_existing, open_storage
from mosaik.storage.store.format.segments import HEAD_SIZE
from mosaik.storage.store.format.watermark import Header, Watermark
from mosaik.storage.store.maintenance import inspect_log, reset_log, scan_inspected_log
from mosaik.storage.store.pool import SharedStore
from mosaik.storage.store.store import EngineStore
from mosaik.storage.store.verify import Finding, find_corruption
from tests.storage.stores import place_of, url_of
from tests.storage.support import (
    OTHER,
    PEER,
    Disk,
    end_of,
    entries,
    hard,
    identity,
    open_disk,
)

RUN = entries(100)


def fill(backend: str, directory: Path, *, peer: bytes = PEER) -> None:
    store = open_storage(backend, peer=peer, data_dir=directory)
    store.log(identity(peer=peer)).append(RUN)
    store.close()


def test_it_is_opened_as_its_owner(durable_backend: str, tmp_path: Path) -> None:
    fill(durable_backend, tmp_path, peer=OTHER)
    store = open_existing(url_of(durable_backend, tmp_path))
    assert store.logs() == [identity(peer=OTHER)]
    assert store.log(identity(peer=OTHER)).get_range(0, 999) == RUN
    store.close()
    store = open_existing(durable_backend, data_dir=tmp_path)
    assert store.logs() == [identity(peer=OTHER)]
    store.close()


def test_what_stands_in_front_does_not_matter(durable_backend: str, tmp_path: Path) -> None:
    fill(durable_backend, tmp_path, peer=OTHER)
    store = open_existing(f"slow+{url_of(durable_backend, tmp_path, 'delay=0s')}")
    assert store.logs() == [identity(peer=OTHER)]
    store.close()


def test_nothing_is_made_where_nothing_is(durable_backend: str, tmp_path: Path) -> None:
    with pytest.raises(StorageUnavailable, match="there is no store"):
        open_existing(url_of(durable_backend, tmp_path))
    assert not list(tmp_path.iterdir())
    place = place_of(durable_backend, tmp_path)
    if durable_backend == "sqlite":
        place.write_text("a letter")
    else:
        place.mkdir()
        (place / "letter").write_text("a letter")
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(StorageUnavailable, match="not a store of mosaik"):
        open_existing(url_of(durable_backend, tmp_path))
    assert sorted(tmp_path.rglob("*")) == before


def test_memory_has_nothing_that_could_be_there() -> None:
    with pytest.raises(StorageUnavailable, match="there is no store"):
        open_existing("memory")


def test_one_that_is_in_use_is_locked(durable_backend: str, tmp_path: Path) -> None:
    store = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
    with pytest.raises(StorageLocked, match="process"):
        open_existing(url_of(durable_backend, tmp_path))
    store.close()


def test_one_that_an_opening_would_empty_is_left_alone(
    durable_backend: str, tmp_path: Path
) -> None:
    fill(f"{url_of(durable_backend, tmp_path)}sync=os", tmp_path)
    place = place_of(durable_backend, tmp_path)
    beside = Path(f"{place}.watermark") if place.is_file() else place / "mosaik.watermark"
    watermark = Watermark.open(beside)
    assert watermark is not None
    header = watermark.header
    watermark.write_header(Header(header.store, header.sync, b"another boot....", clean=False))
    with pytest.raises(StorageUnavailable, match="when the machine stopped"):
        open_existing(url_of(durable_backend, tmp_path))
    watermark.write_header(header)
    watermark.close()
    store = open_existing(url_of(durable_backend, tmp_path))
    assert store.log(identity()).get_range(0, 999) == RUN
    store.close()


# -- looking ----------------------------------------------------------------------------------------


def damage(disk: Disk, index: int, *, header: bool = False) -> None:
    """Flips a bit of one entry's payload, or of its header, in the row that holds it."""
    for key, blob in disk.cache.items():
        log, first = key
        offset, at = HEAD_SIZE, first
        while first >= 0 and log == identity().group and offset < len(blob):
            if at == index:
                place = offset + (4 if header else HEADER_SIZE + 1)
                changed = bytearray(blob)
                changed[place] ^= 1
                disk.cache[key] = bytes(changed)
                return
            offset += HEADER_SIZE + int.from_bytes(blob[offset + 4 : offset + 8], "big")
            at += 1
    raise AssertionError(f"no entry {index}")


def written(disk: Disk, directory: Path) -> None:
    store = open_disk(disk, directory)
    log = store.log(identity())
    for at in range(0, 100, 10):
        log.append(RUN[at : at + 10])
    store.close()


def findings(disk: Disk, directory: Path) -> list[Finding]:
    store = open_disk(disk, directory)
    try:
        return list(scan_inspected_log(inspect_log(store, identity().group)))
    finally:
        store.close()


def test_a_good_log_has_no_findings(tmp_path: Path) -> None:
    disk = Disk()
    written(disk, tmp_path)
    assert findings(disk, tmp_path) == []
    store = open_disk(disk, tmp_path)
    reached: list[int] = []
    assert list(find_corruption(store.log(identity()), reached.append)) == []
    assert reached[-1] == 100


def test_every_bad_entry_is_named(tmp_path: Path) -> None:
    disk = Disk()
    written(disk, tmp_path)
    for index in (13, 14, 55, 98):
        damage(disk, index)
    checksum = "its checksum does not match its content"
    named = [(13, 14, checksum), (55, 55, checksum), (98, 98, checksum)]
    assert findings(disk, tmp_path) == [Finding(*each) for each in named]


def test_what_lies_behind_a_damaged_length_is_named_too(tmp_path: Path) -> None:
    disk = Disk()
    written(disk, tmp_path)
    damage(disk, 36, header=True)
    found = findings(disk, tmp_path)
    assert [(each.first, each.last) for each in found] == [(36, 36), (37, 40)]
    assert "corruption before it" in found[1].reason


def test_missing_entries_are_named_to_the_last_that_was_acknowledged(tmp_path: Path) -> None:
    disk = Disk()
    written(disk, tmp_path)
    group = identity().group
    disk.cache = {
        key: blob for key, blob in disk.cache.items() if key not in {(group, 91), (group, 41)}
    }
    store = open_disk(disk, tmp_path)
    with pytest.raises(CorruptEntry, match="100 entries were acknowledged"):
        store.log(identity())
    store.close()
    assert [(each.first, each.last) for each in findings(disk, tmp_path)] == [(41, 50), (91, 100)]


def test_a_suspect_tail_is_named_as_such(tmp_path: Path) -> None:
    disk = Disk()
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.append(RUN[:90])
    store.idle()  # the watermark stands at 90
    log.append(RUN[90:])
    store._mark_poisoned(KeyboardInterrupt("killed"))
    damage(disk, 97)
    (found,) = findings(disk, tmp_path)
    assert (found.first, found.last, found.suspect) == (97, 100, True)


def test_a_view_is_not_written_to(tmp_path: Path) -> None:
    disk = Disk()
    written(disk, tmp_path)
    store = open_disk(disk, tmp_path)
    look = inspect_log(store, identity().group)
    with pytest.raises(InvalidBatch, match="a read-only view"):
        look.log.append(entries(1, after=end_of(RUN)))
    log = store.log(identity())
    assert log.last_id == end_of(RUN)
    with pytest.raises(StorageLocked):
        inspect_log(store, identity().group)


def test_a_log_is_given_up_without_being_opened(durable_backend: str, tmp_path: Path) -> None:
    store = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
    log = store.log(identity())
    log.append(RUN)
    store.log(identity("other")).append(RUN)
    before = log.hard_state.store
    store.close()
    store = open_existing(durable_backend, data_dir=tmp_path)
    assert isinstance(store, SharedStore)
    assert isinstance(store.shared, EngineStore)
    fresh = reset_log(store.shared, identity().group)
    assert fresh is not None
    assert fresh.store != before
    log = store.log(identity())
    assert log.hard_state == fresh
    assert log.last_id.index == 0
    assert log.get_range(0, 999) == []
    assert store.log(identity("other")).get_range(0, 999) == RUN
    store.close()
    store = open_existing(durable_backend, data_dir=tmp_path)
    assert store.log(identity()).hard_state == fresh
    store.close()


def test_a_log_whose_record_is_damaged_can_be_given_up(tmp_path: Path) -> None:
    disk, group = Disk(), identity("a").group
    store = open_disk(disk, tmp_path)
    for name in "ab":
        store.log(identity(name)).append(entries(5))
    store.close()
    (key,) = (key for key in disk.cache if key[0] == group and key[1] < 0)
    disk.cache[key] = disk.cache[key][:-1] + bytes([disk.cache[key][-1] ^ 1])
    store = open_disk(disk, tmp_path)
    assert reset_log(store, group) is None
    assert store.log(identity("a")).last_id == LogId()
    assert store.log(identity("b")).last_id.index == 5
    store.close()


@pytest.mark.parametrize("lost", ["vote", "entries"])
def test_a_damaged_log_is_refused_until_it_is_given_up(tmp_path: Path, lost: str) -> None:
    """Giving it up may fail for want of room, or be cut short before and after its only transaction."""
    disk, group = Disk(), identity().group
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.append(RUN[:6])
    before = dict(disk.cache)
    log.write(
        WriteBatch(hard_state=hard(log, term=7)) if lost == "vote" else WriteBatch(entries=RUN[6:9])
    )
    store.close()
    disk.cache = before

    def refused() -> EngineStore:
        store = open_disk(disk, tmp_path)
        with pytest.raises(CorruptEntry):
            store.log(identity())
        return store

    store, disk.full = refused(), True
    with pytest.raises(StorageFull):
        reset_log(store, group)
    store.close()
    store, disk.full = refused(), False
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Watermark, "remove", _killed)
        with pytest.raises(KeyboardInterrupt):
            reset_log(store, group)
    store.close()
    store = refused()
    assert reset_log(store, group) is not None
    assert store.log(identity()).last_id == LogId()
    store.close()


def _killed(*_: object) -> None:
    raise KeyboardInterrupt

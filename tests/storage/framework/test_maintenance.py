"""Tests of what offline tools do: open an existing store, inspect its logs, and reset them."""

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
from mosaik.storage.framework.format.segments import HEAD_SIZE
from mosaik.storage.framework.format.watermark import Watermark
from mosaik.storage.framework.maintenance import inspect_log, reset_log, scan_inspected_log
from mosaik.storage.framework.pool import Store
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.framework.verify import Finding, scan_entries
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


def test_open_existing_opens_store_as_its_owner(durable_backend: str, tmp_path: Path) -> None:
    fill(durable_backend, tmp_path, peer=OTHER)
    store = open_existing(url_of(durable_backend, tmp_path))
    assert store.logs() == [identity(peer=OTHER)]
    assert store.log(identity(peer=OTHER)).get_range(0, 999) == RUN
    store.close()
    store = open_existing(durable_backend, data_dir=tmp_path)
    assert store.logs() == [identity(peer=OTHER)]
    store.close()


def test_open_existing_works_through_wrapper(durable_backend: str, tmp_path: Path) -> None:
    fill(durable_backend, tmp_path, peer=OTHER)
    store = open_existing(f"switched+{url_of(durable_backend, tmp_path)}", data_dir=tmp_path)
    assert store.logs() == [identity(peer=OTHER)]
    store.close()


def test_open_existing_creates_nothing_without_a_store(
    durable_backend: str, tmp_path: Path
) -> None:
    with pytest.raises(StorageUnavailable, match="there is no store"):
        open_existing(url_of(durable_backend, tmp_path))
    assert not list(tmp_path.iterdir())
    path = place_of(durable_backend, tmp_path)
    if durable_backend == "sqlite":
        path.write_text("a letter")
    else:
        path.mkdir()
        (path / "letter").write_text("a letter")
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(StorageUnavailable, match="not a store of mosaik"):
        open_existing(url_of(durable_backend, tmp_path))
    assert sorted(tmp_path.rglob("*")) == before


def test_open_existing_refuses_memory_backend() -> None:
    with pytest.raises(StorageUnavailable, match="there is no store"):
        open_existing("memory")


def test_open_existing_refuses_store_in_use(durable_backend: str, tmp_path: Path) -> None:
    store = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
    with pytest.raises(StorageLocked, match="process"):
        open_existing(url_of(durable_backend, tmp_path))
    store.close()


# -- Inspecting and resetting logs -----------------------------------------------------------------


def corrupt_entry(disk: Disk, index: int, *, header: bool = False) -> None:
    """Flip a bit in one entry's payload or header."""
    for key, blob in disk.cache.items():
        log, first = key
        offset, at = HEAD_SIZE, first
        while first >= 0 and log == identity().group and offset < len(blob):
            if at == index:
                path = offset + (4 if header else HEADER_SIZE + 1)
                changed = bytearray(blob)
                changed[path] ^= 1
                disk.cache[key] = bytes(changed)
                return
            offset += HEADER_SIZE + int.from_bytes(blob[offset + 4 : offset + 8], "big")
            at += 1
    raise AssertionError(f"no entry {index}")


def write_log(disk: Disk, directory: Path) -> None:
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


def test_scan_of_valid_log_has_no_findings(tmp_path: Path) -> None:
    disk = Disk()
    write_log(disk, tmp_path)
    assert findings(disk, tmp_path) == []
    store = open_disk(disk, tmp_path)
    reached: list[int] = []
    assert list(scan_entries(store.log(identity()), 100, 100, reached.append)) == []
    assert reached[-1] == 100


def test_scan_reports_every_corrupt_entry(tmp_path: Path) -> None:
    disk = Disk()
    write_log(disk, tmp_path)
    for index in (13, 14, 55, 98):
        corrupt_entry(disk, index)
    checksum = "its checksum does not match its content"
    named = [(13, 14, checksum), (55, 55, checksum), (98, 98, checksum)]
    assert findings(disk, tmp_path) == [Finding(*each) for each in named]


def test_scan_reports_entries_hidden_by_corrupt_length(tmp_path: Path) -> None:
    disk = Disk()
    write_log(disk, tmp_path)
    corrupt_entry(disk, 36, header=True)
    found = findings(disk, tmp_path)
    assert [(each.first, each.last) for each in found] == [(36, 36), (37, 40)]
    assert "corruption before it" in found[1].reason


def test_scan_reports_missing_entries_up_to_watermark(tmp_path: Path) -> None:
    disk = Disk()
    write_log(disk, tmp_path)
    group = identity().group
    disk.cache = {
        key: blob for key, blob in disk.cache.items() if key not in {(group, 91), (group, 41)}
    }
    store = open_disk(disk, tmp_path)
    with pytest.raises(CorruptEntry, match="100 entries were acknowledged"):
        store.log(identity())
    store.close()
    assert [(each.first, each.last) for each in findings(disk, tmp_path)] == [(41, 50), (91, 100)]


def test_scan_reports_tail_beyond_watermark_as_suspect(tmp_path: Path) -> None:
    disk = Disk()
    store = open_disk(disk, tmp_path)
    log = store.log(identity())
    log.append(RUN[:90])
    store.idle()  # The watermark is at entry 90.
    log.append(RUN[90:])
    store.access.mark_poisoned(KeyboardInterrupt("killed"))
    corrupt_entry(disk, 97)
    (found,) = findings(disk, tmp_path)
    assert (found.first, found.last, found.suspect) == (97, 100, True)


def test_inspected_log_is_read_only_and_must_be_closed(tmp_path: Path) -> None:
    disk = Disk()
    write_log(disk, tmp_path)
    store = open_disk(disk, tmp_path)
    inspected = inspect_log(store, identity().group)
    with pytest.raises(InvalidBatch, match="a read-only view"):
        inspected.log.append(entries(1, after=end_of(RUN)))
    log = store.log(identity())
    assert log.last_id == end_of(RUN)
    with pytest.raises(StorageLocked):
        inspect_log(store, identity().group)


@pytest.mark.slow_variants
def test_reset_log_empties_one_log_with_new_store_id(durable_backend: str, tmp_path: Path) -> None:
    store = open_storage(durable_backend, peer=PEER, data_dir=tmp_path)
    log = store.log(identity())
    log.append(RUN)
    store.log(identity("other")).append(RUN)
    before = log.hard_state.store
    store.close()
    store = open_existing(durable_backend, data_dir=tmp_path)
    assert isinstance(store, Store)
    assert isinstance(store.shared, EngineStore)
    hard_state = reset_log(store.shared, identity().group)
    assert hard_state is not None
    assert hard_state.store != before
    log = store.log(identity())
    assert log.hard_state == hard_state
    assert log.last_id.index == 0
    assert log.get_range(0, 999) == []
    assert store.log(identity("other")).get_range(0, 999) == RUN
    store.close()
    store = open_existing(durable_backend, data_dir=tmp_path)
    assert store.log(identity()).hard_state == hard_state
    store.close()


def test_reset_log_deletes_log_with_corrupt_metadata(tmp_path: Path) -> None:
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
def test_corrupt_log_is_refused_until_reset_completes(tmp_path: Path, lost: str) -> None:
    """The reset may fail on a full disk, or be interrupted after its transaction."""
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

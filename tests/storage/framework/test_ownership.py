"""Tests of the checks on a store's owner and on its logs' identities."""

import sqlite3
from pathlib import Path

import msgspec
import pytest

from mosaik.encoding.digest import short
from mosaik.errors import (
    CorruptEntry,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.storage import open_storage
from mosaik.storage.framework import catalog, ownership
from mosaik.storage.framework.format import metadata
from mosaik.storage.framework.format.metadata import STORE_KEY, StoreMetadata
from tests.storage.support import (
    OTHER,
    PEER,
    Disk,
    entries,
    identity,
    open_disk,
)


@pytest.fixture
def disk() -> Disk:
    return Disk()


def test_store_refuses_another_node(disk: Disk, tmp_path: Path) -> None:
    open_disk(disk, tmp_path).close()
    with pytest.raises(
        StorageMismatch, match="belongs to node 7070707070, not to 6f6f6f6f6f"
    ) as caught:
        open_disk(disk, tmp_path, peer=OTHER)
    assert caught.value.part == "peer"
    store = open_disk(disk, tmp_path)
    with pytest.raises(StorageMismatch):
        store.log(identity(peer=OTHER))
    store.close()


def test_changed_component_error_names_values_and_remedy(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    store.log(identity("a", machine="counter", heartbeat_interval="0.5")).append(entries(1))
    store.close()
    store = open_disk(disk, tmp_path)
    changed = identity("a", machine="counter", heartbeat_interval="0.25")
    changed = type(changed)(
        group=b"n" * 32, peer=changed.peer, key=changed.key, components=changed.components
    )
    with pytest.raises(StorageMismatch, match=r"'0\.5' and now is '0\.25'.*log rebind") as caught:
        store.log(changed)
    assert caught.value.part == "heartbeat_interval"
    assert [log.group for log in store.logs()] == [identity("a").group]
    store.log(identity("another key", machine="counter"))
    store.close()


@pytest.mark.parametrize(
    ("old", "new", "change"),
    [
        ({}, {"ticket.0": "ab"}, "added"),
        ({"ticket.0": "ab"}, {}, "removed"),
        ({"ticket.0": "ab"}, {"ticket.0": "cd"}, "changed"),
    ],
)
def test_changed_ticket_validator_is_described_in_words(
    old: dict[str, str], new: dict[str, str], change: str
) -> None:
    stored = msgspec.structs.replace(identity("a"), components=old)
    requested = type(stored)(group=b"n" * 32, peer=stored.peer, key=stored.key, components=new)
    with pytest.raises(StorageMismatch, match=rf"validator \(ticket\.0\) has been {change}"):
        ownership.check_components(requested, stored, "memory://")


def test_store_refuses_same_group_with_another_key(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    mine = identity("a")
    store.log(mine)
    with pytest.raises(StorageMismatch, match="another key"):
        store.log(type(mine)(group=mine.group, peer=mine.peer, key=b"x" * 32))
    store.close()


@pytest.mark.parametrize("field", ["group", "peer", "key"])
def test_store_refuses_id_of_wrong_length(disk: Disk, tmp_path: Path, field: str) -> None:
    store = open_disk(disk, tmp_path)
    short = msgspec.structs.replace(identity(), **{field: b"short"})
    with pytest.raises(ValueError, match=field):
        store.log(short)
    store.close()


def test_store_id_survives_reopening(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    first = store.log(identity()).hard_state.store
    store.close()
    store = open_disk(disk, tmp_path)
    assert store.log(identity()).hard_state.store == first
    store.close()


def test_store_without_its_watermark_is_refused(disk: Disk, tmp_path: Path) -> None:
    open_disk(disk, tmp_path).close()
    (tmp_path / "mosaik.watermark").unlink()
    with pytest.raises(CorruptEntry, match=r"watermark .* is missing"):
        open_disk(disk, tmp_path)


def test_watermark_of_another_store_is_refused(disk: Disk, tmp_path: Path) -> None:
    open_disk(disk, tmp_path / "a").close()
    open_disk(Disk(), tmp_path / "b").close()
    (tmp_path / "b" / "mosaik.watermark").replace(tmp_path / "a" / "mosaik.watermark")
    with pytest.raises(StorageMismatch, match="belongs to store") as caught:
        open_disk(disk, tmp_path / "a")
    assert caught.value.part == "store"


def test_interrupted_store_creation_is_repeated(disk: Disk, tmp_path: Path) -> None:
    # The watermark is created first, because a stamped store without one could never be opened.
    open_disk(disk, tmp_path).close()
    disk.cache.clear()
    open_disk(disk, tmp_path).close()


def test_logs_without_store_metadata_are_refused(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    store.log(identity())
    store.close()
    del disk.cache[STORE_KEY, -1]
    with pytest.raises(CorruptEntry, match="its own metadata is gone"):
        open_disk(disk, tmp_path)


def test_foreign_sqlite_database_is_refused_untouched(tmp_path: Path) -> None:
    pytest.importorskip("sqlalchemy")
    path = tmp_path / "app.db"
    with sqlite3.connect(path) as foreign:
        foreign.execute("CREATE TABLE alembic_version (version_num VARCHAR(32) NOT NULL)")
        foreign.execute("INSERT INTO alembic_version VALUES ('0001')")
    foreign.close()
    before = path.read_bytes()
    for _ in range(2):
        with pytest.raises(StorageUnavailable, match="does not belong to a store of mosaik"):
            open_storage(f"sqlite://{path}", peer=PEER)
    assert path.read_bytes() == before
    assert [each.name for each in tmp_path.iterdir()] == ["app.db"]


def test_foreign_lmdb_database_is_refused_untouched(tmp_path: Path) -> None:
    """Otherwise mosaik would add its keys to it."""
    lmdb = pytest.importorskip("lmdb")
    with lmdb.open(str(tmp_path)) as foreign, foreign.begin(write=True) as transaction:
        transaction.put(b"their", b"value")
    before = {each.name: each.read_bytes() for each in tmp_path.iterdir()}
    for _ in range(2):
        with pytest.raises(
            StorageUnavailable, match=r"data\.mdb does not belong to a store of mosaik"
        ):
            open_storage(f"lmdb://{tmp_path}", peer=PEER)
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == before


def test_store_of_newer_format_is_refused(
    disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    newer = metadata.FORMAT + 1
    monkeypatch.setattr(metadata, "FORMAT", newer)
    open_disk(disk, tmp_path).close()
    monkeypatch.undo()
    with pytest.raises(StorageMismatch, match=f"format {newer}"):
        open_disk(disk, tmp_path)


def test_bit_flip_in_format_version_is_reported_as_corruption() -> None:
    """The error must not tell the user to install a newer version."""
    written = metadata.store_metadata_codec.encode(StoreMetadata.new(b"s" * 16, b"p" * 32, "disk"))
    for bit in range(16):
        changed = int.from_bytes(written[:2]) ^ 1 << bit
        with pytest.raises(CorruptEntry, match="checksum"):
            metadata.store_metadata_codec.decode(changed.to_bytes(2) + written[2:], url="disk")


def test_corrupt_metadata_error_names_its_group(disk: Disk, tmp_path: Path) -> None:
    """The caller may be opening another log, and needs to know which one is corrupt."""
    store = open_disk(disk, tmp_path)
    store.log(identity("a"))
    store.close()
    disk.cache[identity("a").group, -1] = bytes(90)
    store = open_disk(disk, tmp_path)
    for ask in (lambda: store.log(identity("b")), store.logs):
        with pytest.raises(CorruptEntry, match=f"group {short(identity('a').group)}: the metadata"):
            ask()
    store.close()


def test_store_refuses_more_logs_than_watermark_holds(
    disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With one more log, the next open would refuse the whole store."""
    monkeypatch.setattr(catalog, "MAX_LOGS", 2)
    store = open_disk(disk, tmp_path)
    for name in ("a", "b"):
        store.log(identity(name))
    with pytest.raises(StorageMismatch, match="limit of 2 logs"):
        store.log(identity("c"))
    store.log(identity("a")).delete()
    store.log(identity("c"))
    store.close()


def test_store_keeps_nothing_of_a_deleted_log_in_memory(disk: Disk, tmp_path: Path) -> None:
    store = open_disk(disk, tmp_path)
    store.log(identity("a"), bytes).delete()
    assert not store.decoders
    assert store.catalog._by_key == {}
    store.close()

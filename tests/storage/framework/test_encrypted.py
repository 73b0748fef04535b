"""An encrypted store: wrong keys, tampering, corruption and a change of key."""

from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from mosaik import EncryptionKey, IndexRange
from mosaik.errors import CorruptEntry, StorageFull, StorageMismatch
from mosaik.primitives.encryption import using_keys
from mosaik.primitives.run import runs_of
from mosaik.storage import Change
from mosaik.storage.framework.format.segments import HEAD_SIZE, pack
from mosaik.storage.framework.store import EngineStore
from tests.storage.support import OTHER, PEER, Disk, DiskEngine, entries, identity, open_disk

KEY, NEW_KEY = EncryptionKey.generate(), EncryptionKey.generate()
#: Both logs hold these entries, in segments that begin at 1, 11 and 21.
ENTRIES = entries(30)
ONE, TWO = identity("one"), identity("two")
META = -1


def open_with(
    disk: Disk, path: Path, *keys: EncryptionKey, engine: type[DiskEngine] = DiskEngine
) -> closing[EngineStore]:
    with using_keys(keys):
        return closing(open_disk(disk, path, engine=engine))


def filled(path: Path, *keys: EncryptionKey, peer: bytes = PEER) -> Disk:
    disk = Disk()
    with using_keys(keys), closing(open_disk(disk, path, peer=peer)) as store:
        for name in ("one", "two"):
            log = store.log(identity(name, peer=peer))
            for start in (0, 10, 20):
                log.append(ENTRIES[start : start + 10])
    return disk


def flipped(blob: bytes) -> bytes:
    return blob[:-1] + bytes([blob[-1] ^ 1])


@pytest.mark.parametrize(
    ("written", "given", "message"),
    [
        ((KEY,), (), f"encrypted with the key {KEY.id}, but no key"),
        ((KEY,), (NEW_KEY,), f"encrypted with the key {KEY.id}, but only {NEW_KEY.id}"),
        ((), (KEY,), "not encrypted.*mosaik log copy"),
    ],
    ids=["missing", "wrong", "plain"],
)
def test_open_with_unfitting_key_is_refused_and_changes_nothing(
    tmp_path: Path, written: Sequence[EncryptionKey], given: Sequence[EncryptionKey], message: str
) -> None:
    disk = filled(tmp_path, *written)
    before = dict(disk.cache), (tmp_path / "mosaik.watermark").read_bytes()
    with pytest.raises(StorageMismatch, match=message):
        open_with(disk, tmp_path, *given)
    assert (disk.cache, (tmp_path / "mosaik.watermark").read_bytes()) == before


#: Each returns a replacement for the segment at 11 of the first log, given its disk and another node's.
FORGERIES: dict[str, Callable[[Disk, Disk], bytes]] = {
    "flipped bit": lambda disk, _: flipped(disk.cache[ONE.group, 11]),
    "cut short": lambda disk, _: disk.cache[ONE.group, 11][: HEAD_SIZE + 5],
    "other group": lambda disk, _: disk.cache[TWO.group, 11],
    "other node": lambda _, other: other.cache[ONE.group, 11],
    "plaintext": lambda _disk, _other: pack(runs_of(ENTRIES[10:20]))[0].blob,
}


@pytest.mark.parametrize("forgery", FORGERIES)
def test_forged_segment_is_corrupt_and_is_repaired(tmp_path: Path, forgery: str) -> None:
    disk, other = filled(tmp_path, KEY), filled(tmp_path / "other", KEY, peer=OTHER)
    disk.cache[ONE.group, 11] = FORGERIES[forgery](disk, other)
    with open_with(disk, tmp_path, KEY) as store:
        with pytest.raises(CorruptEntry):
            store.log(ONE).get(15)
        assert store.repairs.first_corrupt(ONE, 15) == 11
        assert store.repairs.repair(ONE, ENTRIES[10:])
        assert list(store.log(ONE).get_range(1, 30)) == ENTRIES


def test_segment_at_another_position_is_not_decrypted(tmp_path: Path) -> None:
    disk = filled(tmp_path, KEY)
    head, moved = disk.cache[ONE.group, 11][:HEAD_SIZE], disk.cache[ONE.group, 1][HEAD_SIZE:]
    disk.cache[ONE.group, 11] = head + moved
    with open_with(disk, tmp_path, KEY) as store:
        assert store.catalog.segments(ONE.group)(11, 11, 1) == [(11, head + bytes(len(moved)))]


@pytest.mark.parametrize("source", ["other group", "other node", "plaintext"])
def test_forged_log_metadata_is_corrupt(tmp_path: Path, source: str) -> None:
    disk = filled(tmp_path, KEY)
    disk.cache[ONE.group, META] = {
        "other group": disk.cache[TWO.group, META],
        "other node": filled(tmp_path / "other", KEY, peer=OTHER).cache[ONE.group, META],
        "plaintext": filled(tmp_path / "plain").cache[ONE.group, META],
    }[source]
    with (
        open_with(disk, tmp_path, KEY) as store,
        pytest.raises(CorruptEntry, match="fails authentication"),
    ):
        store.log(ONE)


def test_torn_tail_beyond_watermark_is_suspect_to_its_exact_end(tmp_path: Path) -> None:
    disk, watermark = filled(tmp_path, KEY), tmp_path / "mosaik.watermark"
    lagging, tail = watermark.read_bytes(), entries(35)[30:]
    with open_with(disk, tmp_path, KEY) as store:
        store.log(ONE).append(tail)
    watermark.write_bytes(lagging)
    disk.cache[ONE.group, 31] = flipped(disk.cache[ONE.group, 31])
    with open_with(disk, tmp_path, KEY) as store:
        log = store.log(ONE)
        assert log.suspect == IndexRange(31, 35)
        log.append(tail)
        assert store.log(ONE).suspect is None
        assert list(log.get_range(31, 35)) == tail


def test_same_plaintext_and_context_never_give_the_same_keystream() -> None:
    first, second = (KEY.encrypt(bytes(64), b"context") for _ in range(2))
    assert first[-48:-16] != second[-48:-16]


def failing_after(commits: int) -> type[DiskEngine]:
    numbers = count()

    class Failing(DiskEngine):
        def commit(self, changes: Sequence[Change]) -> None:
            if next(numbers) >= commits:
                raise StorageFull("no space")
            super().commit(changes)

    return Failing


@pytest.mark.parametrize("commits", range(1, 6))
def test_interrupted_key_change_needs_both_keys_and_then_completes(
    tmp_path: Path, commits: int
) -> None:
    disk = filled(tmp_path, KEY)
    with pytest.raises(StorageFull):
        open_with(disk, tmp_path, NEW_KEY, KEY, engine=failing_after(commits))
    for key in (KEY, NEW_KEY):
        with pytest.raises(StorageMismatch):
            open_with(disk, tmp_path, key)
    for keys in ((NEW_KEY, KEY), (NEW_KEY,)):
        with open_with(disk, tmp_path, *keys) as store:
            assert [list(store.log(each).get_range(1, 30)) for each in (ONE, TWO)] == [ENTRIES] * 2


def test_key_change_leaves_corrupt_segment_corrupt(tmp_path: Path) -> None:
    disk = filled(tmp_path, KEY)
    disk.cache[ONE.group, 11] = corrupt = flipped(disk.cache[ONE.group, 11])
    with open_with(disk, tmp_path, NEW_KEY, KEY) as store:
        assert disk.cache[ONE.group, 11] == corrupt
        assert store.repairs.repair(ONE, ENTRIES[10:])


def test_offline_tool_does_not_continue_an_interrupted_key_change(tmp_path: Path) -> None:
    disk = filled(tmp_path, KEY)
    with pytest.raises(StorageFull):
        open_with(disk, tmp_path, NEW_KEY, KEY, engine=failing_after(3))
    disk.full = True
    with using_keys((KEY, NEW_KEY), as_found=True), closing(open_disk(disk, tmp_path)) as store:
        assert [list(store.log(each).get_range(1, 30)) for each in (ONE, TWO)] == [ENTRIES] * 2


def test_offline_tool_does_not_change_the_key(tmp_path: Path) -> None:
    disk = filled(tmp_path, KEY)
    with using_keys((NEW_KEY, KEY), as_found=True), closing(open_disk(disk, tmp_path)) as store:
        store.log(ONE).append(entries(31)[30:])
    with open_with(disk, tmp_path, KEY) as store:
        assert store.log(ONE).last_id.index == 31

"""`EncryptedSnapshotStore`: offsets, tampering and a change of key."""

import random
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from mosaik import EncryptionKey
from mosaik.errors import InvalidSnapshot, StorageMismatch
from mosaik.primitives.encryption import BLOCK_SIZE, OVERHEAD
from mosaik.storage.snapshots import open_snapshot_store
from mosaik.storage.snapshots.archive import SnapshotArchive, shared_marker
from mosaik.storage.snapshots.encrypted import EncryptedSnapshotStore

KEY, NEW_KEY = EncryptionKey.generate(), EncryptionKey.generate()
DATA = random.Random(0).randbytes(2 * BLOCK_SIZE + 100)
STORED = BLOCK_SIZE + OVERHEAD


def store_in(directory: Path, *keys: EncryptionKey) -> EncryptedSnapshotStore:
    return EncryptedSnapshotStore(open_snapshot_store("file", data_dir=directory), keys)


def file_of(directory: Path, name: str) -> Path:
    return directory / "snapshots" / f"encrypted-{name}.{KEY.id}"


async def put(store: EncryptedSnapshotStore, name: str, data: bytes = DATA) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        yield data[:7]
        yield data[7:]

    await store.put(name, pieces())


async def get(store: EncryptedSnapshotStore, name: str, offset: int = 0) -> bytes:
    return b"".join([block async for block in store.get(name, offset)])


@pytest.mark.parametrize("size", [0, BLOCK_SIZE, len(DATA)])
async def test_get_returns_plaintext_from_any_offset(tmp_path: Path, size: int) -> None:
    store = store_in(tmp_path, KEY)
    await put(store, "a", DATA[:size])
    for offset in (0, size // 3, size // 2, min(size, BLOCK_SIZE), size):
        assert await get(store, "a", offset) == DATA[offset:size]


FORGERIES: dict[str, Callable[[bytes, bytes], bytes]] = {
    "cut at a block": lambda own, _: own[: 2 * STORED],
    "extended": lambda own, _: own + b"x",
    "reordered": lambda own, _: own[STORED : 2 * STORED] + own[:STORED] + own[2 * STORED :],
    "other object": lambda _, other: other,
    "plaintext": lambda _own, _other: DATA,
}


@pytest.mark.slow_variants
@pytest.mark.parametrize("forgery", FORGERIES)
async def test_forged_object_is_invalid(tmp_path: Path, forgery: str) -> None:
    store = store_in(tmp_path, KEY)
    await put(store, "a")
    await put(store, "b")
    own, other = file_of(tmp_path, "a"), file_of(tmp_path, "b")
    own.write_bytes(FORGERIES[forgery](own.read_bytes(), other.read_bytes()))
    with pytest.raises(InvalidSnapshot, match="fails authentication"):
        await get(store, "a")


async def test_object_with_unknown_key_is_refused_and_kept(tmp_path: Path) -> None:
    await put(store_in(tmp_path, KEY), "a")
    store = store_in(tmp_path, NEW_KEY)
    with pytest.raises(StorageMismatch, match=KEY.id):
        await get(store, "a")
    await store.delete("a")
    assert (await store.names(""), file_of(tmp_path, "a").exists()) == ([], True)


async def test_rewrite_moves_intact_objects_to_the_first_key(tmp_path: Path) -> None:
    for name in "ab":
        await put(store_in(tmp_path, KEY), name)
    file_of(tmp_path, "a").write_bytes(b"corrupt")
    await store_in(tmp_path, NEW_KEY, KEY).rewrite("")
    assert await get(store_in(tmp_path, NEW_KEY), "b") == DATA
    assert await store_in(tmp_path, KEY).names("") == ["a"]


async def test_retain_warns_once_of_each_snapshot_without_the_first_key(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    prefix, store = f"{'0' * 16}-{'0' * 16}-", store_in(tmp_path, NEW_KEY)
    await put(store, f"{prefix}latest")
    await put(store_in(tmp_path, KEY), f"{prefix}old")
    (plain := tmp_path / "snapshots" / f"{prefix}plain").write_bytes(b"data")
    archive = SnapshotArchive(store.inner, group=bytes(32), peer=bytes(32), keys=(NEW_KEY,))
    for _ in range(2):
        await archive.retain([])
    for path in (plain, file_of(tmp_path, f"{prefix}old")):
        assert path.exists()
        assert caplog.text.count(path.name) == 1
    assert "latest" not in caplog.text


async def test_change_of_key_keeps_the_marker_of_shared_snapshots(tmp_path: Path) -> None:
    group, peer = bytes(32), bytes([1]) * 32
    marker = shared_marker(group, peer)
    await put(store_in(tmp_path, KEY), marker, b"note")
    files = open_snapshot_store("file", data_dir=tmp_path)
    await SnapshotArchive(files, group=group, peer=peer, keys=(NEW_KEY, KEY)).apply_keys(None)
    assert await store_in(tmp_path, NEW_KEY).names(marker) == [marker]

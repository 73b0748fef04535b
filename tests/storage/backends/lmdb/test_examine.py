"""`examine_storage` checks a closed LMDB store without LMDB, which corrupt pages could crash."""

from importlib.util import find_spec
from pathlib import Path

import pytest

from mosaik.errors import CorruptEntry, StorageLocked
from mosaik.storage import examine_storage, open_storage
from mosaik.testing.storage import PEER, make_entries, make_identity

pytestmark = pytest.mark.skipif(not find_spec("lmdb"), reason="lmdb is not installed")


def create_store(path: Path) -> str:
    url = f"lmdb://{path}/store"
    store = open_storage(url, peer=PEER)
    store.log(make_identity()).append(make_entries(20, size=500))
    store.close()
    return url


def test_examine_accepts_intact_store(tmp_path: Path) -> None:
    examine_storage(create_store(tmp_path))


def test_examine_names_corrupt_page(tmp_path: Path) -> None:
    url = create_store(tmp_path)
    data = tmp_path / "store" / "data.mdb"
    content = bytearray(data.read_bytes())
    for page in range(2 * 4096, len(content), 4096):
        content[page + 8 : page + 16] = bytes(8)
    data.write_bytes(content)
    with pytest.raises(CorruptEntry, match=r"LMDB's pages are corrupt: .*page \d+"):
        examine_storage(url)


def test_examine_reports_overwritten_data_file_as_corrupt(tmp_path: Path) -> None:
    url = create_store(tmp_path)
    (tmp_path / "store" / "data.mdb").write_bytes(b"bad" * 5000)
    with pytest.raises(CorruptEntry, match="not an LMDB data file"):
        examine_storage(url)


def test_examine_refuses_open_store(tmp_path: Path) -> None:
    url = create_store(tmp_path)
    store = open_storage(url, peer=PEER)
    with pytest.raises(StorageLocked):
        examine_storage(url)
    store.close()


def test_examine_ignores_missing_store_and_creates_nothing(tmp_path: Path) -> None:
    examine_storage("memory")
    examine_storage(f"lmdb://{tmp_path}/none")
    assert not list(tmp_path.iterdir())


def test_open_replaces_data_file_whose_creation_was_interrupted(tmp_path: Path) -> None:
    """The power failed while LMDB was writing its first two pages."""
    data = tmp_path / "store" / "data.mdb"
    data.parent.mkdir()
    data.write_bytes(bytes(512))
    (data.parent / "mosaik.lock").touch()  # the lock file is created before the data file
    store = open_storage(create_store(tmp_path), peer=PEER)
    assert store.log(make_identity()).last_id.index == 20
    store.close()


def test_open_refuses_used_data_file_truncated_to_its_first_page(tmp_path: Path) -> None:
    url = create_store(tmp_path)
    data = tmp_path / "store" / "data.mdb"
    truncated = data.read_bytes()[:512]
    data.write_bytes(truncated)
    with pytest.raises(CorruptEntry, match="not an LMDB file"):
        open_storage(url, peer=PEER)
    assert data.read_bytes() == truncated

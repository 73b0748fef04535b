"""Corrupt LMDB metadata is refused before LMDB can write, so a refused open changes nothing."""

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from mosaik.errors import CorruptEntry
from mosaik.storage import open_storage
from tests.storage.stores import place_of, require, url_of
from tests.storage.support import PEER, entries, identity

COUNT = 400
PAGE = 4096
#: The offset and length of fields in a meta page.
PAGE_SIZE, ROOT, LAST_PAGE, TRANSACTION = (40, 4), (128, 8), (136, 8), (144, 8)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """The data file of a closed store with `COUNT` entries."""
    require("lmdb")
    with closing(open_storage(url_of("lmdb", tmp_path), peer=PEER)) as store:
        log = store.log(identity())
        for _ in range(20):
            log.append(entries(COUNT // 20, log.last_id, size=400))
    return place_of("lmdb", tmp_path) / "data.mdb"


def last_index_after_open(data: Path) -> int:
    with closing(open_storage(f"lmdb://{data.parent}", peer=PEER)) as store:
        return store.log(identity()).last_id.index


def field(content: bytes, page: int, place: tuple[int, int]) -> int:
    at, size = place
    return int.from_bytes(content[PAGE * page + at :][:size], "little")


def newest(content: bytes) -> int:
    """Return the number of the meta page that LMDB uses."""
    return max((0, 1), key=lambda page: field(content, page, TRANSACTION))


def flipped(content: bytes, at: int, bit: int) -> bytes:
    return bytes([*content[:at], content[at] ^ 1 << bit, *content[at + 1 :]])


def flips(content: bytes, page: int, *places: tuple[int, int]) -> Iterator[bytes]:
    """Yield the file's content once for each bit of these fields, with that bit flipped."""
    for at, size in places:
        for bit in range(8 * size):
            yield flipped(content, PAGE * page + at + bit // 8, bit % 8)


def test_open_does_not_modify_the_data_file(data: Path) -> None:
    content = data.read_bytes()
    assert last_index_after_open(data) == COUNT
    assert data.read_bytes() == content


def test_open_refuses_corrupt_database_name_without_recreating_it(data: Path) -> None:
    content = data.read_bytes()
    root = field(content, newest(content), ROOT) * PAGE
    for name in (b"rows", b"meta"):
        corrupted = flipped(content, content.index(name, root, root + PAGE), 0)
        data.write_bytes(corrupted)
        for _ in range(2):
            with pytest.raises(CorruptEntry, match="restore the store"):
                last_index_after_open(data)
            assert data.read_bytes() == corrupted
    data.write_bytes(content)
    assert last_index_after_open(data) == COUNT


@pytest.mark.slow
def test_open_refuses_corrupt_transaction_id_or_page_size(data: Path) -> None:
    """LMDB would use an older state, and overwrite the real one with its next transaction."""
    content = data.read_bytes()
    for page in (0, 1):
        for corrupted in flips(content, page, TRANSACTION, PAGE_SIZE):
            data.write_bytes(corrupted)
            with pytest.raises(CorruptEntry, match="meta pages are corrupt"):
                last_index_after_open(data)
            assert data.read_bytes() == corrupted


@pytest.mark.slow
def test_corrupt_last_page_number_does_not_inflate_the_file(data: Path) -> None:
    content = data.read_bytes()
    for corrupted in flips(content, newest(content), LAST_PAGE):
        data.write_bytes(corrupted)
        with suppress(CorruptEntry):
            assert last_index_after_open(data) == COUNT
        assert data.stat().st_size <= 2 * len(content) + (1 << 30)

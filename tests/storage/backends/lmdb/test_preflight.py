"""What LMDB trusts is looked at before it may write: a refused opening changes nothing."""

from __future__ import annotations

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
#: Where these lie in a meta page, and how many bytes each has.
PAGE_SIZE, ROOT, LAST_PAGE, TRANSACTION = (40, 4), (128, 8), (136, 8), (144, 8)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """The file of a store of `COUNT` entries that was closed."""
    require("lmdb")
    with closing(open_storage(url_of("lmdb", tmp_path), peer=PEER)) as store:
        log = store.log(identity())
        for _ in range(20):
            log.append(entries(COUNT // 20, log.last_id, size=400))
    return place_of("lmdb", tmp_path) / "data.mdb"


def opens(data: Path) -> int:
    with closing(open_storage(f"lmdb://{data.parent}", peer=PEER)) as store:
        return store.log(identity()).last_id.index


def field(content: bytes, page: int, place: tuple[int, int]) -> int:
    at, size = place
    return int.from_bytes(content[PAGE * page + at :][:size], "little")


def newest(content: bytes) -> int:
    """The meta page that counts."""
    return max((0, 1), key=lambda page: field(content, page, TRANSACTION))


def flipped(content: bytes, at: int, bit: int) -> bytes:
    return bytes([*content[:at], content[at] ^ 1 << bit, *content[at + 1 :]])


def flips(content: bytes, page: int, *places: tuple[int, int]) -> Iterator[bytes]:
    """The file with each bit of these changed, one at a time."""
    for at, size in places:
        for bit in range(8 * size):
            yield flipped(content, PAGE * page + at + bit // 8, bit % 8)


def test_opening_changes_nothing(data: Path) -> None:
    content = data.read_bytes()
    assert opens(data) == COUNT
    assert data.read_bytes() == content


def test_a_database_whose_name_is_damaged_is_not_made_anew(data: Path) -> None:
    content = data.read_bytes()
    root = field(content, newest(content), ROOT) * PAGE
    for name in (b"rows", b"meta"):
        damaged = flipped(content, content.index(name, root, root + PAGE), 0)
        data.write_bytes(damaged)
        for _ in range(2):
            with pytest.raises(CorruptEntry, match="restore the store"):
                opens(data)
            assert data.read_bytes() == damaged
    data.write_bytes(content)
    assert opens(data) == COUNT


@pytest.mark.slow
def test_an_earlier_state_is_not_taken_for_the_newest(data: Path) -> None:
    """LMDB would write over the real one with its next transaction."""
    content = data.read_bytes()
    for page in (0, 1):
        for damaged in flips(content, page, TRANSACTION, PAGE_SIZE):
            data.write_bytes(damaged)
            with pytest.raises(CorruptEntry, match="meta pages are corrupt"):
                opens(data)
            assert data.read_bytes() == damaged


def test_a_file_is_not_made_longer_than_it_can_have_been(data: Path) -> None:
    content = data.read_bytes()
    for damaged in flips(content, newest(content), LAST_PAGE):
        data.write_bytes(damaged)
        with suppress(CorruptEntry):
            assert opens(data) == COUNT
        assert data.stat().st_size <= 2 * len(content) + (1 << 30)

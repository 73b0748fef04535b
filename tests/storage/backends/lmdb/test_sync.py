"""After a failed sync, the kernel may call either meta page clean. So an open store writes both again."""

from contextlib import closing
from pathlib import Path

import pytest

from mosaik._system import syncs
from mosaik._system.files import write_at
from mosaik.storage import open_storage
from tests.storage.stores import place_of, require, url_of
from tests.storage.support import PEER, entries, identity

#: The first bytes of a meta page's body, which follows a header of 16 bytes.
MAGIC = (0xBEEFC0DE).to_bytes(4, "little")


def test_opening_a_store_rewrites_both_meta_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("lmdb")
    url = url_of("lmdb", tmp_path)
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(identity()).append(entries(3))
    data = (place_of("lmdb", tmp_path) / "data.mdb").read_bytes()
    page_size = data.index(MAGIC, 20) - 16
    written: list[bytes] = []

    def record(descriptor: int, block: bytes, at: int) -> int:
        written.append(block)
        return write_at(descriptor, block, at)

    monkeypatch.setattr(syncs, "write_at", record)
    open_storage(url, peer=PEER).close()
    assert data[: 2 * page_size] in written

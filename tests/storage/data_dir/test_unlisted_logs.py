"""Finding a log in the other stores of a data directory that has no manifest."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from msgspec.structs import replace

from mosaik.errors import UnexpectedStore
from mosaik.storage import LogIdentity, open_storage
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.data_dir.unlisted_logs import check_unlisted_logs
from tests.storage.stores import require
from tests.storage.support import PEER, entries, identity


def test_only_a_log_of_the_same_node_and_key_is_found(tmp_path: Path) -> None:
    """A directory may hold the store of a key that was replaced, or of a second node."""
    require("sqlite")
    old = f"sqlite://{tmp_path}/old.db"
    with closing(open_storage(old, peer=PEER)) as store:
        store.log(identity()).append(entries(3))

    def found(wanted: LogIdentity, url: str = "lmdb", *, durable: bool = True) -> str | None:
        try:
            check_unlisted_logs(Manifest(tmp_path), wanted, url, None, durable=durable)
        except UnexpectedStore as error:
            return error.expected
        return None

    assert found(identity()) == old
    assert found(replace(identity(), group=b"n" * 32), durable=False) == old, "its id has changed"
    other_machine = replace(identity(), group=b"n" * 32, components={"machine": "another"})
    assert found(other_machine) == old
    assert found(other_machine, durable=False) is None
    assert found(identity(peer=b"q" * 32)) is None
    assert found(identity("another")) is None
    assert found(identity(), old) is None, "it is the one in use"
    (tmp_path / "old.db").unlink()
    assert found(identity()) == old, "only the watermark is left"
    (tmp_path / "old.db.watermark").unlink()
    assert found(identity()) is None

"""Comparing a copy of the golden stores with what was recorded."""

from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec

from mosaik._system.disk_space import MAPS_EXTEND_FILES
from mosaik.storage import Storage, open_storage
from tests.storage.golden.make import PEER, Expected, read_all


def assert_expected_contents(
    golden: Path, where: str | Storage[Any], data_dir: Path | None = None
) -> None:
    expected = msgspec.json.decode((golden / "expected.json").read_bytes(), type=list[Expected])
    for _ in range(2):  # As committed, and as this version has left it.
        with closing(open_storage(where, peer=PEER, data_dir=data_dir)) as store:
            identities = sorted(store.logs(), key=lambda each: each.group)
            found = [read_all(store.log(identity), identity) for identity in identities]
            for identity in identities:
                store.verify(store.log(identity))
        assert all(len(each.hard_state.store) == 16 for each in found)
        for index, each in enumerate(expected):
            if not each.hard_state.store:
                # Each backend chose this store id at random when it created the log.
                store_id = found[index].hard_state.store
                hard_state = msgspec.structs.replace(each.hard_state, store=store_id)
                expected[index] = msgspec.structs.replace(each, hard_state=hard_state)
        assert found == expected


def data_in(directory: Path) -> dict[Path, bytes]:
    """Return the files that hold data. RocksDB replaces its others whenever it opens."""
    patterns = "sqlite.db", "*-wal", "**/data.mdb", "**/*.sst", "**/*.watermark"
    found = {path: path.read_bytes() for each in patterns for path in directory.glob(each)}
    # On Windows, LMDB fills its file with zeros up to the size of its map.
    return {path: data.rstrip(b"\0") if MAPS_EXTEND_FILES else data for path, data in found.items()}

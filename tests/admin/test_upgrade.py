"""Tests that a store keeps format 1 until it is upgraded, and that an upgrade changes no entry."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from mosaik.admin.upgrade import upgrade_store
from mosaik.errors import CorruptEntry, StorageMismatch
from mosaik.primitives.entry import split_sealed
from mosaik.primitives.hard_state import WriteBatch
from mosaik.primitives.run import runs_of
from mosaik.storage import open_storage
from mosaik.storage.offline import as_engine_store
from mosaik.storage.store.format import metadata, segments
from mosaik.storage.store.store import EngineStore
from tests.cli.stores import corrupt_entries
from tests.storage.golden.make import BACKENDS
from tests.storage.stores import require, url_of
from tests.storage.support import PEER, end_of, entries, identity

#: Three segments.
ENTRIES = entries(150, size=1000, time_ms=1)


def create_in_format_1(url: str, data_dir: Path | None = None) -> None:
    """Create an empty store as the previous release would, and then write to it with this one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(metadata, "FORMAT", 1)
        open_storage(url, peer=PEER, data_dir=data_dir).close()
    with closing(open_storage(url, peer=PEER, data_dir=data_dir)) as store:
        log = store.log(identity())
        log.append([*ENTRIES[:140], *entries(5, end_of(ENTRIES[:140]), time_ms=1)])
        log.write(WriteBatch(truncate_from=141, entries=ENTRIES[140:], prune_to=3))


def count_records(url: str, data_dir: Path | None = None) -> int:
    """Check the log's entries, and return the number of records that hold them."""
    with closing(open_storage(url, peer=PEER, data_dir=data_dir)) as store:
        stored = store.log(identity()).get_range(0, 999)
        assert stored == ENTRIES[3:]
        return len(runs_of(stored))


def assert_upgrade_converts(url: str, data_dir: Path | None = None) -> None:
    create_in_format_1(url, data_dir)
    assert count_records(url, data_dir) == 147
    result = upgrade_store(url, data_dir=data_dir)
    assert (result.old_format, result.new_format, result.converted) == (1, 2, 150)
    assert count_records(url, data_dir) < 10
    assert not upgrade_store(url, data_dir=data_dir).upgraded


@pytest.fixture(params=BACKENDS)
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    require(request.param)
    return url_of(request.param, tmp_path)


def test_format_1_store_stays_readable_by_the_previous_release(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_in_format_1(url)
    monkeypatch.setattr(metadata, "FORMAT", 1)
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(identity())
        stored = segments.all_segments(as_engine_store(store).catalog.segments(identity().group))
        blobs = [blob[segments.HEAD_SIZE :] for chunk in stored for _, blob in chunk]
    assert split_sealed(b"".join(blobs)) == ENTRIES


def test_upgrade_converts_entries_and_shuts_out_the_previous_release(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert_upgrade_converts(url)
    monkeypatch.setattr(metadata, "FORMAT", 1)
    with pytest.raises(StorageMismatch, match="format 2"):
        open_storage(url, peer=PEER)


@pytest.mark.parametrize("commits", range(4))
def test_interrupted_upgrade_leaves_a_usable_store_and_resumes(
    commits: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("sqlite")
    create_in_format_1(url := url_of("sqlite", tmp_path))
    transact = EngineStore.transact
    allowed: Iterator[int] = iter(range(commits))

    def interrupted(*arguments: Any) -> None:
        if next(allowed, None) is None:
            raise KeyboardInterrupt
        transact(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(segments, "_READ_SIZE", 1)  # One transaction for each segment.
        patch.setattr(EngineStore, "transact", interrupted)
        with pytest.raises(KeyboardInterrupt):
            upgrade_store(url)
    assert (count_records(url) == 147) == (commits <= 1)
    result = upgrade_store(url)
    assert result.old_format == (2 if commits else 1)
    assert 0 < result.converted <= 150 - 50 * max(commits - 1, 0)
    assert count_records(url) < 10


def test_upgrade_leaves_a_corrupt_entry_corrupt_and_warns(tmp_path: Path) -> None:
    require("sqlite")
    create_in_format_1(url := url_of("sqlite", tmp_path))
    corrupt_entries(tmp_path, 20)
    warnings: list[str] = []
    assert 0 < upgrade_store(url, warn=warnings.append).converted < 150
    assert ["first at entry 20" in each for each in warnings] == [True]
    with closing(open_storage(url, peer=PEER)) as store:
        log = store.log(identity())
        assert log.get_range(21, 999) == ENTRIES[20:]
        with pytest.raises(CorruptEntry, match="20"):
            log.get(20)

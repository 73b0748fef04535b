"""A member accounts for every file in its data directory."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest

from mosaik import GroupKey
from mosaik.machines import Counter
from mosaik.replica.service import PlannedReopen
from mosaik.services.purge import leftovers
from mosaik.services.purge.member import Purger
from mosaik.testing.faults import DiskFaults, write_faults
from tests.planting import edits
from tests.services.purge.nodes import Nodes
from tests.services.purge.people import BACKENDS, MARK, People, holders
from tests.support.fakes import fast
from tests.support.probes import replica_of


def write(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(MARK)
    return path


async def join_other(nodes: Nodes, node: str, storage: str) -> Any:
    stage = nodes.networks[node].groups().with_key(GroupKey.generate())
    stage = stage.with_consensus_config(fast(bootstrap_expect=1)).with_row_storage("file")
    group = stage.with_state_machine(People()).with_log_storage(storage).join()
    nodes.groups[f"other on {node}"] = group  # It is closed with its node.
    await group.when().online()
    await group.execute(People.add())
    await group.snapshot()
    return group


@pytest.mark.slow_variants
@pytest.mark.parametrize("backend", BACKENDS)
async def test_ordinary_node_has_no_leftovers_after_a_restart(nodes: Nodes, backend: str) -> None:
    await nodes.start(backend)
    await nodes.store_and_delete()
    await nodes.stop(backend)
    group = await nodes.start(backend)
    assert not (await group.purge()).obstacles
    assert not holders(nodes.directory)


async def test_each_unknown_file_is_named_and_kept(nodes: Nodes) -> None:
    group = await nodes.start("sqlite")
    data_dir, own = nodes.directory / "sqlite", f"{group.id.hex()[:16]}-"
    own += nodes.networks["sqlite"].peer.hex()[:16]
    names = (
        "sqlite.db.bak",
        "notes.lock",
        "manifest/export.json",
        "lmdb/data.mdb",
        f"pages/{'0' * 64}/0/pages",
        f"snapshots/{'0' * 16}-{'0' * 16}-1.snap",
        f"snapshots/encrypted-{own}-1.snap.0",
        f"old-snapshots/{own}-1.snap",
    )
    paths = [write(data_dir / name) for name in names]
    paths.append(write(nodes.directory / "outside" / "export.jsonl"))
    (data_dir / "link").symlink_to(paths[-1].parent)
    (data_dir / "loop").symlink_to(data_dir)
    report = await group.purge()
    assert [each.state for each in report.members] == ["incomplete"]
    assert len(report.obstacles) == len(paths)
    for path in paths:
        assert path.exists()
        assert any(f"{path.resolve()} was not rewritten" in each for each in report.obstacles)


@pytest.mark.slow
async def test_saved_copy_inside_the_store_is_named_once(nodes: Nodes) -> None:
    group = await nodes.start("rocksdb")
    copy = write(nodes.directory / "rocksdb" / "rocksdb" / "set-aside-1.later" / "1.log").parent
    (obstacle,) = (await group.purge()).obstacles
    assert f"{copy.name} may hold commands that the group lacks" in obstacle


@pytest.mark.slow
async def test_store_that_cannot_rewrite_its_files_fails_the_purge(nodes: Nodes) -> None:
    group = await nodes.start("lmdb")
    replica_of(group).opened.store.rewriter = None
    (obstacle,) = (await group.purge()).obstacles
    assert "cannot erase its free space; give it a rewrite() method" in obstacle


async def test_many_leftovers_become_a_count(nodes: Nodes) -> None:
    group = await nodes.start("lmdb", machine=Counter)
    for number in range(20):
        write(nodes.directory / "lmdb" / f"export-{number}")
    obstacles = (await group.purge()).obstacles
    assert len(obstacles) == 17
    assert "4 more like these" in obstacles[-1]


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["lmdb", "sqlite"], ids=["own store", "shared store"])
async def test_files_of_another_running_group_are_no_leftovers(nodes: Nodes, storage: str) -> None:
    pytest.importorskip("lmdb")
    group = await nodes.start("sqlite")
    other = await join_other(nodes, "sqlite", storage)
    assert not (await group.purge()).obstacles
    assert (await other.execute(People.add())).result == 2


@pytest.mark.slow
async def test_store_of_a_group_that_does_not_run_is_named_without_advice_to_delete_it(
    nodes: Nodes,
) -> None:
    pytest.importorskip("lmdb")
    group = await nodes.start("sqlite")
    other = await join_other(nodes, "sqlite", "lmdb")
    await other.close()
    obstacles = (await group.purge()).obstacles
    assert obstacles
    assert all(f"is in the store of group {other.id.short}; run that" in it for it in obstacles)


@pytest.mark.slow
async def test_store_of_a_group_that_is_reopening_it_is_no_leftover(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Groups that purge at the same hour reopen their stores during each other's turns."""
    pytest.importorskip("lmdb")
    group = await nodes.start("sqlite")
    other = replica_of(await join_other(nodes, "sqlite", "lmdb"))
    has_searched, open_page_files = asyncio.Event(), other._open_page_files
    is_closed, find, search = asyncio.Event(), Purger._find_leftovers, leftovers._Search.unaccounted
    loop = asyncio.get_running_loop()

    async def open_after_search(opened: Any) -> None:
        is_closed.set()
        await has_searched.wait()
        await open_page_files(opened)

    async def find_while_closed(purger: Purger, archive: Any) -> list[str]:
        other.port.is_reopen_planned = True
        other.release_store(PlannedReopen("for a purge"))
        await is_closed.wait()
        return await find(purger, archive)

    def search_and_tell(self: Any) -> Any:
        loop.call_soon_threadsafe(has_searched.set)
        return search(self)

    monkeypatch.setattr(other, "_open_page_files", open_after_search)
    monkeypatch.setattr(Purger, "_find_leftovers", find_while_closed)
    monkeypatch.setattr(leftovers._Search, "unaccounted", search_and_tell)
    assert not (await group.purge()).obstacles


async def test_backup_in_the_data_directory_is_named_without_advice_to_delete_it(
    nodes: Nodes,
) -> None:
    (nodes.directory / "sqlite").mkdir(0o700)
    (nodes.directory / "sqlite" / "backup").mkdir()
    nodes.backup_url = (nodes.directory / "sqlite" / "backup").as_uri()
    group = await nodes.start("sqlite", machine=Counter)
    (obstacle,) = (await group.purge()).obstacles
    assert "is the continuous backup; move it out" in obstacle


async def test_injected_faults_are_no_leftovers(nodes: Nodes) -> None:
    group = await nodes.start("sqlite", machine=Counter)
    write_faults(nodes.directory / "sqlite", DiskFaults())
    assert not (await group.purge()).obstacles


async def check_stale_log_in_another_store(nodes: Nodes) -> None:
    await nodes.start("sqlite")
    await nodes.store_and_delete()
    await nodes.stop("sqlite")
    data_dir = nodes.directory / "sqlite"
    for path in [*data_dir.glob("sqlite.db*")]:
        shutil.copy(path, data_dir / path.name.replace("sqlite", "copy"))
    group = await nodes.start("sqlite")
    await join_other(nodes, "sqlite", (data_dir / "copy.db").as_uri().replace("file", "sqlite", 1))
    report = await group.purge()
    assert holders(data_dir)
    assert not report.is_complete, "the purge claims success"
    assert all("copy.db" in each and "stale copy" in each for each in report.obstacles), (
        report.obstacles
    )


@pytest.mark.slow
async def test_stale_log_in_the_store_of_another_group_fails_the_purge(nodes: Nodes) -> None:
    await check_stale_log_in_another_store(nodes)


@pytest.mark.slow
async def test_check_finds_false_success_if_any_open_store_passes(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    edits(leftovers._erase_unless_stale, "return False", "pass").plant(monkeypatch)
    with pytest.raises(AssertionError, match="the purge claims success"):
        await check_stale_log_in_another_store(nodes)

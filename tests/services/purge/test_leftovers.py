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
from mosaik.storage import SqliteLogStore
from mosaik.testing.faults import DiskFaults, write_faults
from tests.services.purge.backends import backed_up_to, on, store_and_delete
from tests.services.purge.people import BACKENDS, MARK, People, holders
from tests.storage.adapter.stores import Wrapper
from tests.support.fakes import fast
from tests.support.members import AnyGroup, Member, Members
from tests.support.probes import replica_of


def write(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(MARK)
    return path


async def start_other_group(members: Members, member: Member, storage: str) -> AnyGroup:
    other = await members.start(
        host=member.host,
        key=GroupKey.generate(),
        machine=People,
        storage=storage,
        consensus=fast(bootstrap_expect=1),
        steps=lambda builder: builder.with_row_storage("file"),
    )
    await other.group.execute(People.add())
    await other.group.snapshot()
    return other.group


@pytest.mark.slow
@pytest.mark.parametrize("backend", BACKENDS)
async def test_ordinary_node_has_no_leftovers_after_a_restart(
    members: Members, tmp_path: Path, backend: str
) -> None:
    member = await members.start(on(backend))
    await store_and_delete(members)
    group = await member.restart()
    assert not (await group.purge()).obstacles
    assert not holders(tmp_path)


@pytest.mark.slow
async def test_lock_of_a_wrapped_store_is_no_leftover(members: Members, tmp_path: Path) -> None:
    inner = SqliteLogStore(tmp_path / "node" / "sqlite.db")
    wrapper = Wrapper(inner)
    vars(wrapper).update(path=inner.path, rewrite=inner.rewrite)
    member = await members.start(directory=tmp_path / "node", storage=wrapper, machine=People)
    await store_and_delete(members)
    assert (await member.group.purge()).is_complete


async def test_each_unknown_file_is_named_and_kept(members: Members, tmp_path: Path) -> None:
    member = await members.start(on("sqlite"))
    data_dir, own = member.directory, f"{member.group.id.hex()[:16]}-{member.peer.hex()[:16]}"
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
    paths.append(write(tmp_path / "outside" / "export.jsonl"))
    (data_dir / "link").symlink_to(paths[-1].parent)
    (data_dir / "loop").symlink_to(data_dir)
    report = await member.group.purge()
    assert [each.state for each in report.members] == ["incomplete"]
    assert len(report.obstacles) == len(paths)
    for path in paths:
        assert path.exists()
        assert any(f"{path.resolve()} was not rewritten" in each for each in report.obstacles)


@pytest.mark.slow
async def test_saved_copy_inside_the_store_is_named_once(members: Members) -> None:
    member = await members.start(on("rocksdb"))
    copy = write(member.directory / "rocksdb" / "set-aside-1.later" / "1.log").parent
    (obstacle,) = (await member.group.purge()).obstacles
    assert f"{copy.name} may hold commands that the group lacks" in obstacle


@pytest.mark.slow
async def test_store_that_cannot_rewrite_its_files_fails_the_purge(members: Members) -> None:
    group = (await members.start(on("lmdb"))).group
    opened: Any = replica_of(group).opened
    opened.store.rewriter = None
    (obstacle,) = (await group.purge()).obstacles
    assert "cannot erase its free space; give it a rewrite() method" in obstacle


async def test_many_leftovers_become_a_count(members: Members) -> None:
    member = await members.start(on("lmdb", machine=Counter))
    for number in range(20):
        write(member.directory / f"export-{number}")
    obstacles = (await member.group.purge()).obstacles
    assert len(obstacles) == 17
    assert "4 more like these" in obstacles[-1]


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["lmdb", "sqlite"], ids=["own store", "shared store"])
async def test_files_of_another_running_group_are_no_leftovers(
    members: Members, storage: str
) -> None:
    pytest.importorskip("lmdb")
    member = await members.start(on("sqlite"))
    other = await start_other_group(members, member, storage)
    assert not (await member.group.purge()).obstacles
    assert (await other.execute(People.add())).result == 2


@pytest.mark.slow
async def test_store_of_a_group_that_does_not_run_is_named_without_advice_to_delete_it(
    members: Members,
) -> None:
    pytest.importorskip("lmdb")
    member = await members.start(on("sqlite"))
    other = await start_other_group(members, member, "lmdb")
    await other.close()
    obstacles = (await member.group.purge()).obstacles
    assert obstacles
    assert all(f"is in the store of group {other.id.short}; run that" in it for it in obstacles)


@pytest.mark.slow
async def test_store_of_a_group_that_is_reopening_it_is_no_leftover(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Groups that purge at the same hour reopen their stores during each other's turns."""
    pytest.importorskip("lmdb")
    member = await members.start(on("sqlite"))
    other = replica_of(await start_other_group(members, member, "lmdb"))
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
    assert not (await member.group.purge()).obstacles


@pytest.mark.slow
async def test_backup_in_the_data_directory_is_named_without_advice_to_delete_it(
    members: Members, tmp_path: Path
) -> None:
    (data_dir := tmp_path / "data").mkdir(0o700)
    network = backed_up_to(data_dir / "backup")
    member = await members.start(on("sqlite", machine=Counter, directory=data_dir, network=network))
    (obstacle,) = (await member.group.purge()).obstacles
    assert "is the continuous backup; move it out" in obstacle


@pytest.mark.slow
async def test_injected_faults_are_no_leftovers(members: Members) -> None:
    member = await members.start(on("sqlite", machine=Counter))
    write_faults(member.directory, DiskFaults())
    assert not (await member.group.purge()).obstacles


@pytest.mark.slow
async def test_stale_log_in_the_store_of_another_group_fails_the_purge(members: Members) -> None:
    member = await members.start(on("sqlite"))
    await store_and_delete(members)
    await member.stop()
    data_dir = member.directory
    for path in [*data_dir.glob("sqlite.db*")]:
        shutil.copy(path, data_dir / path.name.replace("sqlite", "copy"))
    group = await member.start()
    await start_other_group(
        members, member, (data_dir / "copy.db").as_uri().replace("file", "sqlite", 1)
    )
    report = await group.purge()
    assert holders(data_dir)
    assert not report.is_complete, "the purge claims success"
    assert all("copy.db" in each and "stale copy" in each for each in report.obstacles), (
        report.obstacles
    )

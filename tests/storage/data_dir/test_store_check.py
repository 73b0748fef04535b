"""A node never starts an empty log by accident, and every printed remedy works."""

import asyncio
import errno
import os
import shutil
import threading
from contextlib import closing
from pathlib import Path

import pytest

from examples.journal import Journal
from mosaik import GroupTerminated
from mosaik._system.paths import to_url_path
from mosaik._system.syncs import sync_directory
from mosaik.admin.reset import plan_reset
from mosaik.cli import main
from mosaik.errors import ConfigError, StorageFull, StorageMismatch
from mosaik.machines import Counter
from mosaik.primitives.ids import Digest
from mosaik.primitives.membership import is_successor, next_store_id
from mosaik.primitives.peer import SecretKey
from mosaik.storage import InMemoryLogStore, LmdbLogStore, open_storage
from mosaik.storage.data_dir.manifest import Manifest, ManifestEntry
from mosaik.storage.location import location_of, same_location
from mosaik.storage.offline import open_offline
from mosaik.transport.identity import KEY_NAME, read_key_file
from tests.platforms import needs_posix
from tests.storage.adapter.stores import AdaptedLmdb, DictStore
from tests.storage.durability.restarts import KEY, OTHER_KEY, SOLE, add, refusal, run_remedy
from tests.storage.stores import require
from tests.support.members import Members
from tests.support.probes import replica_of
from tests.waiting import until


class OtherCounter(Counter):
    def signature(self) -> Digest:
        return Digest("another counter")


@pytest.fixture(autouse=True)
def _backends() -> None:
    require("sqlite")
    require("lmdb")


@pytest.fixture
def node(tmp_path: Path) -> Path:
    return tmp_path / "data dir"  # Printed commands must quote this path.


def store_of(node: Path, backend: str) -> Path:
    return node / ("sqlite.db" if backend == "sqlite" else backend)


@pytest.mark.slow
def test_unmounted_volume_is_refused_untouched_and_works_once_it_is_back(
    durable_backend: str, node: Path, tmp_path: Path
) -> None:
    volume, away = tmp_path / "volume", tmp_path / "away"
    url = f"{durable_backend}://{to_url_path(volume)}/raft"
    assert add(node, url) == 1
    volume.rename(away)
    volume.mkdir()
    error = refusal(node, url)
    assert (error.expected, f"{volume / 'raft'} does not exist" in error.found) == (url, True)
    assert refusal(node, url, key=OTHER_KEY).expected == url, "a new group creates no store either"
    assert not [*volume.iterdir()]
    volume.rmdir()
    away.replace(volume)
    assert add(node, url) == 2


@pytest.mark.slow
@needs_posix("symbolic links")
def test_store_behind_a_link_is_accepted_and_a_dangling_link_refused(
    durable_backend: str, node: Path, tmp_path: Path
) -> None:
    add(node, durable_backend)
    link, target = store_of(node, durable_backend), tmp_path / "target"
    link.rename(target)
    link.symlink_to(target)
    assert add(node, durable_backend) == 2
    target.rename(tmp_path / "away")
    assert "symbolic link" in refusal(node, durable_backend).found
    shutil.rmtree(node / "manifest")
    assert "symbolic link" in refusal(node, durable_backend).found
    assert not target.exists()
    (tmp_path / "away").rename(target)
    assert add(node, durable_backend) == 3


@needs_posix("symbolic links")
def test_sqlite_file_moved_without_its_wal_is_refused(node: Path, tmp_path: Path) -> None:
    add(node, "sqlite")
    (node / "sqlite.db").rename(tmp_path / "moved.db")
    (node / "sqlite.db").symlink_to(tmp_path / "moved.db")
    (node / "sqlite.db-wal").write_bytes(b"what a killed node leaves")
    with pytest.raises(GroupTerminated, match=f"move that file to {tmp_path}/moved.db-wal"):
        add(node, "sqlite")


@needs_posix("symbolic links")
def test_dangling_data_directory_is_refused(node: Path, tmp_path: Path) -> None:
    node.symlink_to(tmp_path / "unmounted")
    for data_dir in (node, node / "below"):
        with pytest.raises(ConfigError, match=r"symbolic link.*mount its volume"):
            add(data_dir, "sqlite")
    assert not (tmp_path / "unmounted").exists()


@pytest.mark.slow
def test_moved_data_directory_and_moved_store_keep_working(node: Path, tmp_path: Path) -> None:
    add(node, "lmdb")
    moved = node.rename(tmp_path / "moved")
    assert add(moved, "lmdb") == 2
    (moved / "lmdb").rename(tmp_path / "elsewhere")
    assert add(moved, f"lmdb://{tmp_path}/elsewhere") == 3
    assert refusal(moved, "lmdb").expected == f"lmdb://{to_url_path(tmp_path)}/elsewhere"


@pytest.mark.slow_variants
def test_deleted_store_starts_empty_only_after_the_printed_reset(
    durable_backend: str, node: Path
) -> None:
    add(node, durable_backend)
    add(node, durable_backend, key=OTHER_KEY, allow_unserved_logs=True)
    store = store_of(node, durable_backend)
    for path in [*store.iterdir()] if store.is_dir() else [store]:
        if not path.name.startswith("mosaik."):  # The watermark stays.
            path.unlink()
    run_remedy(refusal(node, durable_backend), "reset")
    assert add(node, durable_backend) == 1
    assert "holds no log" in refusal(node, durable_backend, key=OTHER_KEY).found
    refusal(node, "memory")  # A reset permits only one empty start.


@pytest.mark.slow
@pytest.mark.parametrize("url", ["lmdb", "sqlite", "memory"])
def test_reset_accepts_the_url_of_a_store_that_does_not_exist(url: str, node: Path) -> None:
    add(node, "lmdb")
    shutil.rmtree(node / "lmdb")
    assert main(["log", "reset", url, "--data-dir", str(node), "--yes"]) == 0
    assert add(node, url) == 1


def test_reset_without_a_store_or_an_entry_is_an_error(node: Path) -> None:
    assert main(["log", "reset", "--yes"]) != 0
    assert main(["log", "reset", "--data-dir", str(node), "--yes"]) != 0


@pytest.mark.slow
def test_changed_url_is_refused_until_the_printed_copy(node: Path) -> None:
    add(node, "sqlite")
    assert "memory" in refusal(node, "memory").found
    error = refusal(node, "lmdb", heartbeat_interval=0.011)  # The group id changes too.
    assert not (node / "lmdb").exists()
    run_remedy(error, "copy")
    assert add(node, "lmdb") == 2
    error = refusal(node, "sqlite")
    assert "older copy" in error.found
    assert "Configure the expected store again" in str(error)
    assert main(["log", "reset", "sqlite", "--data-dir", str(node), "--yes"]) == 0
    assert "an empty log" in refusal(node, "sqlite").found, "the source was only cleaned up"
    assert add(node, "lmdb") == 3


@pytest.mark.slow
def test_directory_without_its_manifest_starts_no_empty_log(node: Path) -> None:
    add(node, "sqlite")
    shutil.rmtree(node / "manifest")
    for url in ("memory", "lmdb"):
        error = refusal(node, url, heartbeat_interval=0.011)  # The group id changes too.
        assert error.expected == str(node / "sqlite.db.watermark")
    assert add(node, "sqlite") == 2
    shutil.rmtree(node / "manifest")
    for path in node.glob("sqlite.db*"):
        path.unlink()
    assert add(node, "lmdb") == 1


@pytest.mark.slow
def test_lost_manifest_protects_another_store_after_one_group_has_started(node: Path) -> None:
    add(node, "sqlite")
    add(node, "lmdb", key=OTHER_KEY, allow_unserved_logs=True)
    shutil.rmtree(node / "manifest")
    assert add(node, "sqlite") == 2
    error = refusal(node, "sqlite", key=OTHER_KEY, heartbeat_interval=0.011)
    assert error.expected == str(node / "lmdb" / "mosaik.watermark")


@pytest.mark.slow
def test_copy_is_known_to_be_stale_before_the_node_closes(node: Path, tmp_path: Path) -> None:
    add(node, "lmdb")
    shutil.copytree(node / "lmdb", tmp_path / "before")

    async def run() -> None:
        async with Members(node, SOLE) as members:
            group = (await members.start(directory=node, storage="lmdb")).group
            await group.execute(Counter.Increment(1))
            shutil.copytree(node, tmp_path / "killed")
            await group.execute(Counter.Increment(1))

    asyncio.run(run())
    (tmp_path / "killed/key").unlink()  # On Windows, a copy is no longer private.
    (tmp_path / "killed/key").hardlink_to(node / "key")
    assert "older copy" in refusal(tmp_path / "killed", f"lmdb://{tmp_path}/before").found
    assert "older copy" in refusal(node, f"lmdb://{tmp_path}/killed/lmdb").found, "of the same term"


@pytest.mark.slow
def test_store_from_before_a_reset_is_refused(node: Path, tmp_path: Path) -> None:
    add(node, "lmdb")
    shutil.copytree(node / "lmdb", tmp_path / "old")
    assert main(["log", "reset", f"lmdb://{node}/lmdb", "--yes"]) == 0  # Without --data-dir.
    assert add(node, "lmdb") == 1
    shutil.rmtree(node / "lmdb")
    (tmp_path / "old").rename(node / "lmdb")
    error = refusal(node, "lmdb")
    assert "another replica's log" in error.found
    run_remedy(error, "reset")
    assert add(node, "lmdb") == 1


@pytest.mark.slow
def test_store_of_another_node_is_refused_and_not_offered_for_reset(
    node: Path, tmp_path: Path
) -> None:
    add(node, "lmdb")
    add(tmp_path / "other", "lmdb")
    error = refusal(node, f"lmdb://{tmp_path}/other/lmdb")
    assert "another node" in error.found
    run_remedy(error, "reset")
    assert add(tmp_path / "other", "lmdb") == 2


@pytest.mark.slow
def test_changed_machine_with_a_missing_store_is_refused(node: Path, tmp_path: Path) -> None:
    add(node, "lmdb")
    assert add(node, "sqlite", machine=OtherCounter(), allow_unserved_logs=True) == 1
    assert add(node, "lmdb") == 2
    other = tmp_path / "other"
    add(other, "lmdb")
    shutil.rmtree(other / "lmdb")
    refusal(other, "lmdb", machine=OtherCounter())
    peer = read_key_file(other / KEY_NAME).peer
    open_storage("lmdb", peer=peer, data_dir=other).close()
    assert "holds no log" in refusal(other, "lmdb", machine=OtherCounter()).found


@pytest.mark.slow
def test_missing_log_is_refused_and_reset_apart_from_another_log_of_its_key(node: Path) -> None:
    add(node, "lmdb")
    add(node, "lmdb", machine=OtherCounter(), allow_unserved_logs=True)
    with open_offline("lmdb", data_dir=node) as store:
        [lost] = [each for each in store.logs() if each.machine == Counter().signature().hex()]
        store.log(lost).delete()
    error = refusal(node, "lmdb")
    assert "holds no log" in error.found
    assert [each.group for each in plan_reset("lmdb", data_dir=node).missing] == [lost.group.hex()]
    run_remedy(error, "reset")
    assert add(node, "lmdb", allow_unserved_logs=True) == 1
    assert add(node, "lmdb", machine=OtherCounter()) == 2


def test_changed_parameter_is_reported_as_mismatch(node: Path) -> None:
    add(node, "lmdb")
    with pytest.raises(GroupTerminated, match=r"heartbeat_interval was.*rebind") as ended:
        add(node, "lmdb", heartbeat_interval=0.011)
    assert type(ended.value.__cause__) is StorageMismatch


@pytest.mark.slow
def test_opened_store_given_as_an_instance_is_checked(node: Path, tmp_path: Path) -> None:
    add(node, "lmdb")
    peer = read_key_file(node / KEY_NAME).peer
    with closing(open_storage(f"lmdb://{tmp_path}/empty", peer=peer)) as empty:
        assert "holds no log" in refusal(node, empty).found
        assert empty.logs() == []
    with closing(open_storage("lmdb", peer=peer, data_dir=node)) as right:
        assert add(node, right) == 2


@pytest.mark.slow
def test_application_store_on_an_unmounted_volume_is_refused(node: Path, tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    assert add(node, AdaptedLmdb(volume / "raft")) == 1
    volume.rename(tmp_path / "away")
    assert "does not exist" in refusal(node, AdaptedLmdb(volume / "raft")).found
    assert not volume.exists()
    (tmp_path / "away").rename(volume)
    assert add(node, AdaptedLmdb(volume / "raft")) == 2
    shutil.rmtree(volume / "raft")
    run_remedy(refusal(node, AdaptedLmdb(volume / "raft")), "reset")
    assert add(node, AdaptedLmdb(volume / "raft")) == 1


@pytest.mark.slow
def test_application_store_without_a_path_is_refused_when_empty(node: Path) -> None:
    store = DictStore()
    assert add(node, store) == 1
    assert "holds no log" in refusal(node, DictStore()).found
    assert "in memory" in refusal(node, InMemoryLogStore()).found
    assert add(node, store) == 2
    run_remedy(refusal(node, DictStore()), "reset")
    assert add(node, DictStore()) == 1


@pytest.mark.slow
def test_one_key_with_two_machines_may_use_two_stores_without_a_path(node: Path) -> None:
    one, two = DictStore(), DictStore()
    for count in (1, 2):
        assert add(node, one) == count
        assert add(node, two, machine=OtherCounter()) == count
    assert "holds no log" in refusal(node, DictStore(), machine=OtherCounter()).found


def test_options_of_an_unknown_server_backend_may_select_the_store() -> None:
    assert not same_location("redis://host/0?prefix=a", "redis://host/0?prefix=b")
    assert same_location("postgresql://host/db?timeout=1", "postgresql://host/db?timeout=2")


@pytest.mark.slow
def test_printed_copy_works_after_the_data_directory_was_moved(node: Path, tmp_path: Path) -> None:
    assert add(node, "sqlite") == 1
    moved = node.rename(tmp_path / "moved")
    run_remedy(refusal(moved, "lmdb"), "copy")
    assert add(moved, "lmdb") == 2


class JournalInDirectory(Journal):
    def __init__(self, directory: Path) -> None:
        super().__init__(str(directory / "journal.db"))


@pytest.mark.slow
def test_copy_is_printed_only_for_a_class_that_is_constructed_from_its_path(node: Path) -> None:
    assert add(node, "sqlite") == 1
    assert "`mosaik log copy " not in str(refusal(node, JournalInDirectory(node)))
    run_remedy(refusal(node, Journal(str(node / "journal.db"))), "copy")
    assert add(node, JournalInDirectory(node)) == 2


@needs_posix("symbolic links")
def test_dangling_link_is_refused_without_a_data_directory(tmp_path: Path) -> None:
    (tmp_path / "raft").symlink_to(tmp_path / "volume" / "raft")

    async def run() -> None:
        async with Members(tmp_path, SOLE, directory=None) as members:
            await members.start(
                network={"identity": SecretKey.generate()}, storage=LmdbLogStore(tmp_path / "raft")
            )

    with pytest.raises(GroupTerminated, match="symbolic link"):
        asyncio.run(run())
    assert not (tmp_path / "volume").exists()


def test_relative_path_in_another_working_directory_is_refused(
    node: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    add(node, LmdbLogStore("raft"))
    monkeypatch.chdir(node)
    assert refusal(node, LmdbLogStore("raft")).expected == f"lmdb://{to_url_path(tmp_path)}/raft"


@pytest.mark.slow
@pytest.mark.parametrize("content", [b"", b"\xff\xfe", b'{"format": 2}', b"[" * 100_000])
def test_corrupt_entry_is_refused_until_it_is_deleted(content: bytes, node: Path) -> None:
    add(node, "lmdb")
    [path] = (node / "manifest").iterdir()
    path.write_bytes(content)
    assert str(path) in str(refusal(node, "lmdb"))
    refusal(node, "memory")
    path.unlink()
    assert add(node, "lmdb") == 2
    assert path.exists()


@pytest.mark.slow
def test_log_is_not_used_before_its_entry_is_durable(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(directory: Path) -> None:
        if directory.name == "manifest":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        sync_directory(directory)

    async def keep_trying() -> None:
        async with Members(node, SOLE) as members:
            group = (await members.join(directory=node, storage="lmdb")).group
            running = replica_of(group)
            await until(lambda: running.activity.counters.store_failures > 1 or bool(running.view))
            assert running.view is None
            assert running.store_error == StorageFull.__name__

    with monkeypatch.context() as patch:
        patch.setattr("mosaik._system.syncs.sync_directory", full)
        asyncio.run(keep_trying())
    shutil.rmtree(node / "manifest")  # As after a crash: the log exists, but its entry does not.
    assert add(node, "lmdb") == 1
    monkeypatch.setattr("mosaik._system.syncs.sync_directory", full)
    assert add(node, "lmdb") == 2, "only its progress cannot be recorded"


def test_manifest_is_written_off_the_event_loop_and_not_per_command(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads: list[threading.Thread] = []
    put = Manifest.put

    def watched(self: Manifest, entry: ManifestEntry) -> None:
        threads.append(threading.current_thread())
        put(self, entry)

    monkeypatch.setattr(Manifest, "put", watched)
    add(node, "lmdb")
    assert 0 < len(threads) <= 3
    assert threading.current_thread() not in threads


@pytest.mark.slow
def test_any_store_is_accepted_after_leave(node: Path) -> None:
    async def leave() -> None:
        async with Members(node, SOLE) as members:
            group = (await members.start(directory=node, storage="lmdb")).group
            await group.leave(end_cluster=True)

    add(node, "lmdb")
    asyncio.run(leave())
    assert add(node, "sqlite") == 1


@pytest.mark.slow
@pytest.mark.parametrize("resets", [0, 2], ids=["same-replica", "backup-of-an-earlier-replica"])
def test_restored_store_is_accepted(resets: int, node: Path, tmp_path: Path) -> None:
    backup, url = str(tmp_path / "backup"), f"lmdb://{tmp_path}/restored"
    add(node, "lmdb")
    assert main(["log", "backup", f"lmdb://{node}/lmdb", backup]) == 0
    for _ in range(resets):
        assert main(["log", "reset", f"lmdb://{node}/lmdb", "--yes"]) == 0
        add(node, "lmdb")
    data_dir = ["--data-dir", str(node)] if resets else []
    assert main(["log", "restore", backup, url, "--new-cluster", "--yes", *data_dir]) == 0
    assert add(node, url) == 2
    assert "another replica's log" in refusal(node, "lmdb").found


def test_rebind_to_another_machine_moves_the_entry(node: Path, tmp_path: Path) -> None:
    add(node, "lmdb")
    KEY.write_file(tmp_path / "group.key")
    (tmp_path / "mosaik.toml").write_text(
        f'[network]\nname = "test"\ndata_dir = "{node.as_posix()}"\n[storage]\nurl = "lmdb"\n[group]\n'
        f'key_file = "group.key"\nmachine = "{__name__}:OtherCounter"\n'
    )
    assert main(["log", "rebind", "--config", str(tmp_path / "mosaik.toml")]) == 0
    assert len(Manifest(node).entries()) == 1
    refusal(node, "memory", machine=OtherCounter())


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://app:hunter2@db/raft?schema=app",
        "mine://db/raft?password=hunter2",
        "tee+lmdb:///raft?second=postgresql://app:hunter2%40db/raft",
        "Store(host=db password=hunter2)",
    ],
)
def test_recorded_url_has_no_password(url: str) -> None:
    assert "hunter2" not in location_of(url)


def test_store_id_successors_stay_ordered_when_counter_wraps() -> None:
    first = b"a" * 8 + b"\xff" * 8
    second, sibling = next_store_id(first, b"b" * 8), next_store_id(first, b"c" * 8)
    assert len(second) == 16
    assert is_successor(second, first)
    assert is_successor(next_store_id(second, b"d" * 8), first)
    assert not any(is_successor(each, second) for each in (first, second, sibling, b"e" * 16))

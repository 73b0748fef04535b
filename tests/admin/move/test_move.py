"""What ``move_from`` moves, and what it never overwrites or deletes."""

import asyncio
import re
import shlex
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from unittest import mock
from unittest.mock import Mock

import httpx
import pytest
from msgspec.structs import replace

from examples.journal import Journal
from mosaik import EncryptionKey, GroupKey, GroupTerminated, Network
from mosaik.admin import postponed_move
from mosaik.admin.copy import copy_logs, copy_store, require_equal
from mosaik.admin.move import StoreMove, _digest_of
from mosaik.config import Config, StorageSection
from mosaik.errors import (
    ConfigError,
    MosaikError,
    StorageLocked,
    StorageMismatch,
    StorageUnavailable,
    UnexpectedStore,
)
from mosaik.storage import Batch, SqliteLogStore
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.guarantees import WITH_PLAIN_SYNC, WITHOUT_SYNC
from mosaik.storage.registry import load_plugin
from mosaik.transport.identity import KEY_NAME, read_key_file
from tests.admin.move.nodes import JOURNAL, interrupt, network_of, printed_source, start
from tests.planting import detection_test, returns, skips
from tests.platforms import needs_posix
from tests.storage.durability.restarts import KEY, OTHER_KEY, quick, refusal
from tests.storage.stores import require, url_of
from tests.support.members import Members


class Remote:
    """A conditional store without a lock, which every host name leads to."""

    durable = conditional = True

    def __init__(self, url: str, *, file: str) -> None:
        self._journal = Journal(file)

    def open(self) -> None:
        self._journal.open()

    def state(self) -> bytes | None:
        return self._journal.state()

    def read(self, first: int, last: int) -> Any:
        return self._journal.read(first, last)

    def write(self, batch: Batch) -> None:
        if self.state() != batch.previous_state:
            raise StorageLocked("another writer")
        self._journal.write(batch)

    def close(self) -> None:
        self._journal.close()


@pytest.fixture
def node(tmp_path: Path) -> Path:
    require("lmdb")
    assert start(tmp_path / "node", "lmdb") == [1, 1]
    return tmp_path / "node"


@pytest.fixture(params=["conditional", "postgres", "mariadb"])
def remote(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "conditional":
        yield f"python://127.0.0.1/db?class={__name__}:Remote&file={tmp_path.as_posix()}/remote"
        return
    from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find_or_skip

    kind = KINDS[request.param]
    with closing(ServerUnderTest(kind, *find_or_skip(kind))) as server:
        yield server.url(tmp_path)


@pytest.mark.slow
def test_printed_line_moves_all_groups_there_and_back(node: Path) -> None:
    assert start(node, "sqlite", printed_source(node, "sqlite"), groups=1) == [2]
    assert not (node / "lmdb").exists()
    assert start(node, "sqlite", "uninstalled://gone/db", groups=1) == [3]
    assert "with_log_storage" in str(refusal(node, "lmdb"))
    assert start(node, "lmdb", printed_source(node, "lmdb", "lmdb")) == [4, 2]
    assert not [*node.glob("sqlite*")]


@pytest.mark.slow
def test_mosaik_node_moves_no_log_to_a_temporary_file_system(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.storage.lasting.ephemeral_file_system", Mock(return_value="tmpfs"))
    for _ in range(2):
        network = network_of(node, "sqlite", "lmdb")
        network._needs_lasting_log, network._may_override_storage = True, False
        with pytest.raises(ConfigError, match=r"not moved.*sqlite.db is on tmpfs"):
            asyncio.run(network.start())
    assert start(node, "lmdb") == [2, 2]


@pytest.mark.slow
def test_printed_command_deletes_source_that_was_kept(
    node: Path, caplog: pytest.LogCaptureFixture
) -> None:
    target = url_of("sqlite", node.parent)
    assert start(node, target, "lmdb") == [2, 2]
    [command] = re.findall(r"outside the data directory.*`(.*)`", caplog.text)
    subprocess.run([sys.executable, "-m", *shlex.split(command), "--yes"], check=True, timeout=120)
    assert not (node / "lmdb").exists()
    assert start(node, target, "lmdb") == [3, 3]


@pytest.mark.slow
def test_printed_remedy_returns_to_the_kept_source_if_the_target_is_lost(node: Path) -> None:
    (outside := node.with_name("unmounted")).mkdir()
    target = url_of("sqlite", outside)
    assert start(node, target, "lmdb") == [2, 2]
    shutil.rmtree(outside)
    with pytest.raises(GroupTerminated) as ended:
        start(node, target, "lmdb")
    [command] = re.findall(r"run `(.*?)`.*old store without move_from", str(ended.value))
    subprocess.run([sys.executable, "-m", *shlex.split(command), "--yes"], check=True, timeout=120)
    assert start(node, "lmdb", groups=1) == [2]


@pytest.mark.slow
def test_postponed_move_ignores_unrelated_group_and_accepts_override_with_target(
    node: Path,
) -> None:
    async def join_in_memory() -> None:
        async with network_of(node, "sqlite", "lmdb") as network:
            await Members(node).start(host=network, key=GroupKey.generate(), storage="memory")

    start(node, None, override="lmdb")
    asyncio.run(join_in_memory())
    assert not (node / "sqlite.db").exists()
    assert start(node, "sqlite", "lmdb", override=SqliteLogStore(node / "sqlite.db"), groups=1) == [
        3
    ]
    assert not (node / "lmdb").exists()


@pytest.mark.slow
def test_invalid_source_is_refused_with_the_name_of_the_setting(node: Path) -> None:
    for source in "lmbd", "data/lmdb":
        with pytest.raises(MosaikError, match=rf"^\[storage\] move_from: .*'{source}'"):
            start(node, "sqlite", source)


def test_new_node_ignores_source_and_needs_url(tmp_path: Path) -> None:
    source = "postgresql://app:hunter2@127.0.0.1:1/db"
    assert start(tmp_path, "sqlite", source, groups=1) == [1]
    assert "hunter2" not in repr(network_of(tmp_path, "sqlite", source).config)
    with pytest.raises(ConfigError, match="move_from needs"):
        start(tmp_path, None, "sqlite")


async def test_client_with_settings_of_members_starts() -> None:
    config = Config(storage=StorageSection(url="lmdb", move_from="sqlite"))
    async with Network("test", config=config) as network:
        assert not network.durable


@pytest.mark.slow
def test_source_that_is_the_target_is_warned_of(
    node: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for source in ("lmdb", url_of("lmdb", node), "sqlite"):
        start(node, "lmdb://?map_size=1GiB", source, groups=0)
    assert caplog.text.count("MOSAIK_STORAGE__URL") == 2


@pytest.mark.slow
def test_other_backend_at_path_of_source_is_not_called_corrupt(node: Path) -> None:
    require("rocksdb")
    with pytest.raises(ConfigError, match="choose a path outside"):
        start(node, url_of("lmdb", node).replace("lmdb:", "rocksdb:"), "lmdb")


@needs_posix("Unix sockets")
def test_embedded_move_extends_timeout_of_systemd(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(node.parent)  # The path of a socket must be short.
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("notify")
        manager.settimeout(60)
        start(node, "sqlite", "lmdb", groups=0)
        assert manager.recv(100).startswith(b"EXTEND_TIMEOUT_USEC=")


@pytest.mark.slow
def test_server_under_two_names_is_not_deleted(node: Path, remote: str) -> None:
    if (alias := remote.replace("127.0.0.1", "localhost")) == remote:
        pytest.skip("the server has no known alias")
    start(node, remote, "lmdb", groups=0)
    assert start(node, alias, remote, groups=1) == [2]
    assert start(node, alias, remote) == [3, 2]
    assert start(node, "lmdb", alias) == [4, 3]


@pytest.mark.slow
def test_interrupted_moves_to_and_from_server_are_finished(node: Path, remote: str) -> None:
    steps = ("verify_and_activate", "StoreMove._switch", "deleting_storage", "Manifest.remove_move")
    for count, (old, new) in enumerate([("lmdb", remote), (remote, "lmdb"), ("lmdb", remote)], 2):
        for step in steps:
            interrupt(step, node, new, old)
        assert start(node, new, old) == [count, count]
        assert Manifest(node).move() is None


@pytest.mark.slow
def test_wrong_key_creates_no_target_and_new_key_is_used(tmp_path: Path) -> None:
    node, old, new = tmp_path / "node", str(tmp_path / "old"), str(tmp_path / "new")
    target = url_of("sqlite", tmp_path)
    for path in (old, new):
        EncryptionKey.generate().write_file(path)
    start(node, "sqlite", encryption_key_file=old)
    for wrong in (new, None):
        with pytest.raises(StorageMismatch, match=r"not moved.*key"):
            start(node, target, "sqlite", encryption_key_file=wrong)
    assert not [*tmp_path.glob("sqlite*")]
    start(node, target, "sqlite", encryption_key_file=new, previous_encryption_key_files=[old])
    assert start(node, target, encryption_key_file=new) == [3, 3]


@pytest.mark.slow
def test_missing_source_and_volatile_or_foreign_store_are_refused(node: Path) -> None:
    other = node.with_name("other")
    start(other, "lmdb")
    with pytest.raises(ConfigError, match="durable"):
        start(node, "memory", "lmdb")
    with pytest.raises(StorageMismatch, match="belongs to node"):
        start(node, url_of("lmdb", other), "lmdb")
    (node / "lmdb").rename(node.with_name("away"))
    with pytest.raises(StorageUnavailable, match=r"not moved.*no store"):
        start(node, "sqlite", "lmdb")
    (other / "lmdb").rename(node / "lmdb")
    with pytest.raises(StorageMismatch, match="belongs to node"):
        start(node, "sqlite", "lmdb")
    assert not [*node.glob("sqlite*")]
    assert start(other, url_of("lmdb", node)) == [2, 2]


@pytest.mark.slow
def test_uncommitted_target_that_was_used_is_not_overwritten(node: Path) -> None:
    interrupt("StoreMove._switch", node, "sqlite", "lmdb")
    record = Manifest(node).move()
    assert record is not None
    Manifest(node).put_move(replace(record, phase="copying"))
    assert start(node, "sqlite", groups=1) == [2]
    assert start(node, "sqlite", "lmdb") == [3, 2]
    assert (node / "lmdb").exists()


@pytest.mark.slow
def test_failed_deletion_warns_and_is_repeated(
    node: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        failure = Mock(side_effect=StorageUnavailable("no permission"))
        patch.setattr("mosaik.admin.move.deleting_storage", failure)
        assert start(node, "sqlite", "lmdb") == [2, 2]
    assert "not deleted: no permission" in caplog.text
    assert start(node, "sqlite", "lmdb") == [3, 3]
    assert not (node / "lmdb").exists()


def test_cancelled_move_was_healthy_and_leaves_source(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_begun, may_continue = threading.Event(), threading.Event()

    def held(*args: Any) -> None:
        has_begun.set()
        assert may_continue.wait(60)
        copy_logs(*args)

    async def run() -> list[int]:
        network = network_of(node, "sqlite", "lmdb")
        transport = httpx.ASGITransport(network.monitoring_app())
        starting = asyncio.create_task(network.start())
        assert await asyncio.to_thread(has_begun.wait, 60)
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            statuses = [(await client.get(path)).status_code for path in ("/healthz", "/readyz")]
        starting.cancel()
        await asyncio.sleep(0)
        may_continue.set()
        await asyncio.wait([starting])
        return statuses

    monkeypatch.setattr("mosaik.admin.move.copy_logs", held)
    assert asyncio.run(run()) == [200, 503]
    assert start(node, "lmdb") == [2, 2]


@pytest.mark.slow
def test_stale_source_is_not_copied(node: Path) -> None:
    before = Path(shutil.copytree(node / "lmdb", node.with_name("before")))
    start(node, "lmdb")
    shutil.rmtree(node / "lmdb")
    before.rename(node / "lmdb")
    with pytest.raises(UnexpectedStore, match=r"not moved.*older copy"):
        start(node, "sqlite", "lmdb", groups=0)


@pytest.mark.slow
def test_log_that_runs_elsewhere_is_not_copied(node: Path) -> None:
    copy_store("lmdb", url_of("lmdb", node.parent), data_dir=node)
    start(node, url_of("lmdb", node.parent), groups=1)
    with pytest.raises(UnexpectedStore, match="may be stale"):
        start(node, "sqlite", "lmdb", groups=0)


@pytest.mark.slow
def test_unsafe_place_is_refused(node: Path) -> None:
    with pytest.raises(StorageUnavailable, match="mount the volume"):
        start(node, url_of("sqlite", node / "unmounted"), "lmdb")
    with pytest.raises(ConfigError, match="inside the old store"):
        start(node, url_of("sqlite", node / "lmdb"), "lmdb")


@pytest.mark.slow
def test_source_of_copy_by_hand_stays(node: Path) -> None:
    copy_store("lmdb", "sqlite", data_dir=node)
    assert start(node, "sqlite", "lmdb") == [2, 2]
    assert (node / "lmdb").exists()
    assert printed_source(node, "lmdb", "sqlite").startswith("sqlite://")


@pytest.mark.slow
def test_source_is_refused_after_commit(node: Path) -> None:
    interrupt("StoreMove._switch", node, "sqlite", "lmdb")
    assert start(node, "lmdb", printed_source(node, "lmdb")) == [2, 2]


@pytest.mark.slow
def test_source_that_earlier_release_has_used_is_copied_again(node: Path) -> None:
    interrupt("StoreMove._switch", node, "sqlite", "lmdb")
    _run_unrecorded(node)
    assert start(node, "sqlite", "lmdb") == [3, 3]


@pytest.mark.slow
def test_changed_source_is_not_deleted(node: Path) -> None:
    interrupt("deleting_storage", node, "sqlite", "lmdb")
    _run_unrecorded(node)
    start(node, "sqlite", "lmdb", groups=0)
    assert (node / "lmdb").exists()


@pytest.mark.slow
def test_source_stays_while_target_is_missing(node: Path) -> None:
    interrupt("deleting_storage", node, "sqlite", "lmdb")
    (node / "sqlite.db").unlink()
    with pytest.raises(GroupTerminated, match="no store"):
        start(node, "sqlite", "lmdb")
    assert (node / "lmdb").exists()
    Manifest(node).move_path.unlink()
    assert start(node, "lmdb") == [2, 2]


@pytest.mark.slow
def test_source_stays_if_target_does_not_sync(node: Path) -> None:
    if WITH_PLAIN_SYNC == WITHOUT_SYNC:
        pytest.skip("no plugin is power-safe on this system")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Journal, "capabilities", WITHOUT_SYNC)
        assert start(node, JOURNAL, "lmdb") == [2, 2]
    assert (node / "lmdb").exists()


@pytest.mark.slow
def test_source_stays_if_target_is_outside_data_directory(node: Path) -> None:
    (outside := node.with_name("unmounted")).mkdir()
    (node / "link").symlink_to(outside)
    start(node, url_of("sqlite", node / "link"), "lmdb", groups=0)
    assert (node / "lmdb").exists()
    shutil.rmtree(outside)
    assert start(node, "lmdb") == [2, 2]


@pytest.mark.slow
def test_source_stays_if_target_is_on_tmpfs(node: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("mosaik.storage.lasting.ephemeral_file_system", Mock(return_value="tmpfs"))
        assert start(node, "sqlite", "lmdb") == [2, 2]
    assert (node / "lmdb").exists()


@pytest.mark.slow
def test_move_that_the_program_overrides_is_refused(node: Path) -> None:
    assert start(node, None, override="lmdb") == [2, 2]
    with pytest.raises(GroupTerminated, match=r"not moved.*with_log_storage.*remove that call"):
        start(node, "sqlite", "lmdb", override="lmdb")
    assert not (node / "sqlite.db").exists()
    assert start(node, "sqlite", "lmdb") == [3, 3]
    assert not (node / "lmdb").exists()


@pytest.mark.slow
def test_override_of_one_group_refuses_the_move_for_all(node: Path) -> None:
    async def at_once(function, *arguments):
        return function(*arguments)  # A quick thread ends before its caller waits for it.

    @mock.patch.object(postponed_move, "run_in_thread", at_once)
    async def run() -> None:
        async with network_of(node, "sqlite", "lmdb") as network:
            member = await Members(node).add(host=network, consensus=quick())
            groups = member.join(key=KEY, storage=None), member.join(key=OTHER_KEY, storage="lmdb")
            for group in groups:
                with pytest.raises(GroupTerminated, match="not moved"):
                    await group.when().online()

    start(node, None, override="lmdb")
    asyncio.run(run())
    assert not (node / "sqlite.db").exists()


@pytest.mark.slow
def test_target_is_not_overwritten_from_restored_directory(node: Path) -> None:
    target = url_of("sqlite", node.parent)
    interrupt("verify_and_activate", node, target, "lmdb")
    backup = Path(shutil.copytree(node, node.with_name("backup")))
    assert start(node, target, "lmdb") == [2, 2]
    with pytest.raises(UnexpectedStore, match=r"newer log.*start again$"):
        start(backup, target, "lmdb")
    Manifest(backup).move_path.unlink()
    assert start(backup, target, "lmdb") == [3, 3]


@pytest.mark.slow
def test_snapshots_in_directory_of_source_stay(node: Path) -> None:
    peer = read_key_file(node / KEY_NAME).peer
    snapshot = node / "lmdb" / "snapshots" / f"{'0' * 16}-{peer[:8].hex()}-1"
    snapshot.parent.mkdir()
    snapshot.touch()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(load_plugin("lmdb"), "files", ("*",))  # The default of a plugin.
        assert start(node, "sqlite", "lmdb") == [2, 2]
    assert snapshot.exists()


@pytest.mark.slow
def test_source_stays_if_copy_differs(node: Path) -> None:
    with pytest.MonkeyPatch.context() as patch, suppress(MosaikError):
        patch.setattr("mosaik.admin.copy.complete_log", Mock())
        start(node, "sqlite", "lmdb", groups=0)
    assert (node / "lmdb").exists()


def _run_unrecorded(node: Path) -> None:
    """Write to the source as a follower of 0.13 does that is then killed."""
    with pytest.MonkeyPatch.context() as patch:
        returns(Manifest.move, None).plant(patch)
        skips(Manifest.put).plant(patch)
        start(node, "lmdb")


test_planted_bug_is_detected = detection_test(
    {
        "a stale source is copied": (
            test_stale_source_is_not_copied,
            skips(StoreMove._require_logs),
        ),
        "later writes to the source are overlooked": (
            test_source_that_earlier_release_has_used_is_copied_again,
            returns(_digest_of, "0" * 64),
        ),
        "a changed source is deleted": (
            test_changed_source_is_not_deleted,
            returns(_digest_of, "0" * 64),
        ),
        "the target is not doubted": (
            test_source_stays_while_target_is_missing,
            returns(StoreMove._doubt_about_target, ""),
        ),
        "a newer target is overwritten": (
            test_target_is_not_overwritten_from_restored_directory,
            skips(StoreMove._require_not_ahead),
        ),
        "the copy is not compared": (test_source_stays_if_copy_differs, skips(require_equal)),
    }
)

"""Tests that the groups of one process share a store."""

import os
import signal
import threading
from pathlib import Path

import msgspec
import pytest

from mosaik.errors import (
    ConfigError,
    StorageClosed,
    StorageLocked,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.storage import EnginePlugin, Location, StorageURL, Store
from mosaik.storage.framework.open import open_engine_store
from mosaik.storage.framework.pool import share
from mosaik.storage.framework.store import EngineStore
from tests.storage.memory_engine import MemoryEngine
from tests.storage.support import OTHER, PEER, Disk, DiskEngine, entries, identity


class Options(msgspec.Struct, frozen=True):
    speed: int = 1


class DiskPlugin:
    """A plugin on one simulated disk that counts how often its engine is opened."""

    def __init__(self) -> None:
        self.disk = Disk()
        self.opened = 0
        self.plugin = EnginePlugin("disk", Options, self.connect)

    def connect(self, location: Location, options: Options) -> DiskEngine:
        self.opened += 1
        return DiskEngine(self.disk)

    def open(self, path: Path, *, speed: int = 1, peer: bytes = PEER) -> Store:
        return self.plugin.open(
            StorageURL.from_path("disk", path), Options(speed), data_dir=None, peer=peer
        )


@pytest.fixture
def disk_plugin() -> DiskPlugin:
    return DiskPlugin()


def test_store_closes_with_its_last_handle(disk_plugin: DiskPlugin, tmp_path: Path) -> None:
    a, b = disk_plugin.open(tmp_path), disk_plugin.open(tmp_path)
    assert disk_plugin.opened == 1
    assert a.key == b.key
    assert a.shared is b.shared
    a.close()
    a.close()
    with pytest.raises(StorageClosed):
        a.log(identity())
    b.log(identity()).append(entries(1))
    b.close()
    with disk_plugin.open(tmp_path) as again:
        assert disk_plugin.opened == 2
        assert again.log(identity()).last().index == 1


def test_pool_identifies_store_by_real_path(disk_plugin: DiskPlugin, tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "real")
    with (
        disk_plugin.open(tmp_path / "real") as a,
        disk_plugin.open(tmp_path / "link" / ".." / "link") as b,
    ):
        assert a.shared is b.shared


def test_pool_refuses_other_options_and_names_them(disk_plugin: DiskPlugin, tmp_path: Path) -> None:
    with (
        disk_plugin.open(tmp_path),
        pytest.raises(ConfigError, match=r"speed=\*\*\* there and speed=\*\*\* here"),
    ):
        disk_plugin.open(tmp_path, speed=2)
    disk_plugin.open(tmp_path, speed=2).close()


def test_pool_refuses_another_node_in_same_process(disk_plugin: DiskPlugin, tmp_path: Path) -> None:
    with disk_plugin.open(tmp_path), pytest.raises(StorageLocked, match="a store of its own"):
        disk_plugin.open(tmp_path, peer=OTHER)


def test_pool_does_not_share_poisoned_store(disk_plugin: DiskPlugin, tmp_path: Path) -> None:
    a = disk_plugin.open(tmp_path)
    disk_plugin.disk.fail_syncs = 1
    with pytest.raises(StoragePoisoned):
        a.log(identity())
    b, c = disk_plugin.open(tmp_path), disk_plugin.open(tmp_path)
    assert b.shared is c.shared is not a.shared
    a.close()
    b.close()
    c.log(identity()).append(entries(1))
    c.close()


def test_failed_open_releases_lock(disk_plugin: DiskPlugin, tmp_path: Path) -> None:
    disk_plugin.disk.fail_syncs = 1
    with pytest.raises(StorageUnavailable, match="Input/output"):
        disk_plugin.open(tmp_path)
    disk_plugin.open(tmp_path).close()


def test_slow_open_does_not_block_other_stores() -> None:
    """It must not block a fork either, which may be requested on the event loop."""
    asked, answer = threading.Event(), threading.Event()
    opened: list[Store] = []

    def slowly() -> EngineStore:
        asked.set()
        answer.wait(30)
        return open_engine_store(MemoryEngine, key="slow", url="slow", peer=PEER)

    def ask() -> None:
        opened.append(share("slow", Options(), slowly, peer=PEER))

    def at_once() -> EngineStore:
        return open_engine_store(MemoryEngine, key="quick", url="quick", peer=PEER)

    both = [threading.Thread(target=ask) for _ in range(2)]
    both[0].start()
    assert asked.wait(10)
    both[1].start()
    share("quick", Options(), at_once, peer=PEER).close()
    child = os.fork()
    if child == 0:
        signal.alarm(5)  # Ends the child if it hangs.
        share("slow", Options(), at_once, peer=PEER).close()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    assert not opened
    answer.set()
    for each in both:
        each.join()
    assert opened[0].shared is opened[1].shared
    for one in opened:
        one.close()

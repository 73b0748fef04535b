"""Rule 8: groups that name the same store share it."""

from __future__ import annotations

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
from mosaik.storage.backends.memory import MemoryEngine
from mosaik.storage.store.open import open_engine_store
from mosaik.storage.store.pool import SharedStore, share
from tests.storage.support import OTHER, PEER, Disk, DiskEngine, entries, identity


class Options(msgspec.Struct, frozen=True):
    speed: int = 1


class Fixture:
    """A plugin on one disk that counts its openings."""

    def __init__(self) -> None:
        self.disk = Disk()
        self.opened = 0
        self.plugin = EnginePlugin("disk", Options, self.connect)

    def connect(self, place: Location, options: Options) -> DiskEngine:
        self.opened += 1
        return DiskEngine(self.disk)

    def open(self, path: Path, *, speed: int = 1, peer: bytes = PEER) -> SharedStore:
        store = self.plugin.open(
            StorageURL.from_path("disk", path), Options(speed), data_dir=None, peer=peer
        )
        assert isinstance(store, SharedStore)
        return store


@pytest.fixture
def store() -> Fixture:
    return Fixture()


def test_a_store_that_was_closed_by_way_of_a_log_is_opened_anew(
    store: Fixture, tmp_path: Path
) -> None:
    a = store.open(tmp_path)
    log = a.log(identity())
    log.append(entries(1))
    log.store.close()
    with pytest.raises(StorageClosed):
        a.log(identity())
    b = store.open(tmp_path)
    assert store.opened == 2
    assert b.log(identity()).last().index == 1
    a.close()
    assert b.log(identity()).last().index == 1  # which is no user of the old one
    b.close()


def test_the_last_user_closes_it(store: Fixture, tmp_path: Path) -> None:
    a, b = store.open(tmp_path), store.open(tmp_path)
    assert store.opened == 1
    assert a.key == b.key
    assert a.shared is b.shared
    a.close()
    a.close()
    with pytest.raises(StorageClosed):
        a.log(identity())
    b.log(identity()).append(entries(1))
    b.close()
    with store.open(tmp_path) as again:
        assert store.opened == 2
        assert again.log(identity()).last().index == 1


def test_it_is_known_by_its_real_path(store: Fixture, tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "real")
    with store.open(tmp_path / "real") as a, store.open(tmp_path / "link" / ".." / "link") as b:
        assert a.shared is b.shared


def test_other_options_are_refused_and_named(store: Fixture, tmp_path: Path) -> None:
    with store.open(tmp_path), pytest.raises(ConfigError, match="speed=1 there and speed=2 here"):
        store.open(tmp_path, speed=2)
    store.open(tmp_path, speed=2).close()


def test_another_node_of_this_process_is_refused(store: Fixture, tmp_path: Path) -> None:
    with store.open(tmp_path), pytest.raises(StorageLocked, match="a store of its own"):
        store.open(tmp_path, peer=OTHER)


def test_a_poisoned_opening_is_not_shared_any_further(store: Fixture, tmp_path: Path) -> None:
    a = store.open(tmp_path)
    store.disk.fail_syncs = 1
    with pytest.raises(StoragePoisoned):
        a.log(identity())
    b, c = store.open(tmp_path), store.open(tmp_path)
    assert b.shared is c.shared is not a.shared
    a.close()
    b.close()
    c.log(identity()).append(entries(1))
    c.close()


def test_an_opening_that_fails_holds_nothing(store: Fixture, tmp_path: Path) -> None:
    store.disk.fail_syncs = 1
    with pytest.raises(StorageUnavailable, match="Input/output"):
        store.open(tmp_path)
    store.open(tmp_path).close()


def test_a_store_that_takes_long_to_open_keeps_no_other_waiting() -> None:
    """Nor a fork, which may be asked for on the event loop."""
    asked, answer = threading.Event(), threading.Event()
    opened: list[SharedStore] = []

    def slowly() -> Store:
        asked.set()
        answer.wait(30)
        return open_engine_store(MemoryEngine, key="slow", url="slow", peer=PEER)

    def ask() -> None:
        opened.append(share("slow", Options(), slowly, peer=PEER))

    def at_once() -> Store:
        return open_engine_store(MemoryEngine, key="quick", url="quick", peer=PEER)

    both = [threading.Thread(target=ask) for _ in range(2)]
    both[0].start()
    assert asked.wait(10)
    both[1].start()
    share("quick", Options(), at_once, peer=PEER).close()
    child = os.fork()
    if child == 0:
        signal.alarm(5)  # which ends it with a signal, should it wait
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

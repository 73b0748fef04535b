"""The built-in store classes: the same stores as their URLs, and real implementations of `Storage`."""

from __future__ import annotations

import random
import sys
from contextlib import closing
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any, Generic, TypeVar
from urllib.parse import quote

import pytest

from mosaik._system.paths import to_url_path
from mosaik.errors import ConfigError, StorageError, StorageLocked, StorageMismatch
from mosaik.storage import (
    Batch,
    LmdbLogStore,
    RocksDbLogStore,
    SqliteLogStore,
    Storage,
    open_storage,
)
from mosaik.storage.adapter.engine import WINDOW
from mosaik.storage.protocol import command_type_of
from tests.storage.adapter.log_stores import CLASSES, append, make
from tests.storage.adapter.stores import AdaptedLmdb
from tests.storage.support import PEER

A = TypeVar("A")
B = TypeVar("B")


@pytest.mark.slow_variants
@pytest.mark.parametrize("scheme", ["sqlite", "lmdb", "rocksdb"])
def test_class_and_url_open_the_same_store(scheme: str, tmp_path: Path) -> None:
    name = "a b#" if sys.platform == "win32" else "a b?"
    path = tmp_path / name / "raft"
    store = make(scheme, path)
    assert list(tmp_path.iterdir()) == []
    assert append(store, 2) == 2
    assert append(f"{scheme}://{tmp_path}/{quote(name)}/raft", 2) == 4
    assert append(store, 2) == 6


@pytest.mark.slow_variants
@pytest.mark.parametrize("scheme", CLASSES)
def test_methods_behave_like_a_dictionary(scheme: str, tmp_path: Path) -> None:
    store, rng = make(scheme, tmp_path / "raft"), random.Random(1)
    indexes = [*range(12), *range(WINDOW - 4, WINDOW + 8)]
    model: dict[int, bytes] = {}
    assert isinstance(store, Storage)
    store.open()
    with closing(store):
        assert store.state() is None
        for step in range(60):
            ranges = [sorted(rng.choices(indexes, k=2)) for _ in range(rng.randrange(4))]
            added = [(index, rng.randbytes(3)) for index in rng.sample(indexes, 10)]
            store.write(
                Batch(delete=[(a, b) for a, b in ranges], entries=added, state=b"%d" % step)
            )
            model = {i: d for i, d in model.items() if not any(a <= i <= b for a, b in ranges)}
            model.update(added)
            first, last = sorted(rng.choices(indexes, k=2))
            assert dict(store.read(first, last)) == {
                i: d for i, d in model.items() if first <= i <= last
            }
            assert dict(store.read(0, 2 * WINDOW)) == model
        if store.durable:
            store.close()
            store.open()
        assert (store.state(), dict(store.read(0, 2 * WINDOW))) == (b"59", model)


@pytest.mark.parametrize("scheme", CLASSES)
def test_entry_point_names_a_class_derived_from_storage(scheme: str, tmp_path: Path) -> None:
    cls = entry_points(group="mosaik.storage")[scheme].load()
    assert cls is type(CLASSES[scheme](tmp_path))
    assert Storage in cls.__mro__


def test_keywords_become_options_of_the_url() -> None:
    assert LmdbLogStore("a", map_size="1MiB").options.map_size == 1 << 20
    assert RocksDbLogStore("a", write_buffer=1 << 21).options.write_buffer == 1 << 21


def test_command_type_follows_indirect_bases() -> None:
    class Pair(SqliteLogStore[B], Generic[A, B]): ...

    class Bound(Pair[str, int]): ...

    class Derived(Bound): ...

    assert command_type_of(Derived("a")) is int
    assert command_type_of(SqliteLogStore[bytes]("a")) is bytes
    assert command_type_of(SqliteLogStore("a")) is None


def test_overridden_method_is_called(tmp_path: Path) -> None:
    make("lmdb", tmp_path)
    store = AdaptedLmdb(tmp_path / "raft")
    assert (append(store, 2), append(store, 2)) == (2, 4)
    assert store.writes > 0


def test_each_layout_refuses_the_other_and_stays_intact(tmp_path: Path) -> None:
    plain, subclassed = make("lmdb", tmp_path / "a"), AdaptedLmdb(tmp_path / "b")
    append(plain, 2)
    append(subclassed, 2)
    with pytest.raises(StorageMismatch, match="another layout"):
        append(AdaptedLmdb(tmp_path / "a"), 1)
    with pytest.raises(StorageError):
        append(LmdbLogStore(tmp_path / "b"), 1)
    assert (append(plain, 1), append(subclassed, 1)) == (3, 3)


def test_open_takes_the_lock_of_the_url(tmp_path: Path) -> None:
    store = make("lmdb", tmp_path)
    with closing(open_storage(store, peer=PEER)), pytest.raises(StorageLocked):
        store.open()


def test_constructor_resolves_the_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    store = LmdbLogStore("raft")
    assert store.url.text() == f"lmdb://{to_url_path(tmp_path)}/raft"


@pytest.mark.parametrize(
    "arguments",
    [
        {"path": ""},
        {"path": "a", "map_size": "large"},
        {"path": "lmdb:///a"},
    ],
)
def test_constructor_refuses_invalid_arguments(arguments: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        LmdbLogStore(**arguments)

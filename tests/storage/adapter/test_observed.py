"""A subclass of a built-in store that overrides `open`, `write` or `close`."""

import errno
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import msgspec
import pytest

from mosaik.errors import (
    ConfigError,
    StorageFull,
    StorageMismatch,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.primitives.encryption import EncryptionKey, using_keys
from mosaik.primitives.entry import EntryKind, seal
from mosaik.storage import Batch, SqliteLogStore, open_existing, open_storage
from mosaik.storage.adapter.plugin import instance_url
from mosaik.storage.backends.sqlite.engine import SqliteEngine
from tests.storage.adapter.test_log_stores import append
from tests.storage.support import PEER, entries, identity

Write = Callable[[Batch[str]], None]
Hook = Callable[[Write, Batch[str]], None]


class Observer(SqliteLogStore[str]):
    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.batches: list[Batch[str]] = []
        self.hook: Hook = lambda write, batch: write(batch)

    def write(self, batch: Batch[str]) -> None:
        self.batches.append(batch)
        self.hook(super().write, batch)


class Traced(SqliteLogStore[str]):
    """Records each call, and whether the database is open after it."""

    def open(self) -> None:
        super().open()
        self.calls: list[tuple[str, bool]] = []
        self.thread = threading.current_thread()
        self.record("open")

    def write(self, batch: Batch[str]) -> None:
        super().write(batch)
        self.record("write")

    def close(self) -> None:
        super().close()
        self.record("close")

    def record(self, method: str) -> None:
        assert threading.current_thread() is self.thread
        self.calls.append((method, Path(f"{self.path}-wal").exists()))


@pytest.mark.parametrize("key_count", [0, 1])
def test_open_and_close_surround_the_data_of_the_base_class(tmp_path: Path, key_count: int) -> None:
    plain = SqliteLogStore(tmp_path / "log")
    traced = Traced(tmp_path / "log")
    with using_keys((EncryptionKey.generate(),) * key_count):
        assert [append(each, 1) for each in (traced, plain, traced, plain)] == [1, 2, 3, 4]
    assert traced.calls == [("open", True), ("write", True), ("close", False)]
    assert not traced.thread.is_alive()


def test_close_is_called_if_the_opened_store_is_refused(tmp_path: Path) -> None:
    traced = Traced(tmp_path / "log")
    append(traced, 1)
    with pytest.raises(StorageMismatch):
        open_storage(traced, peer=bytes(32))
    assert traced.calls == [("open", True), ("close", False)]


class SkipsOpen(SqliteLogStore[str]):
    def open(self) -> None: ...


class ReadsInOpen(SqliteLogStore[str]):
    def open(self) -> None:
        super().open()
        self.state()


class FailsBeforeClose(SqliteLogStore[str]):
    def close(self) -> None:
        raise KeyError


@pytest.mark.parametrize(
    ("cls", "message"),
    [
        (SkipsOpen, r"must call super\(\).open\(\)"),
        (ReadsInOpen, r"override read\(\) too"),
        (FailsBeforeClose, r"close\(\) raised KeyError"),
    ],
)
def test_faulty_override_is_reported_and_leaves_the_store_closed(
    tmp_path: Path, cls: type[SqliteLogStore[str]], message: str
) -> None:
    plain = SqliteLogStore(tmp_path / "log")
    append(plain, 1)
    with pytest.raises(StorageUnavailable, match=message):
        open_storage(cls(tmp_path / "log"), peer=PEER).close()
    assert not (tmp_path / "log-wal").exists()
    assert append(plain, 1) == 2


def test_subclass_base_class_and_tools_open_the_same_data(tmp_path: Path) -> None:
    plain = SqliteLogStore(tmp_path / "log")
    observer = Observer(tmp_path / "log")
    assert [append(each, 1) for each in (observer, plain, observer, plain)] == [1, 2, 3, 4]
    assert [index for batch in observer.batches for index, _ in batch.entries] == [1, 3]
    with open_existing(instance_url(observer)) as store:
        assert store.log(identity()).last_id.index == 4


def test_store_in_the_adapters_layout_is_refused_unchanged_by_a_class_with_the_other(
    tmp_path: Path,
) -> None:
    class Adapted(Observer):
        def state(self) -> bytes | None:
            return super().state()

    append(Adapted(tmp_path / "log"), 2)
    for cls in SqliteLogStore[str], Observer, Traced:
        with pytest.raises(StorageMismatch, match=r"another layout.*`mosaik log convert`"):
            append(cls(tmp_path / "log"), 1)
    assert append(Adapted(tmp_path / "log"), 1) == 3


def test_batches_describe_truncation_and_pruning(tmp_path: Path) -> None:
    observer = Observer(tmp_path / "log")
    with open_storage(observer, peer=PEER) as store:
        log = store.log(identity())
        log.append(entries(3))  # Pruning deletes only whole segments.
        log.append(entries(6, log.last_id))
        log.truncate(8)
        log.prune_prefix(3)
    held: set[int] = set()
    for batch in observer.batches:
        held = {i for i in held if not any(first <= i <= last for first, last in batch.delete)}
        held.update(index for index, _ in batch.entries)
    assert held == {4, 5, 6, 7}


def batch_of_secret(path: Path) -> Batch[str]:
    observer = Observer(path)
    with open_storage(observer, peer=PEER) as store:
        log = store.log(identity())
        payload = msgspec.msgpack.encode("secret")
        log.append([seal(EntryKind.COMMAND, 1, 1, 0, payload, log.last_id.checksum)])
    return observer.batches[-1]


def test_subclass_sees_commands_unless_they_are_encrypted(tmp_path: Path) -> None:
    assert list(batch_of_secret(tmp_path / "plain").commands()) == [(1, "secret")]
    with using_keys((EncryptionKey.generate(),)):
        batch = batch_of_secret(tmp_path / "encrypted")
    assert b"secret" not in batch.entries[0][1]
    with pytest.raises(ConfigError, match="encryption key"):
        batch.commands()


def skips(write: Write, batch: Batch[str]) -> None:
    pass


def copies(write: Write, batch: Batch[str]) -> None:
    write(Batch(state=batch.state))


def refuses_afterwards(write: Write, batch: Batch[str]) -> None:
    write(batch)
    raise StorageFull("over quota")


@pytest.mark.parametrize(
    ("hook", "message"),
    [
        (skips, "must pass the batch"),
        (copies, "must pass the batch"),
        (refuses_afterwards, "quota"),
    ],
)
def test_write_that_misreports_the_commit_poisons_the_store(
    tmp_path: Path, hook: Hook, message: str
) -> None:
    observer = Observer(tmp_path / "log")
    with closing(open_storage(observer, peer=PEER)) as store:
        log = store.log(identity())
        observer.hook = hook
        with pytest.raises(StoragePoisoned):
            log.append(entries(1))
        assert message in str(store.poisoned)


def test_failed_commit_can_be_neither_hidden_nor_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts: list[object] = []

    def fail(*arguments: object) -> None:
        attempts.append(arguments)
        raise OSError(errno.EIO, "the sync failed")

    def retries(write: Write, batch: Batch[str]) -> None:
        for _ in range(2):
            with suppress(OSError):
                write(batch)

    observer = Observer(tmp_path / "log")
    with closing(open_storage(observer, peer=PEER)) as store:
        log = store.log(identity())
        observer.hook = retries
        monkeypatch.setattr(SqliteEngine, "commit", fail)
        with pytest.raises(StoragePoisoned):
            log.append(entries(1))
        assert "the sync failed" in str(store.poisoned)
    assert len(attempts) == 1

"""A built-in store that mosaik runs: objects, patches, and subclasses that override its methods."""

import errno
import pickle
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from mosaik.errors import (
    ConfigError,
    MosaikError,
    StorageError,
    StorageFull,
    StorageMismatch,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.machines import Counter
from mosaik.primitives.encryption import EncryptionKey, using_keys
from mosaik.primitives.entry import EntryKind, seal
from mosaik.storage import (
    Batch,
    InMemoryLogStore,
    SqliteLogStore,
    open_existing,
    open_storage,
)
from mosaik.storage.adapter.plugin import instance_url
from mosaik.storage.adapter.state_record import WINDOW
from mosaik.storage.backends.sqlite.database import SqliteDatabase
from mosaik.storage.protocol import METHODS
from tests.storage.adapter.log_stores import CLASSES, append, make
from tests.storage.support import PEER, entries, identity
from tests.support.members import Members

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


class FailsAfterOpen(SqliteLogStore[str]):
    def open(self) -> None:
        super().open()
        raise KeyError


class FailsBeforeClose(SqliteLogStore[str]):
    def close(self) -> None:
        raise KeyError


@pytest.mark.parametrize(
    ("cls", "message"),
    [
        (SkipsOpen, r"must call super\(\).open\(\)"),
        (FailsAfterOpen, r"open\(\) raised KeyError"),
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
    assert held == {4}  # One value has the entries from 4 to 7.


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
        with pytest.raises(StoragePoisoned) as caught:
            log.append(entries(1))
        assert message in str(store.poisoned)
        assert str(caught.value).count(caught.value.url) == 1


@pytest.mark.parametrize("part", ["entries", "state"])
def test_write_that_changes_the_bytes_is_refused_before_it_overwrites_data(
    tmp_path: Path, part: str
) -> None:
    def reverses(write: Write, batch: Batch[str]) -> None:
        changed = {
            "entries": [(index, data[::-1]) for index, data in batch.entries],
            "state": batch.state[::-1],
        }
        write(msgspec.structs.replace(batch, **{part: changed[part]}))

    observer = Observer(tmp_path / "log")
    with closing(open_storage(observer, peer=PEER)) as store:
        log = store.log(identity())
        log.append(entries(3))
        observer.hook = reverses
        with pytest.raises(StoragePoisoned, match="must pass the batch"):
            log.truncate(3)  # It writes the first two entries again.
    with open_storage(SqliteLogStore(tmp_path / "log"), peer=PEER) as store:
        assert store.log(identity()).get_range(1, 3) == entries(3)


def test_subclass_that_skips_the_base_constructor_is_told_to_call_it() -> None:
    class Forgetful(SqliteLogStore[str]):
        def __init__(self) -> None:
            pass

    with pytest.raises(ConfigError, match=r"Forgetful.__init__\(\) must call super"):
        open_storage(Forgetful(), peer=PEER)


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
        monkeypatch.setattr(SqliteDatabase, "_commit", fail)
        with pytest.raises(StoragePoisoned):
            log.append(entries(1))
        assert "the sync failed" in str(store.poisoned)
    assert len(attempts) == 1


def test_close_has_no_effect_on_a_store_in_use(tmp_path: Path) -> None:
    plain = SqliteLogStore(tmp_path / "log")
    with open_storage(plain, peer=PEER) as store:
        plain.close()
        store.log(identity()).append(entries(1))


@pytest.mark.slow
@pytest.mark.parametrize("scheme", CLASSES)
async def test_fault_patched_into_write_of_a_running_group_fires(
    members: Members, scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = make(scheme, tmp_path / "log")
    (member,) = await members.form(1, storage=store)
    write = Mock(side_effect=OSError("injected"))
    monkeypatch.setattr(store, "write", write)
    with pytest.raises(MosaikError):
        await member.group.execute(Counter.Increment(7), timeout=0.5)
    seen = [command for call in write.call_args_list for _, command in call.args[0].commands()]
    assert Counter.Increment(7) in seen


@pytest.mark.slow_variants
@pytest.mark.parametrize("scheme", CLASSES)
@pytest.mark.parametrize("reads", [False, True])
def test_subclass_may_use_every_name_that_a_backend_uses_inside(
    scheme: str, reads: bool, tmp_path: Path
) -> None:
    used = make(scheme, tmp_path / "used")
    append(used, 1)
    base: Any = type(used)
    words = {name.rpartition("__")[2] for name in dir(used)}
    words = {word.lstrip("_") for word in words if not word.startswith("_backend")}
    words -= {"", "abc_impl", "is_protocol"}
    taken = {*METHODS, "url", "path", "options", "durable", "packed"}
    names = {
        "connect",
        "commit",
        "sync",
        "describe",
        "db",
        "_backend",
        *words,
        *(f"_{word}" for word in words),
    } - taken
    assert "_url" in names

    def state(self: object) -> object:
        return base.state(self)

    own = Mock(side_effect=AssertionError)
    cls = type("Own", (base,), dict.fromkeys(names, own) | ({"state": state} if reads else {}))
    store = cls(tmp_path / "log") if used.durable else cls()
    assert [append(store, 1), append(store, 1)] == [1, 2 if used.durable else 1]
    assert [name for name in names if getattr(store, name) is not own] == []
    assert not own.mock_calls


@pytest.mark.slow_variants
@pytest.mark.parametrize("scheme", CLASSES)
def test_store_in_use_pickles_as_a_closed_one(scheme: str, tmp_path: Path) -> None:
    store = make(scheme, tmp_path / "log")
    with open_storage(store, peer=PEER):
        copy = pickle.loads(pickle.dumps(store))
    assert vars(copy) == vars(make(scheme, tmp_path / "log"))


def test_memory_store_that_is_in_use_keeps_its_data_when_opened_again() -> None:
    memory = InMemoryLogStore[str]()
    with open_storage(memory, peer=PEER) as store:
        log = store.log(identity())
        log.append(entries(3))
        assert append(memory, 1) == 1
        store.verify(log)
    memory.open()
    memory.write(Batch(state=b"direct"))
    assert append(memory, 1) == 1
    assert memory.state() == b"direct"


def test_batch_that_is_passed_on_twice_is_stored_once(tmp_path: Path) -> None:
    def repeats(write: Write, batch: Batch[str]) -> None:
        write(batch)
        write(batch)

    observer = Observer(tmp_path / "log")
    observer.hook = repeats
    assert [append(observer, 2), append(observer, 2)] == [2, 4]


@pytest.mark.parametrize("scheme", ["sqlite", "lmdb", "rocksdb"])
def test_rewrite_erases_only_deleted_entries(scheme: str, tmp_path: Path) -> None:
    def holds_secret() -> bool:
        return any(b"secret" in each.read_bytes() for each in tmp_path.rglob("*") if each.is_file())

    kept = [(index, bytes(1 << 19)) for index in [*range(2, 6), WINDOW, (1 << 63) - 1]]
    store: Any = make(scheme, tmp_path / "log")
    store.open()
    with closing(store):
        store.write(Batch(entries=[(1, b"secret" * 9999), *kept], state=b"1"))
        store.write(Batch(delete=[(1, 1)], state=b"2"))
        store.rewrite()
        assert all(store.read(index, index) == [(index, data)] for index, data in kept)
        assert store.state() == b"2"
    assert not holds_secret()


def test_backend_that_cannot_rewrite_does_not_offer_it() -> None:
    assert not hasattr(InMemoryLogStore, "rewrite")


def test_vote_that_was_overwritten_in_the_open_file_is_noticed(tmp_path: Path) -> None:
    plain = SqliteLogStore(tmp_path / "log")
    with open_storage(plain, peer=PEER) as store:
        store.shared.guard_files()
        store.log(identity())
        store.shared.check()
        plain.write(Batch(state=b"something else"))
        with pytest.raises(StorageError, match="overwritten"):
            store.shared.check()

"""The conversion of a built-in store from the format of 0.14, and back.

The old stores here come from a downgrade. `tests.golden.previous_release.test_conversion` has those that 0.14
itself has written, and the power cuts.
"""

import asyncio
import logging
import shutil
import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik.admin.downgrade import downgrade_store
from mosaik.cli import main
from mosaik.errors import CorruptEntry, StorageFull, StorageLocked, StorageMismatch, StoragePoisoned
from mosaik.primitives.encryption import EncryptionKey, using_keys
from mosaik.replica.log import open as opening
from mosaik.storage import SqliteLogStore, Store, open_storage
from mosaik.storage.adapter import conversion
from mosaik.storage.adapter.conversion import Conversion
from mosaik.storage.adapter.engine import StorageEngine
from mosaik.storage.backends.free_space import FreeSpace
from mosaik.storage.backends.lmdb.database import LmdbDatabase
from mosaik.storage.backends.rocksdb.database import OLD_KEYS, Reclaimer, RocksDatabase
from mosaik.storage.backends.sqlite.database import SqliteDatabase
from mosaik.storage.backends.sqlite.format_3 import SqliteOldTables
from mosaik.storage.engine import Change as Segments
from mosaik.storage.framework.conversion import convert_store
from mosaik.storage.framework.erase import erase_free_space
from tests.admin.move.nodes import start
from tests.cli.stores import corrupt_entries, run_json
from tests.planting import Change, edits, skips
from tests.storage.adapter import filled
from tests.storage.adapter.filled import CLASSES, GROUPS, LAST, PEER, check, fill, opened
from tests.storage.durability.restarts import KEY, OTHER_KEY, SOLE, add, refusal
from tests.storage.stores import place_of, require
from tests.support.members import Members
from tests.support.volumes import disk

every_scheme = pytest.mark.parametrize("scheme", CLASSES)
both_kinds = pytest.mark.parametrize("kind", ["class", "wrapper"])


def old_store(kind: str, scheme: str, directory: Path) -> Path:
    require(scheme)
    path = place_of(scheme, directory)
    with opened(kind, scheme, path) as store:
        fill(store)
    assert downgrade_store(f"{scheme}://{path}").has_changed
    return path


def old_node(scheme: str, node: Path) -> Path:
    """Run a sole member with two groups once, and give its store the old format."""
    require(scheme)
    assert start(node, scheme) == [1, 1]
    assert downgrade_store(scheme, data_dir=node).has_changed
    return place_of(scheme, node)


def format_of(scheme: str, path: Path) -> str:
    """Return ``old`` or ``new``, followed by ``+`` if there is an unfinished copy."""
    store = CLASSES[scheme](path)
    store.open()
    with closing(store):
        found: Conversion = store._backend_use.conversion
        return ("old" if found.old else "new") + "+" * found._tables.has_copy()


def format_of_open(store: Store) -> str:
    engine = store.shared.converter
    assert isinstance(engine, StorageEngine)
    return "old" if engine.conversions[0].old else "new"


@every_scheme
@both_kinds
@pytest.mark.parametrize("key_count", [0, 1])
def test_both_directions_keep_every_log_the_id_and_the_watermark(
    scheme: str, kind: str, key_count: int, tmp_path: Path
) -> None:
    with using_keys((EncryptionKey.generate(),) * key_count):
        path = old_store(kind, scheme, tmp_path)
        [watermark] = tmp_path.rglob("*.watermark")
        marks = watermark.read_bytes()
        with opened(kind, scheme, path) as store:
            log = store.log(GROUPS[0])
            assert format_of_open(store) == "old"
            convert_store(store.shared)
            assert format_of_open(store) == "new"
            assert log.get(LAST) is not None
            check(store)
    assert downgrade_store(f"{scheme}://{path}").has_changed  # It needs no key.
    assert not downgrade_store(f"{scheme}://{path}").has_changed
    assert watermark.read_bytes() == marks  # It has the id of the store.


@pytest.mark.slow_variants
@every_scheme
def test_node_converts_all_logs_when_it_joins_one_group(
    scheme: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = old_node(scheme, tmp_path)
    with caplog.at_level(logging.INFO, "mosaik.storage"):
        assert start(tmp_path, scheme, groups=1) == [2]
        assert format_of(scheme, path) == "new"
        assert start(tmp_path, scheme) == [3, 2]
    assert caplog.text.count("needs `mosaik storage downgrade URL") == 1


def test_stale_store_is_refused_before_it_is_converted(tmp_path: Path) -> None:
    node = tmp_path / "node"
    add(node, "lmdb")
    downgrade_store("lmdb", data_dir=node)
    shutil.copytree(node / "lmdb", tmp_path / "stale")
    add(node, "lmdb")
    shutil.rmtree(node / "lmdb")
    (tmp_path / "stale").rename(node / "lmdb")
    assert "older copy" in str(refusal(node, "lmdb"))
    assert format_of("lmdb", node / "lmdb") == "old"


@both_kinds
def test_reading_leaves_an_old_store_as_it_is(kind: str, tmp_path: Path) -> None:
    path = old_store(kind, "sqlite", tmp_path)
    before = path.read_bytes()
    with opened(kind, "sqlite", path) as store:
        check(store)
    assert (main(["log", "inspect", f"sqlite://{path}"]) == 0) == (kind == "class")
    assert path.read_bytes() == before


@pytest.mark.slow_variants
@every_scheme
@both_kinds
def test_tool_writes_to_an_old_store_without_converting_it(
    scheme: str, kind: str, tmp_path: Path
) -> None:
    path = old_store(kind, scheme, tmp_path)
    with opened(kind, scheme, path) as store:
        for identity in GROUPS:
            log = store.log(identity)
            filled.append(log, 9)
            log.truncate(LAST + 2)
    with opened(kind, scheme, path) as store:
        assert format_of_open(store) == "old"
        check(store, LAST + 1)


def test_methods_of_an_old_store_refuse_instead_of_finding_it_empty(tmp_path: Path) -> None:
    store = SqliteLogStore(old_store("class", "sqlite", tmp_path))
    store.open()
    with closing(store), pytest.raises(StorageMismatch, match="start its node once"):
        store.state()


def test_new_wrapper_is_refused_and_not_bypassed_on_an_old_store(tmp_path: Path) -> None:
    path = old_store("class", "sqlite", tmp_path)
    before = path.read_bytes()
    with pytest.raises(StorageMismatch, match="start its node once"):
        opened("wrapper", "sqlite", path)
    assert path.read_bytes() == before


def test_lmdb_converts_lone_commits_in_a_map_that_holds_them_twice(tmp_path: Path) -> None:
    require("lmdb")
    url = f"lmdb://{tmp_path}?map_size=1MiB&max_map_size=8MiB"
    with open_storage(url, peer=PEER) as store, store.shared.exclusive() as engine:
        for first in range(1, 10_000, 100):
            segments = [(index, bytes(70)) for index in range(first, first + 100)]
            engine.commit([Segments(log=b"a" * 32, segments=segments)])
    assert downgrade_store(url).has_changed
    with open_storage(url, peer=PEER) as store:
        convert_store(store.shared)
        assert format_of_open(store) == "new"


def test_next_start_gives_the_old_space_back_after_a_kill(tmp_path: Path) -> None:
    path = old_store("class", "sqlite", tmp_path)
    with opened("class", "sqlite", path) as store, pytest.MonkeyPatch.context() as patch:
        patch.setattr(SqliteDatabase, "rewrite", Mock(side_effect=SystemExit))
        with pytest.raises(SystemExit):
            convert_store(store.shared)
    size = path.stat().st_size
    with opened("class", "sqlite", path) as store:
        convert_store(store.shared)
    assert path.stat().st_size < size * 2 // 3
    assert not [*tmp_path.glob("*.converting")]


def test_corrupt_entry_is_still_corrupt_after_both_directions(tmp_path: Path) -> None:
    path = place_of("sqlite", tmp_path)
    with opened("class", "sqlite", path) as store:
        filled.append(store.log(GROUPS[0]), 50)
        filled.append(store.log(GROUPS[0]), 50)
    corrupt_entries(path, 20)
    downgrade_store(f"sqlite://{path}")
    with opened("class", "sqlite", path) as store:
        convert_store(store.shared)
        assert format_of_open(store) == "new"
        with pytest.raises(CorruptEntry) as caught:
            store.verify(store.log(GROUPS[0]))
    assert caught.value.index == 20


def interrupt_after(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """End the process, as far as a conversion can tell, after it has copied this many chunks."""
    chunks = conversion._chunks

    def interrupted(*arguments: Any) -> Any:
        for number, chunk in enumerate(chunks(*arguments)):
            if number == count:
                raise SystemExit
            yield chunk

    monkeypatch.setattr(conversion, "_CHUNK_BYTES", 1)
    monkeypatch.setattr(conversion, "_chunks", interrupted)


@pytest.mark.slow_variants
@every_scheme
@both_kinds
def test_unfinished_copy_is_discarded_in_both_directions(
    scheme: str, kind: str, tmp_path: Path
) -> None:
    def cut(last: int) -> None:
        """Shorten the logs, so that a copy which was resumed would have too much."""
        with opened(kind, scheme, path) as store:
            for identity in GROUPS:
                store.log(identity).truncate(last + 1)

    path = old_store(kind, scheme, tmp_path)
    with pytest.MonkeyPatch.context() as patch, opened(kind, scheme, path) as store:
        interrupt_after(2, patch)
        with pytest.raises(SystemExit):
            convert_store(store.shared)
    assert format_of(scheme, path) == "old+"
    cut(50)
    with opened(kind, scheme, path) as store:
        convert_store(store.shared)
        assert format_of_open(store) == "new"
        check(store, 50)
    with pytest.MonkeyPatch.context() as patch:
        interrupt_after(1, patch)
        with pytest.raises(SystemExit):
            downgrade_store(f"{scheme}://{path}")
    assert format_of(scheme, path) == "new+"
    cut(30)
    with opened(kind, scheme, path) as store:
        convert_store(store.shared)  # A purge would not erase the copy.
        check(store, 30)
    assert format_of(scheme, path) == "new"


def test_copy_that_differs_never_replaces_the_original(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = old_store("class", "sqlite", tmp_path)
    edits(conversion._chunks, "chunk.append(change)", "chunk += [change][: not size]").plant(
        monkeypatch
    )
    with opened("class", "sqlite", path) as store:
        convert_store(store.shared)
        assert format_of_open(store) == "old"
        check(store)


def test_error_just_after_the_switch_does_not_discard_the_new_tables(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def request(_: Reclaimer, *keys: bytes) -> None:
        if keys == OLD_KEYS:
            raise RuntimeError("no new thread")

    path = old_store("class", "rocksdb", tmp_path)
    with opened("class", "rocksdb", path) as store, monkeypatch.context() as patch:
        patch.setattr(Reclaimer, "request", request)
        with pytest.raises(StoragePoisoned):
            convert_store(store.shared)
    with opened("class", "rocksdb", path) as store:
        check(store)


def test_commit_after_a_conversion_that_failed_late_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = old_store("class", "lmdb", tmp_path)
    with opened("class", "lmdb", path) as store, monkeypatch.context() as patch:
        patch.setattr(LmdbDatabase, "sync", Mock(side_effect=StorageFull("no room")))
        with pytest.raises(StorageFull):
            convert_store(store.shared)
        for identity in GROUPS:
            filled.append(store.log(identity), 1)
    with opened("class", "lmdb", path) as store:
        check(store, LAST + 1)


def test_node_keeps_the_old_format_if_part_of_it_is_unreadable(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = old_node("sqlite", tmp_path)
    monkeypatch.setattr(SqliteDatabase, "rewrite", Mock(side_effect=CorruptEntry(0, "unreadable")))
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("INSERT INTO mosaik_rows VALUES (?, 1, 'text')", [b"z" * 32])
    assert start(tmp_path, "sqlite") == [2, 2]
    assert "keeps the format of mosaik 0.14" in caplog.text
    assert format_of("sqlite", path) == "old"


@every_scheme
def test_node_without_room_refuses_and_says_how_much_it_needs(
    scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = old_store("class", scheme, tmp_path)
    with opened("class", scheme, path) as store, monkeypatch.context() as patch:
        patch.setattr(FreeSpace, "spare", Mock(return_value=-(3 << 20)))
        with pytest.raises(StorageFull, match=r"free [34] MiB more in .*unchanged"):
            convert_store(store.shared)
    assert format_of(scheme, path) == "old"


def test_rocksdb_refuses_a_conversion_with_room_for_only_one_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its compaction took a store of 120 MiB to three times that size, and filled the disk."""
    path = old_store("class", "rocksdb", tmp_path)
    with opened("class", "rocksdb", path) as store, monkeypatch.context() as patch:
        patch.setattr(RocksDatabase, "live_size", Mock(return_value=120 << 20))
        patch.setattr(FreeSpace, "spare", Mock(return_value=230 << 20))
        with pytest.raises(StorageFull, match=r"free 40 MiB more in .*unchanged"):
            convert_store(store.shared)


@pytest.mark.slow
@pytest.mark.root
@every_scheme
def test_disk_that_fills_during_the_copy_loses_nothing(
    scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require(scheme)
    with disk(tmp_path / "disk", "200m") as resize:
        path = place_of(scheme, tmp_path / "disk")
        with opened("class", scheme, path) as store:
            fill(store)
            for identity in GROUPS:
                filled.append(store.log(identity), 20_000)
        downgrade_store(f"{scheme}://{path}")
        reserve = 32 << 20 if scheme == "rocksdb" else 4 << 20
        resize(str(shutil.disk_usage(path).used + reserve + (6 << 20)))
        with opened("class", scheme, path) as store, monkeypatch.context() as patch:
            patch.setattr(
                FreeSpace, "remedy", Mock(return_value="")
            )  # Another program takes the room.
            with pytest.raises(StorageFull):
                convert_store(store.shared)
            check(store, LAST + 20_000)
        assert format_of(scheme, path) == "old"
        resize("200m")
        with opened("class", scheme, path) as store:
            convert_store(store.shared)
            check(store, LAST + 20_000)


@every_scheme
def test_old_rows_take_no_space_and_a_purge_finds_no_copy(scheme: str, tmp_path: Path) -> None:
    def contents() -> bytes:
        return b"".join(each.read_bytes() for each in tmp_path.rglob("*") if each.is_file())

    path, payload = old_store("class", scheme, tmp_path), b"%0300d" % 30
    with opened("class", scheme, path) as store:
        convert_store(store.shared)
        assert contents().count(payload) == len(GROUPS)
        for identity in GROUPS:
            store.log(identity).prune_prefix(50)
        erase_free_space(store.shared)
        assert payload not in contents()


@pytest.mark.parametrize("error", [StorageFull("no room"), OSError("the disk failed")])
def test_groups_start_although_the_old_space_cannot_be_given_back(
    error: Exception,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def join_both() -> None:
        async with Members(tmp_path, SOLE) as members:
            member = await members.add(directory=tmp_path, storage="sqlite")
            for group in [member.join(key=each) for each in (KEY, OTHER_KEY)]:
                async with group:
                    await group.when().online()

    path = old_node("sqlite", tmp_path)
    monkeypatch.setattr(SqliteDatabase, "rewrite", Mock(side_effect=error))
    asyncio.run(join_both())
    assert "was not given back" in caplog.text
    assert format_of("sqlite", path) == "new"


@pytest.mark.real_time
async def test_node_that_closes_during_the_conversion_leaves_the_old_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await asyncio.to_thread(add, tmp_path, "sqlite")
    await asyncio.to_thread(downgrade_store, "sqlite", data_dir=tmp_path)
    has_begun, logging_ = threading.Event(), Conversion._logging

    def endless(self: Conversion, is_cancelled: Callable[[], bool]) -> Callable[[int], None]:
        def advance(_: int) -> None:
            has_begun.set()
            while not threading.Event().wait(0.01):
                report(0)

        report = logging_(self, is_cancelled)
        return advance

    monkeypatch.setattr(Conversion, "_logging", endless)
    async with Members(tmp_path, SOLE) as members:
        (await members.add(directory=tmp_path, storage="sqlite")).join()
        assert await asyncio.to_thread(has_begun.wait, 60)
    assert format_of("sqlite", place_of("sqlite", tmp_path)) == "old"


def test_downgrade_command_reports_each_outcome(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    command = "storage", "downgrade", "sqlite", "--data-dir", str(tmp_path)
    assert main([*command]) != 0
    assert "there is no store" in capsys.readouterr().err
    assert not [*tmp_path.iterdir()]
    add(tmp_path, "sqlite")
    assert [run_json(capsys, *command)["changed"] for _ in range(2)] == [True, False]
    assert not run_json(capsys, "storage", "downgrade", "postgresql://localhost/app")["changed"]


def test_downgrade_refuses_a_store_that_is_open(tmp_path: Path) -> None:
    with opened("wrapper", "lmdb", tmp_path), pytest.raises(StorageLocked):
        downgrade_store(f"lmdb://{tmp_path}")


def test_downgrade_refuses_a_packed_plugin(tmp_path: Path) -> None:
    url = f"python://{tmp_path}/log?class=tests.storage.adapter.stores:PackedJournal"
    open_storage(url, peer=PEER).close()
    with pytest.raises(StorageMismatch, match="`mosaik log copy`"):
        downgrade_store(url)


BUGS: dict[str, tuple[Change, Callable[[Path, pytest.MonkeyPatch], None]]] = {
    "an unfinished copy is resumed": (
        skips(SqliteOldTables.discard_copy),
        lambda path, _: test_unfinished_copy_is_discarded_in_both_directions(
            "sqlite", "class", path
        ),
    ),
    "the copy is not compared": (
        skips(Conversion._require_equal),
        test_copy_that_differs_never_replaces_the_original,
    ),
    "the store is converted before it is accepted": (
        edits(
            opening.open_log,
            "        _require_durability(",
            "        convert_store(writer.store.shared)\n        _require_durability(",
        ),
        lambda path, _: test_stale_store_is_refused_before_it_is_converted(path),
    ),
    "opening writes to a wrapper's old store": (
        edits(StorageEngine.sync, "any(each.old for each in self.conversions)", "False"),
        lambda path, _: test_reading_leaves_an_old_store_as_it_is("wrapper", path),
    ),
    "the copy is discarded after the switch": (
        edits(
            Conversion._convert, "= copy(advance)", "= copy(advance); self._tables.switch(metas)"
        ),
        test_error_just_after_the_switch_does_not_discard_the_new_tables,
    ),
    "commits go to the old tables after the switch": (
        edits(StorageEngine.convert, "finally:", "except KeyError:"),
        test_commit_after_a_conversion_that_failed_late_is_kept,
    ),
    "the old rows stay in the file": (
        skips(Conversion.reclaim),
        lambda path, _: test_old_rows_take_no_space_and_a_purge_finds_no_copy("sqlite", path),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_caught(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bug, check_ = BUGS[name]
    bug.plant(monkeypatch)
    with pytest.raises((AssertionError, CorruptEntry)):
        check_(tmp_path, monkeypatch)

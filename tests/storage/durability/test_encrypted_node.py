"""Encryption at rest on whole nodes: what a thief finds, and what still works."""

import asyncio
import random
import re
import shutil
import sqlite3
import tempfile
from compression import zstd
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from examples.journal import Journal
from mosaik import (
    ConfigError,
    Consistency,
    EncryptionKey,
    GroupTerminated,
    Network,
)
from mosaik.cli import main
from mosaik.config import Config
from mosaik.errors import CorruptEntry, StorageMismatch
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Get, Put
from mosaik.primitives.encryption import using_keys
from mosaik.storage import Batch, open_storage
from mosaik.storage.adapter.state_record import RECORDS_START
from mosaik.storage.backup.checked import check_backup
from tests.storage.snapshots.frames import ZSTD_MAGIC
from tests.storage.snapshots.s3_server import s3_url, serve_s3
from tests.storage.stores import require
from tests.support.fakes import KEY as GROUP_KEY
from tests.support.fakes import fast
from tests.support.members import AnyGroup, Members, Settings

if TYPE_CHECKING:
    from tests.storage.backends.sql.servers import ServerUnderTest

KEY, NEW_KEY = EncryptionKey.generate(), EncryptionKey.generate()
#: Random, so that a compressor for which `has_marker` has no decoder keeps it as it is.
MARKER = random.Random(0).randbytes(24)
VALUE = MARKER * 20


def node_in(
    directory: Path, *keys: EncryptionKey, storage: Any = "sqlite", snapshots: str | None = None
) -> Settings:
    if isinstance(storage, str) and "://" not in storage:
        require(storage)
    return Settings(
        network={"encryption_key": keys[0] if keys else None, "previous_encryption_keys": keys[1:]},
        directory=directory,
        machine=KeyValue,
        storage=storage,
        consensus=fast(bootstrap_delay=0.01),
        snapshots={"keep": 1, "url": snapshots},
    )


async def fill(members: Members, directory: Path, *keys: EncryptionKey, **options: Any) -> None:
    """Leave the marker in a snapshot, in the log after it, and in a backup."""
    member = await members.start(node_in(directory, *keys, **options))
    group = member.group
    await group.execute(Put("in snapshot", VALUE))
    await group.snapshot()
    await group.execute(Put("in log", VALUE))
    await group.backup(directory / "app.backup")
    await member.stop()


async def require_values(group: AnyGroup) -> None:
    for name in ("in snapshot", "in log"):
        item = await group.query(Get(name), Consistency.STRONG)
        assert item is not None
        assert item.value == VALUE


async def require_serves(
    members: Members, directory: Path, *keys: EncryptionKey, **options: Any
) -> None:
    member = await members.add(node_in(directory, *keys, **options))
    try:
        await require_values(await member.start())
    finally:
        await member.stop()


async def refusal(
    members: Members, directory: Path, *keys: EncryptionKey, **options: Any
) -> BaseException | None:
    with pytest.raises(GroupTerminated) as raised:
        await require_serves(members, directory, *keys, **options)
    return raised.value.__cause__


def has_marker(data: bytes) -> bool:
    views = [data]
    for frame in re.finditer(re.escape(ZSTD_MAGIC), data):
        with suppress(zstd.ZstdError):
            decompressor = zstd.ZstdDecompressor()
            views.append(decompressor.decompress(data[frame.start() :]))
    return any(MARKER in view for view in views)


def leaks(directory: Path) -> list[str]:
    """Return the names of the files below a directory that hold the marker."""
    files = (each for each in directory.rglob("*") if each.is_file())
    return [each.name for each in files if has_marker(each.read_bytes())]


def key_option(directory: Path, key: EncryptionKey) -> str:
    if not (path := directory / f"{key.id}.key").exists():
        key.write_file(path)
    return f"--encryption-key-file={path}"


async def run(*arguments: object, status: int = 0) -> None:
    assert await asyncio.to_thread(main, [str(each) for each in arguments]) == status


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb", "user"])
async def test_no_file_of_an_encrypted_node_holds_the_marker(
    members: Members, tmp_path: Path, backend: str
) -> None:
    plain, encrypted = tmp_path / "plain", tmp_path / "encrypted"

    def storage(directory: Path) -> Journal | str:
        return Journal(str(directory / "journal")) if backend == "user" else backend

    await fill(members, plain, storage=storage(plain))
    assert len(leaks(plain)) >= 3, "the search must find the log, the snapshot and the backup"
    await fill(members, encrypted, KEY, storage=storage(encrypted))
    assert leaks(encrypted) == []
    await require_serves(members, encrypted, NEW_KEY, KEY, storage=storage(encrypted))
    await require_serves(members, encrypted, NEW_KEY, storage=storage(encrypted))
    assert leaks(encrypted) == []
    assert not [*encrypted.rglob(f"*{KEY.id}")]


@pytest.mark.real_time
@pytest.mark.slow
async def test_no_table_of_an_encrypted_node_holds_the_marker(
    members: Members, tmp_path: Path, subject: ServerUnderTest
) -> None:
    def rows_with_marker() -> int:
        query = "SELECT table_name FROM information_schema.tables WHERE table_schema = :space"
        tables = [name for (name,) in subject.execute(query, space=subject.space)]
        cells = [
            cell for t in tables for row in subject.execute(f"SELECT * FROM {t}") for cell in row
        ]
        return sum(has_marker(cell) for cell in cells if isinstance(cell, bytes))

    plain, encrypted = tmp_path / "plain", tmp_path / "encrypted"
    await fill(members, plain, storage=subject.url(plain))
    assert rows_with_marker()
    await run("log", "reset", subject.url(plain), "--data-dir", plain, "--yes")
    await fill(members, encrypted, KEY, storage=subject.url(encrypted))
    await require_serves(members, encrypted, NEW_KEY, KEY, storage=subject.url(encrypted))
    assert (rows_with_marker(), leaks(encrypted)) == (0, [])
    assert isinstance(
        await refusal(members, encrypted, KEY, storage=subject.url(encrypted)), StorageMismatch
    )


@pytest.mark.real_time
@pytest.mark.slow
async def test_no_s3_object_or_temporary_file_holds_the_marker(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new, key = tmp_path / "old", tmp_path / "new", key_option(tmp_path, KEY)
    (bucket := tmp_path / "s3" / "bucket").mkdir(parents=True)
    (temporary := tmp_path / "tmp").mkdir()
    with serve_s3(bucket.parent) as endpoint, monkeypatch.context() as patch:
        snapshots, backup = s3_url(endpoint, "bucket/app"), tmp_path / "app.backup"
        await fill(members, old, KEY, snapshots=snapshots)
        await run(
            "log", "backup", "sqlite", backup, "--data-dir", old, "--snapshots", snapshots, key
        )
        patch.setattr(tempfile, "tempdir", str(temporary))
        patch.setattr(tempfile.TemporaryDirectory, "_rmtree", lambda *_, **__: None)  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]
        await run(
            "log", "restore", backup, "sqlite", "--data-dir", new, "--new-cluster", "--yes", key
        )
        await require_serves(members, old, NEW_KEY, KEY, snapshots=snapshots)
    assert [*bucket.rglob(f"*.snap.{NEW_KEY.id}")]
    assert leaks(tmp_path) == []


@pytest.mark.slow
async def test_saved_copy_of_a_write_ahead_log_does_not_hold_the_marker(
    members: Members, tmp_path: Path
) -> None:
    crashed = tmp_path / "crashed"
    member = await members.start(node_in(tmp_path / "node", KEY))
    group = member.group
    await group.execute_many([Put("key", VALUE)] * 3)
    shutil.copytree(tmp_path / "node", crashed)
    await member.stop()
    wal = crashed / "sqlite.db-wal"
    content = bytearray(wal.read_bytes())
    content[len(content) // 2] ^= 1
    wal.write_bytes(content)
    await asyncio.to_thread(main, ["log", "verify", "sqlite", f"--data-dir={crashed}"])
    assert any(each.read_bytes() == content for each in crashed.rglob("*") if each.is_file())
    assert leaks(crashed) == []


@pytest.mark.slow
async def test_node_with_wrong_or_missing_key_ends_and_keeps_its_data(
    members: Members, tmp_path: Path
) -> None:
    await fill(members, tmp_path, KEY)
    for keys in ((), (NEW_KEY,)):
        assert isinstance(await refusal(members, tmp_path, *keys), StorageMismatch)
    await require_serves(members, tmp_path, KEY)


@pytest.mark.slow
async def test_node_that_lacks_the_key_of_its_snapshot_ends(
    members: Members, tmp_path: Path
) -> None:
    await fill(members, tmp_path, KEY)
    shutil.copytree(tmp_path / "snapshots", tmp_path / "earlier")
    await require_serves(members, tmp_path, NEW_KEY, KEY)
    shutil.rmtree(tmp_path / "snapshots")
    (tmp_path / "earlier").rename(tmp_path / "snapshots")
    error = await refusal(members, tmp_path, NEW_KEY)
    assert isinstance(error, StorageMismatch)
    assert f"snap is encrypted with the key {KEY.id}" in str(error)


async def test_store_that_was_opened_without_the_key_is_refused(
    members: Members, tmp_path: Path
) -> None:
    require("sqlite")
    async with Network("test", data_dir=tmp_path) as network:
        peer = network.peer
    with open_storage("sqlite", peer=peer, data_dir=tmp_path) as store:
        for storage in (store, "sqlite"):
            assert isinstance(await refusal(members, tmp_path, KEY, storage=storage), ConfigError)


async def test_batch_commands_raises_with_encryption(members: Members, tmp_path: Path) -> None:
    class Audited(Journal):
        def write(self, batch: Batch) -> None:
            batch.commands()
            super().write(batch)

    error = await refusal(members, tmp_path, KEY, storage=Audited(str(tmp_path / "journal")))
    assert "batch.commands() is not available with an encryption key" in str(error)


@pytest.mark.slow
async def test_members_with_different_keys_share_snapshots_and_repairs(
    members: Members, tmp_path: Path
) -> None:
    one, two, three = (tmp_path / name for name in "abc")
    await fill(members, one, KEY)
    group = (await members.start(node_in(one, KEY))).group
    plain = (await members.start(node_in(two))).group
    third = await members.start(node_in(three, NEW_KEY))
    await plain.when().voter()
    await third.group.when().voter()
    for _ in range(3):
        await third.group.execute(Put("later", VALUE))
    await third.stop()
    with closing(sqlite3.connect(three / "sqlite.db")) as database, database:
        database.execute(
            "UPDATE mosaik_entries SET data = substr(data, 1, 50) "
            "WHERE id = (SELECT max(id) FROM mosaik_entries WHERE id < ?)",
            [RECORDS_START],
        )
    verify = "log", "verify", "sqlite", "--data-dir", three, key_option(tmp_path, NEW_KEY)
    await run(*verify, status=1)
    await require_serves(members, three, NEW_KEY)
    await run(*verify)
    await require_values(group)
    await members.stop()
    assert (leaks(one), bool(leaks(two)), leaks(three)) == ([], True, [])


@pytest.mark.slow
async def test_operator_without_the_key_fetches_an_encrypted_backup(
    members: Members, tmp_path: Path
) -> None:
    await fill(members, tmp_path / "old", KEY)
    backup, new = tmp_path / "hot.backup", tmp_path / "new"
    member = await members.start(node_in(tmp_path / "old", KEY))
    group = member.group
    await group.execute(Put("large", random.Random(1).randbytes(600_000)))
    async with member.operator() as operator:
        await operator.backup(backup)
    await member.stop()
    restore = "log", "restore", backup, "sqlite", "--data-dir", new, "--new-cluster", "--yes"
    await run(*restore, status=1)
    await run(*restore, key_option(tmp_path, NEW_KEY), key_option(tmp_path, KEY))
    await require_serves(members, new, NEW_KEY)
    assert leaks(tmp_path) == []


@pytest.mark.slow
async def test_refused_restore_leaves_an_existing_store_with_its_key(
    members: Members, tmp_path: Path
) -> None:
    await fill(members, tmp_path, KEY)
    keys = key_option(tmp_path, NEW_KEY), key_option(tmp_path, KEY)
    backup = tmp_path / "app.backup"
    await run("log", "restore", backup, "sqlite", "--data-dir", tmp_path, *keys, status=1)
    await require_serves(members, tmp_path, KEY)


async def test_backup_tells_a_wrong_key_from_corruption(members: Members, tmp_path: Path) -> None:
    await fill(members, tmp_path, KEY)
    content = (path := tmp_path / "app.backup").read_bytes()
    with using_keys((NEW_KEY,)), pytest.raises(StorageMismatch, match=KEY.id):
        check_backup(path)
    flips = [content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :] for at in (5, 20, 99)]
    for corrupt in (*flips, content[:9], content[:-1], content + b"x"):
        path.write_bytes(corrupt)
        with using_keys((KEY,)), pytest.raises(CorruptEntry):
            check_backup(path)


@pytest.mark.slow
async def test_log_copy_encrypts_and_decrypts(members: Members, tmp_path: Path) -> None:
    require("lmdb")
    directory, key = tmp_path / "node", key_option(tmp_path, KEY)
    await fill(members, directory)
    await run("log", "copy", "sqlite", "lmdb", "--data-dir", directory, key)
    for pattern in ("sqlite.db*", "app.backup", "snapshots/*.snap"):
        for path in directory.glob(pattern):
            path.unlink()
    await require_serves(members, directory, KEY, storage="lmdb")
    assert leaks(directory) == []
    await run("log", "copy", "lmdb", "sqlite", "--data-dir", directory, key, "--decrypt")
    await require_serves(members, directory)


@pytest.mark.slow
async def test_offline_tools_take_the_key_and_write_no_plaintext(
    members: Members, tmp_path: Path
) -> None:
    directory, key, plan = tmp_path / "node", key_option(tmp_path, KEY), tmp_path / "plan.json"
    url = f"sqlite://{directory}/sqlite.db"
    await fill(members, directory, KEY)
    member = await members.start(node_in(directory, KEY))
    group = member.group
    lost = await members.start(node_in(tmp_path / "lost", NEW_KEY))
    await lost.group.when().voter()
    await group.execute(Put("after the promotion", VALUE))
    await lost.stop()
    await member.stop()
    for command in (
        *(("log", name, url) for name in ("inspect", "dump", "verify")),
        ("log", "backup", url, tmp_path / "cold.backup"),
        ("recover", "repair", url),
        ("recover", "plan", url, "-o", plan),
        ("recover", "apply", plan, url, "--yes"),
    ):
        await run(*command, status=1)
        await run(*command, key)
    await require_serves(members, directory, KEY)

    GROUP_KEY.write_file(tmp_path / "group.key")
    (config := tmp_path / "mosaik.toml").write_text(
        '[network]\nname = "test"\ndata_dir = "node"\n[group]\nkey_file = "group.key"\n'
        f'machine = "mosaik.machines:KeyValue"\n[storage]\nencryption_key_file = "{KEY.id}.key"'
    )
    await run("log", "rebind", url, "--config", config)
    await run("log", "verify", url, key)
    assert leaks(tmp_path) == []
    await run("log", "reset", url, "--yes", key)
    assert not [*(directory / "snapshots").iterdir()]


@pytest.mark.slow
async def test_network_reads_configured_key_files(members: Members, tmp_path: Path) -> None:
    await fill(members, tmp_path, KEY)
    for name, key in (("new", NEW_KEY), ("old", KEY)):
        key.write_file(tmp_path / name)
    (path := tmp_path / "mosaik.toml").write_text(
        '[storage]\nencryption_key_file = "new"\nprevious_encryption_key_files = ["old"]'
    )
    member = await members.add(network={"config": Config.load(path)}, directory=tmp_path)
    await member.start(machine=KeyValue, consensus=fast(bootstrap_delay=0.01))
    await member.stop()
    await require_serves(members, tmp_path, NEW_KEY)


@pytest.mark.parametrize(
    "arguments",
    [
        {"encryption_key": bytes(32)},
        {"encryption_key": "a.key"},
        {"previous_encryption_keys": [KEY]},
    ],
)
def test_network_refuses_what_is_not_a_key(arguments: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="takes an EncryptionKey"):
        Network("test", **arguments)


def test_key_file_round_trips_and_repr_hides_the_secret(tmp_path: Path) -> None:
    key = EncryptionKey(b"s" * 32)
    key.write_file(tmp_path / "key")
    assert repr(EncryptionKey.from_file(tmp_path / "key")) == f"EncryptionKey({key.id})"
    GROUP_KEY.write_file(tmp_path / "group.key")
    with pytest.raises(ConfigError, match="holds no encryption key"):
        EncryptionKey.from_file(tmp_path / "group.key")

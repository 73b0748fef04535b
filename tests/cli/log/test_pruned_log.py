"""The `mosaik log` commands keep a pruned log together with its snapshot, or change nothing."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from blake3 import blake3

from mosaik.admin.rebind import rebind, rebind_store
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.cli import main
from mosaik.errors import (
    ConfigError,
    CorruptEntry,
    InvalidSnapshot,
    SnapshotUnavailable,
)
from mosaik.machines import Counter
from mosaik.primitives.entry import join_sealed
from mosaik.storage import LogIdentity
from mosaik.storage.backup import format as backup
from mosaik.storage.backup.checked import check_backup
from mosaik.storage.backup.file import write_backup
from mosaik.storage.backup.format import LogHeader, read_header
from mosaik.storage.offline import open_offline
from mosaik.testing import read_log
from tests.admin.logs import HEADER, run_inline
from tests.cli.pruned import CLUSTER_ID, LAST, TIME_MS, Node, spoil
from tests.cli.stores import corrupt_entries, run_json
from tests.storage.snapshots.s3_server import s3_url, serve_s3
from tests.storage.support import identity

Capsys = pytest.CaptureFixture[str]
spoiled = pytest.mark.parametrize("how", ["missing", "corrupt"])


@pytest.fixture
def node(tmp_path: Path) -> Node:
    """A log of 100 entries that is pruned up to 40, with snapshots at 40 and 60."""
    return Node(tmp_path / "node").fill()


def back_up(node: Node, *options: str) -> Path:
    file = node.directory.parent / "app.backup"
    assert main(["log", "backup", node.url, str(file), *options]) == 0
    return file


# -- inspect, dump and verify -----------------------------------------------------------------------


def test_inspect_and_dump_show_snapshot_and_pruned_range(node: Node, capsys: Capsys) -> None:
    ref = node.check()
    shown = run_json(capsys, "log", "inspect", node.url)["logs"][0]["snapshot"]
    assert (shown["name"], shown["bytes"], shown["last_included"]["index"]) == (
        ref.name,
        ref.size,
        60,
    )
    assert main(["log", "inspect", node.url]) == 0
    assert ref.name in capsys.readouterr().out
    assert main(["log", "dump", node.url, "--to", "41"]) == 0
    first, second = capsys.readouterr().out.splitlines()
    assert first == f"entries 1 to 40 are pruned; snapshot {ref.name} replaces them"
    assert second.split()[0] == "41"
    line = run_json(capsys, "log", "dump", node.url, "--from", "5", "--to", "9")
    assert (line["index"], line["last"], line["pruned"]) == (5, 9, True)
    assert "pruned" not in run_json(capsys, "log", "dump", node.url, "--from", "41", "--to", "41")


@pytest.mark.slow_variants
@spoiled
def test_verify_and_read_log_report_unusable_snapshot(node: Node, how: str, capsys: Capsys) -> None:
    assert run_json(capsys, "log", "verify", node.url)["logs"][0]["snapshot"] == 60
    log = read_log("sqlite", data_dir=node.directory)
    assert (len(log), log.last_pruned.index, log.snapshot) == (60, 40, node.check())
    spoil(how, node.files()[-1])
    (finding,) = run_json(capsys, "log", "verify", node.url, status=1)["logs"][0]["findings"]
    assert "the snapshot up to entry 60 is unusable" in finding["reason"]
    with pytest.raises(InvalidSnapshot, match="up to entry 60 is unusable"):
        read_log("sqlite", data_dir=node.directory)


def test_pruned_log_without_any_snapshot_fails_verify_and_backup(
    tmp_path: Path, capsys: Capsys
) -> None:
    node = Node(tmp_path / "node").fill(snapshots=())
    assert main(["log", "verify", node.url]) == 1
    assert "pruned up to entry 40, but has no snapshot" in capsys.readouterr().out
    assert main(["log", "backup", node.url, str(tmp_path / "app.backup")]) == 1
    assert not [*tmp_path.glob("app*")]


def test_snapshots_elsewhere_are_found_by_option_or_configuration(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, url = Node(tmp_path / "node", tmp_path / "far").fill(), f"file://{tmp_path}/far"
    assert main(["log", "backup", node.url, str(tmp_path / "app.backup")]) == 1
    assert "--snapshots URL" in capsys.readouterr().err
    back_up(node, "--snapshots", url)
    (tmp_path / "mosaik.toml").write_text(f'[snapshots]\nurl = "{url}"\n')
    monkeypatch.chdir(tmp_path)
    assert main(["log", "verify", node.url]) == 0


# -- backup and restore -----------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("pruned", [40, LAST])
@pytest.mark.parametrize("options", [(), ("--new-cluster", "--yes")], ids=["replica", "cluster"])
def test_restore_gives_another_node_the_snapshot(
    tmp_path: Path, pruned: int, options: tuple[str, ...]
) -> None:
    node = Node(tmp_path / "node").fill(pruned, (max(pruned, 60),))
    other = Node(tmp_path / "other")
    restore = [
        "log",
        "restore",
        str(back_up(node)),
        "sqlite",
        "--data-dir",
        str(other.directory),
    ]
    assert main([*restore, *options]) == 0
    ref = other.check()
    assert ref.last_included == node.check().last_included
    assert other.peer[:8].hex() in ref.name
    assert (ref.metadata.cluster_id != CLUSTER_ID) == bool(options)
    with other.log() as log:
        assert (log.last_pruned.index, log.last_id.index) == (pruned, LAST + bool(options))
        assert all(entry.time_ms == TIME_MS for entry in log.get_range(1, LAST + 1))


@pytest.mark.slow_variants
@spoiled
def test_backup_uses_older_snapshot_and_fails_without_one(
    node: Node, how: str, capsys: Capsys
) -> None:
    older, newer = node.files()
    spoil(how, newer)
    file = back_up(node)
    assert f"Using the snapshot {older.name} instead" in capsys.readouterr().err
    (log,) = check_backup(file).readers
    assert b"".join(log.read_snapshot()) == older.read_bytes()
    file.unlink()
    spoil(how, older)
    assert main(["log", "backup", node.url, str(file)]) == 1
    assert "up to 40 exist only in its snapshot" in capsys.readouterr().err
    assert not [*file.parent.glob("app*")]


def test_backup_ignores_snapshot_that_leaves_a_gap(tmp_path: Path) -> None:
    node = Node(tmp_path / "node").fill(40, (39, 60))
    spoil("missing", node.files()[-1])
    with node.log() as log, pytest.raises(SnapshotUnavailable, match="exist only in its snapshot"):
        SnapshotFiles(node.url).find_usable(log)


def test_backup_of_unpruned_log_needs_no_snapshot(tmp_path: Path) -> None:
    node = Node(tmp_path / "node").fill(0, (60,))
    spoil("missing", *node.files())
    (header,) = check_backup(back_up(node)).logs
    assert (header.count, header.snapshot) == (LAST, None)


def test_stream_backup_fails_on_snapshot_corrupted_meanwhile(node: Node, tmp_path: Path) -> None:
    spoil("corrupt", *node.files())
    with node.log() as log:
        logs = [(read_header(log.identity, log), log)]
        pieces = backup.stream_backup(HEADER, logs, run_inline, SnapshotFiles(node.url).open)
        with pytest.raises(InvalidSnapshot, match="fails its checksum"):
            asyncio.run(write_backup(tmp_path / "app.backup", pieces))
    assert not [*tmp_path.glob("app*")]


def write_without_snapshot(node: Node, *, named: bool = True) -> Path:
    """Write a backup whose log header names a snapshot that it does not hold."""
    with node.log() as log:
        header: LogHeader = read_header(log.identity, log)
        data = b"MSKB" + backup.BACKUP_FORMAT.to_bytes(2)
        data += backup._frame(backup._HEADER, backup._header_codec.encode(HEADER))
        if not named:
            header = msgspec.structs.replace(header, snapshot=None)
        data += backup._frame(backup._LOG, backup._log_codec.encode(header))
        data += backup._frame(backup._ENTRIES, join_sealed(log.get_range(1, LAST)))
    trailer = backup._trailer_codec.encode(
        backup.BackupTrailer(header.count, blake3(data).digest())
    )
    file = node.directory.parent / "old.backup"
    file.write_bytes(data + backup._frame(backup._TRAILER, trailer))
    return file


def test_check_backup_refuses_pruned_log_without_snapshot_data(node: Node) -> None:
    with pytest.raises(SnapshotUnavailable, match="has no snapshot"):
        check_backup(write_without_snapshot(node, named=False))
    with pytest.raises(CorruptEntry, match="is truncated"):
        check_backup(write_without_snapshot(node))


def test_restore_creates_nothing_without_place_for_snapshot(
    node: Node, tmp_path: Path, capsys: Capsys
) -> None:
    restore = ["log", "restore", str(back_up(node)), f"sqlite://{tmp_path}/new.db"]
    assert main(restore) == 1
    assert "location of the snapshots is unknown" in capsys.readouterr().err
    assert main([*restore, "--snapshots", "memory"]) == 1
    assert "does not outlive" in capsys.readouterr().err
    assert not [*tmp_path.glob("new*")]


def test_restore_that_cannot_write_snapshot_stays_incomplete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capsys
) -> None:
    def fail(*_: object) -> None:
        raise SnapshotUnavailable("planted by the test")

    file, other = back_up(Node(tmp_path / "node").fill(LAST, (LAST,))), Node(tmp_path / "other")
    monkeypatch.setattr(SnapshotFiles, "write_raw", fail)
    assert main(["log", "restore", str(file), other.url]) == 1
    with other.log() as log:
        assert (log.hard_state.quarantine, log.snapshot) == (True, None)
    assert main(["log", "copy", other.url, f"sqlite://{tmp_path}/copy.db"]) == 1
    assert "was interrupted" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("corrupt", "last"), [((50,), LAST), ((60,), LAST), ((41, 80), 79), ((60, 61), 60), ((61,), 60)]
)
def test_salvage_skips_corrupt_entries_that_snapshot_covers(
    node: Node, tmp_path: Path, corrupt: tuple[int, ...], last: int
) -> None:
    corrupt_entries(node.directory, *corrupt)
    file, other = back_up(node, "--salvage"), Node(tmp_path / "other")
    options = ["--data-dir", str(other.directory), "--new-cluster", "--yes"]
    assert main(["log", "restore", str(file), "sqlite", *options]) == 0
    other.check()
    with other.log() as log:
        assert log.available() == (60, last + 1)
        assert log.hard_state.configs == (1, last + 1)


@pytest.mark.slow
def test_restore_writes_snapshot_to_object_storage(node: Node, tmp_path: Path) -> None:
    file = str(tmp_path / "app.backup")
    assert main(["log", "backup", node.url, file]) == 0
    (tmp_path / "s3" / "bucket").mkdir(parents=True)
    other = Node(tmp_path / "other", tmp_path / "s3" / "bucket" / "snapshots")
    with serve_s3(tmp_path / "s3") as endpoint:
        options = [
            "--data-dir",
            str(other.directory),
            "--snapshots",
            s3_url(endpoint, "bucket/snapshots"),
        ]
        assert main(["log", "restore", file, "sqlite", *options]) == 0
        assert main(["log", "verify", "sqlite", *options]) == 0
    other.check()


def test_backup_to_url_is_refused(node: Node, capsys: Capsys) -> None:
    assert main(["log", "backup", node.url, "s3://bucket/app.backup"]) == 1
    assert "upload it afterwards" in capsys.readouterr().err


# -- copy and reset ---------------------------------------------------------------------------------


@pytest.mark.slow
def test_copy_takes_snapshot_to_another_snapshot_store(node: Node, tmp_path: Path) -> None:
    ref, target = node.check(), f"sqlite://{tmp_path}/copy.db"
    assert main(["log", "copy", node.url, target, "--to-snapshots", f"file://{tmp_path}/far"]) == 0
    assert Node(node.directory, tmp_path / "far").check(target) == ref
    other = Node(tmp_path / "other")
    assert main(["log", "copy", node.url, other.url]) == 0
    assert [file.name for file in other.files()] == [ref.name]


def test_copy_creates_nothing_without_snapshot(node: Node, tmp_path: Path) -> None:
    spoil("missing", *node.files())
    assert main(["log", "copy", node.url, f"sqlite://{tmp_path}/copy.db"]) == 1
    assert not [*tmp_path.glob("copy*")]


def test_reset_deletes_only_its_own_snapshots(node: Node, tmp_path: Path) -> None:
    neighbour = Node(tmp_path / "other", node.snapshots).fill(40, (50,))
    assert main(["log", "reset", node.url, "--yes"]) == 0
    assert [file.name for file in node.files()] == [neighbour.check().name]
    with node.log() as log:
        assert log.snapshot is None


@pytest.mark.slow
@pytest.mark.parametrize("command", ["copy", "restore"])
def test_reset_of_previous_store_keeps_snapshot_of_new_one(
    node: Node, command: str, capsys: Capsys
) -> None:
    target = f"sqlite://{node.directory}/new.db"
    assert (
        main(["log", command, node.url if command == "copy" else str(back_up(node)), target]) == 0
    )
    assert main(["log", "reset", node.url, "--yes"]) == 0
    assert "were kept" in capsys.readouterr().err
    node.check(target)


@pytest.mark.slow
def test_reset_keeps_snapshots_if_manifest_names_another_store(node: Node, tmp_path: Path) -> None:
    other = Node(tmp_path / "other")
    assert (
        main(["log", "restore", str(back_up(node)), "sqlite", "--data-dir", str(other.directory)])
        == 0
    )
    for file in other.directory.glob("sqlite.db*"):
        (other.directory / f"old-{file.name}").write_bytes(file.read_bytes())
    assert main(["log", "reset", f"sqlite://{other.directory}/old-sqlite.db", "--yes"]) == 0
    other.check()


# -- rebind -----------------------------------------------------------------------------------------


def rebound(node: Node) -> LogIdentity:
    return msgspec.structs.replace(identity(peer=node.peer), group=b"n" * 32, components={"a": "2"})


@pytest.mark.slow
def test_rebind_moves_snapshot_and_survives_interruption(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    before = node.check()
    with monkeypatch.context() as patch:
        patch.setattr("mosaik.admin.rebind.move_log", interrupt)
        with pytest.raises(KeyboardInterrupt):
            rebind_store("sqlite", node.directory, rebound(node), Counter())
    assert node.check() == before
    for _ in range(2):
        rebind_store("sqlite", node.directory, rebound(node), Counter())
        assert node.check().metadata == before.metadata
    assert all(file.name.startswith((b"n" * 8).hex()) for file in node.files())


def test_rebind_changes_nothing_if_snapshot_cannot_follow(node: Node) -> None:
    class WithoutSnapshots(Counter):
        def reset(self) -> None:
            super().reset()

    with pytest.raises(ConfigError, match="WithoutSnapshots cannot restore its snapshot"):
        rebind_store("sqlite", node.directory, rebound(node), WithoutSnapshots())
    # Opening a log moves it to a new group id in this way.
    with open_offline(node.url) as store, pytest.raises(SnapshotUnavailable, match="log rebind"):
        rebind(store, rebound(node))
    spoil("missing", *node.files())
    with pytest.raises(SnapshotUnavailable, match="exist only in its snapshot"):
        rebind_store("sqlite", node.directory, rebound(node), Counter())
    with node.log() as log:
        assert log.identity == identity(peer=node.peer)

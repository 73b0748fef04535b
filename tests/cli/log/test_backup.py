"""``mosaik log backup``, ``restore`` and ``reset``."""

import io
import json
import resource
import signal
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.errors import StorageFull
from mosaik.primitives.hard_state import HardState, WriteBatch
from mosaik.primitives.membership import Replica, configuration_codec
from mosaik.storage import open_existing, open_storage
from mosaik.storage.backup.format import read_header
from mosaik.storage.framework.maintenance import reset_log
from mosaik.storage.framework.store import EngineStore
from mosaik.transport.identity import Identity
from tests.admin.logs import CLUSTER_ID, IDENTITY, ME
from tests.cli.stores import corrupt_entries, lose_last_segment, lose_log, make_store, run_json
from tests.storage.stores import url_of
from tests.storage.support import PEER, entries, identity

Capsys = pytest.CaptureFixture[str]


def type_reply(monkeypatch: pytest.MonkeyPatch, answer: str) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{answer}\n"))


def make_backup(directory: Path, capsys: Capsys) -> tuple[str, Path]:
    directory.mkdir(exist_ok=True)
    url, file = make_store("sqlite", directory), directory / "the.backup"
    result = run_json(capsys, "log", "backup", url, str(file))
    assert result == {
        "file": str(file),
        "bytes": file.stat().st_size,
        "entries": 1000,
        "snapshots": 0,
    }
    return url, file


# -- backup and restore -----------------------------------------------------------------------------


@pytest.mark.slow_variants
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
def test_restored_log_has_same_entries_and_new_replica_id(
    backend: str, tmp_path: Path, capsys: Capsys
) -> None:
    source, file = make_backup(tmp_path, capsys)
    assert file.stat().st_mode & 0o777 == 0o600
    target = url_of(backend, tmp_path / "restored")
    result = run_json(capsys, "log", "restore", str(file), target)
    (shown,) = result["logs"]
    assert result["peer"] == PEER.hex()
    assert (shown["entries"], shown["cluster_id"]) == (1000, CLUSTER_ID.hex())
    with (
        closing(open_existing(source)) as old,
        closing(open_existing(target)) as new,
    ):
        log = new.log(IDENTITY)
        assert log.hard_state.store.hex() == shown["store"]
        assert log.hard_state.store != ME.store
        assert log.hard_state.voted_for is None
        assert log.get_range(0, 9999) == old.log(IDENTITY).get_range(0, 9999)


def test_backup_to_directory_generates_file_name(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    (tmp_path / "backups").mkdir()
    assert main(["log", "backup", url, str(tmp_path / "backups")]) == 0
    (file,) = (tmp_path / "backups").iterdir()
    assert file.name.startswith("mosaik-7070707070-")
    assert f"{file}: 1,000 entries in 1 log, " in capsys.readouterr().out


def test_restore_assigns_store_to_node_in_data_dir(tmp_path: Path, capsys: Capsys) -> None:
    _, file = make_backup(tmp_path, capsys)
    node = tmp_path / "node"
    result = run_json(capsys, "log", "restore", str(file), "lmdb", "--data-dir", str(node))
    with closing(Identity.in_directory(node)) as me:
        assert result["peer"] == me.peer.hex()
        store = open_storage("lmdb", peer=me.peer, data_dir=node)
        (stored,) = store.logs()
        assert (stored.group, stored.peer) == (IDENTITY.group, me.peer)
        store.close()


def test_restore_explains_empty_log_of_unbootstrapped_group(tmp_path: Path, capsys: Capsys) -> None:
    with closing(open_storage("sqlite", peer=PEER, data_dir=tmp_path)) as store:
        store.log(identity()).append(entries(5))
    file, place = tmp_path / "the.backup", ["--data-dir", str(tmp_path)]
    assert main(["log", "backup", "sqlite", str(file), *place]) == 0
    assert main(["log", "restore", str(file), url_of("lmdb", tmp_path)]) == 0
    assert "0 entries" in (output := capsys.readouterr().out)
    assert "was never bootstrapped" in output
    _, file = make_backup(tmp_path / "bootstrapped", capsys)
    assert main(["log", "restore", str(file), url_of("lmdb", tmp_path / "bootstrapped")]) == 0
    assert "was never bootstrapped" not in capsys.readouterr().out


def test_new_cluster_requires_confirmation(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, file = make_backup(tmp_path, capsys)
    target = url_of("lmdb", tmp_path)
    arguments = ["log", "restore", str(file), target, "--new-cluster"]
    type_reply(monkeypatch, "yes")
    assert main(arguments) == 1
    output = capsys.readouterr().err
    assert "only if the old cluster will not run again" in output
    assert "nothing was changed" in output
    assert not (tmp_path / "lmdb").exists()
    type_reply(monkeypatch, "new")
    assert main(arguments) == 0
    output = capsys.readouterr().err
    assert "do not restore this backup on the other hosts" in output
    assert "If one still has its old data, first stop it" in output
    with closing(open_existing(target)) as store:
        log = store.log(IDENTITY)
        entry = log.get(1001)
        assert entry is not None
        alone = configuration_codec.decode(entry.payload).voters
        assert alone == (Replica(PEER, log.hard_state.store, 0),)
        assert log.hard_state.cluster_id != CLUSTER_ID


@pytest.mark.slow
def test_new_cluster_applies_only_to_selected_group(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    url, file, target = (
        make_store("sqlite", tmp_path),
        tmp_path / "the.backup",
        url_of("lmdb", tmp_path),
    )
    other = identity("other")
    with closing(open_storage(url, peer=PEER)) as store:
        whole = read_header(IDENTITY, store.log(IDENTITY))
        second = store.log(other)
        run = store.log(IDENTITY).get_range(1, 9999)
        second.write(
            WriteBatch(hard_state=whole.hard_state, reset_to=whole.last_pruned, entries=run)
        )
    run_json(capsys, "log", "backup", url, str(file))
    arguments = ["log", "restore", str(file), target]
    assert main([*arguments, "--new-cluster", "--yes"]) == 1
    assert "the logs of 2 groups" in capsys.readouterr().err
    assert main([*arguments, "--group", other.group.hex()]) == 1
    assert "--group requires --new-cluster" in capsys.readouterr().err
    assert not (tmp_path / "lmdb").exists()
    type_reply(monkeypatch, "new")
    assert main([*arguments, "--new-cluster", "--group", other.group.hex()[:10]]) == 0
    asked = capsys.readouterr().err
    assert f"new cluster for group {other.group.hex()[:10]}" in asked
    assert IDENTITY.group.hex()[:10] not in asked
    logs = {log["group"]: log for log in run_json(capsys, "log", "inspect", target)["logs"]}
    assert logs[IDENTITY.group.hex()]["cluster_id"] == CLUSTER_ID.hex()
    assert logs[other.group.hex()]["cluster_id"] != CLUSTER_ID.hex()


@pytest.mark.slow
def test_restore_warns_when_data_dir_has_no_key(tmp_path: Path, capsys: Capsys) -> None:
    _, file = make_backup(tmp_path, capsys)
    arguments = ["log", "restore", str(file), "sqlite", "--data-dir", str(tmp_path / "mistyped")]
    assert main(arguments) == 0
    out, err = capsys.readouterr()
    assert "mistyped has no node key, so the store will belong to a new node" in err
    assert f"the backup is of node {PEER.hex()[:10]}" in err
    assert f"from a backup of node {PEER.hex()[:10]}" in out
    (tmp_path / "mistyped" / "sqlite.db").unlink()
    (tmp_path / "mistyped" / "sqlite.db.watermark").unlink()
    assert main(arguments) == 0
    assert "has no node key" not in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--new-cluster", "--yes"]])
def test_restored_replica_is_said_to_need_its_cluster(
    flags: list[str], tmp_path: Path, capsys: Capsys
) -> None:
    _, file = make_backup(tmp_path, capsys)
    assert main(["log", "restore", str(file), "--data-dir", str(tmp_path / "new"), *flags]) == 0
    err = capsys.readouterr().err
    assert ("needs its running cluster" in err) == (not flags)
    assert ("--new-cluster into an empty data directory" in err) == (not flags)


@pytest.mark.parametrize("settings", ["", "[network]\ndata_dir = 'node'"])
def test_backup_file_given_as_a_store_names_a_command_that_reads_it(
    settings: str, tmp_path: Path, capsys: Capsys
) -> None:
    _, file = make_backup(tmp_path, capsys)
    (config := tmp_path / "mosaik.toml").write_text(settings)
    arguments = [str(file), "--config", str(config)]
    for command in ("inspect", "verify"):
        assert main(["log", command, *arguments]) == 1
        assert "is a backup file, not a store; `mosaik log dump`" in capsys.readouterr().err
    assert main(["log", "dump", *arguments, "--to", "1"]) == 0


def test_interrupt_during_verification_leaves_log_quarantined(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, file = make_backup(tmp_path, capsys)
    target = url_of("lmdb", tmp_path)

    @contextmanager
    def interrupting(what: str, _: int | None) -> Generator[Callable[[int], None]]:
        yield lambda _: signal.raise_signal(signal.SIGINT) if what == "verifying" else None

    monkeypatch.setattr("mosaik.cli.log.transfer.progress_bar", interrupting)
    assert main(["log", "restore", str(file), target]) == 130
    assert "is incomplete" in capsys.readouterr().err
    (log,) = run_json(capsys, "log", "inspect", target, status=1)["logs"]
    assert log["quarantined"]


@pytest.mark.parametrize("background", [False, True])
def test_sigterm_leaves_no_partial_backup(
    background: bool, tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    url, place = make_store("sqlite", tmp_path), tmp_path / "backups"
    place.mkdir()

    @contextmanager
    def ending(*_: object) -> Generator[Callable[[int], None]]:
        yield lambda _: signal.raise_signal(signal.SIGTERM)

    before = signal.signal(signal.SIGTERM, signal.SIG_IGN)  # keep pytest alive whatever happens
    keyboard = signal.getsignal(signal.SIGINT)
    if background:  # a shell starts a script's background jobs this way
        signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        with monkeypatch.context() as patch:
            patch.setattr("mosaik.cli.log.transfer.progress_bar", ending)
            assert main(["log", "backup", url, str(place / "file")]) == 130
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGTERM, before)
        signal.signal(signal.SIGINT, keyboard)
    assert not list(place.iterdir())
    run_json(capsys, "log", "backup", url, str(place / "file"))


def test_dash_is_refused_as_output_file(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    url, _ = make_backup(tmp_path, capsys)
    monkeypatch.chdir(tmp_path)
    for command in (["log", "backup", url, "-"], ["recover", "plan", url, "-o", "-"]):
        assert main(command) == 1
        assert "file" in capsys.readouterr().err
        assert not (tmp_path / "-").exists()


def test_backup_and_restore_never_overwrite(tmp_path: Path, capsys: Capsys) -> None:
    url, file = make_backup(tmp_path, capsys)
    before = file.read_bytes()
    assert main(["log", "backup", url, str(file)]) == 1
    assert "exists already" in capsys.readouterr().err
    assert file.read_bytes() == before
    assert main(["log", "restore", str(file), url]) == 1
    message = capsys.readouterr().err
    assert "already has logs" in message
    assert "is incomplete" not in message


@contextmanager
def file_size_limit(size: int) -> Generator[None]:
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def test_full_disk_leaves_no_partial_backup(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    place = tmp_path / "backups"
    place.mkdir()
    with file_size_limit(100_000):
        assert main(["log", "backup", url, str(place / "file")]) == 1
    assert "there is no space for the backup" in capsys.readouterr().err
    assert not list(place.iterdir())


def test_corrupt_log_leaves_no_partial_backup(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    place = tmp_path / "backups"
    place.mkdir()
    corrupt_entries(tmp_path, 500)
    assert main(["log", "backup", url, str(place / "file")]) == 1
    assert "entry 500 is corrupt" in capsys.readouterr().err
    assert not list(place.iterdir())


@pytest.mark.slow_variants
@pytest.mark.parametrize("kept", [0, 4, 1000, -1])
def test_truncated_backup_creates_no_store(kept: int, tmp_path: Path, capsys: Capsys) -> None:
    _, file = make_backup(tmp_path, capsys)
    file.write_bytes(file.read_bytes()[:kept])
    assert main(["log", "restore", str(file), url_of("lmdb", tmp_path)]) == 1
    message = capsys.readouterr().err
    assert ("is truncated" if kept not in {0, 4} else "not a backup") in message
    assert not (tmp_path / "lmdb").exists()


@pytest.mark.slow
def test_restore_to_full_disk_leaves_log_quarantined(tmp_path: Path, capsys: Capsys) -> None:
    url, file = make_store("sqlite", tmp_path, 6000), tmp_path / "the.backup"
    run_json(capsys, "log", "backup", url, str(file))
    target = url_of("lmdb", tmp_path)
    assert (
        main(["log", "restore", str(file), f"{target}map_size=1280KiB&max_map_size=1280KiB"]) == 1
    )
    assert "is incomplete" in capsys.readouterr().err
    (log,) = run_json(capsys, "log", "inspect", target, status=1)["logs"]
    assert log["quarantined"]


# -- reset ------------------------------------------------------------------------------------------


def test_reset_discards_log_only_after_confirmation(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = make_store("sqlite", tmp_path)
    type_reply(monkeypatch, "rest")
    assert main(["log", "reset", url]) == 1
    output = capsys.readouterr().err
    assert f"group {IDENTITY.group.hex()[:10]}: 1,000 entries (1 to 1000)" in output
    assert "nothing was changed" in output
    (log,) = run_json(capsys, "log", "inspect", url)["logs"]
    assert (log["entries"], log["store"]) == (1000, ME.store.hex())
    type_reply(monkeypatch, "reset")
    assert main(["log", "reset", url]) == 0
    (log,) = run_json(capsys, "log", "inspect", url)["logs"]
    assert (log["entries"], log["voted_for"], log["watermark"]["index"]) == (0, None, 0)
    assert log["store"] not in ("", ME.store.hex())


def test_reset_of_one_group_keeps_other_groups(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(identity("other")).append(entries(5))
    group = identity("other").group.hex()
    result = run_json(capsys, "log", "reset", url, "--group", group[:6], "--yes")
    assert list(result["stores"]) == [group]
    logs = {each["group"]: each for each in run_json(capsys, "log", "inspect", url)["logs"]}
    assert logs[group]["entries"] == 0
    assert logs[IDENTITY.group.hex()]["entries"] == 1000


@pytest.mark.slow_variants
@pytest.mark.parametrize("as_json", [False, True])
def test_reset_reports_discarded_logs_when_later_one_fails(
    as_json: bool, tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = make_store("sqlite", tmp_path)
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(identity("other")).append(entries(5))
    first, last = (each["group"] for each in run_json(capsys, "log", "inspect", url)["logs"])

    def fails(store: EngineStore, group: bytes) -> HardState | None:
        if group.hex() == last:
            raise StorageFull("disk full")
        return reset_log(store, group)

    monkeypatch.setattr("mosaik.admin.reset.reset_log", fails)
    assert main(["log", "reset", url, "--yes", *["--json"] * as_json]) == 1
    out = capsys.readouterr().out
    if as_json:
        assert list(json.loads(out)["stores"]) == [first]
    else:
        assert f"group {first[:10]}: reset; new store id" in out


def test_reset_aborts_when_stdin_is_empty(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = make_store("sqlite", tmp_path)
    monkeypatch.setattr("sys.stdin", io.StringIO())
    assert main(["log", "reset", url]) == 1
    assert "aborted: no confirmation on standard input; pass --yes" in capsys.readouterr().err


def test_reset_accepts_log_with_missing_tail(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    lose_last_segment(tmp_path)
    run_json(capsys, "log", "inspect", url, status=1)
    assert main(["log", "reset", url, "--yes"]) == 0
    (log,) = run_json(capsys, "log", "inspect", url)["logs"]
    assert (log["entries"], log["corruption"]) == (0, "")


def test_missing_log_blocks_backup_and_can_be_reset(tmp_path: Path, capsys: Capsys) -> None:
    url, lost = make_store("sqlite", tmp_path), identity("other")
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(lost).append(entries(5))
    lose_log(tmp_path, lost.group)
    assert main(["log", "backup", url, str(tmp_path / "the.backup")]) == 1
    assert f"`mosaik log reset --group {lost.group.hex()[:10]}`" in capsys.readouterr().err
    assert not (tmp_path / "the.backup").exists()
    result = run_json(capsys, "log", "reset", url, "--group", lost.group.hex()[:10], "--yes")
    assert result["stores"] == {lost.group.hex(): None}
    with closing(open_storage(url, peer=PEER)) as store:
        assert store.log(lost).last().index == 0
        assert store.log(IDENTITY).last().index == 1000


def test_reset_of_unopenable_store_advises_removal(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("lmdb", tmp_path)
    (tmp_path / "lmdb" / "data.mdb").write_bytes(b"bad" * 5000)
    assert main(["log", "reset", url, "--yes"]) == 1
    assert "remove the whole store" in capsys.readouterr().err

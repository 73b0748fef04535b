"""``mosaik log inspect``: the summary of a store, and the corruption that it detects."""

from contextlib import closing
from pathlib import Path

import pytest

from mosaik._system.paths import to_url_path
from mosaik._util.logging import printable
from mosaik.cli import main
from mosaik.cli.output import format_fields
from mosaik.storage import open_storage
from mosaik.storage.framework.open import StoreLock
from tests.admin.logs import CLUSTER_ID, IDENTITY, ME
from tests.cli.stores import cut_metadata, lose_last_segment, make_store, run_json
from tests.platforms import needs_posix
from tests.storage.stores import place_of
from tests.storage.support import PEER, identity

Capsys = pytest.CaptureFixture[str]


@pytest.mark.slow_variants
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
def test_inspect_reports_store_and_log_fields(backend: str, tmp_path: Path, capsys: Capsys) -> None:
    url = make_store(backend, tmp_path)
    with closing(open_storage(url, peer=PEER)) as store:
        log = store.log(IDENTITY)
        log.prune_prefix(3)
        tail = log.last_id
    result = run_json(capsys, "log", "inspect", url)
    assert result["url"] == f"{backend}://{to_url_path(place_of(backend, tmp_path))}"
    assert result["peer"] == PEER.hex()
    assert result["corruption"] == ""
    assert "power-safe" in result["capabilities"]
    last = {"term": tail.term, "index": 1000, "checksum": f"{tail.checksum:08x}"}
    (shown,) = result["logs"]
    assert shown["last_pruned"]["index"] == 3
    assert shown.pop("last_pruned")
    assert shown.pop("snapshot") is None
    assert shown == {
        "group": IDENTITY.group.hex(),
        "name": "",
        "peer": PEER.hex(),
        "key": IDENTITY.key.hex(),
        "components": {"speed": "1"},
        "store": ME.store.hex(),
        "incarnation": 3,
        "cluster_id": CLUSTER_ID.hex(),
        "term": 5,
        "voted_for": str(ME),
        "last": last,
        "watermark": last,
        "entries": 997,
        "suspect": None,
        "quarantined": False,
        "fenced": 0,
        "corruption": "",
    }


def test_inspect_output_fits_80_columns(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    assert main(["log", "inspect", url]) == 0
    output = capsys.readouterr().out
    for line in (f"group {IDENTITY.group.hex()[:10]}", "1,000 (1 to 1000)", str(ME)):
        assert line in output
    assert max(map(len, output.splitlines()[1:])) <= 80


def test_inspect_accepts_backend_name_with_data_dir(tmp_path: Path, capsys: Capsys) -> None:
    make_store("sqlite", tmp_path)
    result = run_json(capsys, "log", "inspect", "sqlite", "--data-dir", str(tmp_path))
    assert result["logs"][0]["entries"] == 1000


def test_inspect_reports_missing_tail_as_corruption(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    last = lose_last_segment(tmp_path) - 1
    (log,) = run_json(capsys, "log", "inspect", url, status=1)["logs"]
    assert log["last"]["index"] == last
    assert log["corruption"] == f"the log ends at {last}, but 1000 entries were acknowledged"
    assert main(["log", "inspect", url]) == 1
    assert "1000 entries were acknowledged" in capsys.readouterr().out


def test_inspect_reports_why_store_cannot_be_opened(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("lmdb", tmp_path)
    (tmp_path / "lmdb" / "data.mdb").write_bytes(b"bad" * 5000)
    result = run_json(capsys, "log", "inspect", url, status=1)
    assert "not an LMDB data file" in result["corruption"]
    assert main(["log", "inspect", url]) == 1
    assert "not an LMDB data file" in capsys.readouterr().out


@pytest.mark.parametrize("command", ["inspect", "verify"])
@needs_posix("a path without a drive after the host")
def test_output_never_contains_password(command: str, tmp_path: Path, capsys: Capsys) -> None:
    make_store("lmdb", tmp_path)
    (tmp_path / "lmdb" / "data.mdb").write_bytes(b"bad" * 5000)
    url = f"lmdb://me:secret@{tmp_path}/lmdb"
    assert "***" in run_json(capsys, "log", command, url, status=1)["url"]
    assert main(["log", command, url]) == 1
    assert "secret" not in "".join(capsys.readouterr())


def test_corrupt_metadata_does_not_hide_other_logs(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(identity("other"))
    cut_metadata(place_of("sqlite", tmp_path), identity("other").group, 1)
    logs = {log["group"]: log for log in run_json(capsys, "log", "inspect", url, status=1)["logs"]}
    assert "cut short" in logs[identity("other").group.hex()]["corruption"]
    assert logs[IDENTITY.group.hex()]["entries"] == 1000


@pytest.mark.slow_variants
@pytest.mark.parametrize("command", ["inspect", "verify", "dump"])
@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("sqlite:///nowhere/at/all.db", "there is no store"),
        ("sqlite", "--data-dir"),
        ("slqite:///x", "did you mean sqlite"),
        ("sqlite:///x?colour=red", "no option 'colour'"),
        ("memory", "there is no store"),
    ],
)
def test_invalid_store_url_is_reported_in_one_line(
    command: str, url: str, message: str, capsys: Capsys
) -> None:
    assert main(["log", command, url]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert message in line


@pytest.mark.slow_variants
@pytest.mark.parametrize("command", ["inspect", "verify", "dump"])
def test_locked_store_reports_holding_process(command: str, tmp_path: Path, capsys: Capsys) -> None:
    import os

    url = make_store("sqlite", tmp_path)
    lock = StoreLock(tmp_path / "sqlite.db.lock")
    assert main(["log", command, url]) == 1
    assert f"process {os.getpid()} (this one) has this store open" in capsys.readouterr().err
    lock.release()
    assert main(["log", command, url]) == 0


def test_format_fields_wraps_long_values() -> None:
    assert format_fields([("a", 1), ("bcd", "")]) == ["  a    1", "  bcd"]
    lines = format_fields([("name", "word " * 30)])
    assert [len(line) <= 80 for line in lines] == [True, True, True]
    assert lines[1].startswith("        word")


def test_printable_escapes_control_characters() -> None:
    assert printable("grün €") == "grün €"
    assert printable("a\x1b[2Jb\x9bc\u202ed") == "a\\x1b[2Jb\\x9bc\\u202ed"

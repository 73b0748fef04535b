"""``mosaik log verify`` and ``dump``."""

import json
import os
import pty
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik.admin.copy import begin_log
from mosaik.cli import main
from mosaik.cli.log.dump import decode_payload, format_payload
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.storage import open_storage
from mosaik.storage.backup.format import read_header
from tests.admin.logs import IDENTITY
from tests.cli.stores import corrupt_entries, lose_log, make_store, run_json
from tests.storage.support import PEER, entries, identity

Capsys = pytest.CaptureFixture[str]


# -- verify -----------------------------------------------------------------------------------------


@pytest.mark.slow_variants
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
def test_verify_accepts_intact_store(backend: str, tmp_path: Path, capsys: Capsys) -> None:
    url = make_store(backend, tmp_path)
    result = run_json(capsys, "log", "verify", url)
    assert result["ok"] is True
    assert result["logs"] == [
        {"group": IDENTITY.group.hex(), "entries": 1000, "findings": [], "snapshot": 0}
    ]
    assert main(["log", "verify", url]) == 0
    assert "1,000 entries, all intact" in capsys.readouterr().out


def test_verify_lists_every_corrupt_entry(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    corrupt_entries(tmp_path, 3, 500, 501, 1000)
    result = run_json(capsys, "log", "verify", url, status=1)
    assert result["ok"] is False
    (log,) = result["logs"]
    assert [(each["first"], each["last"]) for each in log["findings"]] == [
        (3, 3),
        (500, 501),
        (1000, 1000),
    ]
    assert main(["log", "verify", url]) == 1
    output = capsys.readouterr().out
    assert "entries 500 to 501: its checksum does not match its content" in output
    assert "entry 1000:" in output


def test_verify_reports_corrupt_store_file(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("lmdb", tmp_path)
    (tmp_path / "lmdb" / "data.mdb").write_bytes(b"bad" * 5000)
    assert "LMDB" in run_json(capsys, "log", "verify", url, status=1)["corruption"]


def test_verify_reports_missing_log_beside_intact_one(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    other = identity("other").group
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(identity("other")).append(entries(5))
    lose_log(tmp_path, other)
    result = run_json(capsys, "log", "verify", url, status=1)
    logs = {log["group"]: log["findings"] for log in result["logs"]}
    assert logs[IDENTITY.group.hex()] == []
    (finding,) = logs[other.hex()]
    assert "the log is gone, including its acknowledged data" in finding["reason"]


def test_verify_accepts_store_without_logs(tmp_path: Path, capsys: Capsys) -> None:
    open_storage("sqlite", peer=PEER, data_dir=tmp_path).close()
    assert main(["log", "verify", "sqlite", "--data-dir", str(tmp_path)]) == 0
    assert "holds no logs" in capsys.readouterr().out


@pytest.mark.slow
def test_progress_bar_appears_only_on_terminal(tmp_path: Path) -> None:
    pytest.importorskip("rich")
    url = make_store("sqlite", tmp_path)
    command = [sys.executable, "-m", "mosaik", "log", "verify", url]
    ours, theirs = pty.openpty()
    try:
        subprocess.run(
            command,
            stderr=theirs,
            stdout=subprocess.DEVNULL,
            check=True,
            timeout=50,
            env={**os.environ, "TERM": "xterm", "COLUMNS": "80"},
        )
        assert b"1000/1000" in os.read(ours, 65536)
    finally:
        os.close(ours)
        os.close(theirs)
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=50)
    assert (done.stderr, done.stdout.count("\n")) == ("", 1)


# -- dump -------------------------------------------------------------------------------------------


def commands(*payloads: bytes) -> list[Entry[Any]]:
    sealed: list[Entry[Any]] = []
    for index, payload in enumerate(payloads, 1):
        previous = sealed[-1].checksum if sealed else 0
        sealed.append(seal(EntryKind.COMMAND, index, 1, 1_790_000_000_000, payload, previous))
    return sealed


def test_dump_prints_one_entry_per_line(tmp_path: Path, capsys: Capsys) -> None:
    raw = b"\xc1 not MessagePack"
    value = {"colour": "red\x1b[31m\x9b", "n": [1, 2.5, None, True], "raw": b"\0\1"}
    with closing(open_storage("sqlite", peer=PEER, data_dir=tmp_path)) as store:
        store.log(identity()).append(commands(msgspec.msgpack.encode(value), raw, b""))
    arguments = ["log", "dump", "sqlite", "--data-dir", str(tmp_path)]
    assert main(arguments) == 0
    first, second, third = capsys.readouterr().out.splitlines()
    assert first == (
        "       1  term 1    2026-09-21T14:13:20.000Z  command  "
        '{"colour":"red\\u001b[31m\\x9b","n":[1,2.5,null,true],"raw":"0x0001"}'
    )
    assert second.endswith(f"command  {raw.hex()}")
    assert third.endswith("command")
    assert main([*arguments, "--json"]) == 0
    one, two, three = map(json.loads, capsys.readouterr().out.splitlines())
    assert one["payload"] == {**value, "raw": "0x0001"}
    assert (one["index"], one["term"], one["kind"]) == (1, 1, "command")
    assert two["hex"] == raw.hex()
    assert "payload" not in two
    assert (three["payload"], three["size"]) == (None, 0)


@pytest.mark.parametrize("name", ["app.bakup", "backups/app"])
def test_dump_of_missing_backup_names_the_file(name: str, capsys: Capsys) -> None:
    assert main(["log", "dump", name]) == 1
    assert f"{name} does not exist" in capsys.readouterr().err


def test_dump_warns_only_if_range_is_empty(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    assert main(["log", "dump", url, "--from", "1000"]) == 0
    assert not capsys.readouterr().err
    assert main(["log", "dump", url, "--from", "1001"]) == 0
    assert "no entry is in that range" in capsys.readouterr().err


def test_dump_filters_by_group_and_index_range(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    with closing(open_storage(url, peer=PEER)) as store:
        store.log(identity("other")).append(entries(5))
    group = IDENTITY.group.hex()
    assert main(["log", "dump", url, "--group", group[:10], "--from", "998"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[:2] for line in lines] == [[group[:10], str(n)] for n in (998, 999, 1000)]
    assert main(["log", "dump", url, "--from", "4", "--to", "6"]) == 0
    result = [line.split()[:2] for line in capsys.readouterr().out.splitlines()]
    other = identity("other").group.hex()[:10]
    assert sorted(result) == sorted(
        [[group[:10], "4"], [group[:10], "5"], [group[:10], "6"], [other, "4"], [other, "5"]]
    )
    assert main(["log", "dump", url, "--group", "ffff"]) == 1
    assert "no group id starts with 'ffff'" in capsys.readouterr().err


def test_dump_lists_members_of_configuration_entry(tmp_path: Path, capsys: Capsys) -> None:
    assert main(["log", "dump", make_store("sqlite", tmp_path), "--to", "2"]) == 0
    config, bootstrap = capsys.readouterr().out.splitlines()
    assert "config   voter 6f6f6f6f6f/6f7468.0, voter 7070707070/666972.3" in config
    assert bootstrap.endswith("bootstrapped")


def test_dump_reports_corrupt_entries_in_place(tmp_path: Path, capsys: Capsys) -> None:
    url = make_store("sqlite", tmp_path)
    corrupt_entries(tmp_path, 500, 1000)
    assert main(["log", "dump", url, "--from", "499"]) == 1
    lines = capsys.readouterr().out.splitlines()
    assert lines[1] == "entry 500: its checksum does not match its content"
    assert lines[-1] == "entry 1000: acknowledged, but missing or corrupt"
    assert len(lines) == 1000 - 498
    assert main(["log", "dump", url, "--from", "499", "--to", "501", "--json"]) == 1
    result = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [each["index"] for each in result] == [499, 500, 501]
    assert "checksum" in result[1]["corruption"]


@pytest.mark.parametrize(
    "payload",
    [
        b"\x91" * 100_000,  # deeply nested arrays
        b"\xcb\x7f\xf0" + bytes(6),  # infinity
        b"\xc7\x01\x05x",  # an unknown extension type
        b"\x81\x90\xc0",  # a key that is a list
        b"\xa2\xff\xfe",  # invalid UTF-8
    ],
)
def test_undecodable_payload_is_shown_in_hex(payload: bytes) -> None:
    with pytest.raises(ValueError, match="cannot convert the payload"):
        decode_payload(payload)
    text = format_payload(commands(payload)[0], 40)
    assert text.startswith(payload.hex()[:40])
    assert len(text) <= 40 + len("... (100,000 bytes)")


def test_long_payload_is_shortened() -> None:
    (entry,) = commands(msgspec.msgpack.encode("x" * 1000))
    assert format_payload(entry, 10) == '"xxxxxxxxx... (1,003 bytes)'


# -- incomplete copies -----------------------------------------------------------------------------


def test_incomplete_copy_is_rejected_by_every_command(tmp_path: Path, capsys: Capsys) -> None:
    """The copying process was killed, so it printed no warning."""
    source = make_store("sqlite", tmp_path)
    target = f"sqlite://{tmp_path / 'copy.db'}"
    with (
        closing(open_storage(source, peer=PEER)) as old,
        closing(open_storage(target, peer=PEER)) as new,
    ):
        log = old.log(IDENTITY)
        head = read_header(IDENTITY, log)
        copy = begin_log(new, head)
        copy.append(log.get_range(1, 500))
    for command in ("verify", "inspect"):
        assert main(["log", command, target]) == 1
        assert "quarantine" in capsys.readouterr().out
    for command in ("copy", "backup"):
        assert main(["log", command, target, str(tmp_path / "next")]) == 1
        assert "`restore` was interrupted" in capsys.readouterr().err

"""The JSON log of ``mosaik node``."""

import json
import logging
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik import GroupKey
from mosaik.cli.node.run import JsonFormatter


def test_json_formatter_writes_one_line_with_fields_and_traceback() -> None:
    error = ValueError("first\nsecond")
    extra = {"term": 3, "path": Path("data"), "level": "ignored"}
    record = logging.getLogger("test").makeRecord(
        "test", logging.ERROR, "", 0, "a\n%s", ("b",), (ValueError, error, None), extra=extra
    )
    (line,) = JsonFormatter().format(record).splitlines()
    fields = json.loads(line)
    assert fields.pop("time").endswith("+00:00")
    assert fields == {
        "level": "error",
        "logger": "test",
        "message": "a\nb",
        "term": 3,
        "path": "data",
        "exception": "ValueError: first\nsecond",
    }


@pytest.mark.slow
def test_node_with_json_format_logs_each_event_once(tmp_path: Path) -> None:
    GroupKey.generate().write_file(tmp_path / "group.key")
    (tmp_path / "mosaik.toml").write_text(
        '[network]\nname = "test"\n[group]\nkey_file = "group.key"\n[consensus]\nbootstrap_delay = 0.1\n'
    )
    command = [sys.executable, "-m", "mosaik", "node", "--log-format", "json", "--storage=memory"]
    events: list[str] = []
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as node:
        try:
            for line in node.stderr or ():
                events.append(json.loads(line).get("event"))
                if events[-1] == "online":
                    node.terminate()
        except BaseException:
            node.kill()
            raise
    assert node.returncode == 0
    assert "leader" not in events
    for event in ("listening", "started", "leader_elected", "joined", "online", "stopped"):
        assert events.count(event) == 1, events


@pytest.mark.slow
def test_node_with_json_format_logs_its_fatal_error_as_json(tmp_path: Path) -> None:
    (tmp_path / "mosaik.toml").write_text('[network]\nname = "test"\n')
    command = [sys.executable, "-m", "mosaik", "node", "--log-format", "json"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    (line,) = map(json.loads, done.stderr.splitlines())
    assert (done.returncode, line["level"], line["event"]) == (1, "critical", "failed")
    assert "the group has no key" in line["message"]

"""``make demo``: short runs on every embedded durable backend."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from examples.demo.load import library_records
from mosaik.storage import list_backends

pytestmark = pytest.mark.slow


def demo(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "examples.demo", *arguments],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


@pytest.mark.campaign
@pytest.mark.parametrize(("backend", "kills"), [("sqlite", 1), ("lmdb", 2), ("rocksdb", 2)])
def test_demo_loses_no_acknowledged_command(backend: str, kills: int) -> None:
    row = next(each for each in list_backends() if each.scheme == backend)
    if not row.importable:
        pytest.skip(row.problem)
    done = demo("--backend", backend, "--kills", str(kills), "--json")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert (report["lost"], report["unknown"]) == (0, 0)
    assert report["findings"] == []
    assert report["kills"] == kills
    assert report["acknowledged"] >= 1000
    assert len(report["failover"]) == kills
    assert f"kill {kills} of {kills}: the leader node-" in done.stderr
    assert "could not be reached" not in done.stderr


def test_demo_without_kills_prints_summary_and_keeps_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOSAIK_CONFIG", "missing.toml")  # The demo must not read it.
    done = demo("--kills", "0", "--directory", str(tmp_path / "demo"))
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[-1] == (
        f"acknowledged={len(library_records())} lost=0 unknown=0 kills=0 backend=sqlite"
    )
    assert (tmp_path / "demo" / "node-1").is_dir()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--backend", "sqlite:///nowhere?snyc=os"], "sqlite storage has no option 'snyc'"),
        (["--directory", "/proc/nowhere"], "cannot use /proc/nowhere as the demo's directory"),
    ],
)
def test_demo_reports_invalid_arguments(arguments: list[str], message: str) -> None:
    done = demo(*arguments)
    assert done.returncode == 1
    last = done.stderr.splitlines()[-1]
    assert last.startswith("mosaik: ")
    assert message in last


def test_demo_refuses_nonempty_directory(tmp_path: Path) -> None:
    (tmp_path / "something").touch()
    done = demo("--directory", str(tmp_path))
    assert done.returncode == 1
    assert "is not empty" in done.stderr


def test_demo_refuses_unknown_backend_before_starting() -> None:
    done = demo("--backend", "sqlit")
    assert done.returncode == 1
    (line,) = done.stderr.splitlines()
    assert line.startswith("mosaik: ")
    assert "no storage backend is called 'sqlit'" in line


def test_demo_refuses_volatile_backend() -> None:
    done = demo("--backend", "memory")
    assert done.returncode == 1
    assert "survives" in done.stderr

"""What a developer tries first, as real processes. Other files test it in depth on Linux."""

import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from mosaik._system.prctl import IS_LINUX
from tests.docs.pages import python_blocks
from tests.landing import ROOT

pytestmark = pytest.mark.skipif(IS_LINUX, reason="for macOS and Windows")

#: The command line, with Ctrl-C when its input ends. A test has no console on which to press that.
_INTERRUPTIBLE: Final = """
import signal, sys, threading
from mosaik.cli import main
def interrupt():
    sys.stdin.read()
    signal.raise_signal(signal.SIGINT)
threading.Thread(target=interrupt, daemon=True).start()
sys.exit(main())
"""


def python(directory: Path, *arguments: str, status: int = 0) -> str:
    done = subprocess.run(
        [sys.executable, *arguments], cwd=directory, input=b"", capture_output=True
    )
    assert done.returncode == status, (done.stdout + done.stderr).decode(errors="replace")
    return done.stdout.decode().strip()


def readme_block(containing: str) -> str:
    return next(block for block in python_blocks(ROOT / "README.md") if containing in block)


@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
def test_readme_program_counts_to_two(tmp_path: Path, backend: str) -> None:
    if backend == "rocksdb":
        pytest.importorskip("rocksdict")
    program = readme_block(").join()").replace(
        ").join()", f').with_log_storage("{backend}").join()'
    )
    home = tmp_path / "René Roy"
    home.mkdir()
    (home / "tally.py").write_text(program)
    assert python(home, "tally.py") == "counted to 1"
    assert python(home, "tally.py") == "counted to 2"


def test_readme_crash_test_passes_in_an_application(tmp_path: Path) -> None:
    (tmp_path / "test_app.py").write_text(readme_block("pytest.mark.mosaik"))
    assert "1 passed" in python(tmp_path, "-m", "pytest", "--basetemp=temp")


def test_demo_loses_nothing() -> None:
    python(ROOT, "-m", "examples.demo", "--kills", "1")


def test_storage_check_runs_some_rules_and_says_once_what_needs_linux(tmp_path: Path) -> None:
    rules = ["--only=LOG-13", "--only=KILL", "--only=POWER"]
    output = python(tmp_path, "-m", "mosaik", "storage", "check", "sqlite", *rules, status=3)
    assert "1 passed" in output
    assert output.count("needs Linux") == 1


def test_cluster_up_serves_commands_until_ctrl_c(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def mosaik(*arguments: str, status: int = 0) -> str:
        return python(tmp_path, "-m", "mosaik", *arguments, status=status)

    command = [
        sys.executable,
        "-c",
        _INTERRUPTIBLE,
        "cluster",
        "up",
        "--nodes=1",
        f"--directory={tmp_path}",
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as up:
        assert up.stdout is not None
        assert any("Press Ctrl-C" in line for line in up.stdout)
        monkeypatch.setenv("MOSAIK_CONFIG", str(tmp_path / "mosaik.toml"))
        mosaik("kv", "put", "鍵", "*")
        assert mosaik("kv", "get", "--prefix", "") == "鍵\t*"
        job = "import os; print(os.environ['MOSAIK_LOCK_NAME']); os._exit(7)"
        assert mosaik("lock", "job", "--", sys.executable, "-c", job, status=7) == "job"
        assert "stopped the cluster" in up.communicate()[0]
    assert up.returncode == 0

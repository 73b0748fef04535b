"""The guide "Test with a database server" on a real Docker engine. `make test-deploy` runs this file."""

import os
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest
from testcontainers.core.container import DockerContainer

from mosaik.testing import ContainerServer
from tests.deploy.real.engine import docker, require_engine
from tests.docs.pages import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

#: The crash test must not owe its verdict to timing, so it has to give the same one this often.
RUNS: Final = 10
#: How the crash test reports lost commands. It is `CorruptEntry` if a node's watermark shows the loss.
LOSS: Final = re.compile(r"\b(AcknowledgedCommandLost|CorruptEntry): .*")


@pytest.fixture(scope="module", autouse=True)
def engine() -> None:
    require_engine()


def install(directory: Path, synchronous_commit: str) -> Path:
    """Copy the guide's package, with this setting in its store, and install it in `site`."""
    package = shutil.copytree(ROOT / "examples" / "mosaik-storage-pg", directory / "package")
    store = package / "mosaik_storage_pg.py"
    before, after = store.read_text().split("synchronous_commit=on")
    store.write_text(f"{before}synchronous_commit={synchronous_commit}{after}")
    command = "pip install --quiet --no-index --no-deps --no-build-isolation --target site ."
    subprocess.run([sys.executable, "-m", *command.split()], cwd=package, check=True)
    return package


@pytest.fixture(scope="module")
def syncing(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install(tmp_path_factory.mktemp("syncing"), "on")


@pytest.fixture(scope="module")
def careless(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install(tmp_path_factory.mktemp("careless"), "off")


def run_tests(package: Path, *arguments: str) -> str:
    """Run the package's own tests on a container, and return pytest's report."""
    settings = {"PYTHONPATH": str(package / "site"), "MOSAIK_TEST_SERVERS": "container"}
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "--tb=short",
            f"--basetemp={package / 'tmp'}",
            *arguments,
        ],
        cwd=package,
        env=os.environ | settings,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout + done.stderr


def test_store_that_syncs_passes_the_crash_test(syncing: Path) -> None:
    report = run_tests(syncing, "tests/test_recovery.py")
    assert re.search(r"^1 passed", report, re.MULTILINE), report


@pytest.mark.parametrize("_run", range(RUNS))
def test_store_that_does_not_sync_fails_the_crash_test(careless: Path, _run: int) -> None:
    report = run_tests(careless, "tests/test_recovery.py")
    assert re.search(r"^1 failed", report, re.MULTILINE), report
    loss = LOSS.search(report)
    assert loss, f"the test failed for another reason:\n{report}"
    print(loss[0])


def test_store_that_syncs_passes_the_kit(syncing: Path) -> None:
    report = run_tests(syncing, "-rp", "tests/test_rules.py")
    assert re.search(r"^\d+ passed(?!.*error)", report, re.MULTILINE), report
    assert re.search(r"^PASSED .*KILL-04", report, re.MULTILINE), report
    print(report.splitlines()[-1])


def test_store_that_does_not_sync_fails_the_kit(careless: Path) -> None:
    report = run_tests(careless, "tests/test_rules.py", "-k", "KILL-04")
    assert re.search(r"^1 failed", report, re.MULTILINE), report
    assert "the server was killed after step" in report, report


def test_url_of_killed_container_does_not_reach_the_next_one() -> None:
    first, second = (
        DockerContainer(
            "postgres:16",
            command="postgres",
            env={"POSTGRES_PASSWORD": os.urandom(16).hex()},
            ports=[5432],
        )
        for _ in range(2)
    )
    with ContainerServer(first) as server:
        published = docker("port", first.get_container_id())
        assert published == server.url("5432/tcp -> 127.0.0.1:{port}")
        server.kill()
        with ContainerServer(second), pytest.raises(ConnectionRefusedError):
            socket.create_connection((server.host, server.port))
        server.start()
        assert docker("port", first.get_container_id()) == published

"""Runs three nodes on this machine, and restarts them on request. It stands in for an orchestrator."""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from mosaik import GroupKey

HERE = Path(__file__).resolve().parents[1]


class Node:
    """One uvicorn process. Its data directory and ports stay the same across restarts."""

    process: subprocess.Popen[bytes]

    def __init__(self, data: Path, number: int, ports: Sequence[int]) -> None:
        addresses = [f"127.0.0.1:{port}" for port in ports[3:]]
        self.data_dir = data / f"node-{number}"
        self.port = ports[number - 1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.environ = {
            "MOSAIK_CONFIG": str(HERE / "cluster.toml"),
            "MOSAIK_CONSENSUS__BOOTSTRAP_DELAY": "0.5",
            "MOSAIK_NETWORK__DATA_DIR": str(self.data_dir),
            "MOSAIK_NETWORK__LISTEN": addresses[number - 1],
            "MOSAIK_NETWORK__BOOTSTRAP": ",".join(addresses),
            "MOSAIK_GROUP__KEY_FILE": str(data / "group.key"),
        }

    def start(self, version: str) -> None:
        """Start the release `version`, which is "v1" or "v2"."""
        command = [sys.executable, "-m", "uvicorn", "operated:app", f"--port={self.port}"]
        command.append("--log-level=warning")
        self.process = subprocess.Popen(
            command, cwd=self.data_dir.parent / version, env=os.environ | self.environ
        )

    def wait_ready(self) -> None:
        """Wait until the node has caught up with the leader. Raise `RuntimeError` if it cannot."""
        deadline = time.monotonic() + 120
        with httpx.Client(trust_env=False) as http:
            while self.process.poll() is None and time.monotonic() < deadline:
                with suppress(httpx.TransportError):
                    if http.get(f"{self.url}/status").is_success:
                        return
                time.sleep(0.1)
        raise RuntimeError(f"{self.url} did not become ready")

    def stop(self) -> None:
        """Stop gracefully: the node finishes its requests, and a leader transfers leadership."""
        self.process.terminate()
        self.process.wait()

    def restart(self, version: str) -> None:
        """Take one step of a rolling upgrade or rollback."""
        self.stop()
        self.start(version)
        self.wait_ready()


def write_releases(data: Path) -> None:
    """Put the code of each release into the directories `v1` and `v2`."""
    for version in ("v1", "v2"):
        (data / version).mkdir()
        for name in ("shop.py", "api.py", "tests/operated.py"):
            shutil.copy(HERE / name, data / version)
    if shutil.which("git") is None:
        pytest.skip("git is needed to apply the patch of release 2")
    environ = {"PATH": os.environ["PATH"], "GIT_CEILING_DIRECTORIES": str(data)}
    subprocess.run(
        ["git", "apply", HERE / "release-2.patch"], cwd=data / "v2", env=environ, check=True
    )


@contextmanager
def three_nodes(data: Path, versions: Sequence[str], ports: Sequence[int]) -> Generator[list[Node]]:
    """Run one node for each of three versions, with their files in the absolute path `data`.

    `ports` has their HTTP ports, and then their ports for mosaik.
    """
    write_releases(data)
    GroupKey.generate().write_file(data / "group.key")
    nodes = [Node(data, number, ports) for number in (1, 2, 3)]
    for node, version in zip(nodes, versions, strict=True):
        node.start(version)
    try:
        for node in nodes:
            node.wait_ready()
        yield nodes
    finally:
        for node in nodes:
            node.process.kill()  # Everything that was confirmed is on disk.
            node.process.wait()

"""Runs three nodes on this machine, and restarts them on request. It stands in for an orchestrator."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx

from mosaik import GroupKey

HERE = Path(__file__).resolve().parent
#: The HTTP ports of the three nodes, and then their ports for mosaik.
PORTS = (8001, 8002, 8003, 7001, 7002, 7003)


class Node:
    """One uvicorn process. Its data directory and ports stay the same across restarts."""

    process: subprocess.Popen[bytes]

    def __init__(self, data: Path, number: int, ports: Sequence[int]) -> None:
        addresses = [f"127.0.0.1:{port}" for port in ports[3:]]
        self.data_dir = data / f"node-{number}"
        self.port = ports[number - 1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.environ = {
            "MOSAIK_CONFIG": str(HERE / "mosaik.toml"),
            "MOSAIK_NETWORK__DATA_DIR": str(self.data_dir),
            "MOSAIK_NETWORK__LISTEN": addresses.pop(number - 1),
            "MOSAIK_NETWORK__BOOTSTRAP": ",".join(addresses),
            "RESERVATIONS_KEY_FILE": str(data / "group.key"),
        }

    def start(self, version: str) -> None:
        """Start the module `version`, which is "v1" or "v2"."""
        command = [sys.executable, "-m", "uvicorn", f"{version}:app", f"--port={self.port}"]
        command.append("--log-level=warning")
        self.process = subprocess.Popen(command, cwd=HERE, env=os.environ | self.environ)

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


@contextmanager
def three_nodes(
    data: Path, versions: Sequence[str], ports: Sequence[int] = PORTS
) -> Generator[list[Node]]:
    """Run one node for each of three versions, with their files in the absolute path `data`."""
    data.mkdir(exist_ok=True)
    if not (data / "group.key").exists():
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


def main(version: str = "v1") -> None:
    """Start all nodes with one version, and restart a node for each line of input."""
    with three_nodes(Path("data").absolute(), [version] * 3) as nodes:
        print("ready:", *(node.url for node in nodes))
        while True:
            if step := re.fullmatch(r"([123]) (v[12])", input("node and version, such as 1 v2> ")):
                try:
                    nodes[int(step[1]) - 1].restart(step[2])
                except RuntimeError as error:
                    print(error)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt, EOFError):
        main(*sys.argv[1:2])

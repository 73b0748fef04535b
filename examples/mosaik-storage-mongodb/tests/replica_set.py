"""A temporary MongoDB replica set of local processes."""

import shutil
import socket
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from pymongo import MongoClient

from mosaik.testing import DatabaseServer

if shutil.which("mongod") is None:
    pytest.skip("mongod is not on the path; conda-forge has it in mongodb", allow_module_level=True)


class ReplicaSet(DatabaseServer):
    """`port` is the first server's, from which a driver finds the others."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.ports: list[int] = []
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.directory = Path(tempfile.mkdtemp(prefix="mongodb-"))

    @property
    def hosts(self) -> list[str]:
        return [f"{self.host}:{port}" for port in self.ports]

    def start(self) -> None:
        is_new = not self.ports
        with ExitStack() as stack:
            while len(self.ports) < self.size:
                listener = stack.enter_context(socket.create_server((self.host, 0)))
                self.ports.append(listener.getsockname()[1])
        self.port = self.ports[0]
        for port in self.ports - self.running.keys():
            files = self.directory / str(port)
            files.mkdir(exist_ok=True)
            command = (
                f"mongod --replSet test --bind_ip {self.host} --port {port} --nounixsocket "
                "--dbpath . --logpath log --logappend --wiredTigerCacheSizeGB 1 --oplogSize 200"
            )
            self.running[port] = subprocess.Popen(command.split(), cwd=files)
        for host in self.hosts:
            self.command([host], "ping", directConnection=True)
        if is_new:
            members = [{"_id": number, "host": host} for number, host in enumerate(self.hosts)]
            settings = {"electionTimeoutMillis": 3000, "heartbeatIntervalMillis": 500}
            config = {"_id": "test", "members": members, "settings": settings}
            self.command(self.hosts[:1], {"replSetInitiate": config}, directConnection=True)
        self.primary()

    def command(self, hosts: list[str], command: Any, **options: Any) -> dict[str, Any]:
        with MongoClient[Any](hosts, serverSelectionTimeoutMS=120_000, **options) as client:
            return dict(client.admin.command(command))

    def primary(self) -> int:
        """Wait for a primary, and return its port."""
        return int(self.command(self.hosts, "hello", replicaSet="test")["me"].rpartition(":")[2])

    def kill_primary(self) -> None:
        """Kill the primary, and wait until another server has been elected."""
        with self.running.pop(self.primary()) as server:
            server.kill()
        self.primary()

    def kill(self) -> None:
        while self.running:
            with self.running.popitem()[1] as server:
                server.kill()

    def close(self) -> None:
        self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

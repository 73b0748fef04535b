"""A fake Docker engine, with as much of the API as `ContainerServer` needs.

A container of a PostgreSQL image runs this machine's server. Unless its port is bound, it gets another
one at each start. Other containers run nothing.
"""

import json
import os
import tempfile
import threading
from collections.abc import Generator
from http.server import BaseHTTPRequestHandler
from itertools import count
from pathlib import Path
from socketserver import UnixStreamServer
from typing import Any
from urllib.parse import urlsplit

import pytest
from testcontainers.core.config import testcontainers_config

from mosaik.testing.servers.postgres import _Process


@pytest.fixture
def fake_docker(monkeypatch: pytest.MonkeyPatch) -> Generator[None]:
    """Run the engine during a test, and make testcontainers use it."""
    # The reaper needs a real image.
    monkeypatch.setattr(testcontainers_config, "ryuk_disabled", True)
    # Ignore the user's settings for a real engine.
    monkeypatch.setattr(testcontainers_config, "tc_properties", {})
    monkeypatch.setattr(testcontainers_config, "docker_auth_config", None)
    monkeypatch.setattr(testcontainers_config, "hub_image_name_prefix", "")
    monkeypatch.delenv("DOCKER_TLS_VERIFY", raising=False)
    monkeypatch.delenv("DOCKER_CERT_PATH", raising=False)
    # The test's own directory could be too long for a socket address.
    with tempfile.TemporaryDirectory() as root, _Engine(Path(root, "socket")) as engine:
        command = Path(root, "docker")  # `docker version` says whether an engine answers.
        command.write_text('#!/bin/sh\n[ "$1" = version ]\n')
        command.chmod(0o755)
        monkeypatch.setenv("PATH", root, prepend=os.pathsep)
        monkeypatch.setenv("DOCKER_HOST", f"unix://{root}/socket")
        threading.Thread(target=engine.serve_forever, args=[0.05]).start()
        yield
        engine.shutdown()


class _Engine(UnixStreamServer):
    """The part of the API that `testcontainers` uses."""

    def __init__(self, socket: Path) -> None:
        super().__init__(str(socket), _Request)
        self._numbers = count(1)
        #: The creation request of each container, by its id.
        self._specs: dict[str, Any] = {}
        self._servers: dict[str, _Process] = {}

    def answer(self, words: list[str], body: bytes) -> Any:
        """Return the JSON response to a request, or None for a 404."""
        match words:
            case ["GET", "version"]:
                return {"ApiVersion": "1.41"}
            case ["POST", _, "containers", "create"]:
                name = str(next(self._numbers))
                self._specs[name] = json.loads(body)
                return {"Id": name}
            case ["GET", _, "images", name, "json"] if name.startswith(("python:", "postgres:")):
                return {}
            case ["POST", _, "containers", name, "start"]:
                self._start(name)
                return {}
            case ["POST", _, "containers", name, "kill"] if name in self._servers:
                self._servers[name].kill()
                return {}
            case ["POST", _, "containers", _, "kill" | "wait"]:
                return {}
            case ["GET", _, "containers", name, *_] if name in self._specs:
                spec = self._specs[name]
                found = {"Id": name, "Config": spec, "HostConfig": spec.get("HostConfig")}
                return found | self._published(name)
            case ["DELETE", _, "containers", name] if name in self._specs:
                if name in self._servers:
                    self._servers.pop(name).close()
                del self._specs[name]
                return {}
            case _:
                return None

    def _start(self, name: str) -> None:
        spec = self._specs[name]
        if spec["Image"].startswith("postgres:"):
            server = self._servers.setdefault(name, _Process(spec["Cmd"][1:]))
            server.password = dict(each.split("=", 1) for each in spec["Env"])["POSTGRES_PASSWORD"]
            server.port = int(spec["HostConfig"]["PortBindings"]["5432/tcp"][0]["HostPort"] or 0)
            server.start()

    def _published(self, name: str) -> dict[str, Any]:
        if (server := self._servers.get(name)) is None:
            return {"State": {"Status": "running"}}
        return {
            "State": {"Status": "running" if server._is_running() else "exited"},
            "NetworkSettings": {"Ports": {"5432/tcp": [{"HostPort": str(server.port)}]}},
        }


class _Request(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        assert isinstance(self.server, _Engine)
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        words = [self.command, *url.path.split("/")[1:]]
        answer = self.server.answer(words, body)
        self.send_response_only(404 if answer is None else 200)
        self.end_headers()
        self.wfile.write(json.dumps({"message": "not here"} if answer is None else answer).encode())

    do_POST = do_DELETE = do_GET

"""A fake Docker engine, covering the API and the ``docker exec`` command.

A container is a directory that holds its creation request, and has a loopback address. As with a
real engine, a command in a container runs in a separate process and does not inherit the caller's
environment. Nothing is isolated or mounted. A container of a PostgreSQL image runs this machine's
server. Unless its port is bound, it gets another one at each start.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from itertools import count
from pathlib import Path
from socketserver import UnixStreamServer
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, urlsplit

if TYPE_CHECKING:
    from mosaik.testing.servers.postgres import _Process

__all__ = ["fake_engine"]


@contextmanager
def fake_engine() -> Generator[Mapping[str, str]]:
    """Run the engine during the block, and yield the environment variables that select it."""
    # The test's own directory could be too long for a socket address.
    with tempfile.TemporaryDirectory() as root, _Engine(Path(root)) as engine:
        command = Path(root, "docker")
        command.write_text(f'#!/bin/sh\nexec "{sys.executable}" "{__file__}" "{root}" "$@"\n')
        command.chmod(0o755)
        threading.Thread(target=engine.serve_forever, args=[0.05]).start()
        try:
            path = os.pathsep.join([root, os.environ["PATH"]])
            yield {"DOCKER_HOST": f"unix://{root}/socket", "PATH": path}
        finally:
            engine.shutdown()


class _Engine(UnixStreamServer):
    """The part of the API that `testcontainers` uses."""

    def __init__(self, root: Path) -> None:
        super().__init__(str(root / "socket"), _Request)
        self._root = root
        self._numbers = count(1)
        self._servers: dict[str, _Process] = {}

    def answer(self, words: list[str], query: Mapping[str, list[str]], body: bytes) -> Any:
        """Return the JSON response to a request, or None for a 404."""
        match words:
            case ["GET", "version"]:
                return {"ApiVersion": "1.41"}
            case ["POST", _, "networks" | "containers", "create"]:
                path = self._root / (json.loads(body).get("Name") or str(next(self._numbers)))
                path.mkdir()
                (path / "request.json").write_bytes(body)
                return {"Id": path.name}
            case ["GET", _, "containers", "json"]:
                return [self._listed(each) for each in json.loads(query["filters"][0])["id"]]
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
            case ["GET", _, "networks" | "containers", name, *_] if (self._root / name).exists():
                request = _creation_request(self._root / name)
                found = {"Id": name, "Config": request, "HostConfig": request.get("HostConfig")}
                return found | self._published(name)
            case ["DELETE", _, "networks" | "containers", name] if (self._root / name).exists():
                if name in self._servers:
                    self._servers.pop(name).close()
                shutil.rmtree(self._root / name)
                return {}
            case _:
                return None

    def _start(self, name: str) -> None:
        from mosaik.testing.servers.postgres import _Process

        spec = _creation_request(self._root / name)
        if spec["Image"].startswith("postgres:"):
            server = self._servers.setdefault(name, _Process(spec["Cmd"][1:]))
            server.password = dict(each.split("=", 1) for each in spec["Env"])["POSTGRES_PASSWORD"]
            server.port = int(spec["HostConfig"]["PortBindings"]["5432/tcp"][0]["HostPort"] or 0)
            server.start()

    def _published(self, name: str) -> dict[str, Any]:
        if (server := self._servers.get(name)) is None:
            return {}
        return {
            "State": {"Status": "running" if server._is_running() else "exited"},
            "NetworkSettings": {"Ports": {"5432/tcp": [{"HostPort": str(server.port)}]}},
        }

    def _listed(self, name: str) -> Any:
        spec = _creation_request(self._root / name)
        # Include the pid, so that concurrent tests get different addresses.
        address = f"127.{1 + os.getpid() // 256 % 254}.{os.getpid() % 256}.{name}"
        networks = {spec["HostConfig"]["NetworkMode"]: {"IPAddress": address}}
        return spec | {"NetworkSettings": {"Networks": networks}}


class _Request(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        assert isinstance(self.server, _Engine)
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        words = [self.command, *url.path.split("/")[1:]]
        answer = self.server.answer(words, parse_qs(url.query), body)
        self.send_response_only(404 if answer is None else 200)
        self.end_headers()
        self.wfile.write(json.dumps({"message": "not here"} if answer is None else answer).encode())

    do_POST = do_DELETE = do_GET


def _creation_request(container: Path) -> Any:
    return json.loads((container / "request.json").read_text())


def _docker(root: str, *words: str) -> int | str:
    match words:
        case ["version"]:
            return 0 if root in os.environ["DOCKER_HOST"] else "no engine answers"
        case ["info", "--format", "{{.SecurityOptions}}"]:
            print(os.environ.get("FAKE_DOCKER_SECURITY", "[name=seccomp]"))
            return 0
        case ["exec", "--interactive", name, *command]:
            spec = _creation_request(Path(root, name))
            environ = dict(each.split("=", 1) for each in spec["Env"])
            environ["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.defpath])
            environ["TMPDIR"] = str(Path(root, name))
            status = subprocess.call(command, env=environ, cwd=spec["WorkingDir"])
            return status if status >= 0 else 128 - status
        case _:
            return f"the fake engine does not support {words}"


if __name__ == "__main__":
    sys.exit(_docker(*sys.argv[1:]))

"""Stands in for Docker where no engine answers: for its API, and for the command ``docker exec``.

A container is a directory that holds what it was made with, and has an address of the loopback network.
As with an engine, what runs in it gets nothing of the caller's environment, and is not the process that the
caller started. Nothing is isolated, and nothing is mounted.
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
from typing import Any
from urllib.parse import parse_qs, urlsplit

__all__ = ["stand_in"]


@contextmanager
def stand_in() -> Generator[Mapping[str, str]]:
    """An engine, as long as the block lasts; yields the variables that lead to it."""
    # Not a test's own directory: the path of a socket has to be short.
    with tempfile.TemporaryDirectory() as place, _Engine(Path(place)) as engine:
        command = Path(place, "docker")
        command.write_text(f'#!/bin/sh\nexec "{sys.executable}" "{__file__}" "{place}" "$@"\n')
        command.chmod(0o755)
        threading.Thread(target=engine.serve_forever, args=[0.05]).start()
        try:
            path = os.pathsep.join([place, os.environ["PATH"]])
            yield {"DOCKER_HOST": f"unix://{place}/socket", "PATH": path}
        finally:
            engine.shutdown()


class _Engine(UnixStreamServer):
    """As much of the API as `testcontainers` asks for."""

    def __init__(self, place: Path) -> None:
        super().__init__(str(place / "socket"), _Request)
        self._place = place
        self._numbers = count(1)

    def answer(self, words: list[str], query: Mapping[str, list[str]], body: bytes) -> Any:
        """None for what is not there."""
        match words:
            case ["GET", "version"]:
                return {"ApiVersion": "1.41"}
            case ["POST", _, "networks" | "containers", "create"]:
                made = self._place / (json.loads(body).get("Name") or str(next(self._numbers)))
                made.mkdir()
                (made / "made.json").write_bytes(body)
                return {"Id": made.name}
            case ["GET", _, "containers", "json"]:
                return [self._listed(each) for each in json.loads(query["filters"][0])["id"]]
            case ["GET", _, "images", name, "json"] if name.startswith("python:"):
                return {}
            case ["POST", _, "containers", _, "start"]:
                return {}
            case ["GET", _, "networks" | "containers", name, *_] if (self._place / name).exists():
                asked = _made(self._place / name)
                return {"Id": name, "Config": asked, "HostConfig": asked.get("HostConfig")}
            case ["DELETE", _, "networks" | "containers", name]:
                shutil.rmtree(self._place / name)
                return {}
            case _:
                return None

    def _listed(self, name: str) -> Any:
        made = _made(self._place / name)
        # Tests that run side by side have addresses of their own.
        address = f"127.{1 + os.getpid() // 256 % 254}.{os.getpid() % 256}.{name}"
        networks = {made["HostConfig"]["NetworkMode"]: {"IPAddress": address}}
        return made | {"NetworkSettings": {"Networks": networks}}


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


def _made(container: Path) -> Any:
    return json.loads((container / "made.json").read_text())


def _docker(place: str, *words: str) -> int | str:
    match words:
        case ["version"]:
            return 0 if place in os.environ["DOCKER_HOST"] else "no engine answers"
        case ["info", "--format", "{{.SecurityOptions}}"]:
            print(os.environ.get("STAND_IN_SECURITY", "[name=seccomp]"))
            return 0
        case ["exec", "--interactive", name, *command]:
            made = _made(Path(place, name))
            environ = dict(each.split("=", 1) for each in made["Env"])
            environ["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.defpath])
            environ["TMPDIR"] = str(Path(place, name))
            status = subprocess.call(command, env=environ, cwd=made["WorkingDir"])
            return status if status >= 0 else 128 - status
        case _:
            return f"the stand-in does not know {words}"


if __name__ == "__main__":
    sys.exit(_docker(*sys.argv[1:]))

"""Helpers for locating durable stores and using them in child processes."""

import subprocess
import sys
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from mosaik import EncryptionKey
from mosaik.storage import list_backends

__all__ = ["ROOT", "Child", "child", "command", "encrypted_stores", "place_of", "require", "url_of"]

ROOT = Path(__file__).resolve().parents[2]
_problems = {backend.scheme: backend.problem for backend in list_backends()}


def require(backend: str) -> None:
    """Skip the test if the backend is not usable on this machine."""
    if problem := _problems.get(backend, "not registered"):
        pytest.skip(f"{backend}: {problem}")


@contextmanager
def encrypted_stores(enabled: bool = True) -> Generator[None]:
    """Give an encryption key to every node and conformance worker that starts in the block."""
    from mosaik.testing import ClusterNode
    from mosaik.testing.storage import BackendUnderTest

    start = ClusterNode.start
    with (
        TemporaryDirectory(prefix="mosaik-key-") as directory,
        pytest.MonkeyPatch.context() as patch,
    ):
        path = str(Path(directory, "encryption.key"))

        async def start_with_key(node: ClusterNode, *, timeout: float | None = None) -> None:
            node.settings["storage"]["encryption_key_file"] = path
            await start(node, timeout=timeout)

        if enabled:
            EncryptionKey.generate().write_file(path)
            patch.setenv("MOSAIK_STORAGE__ENCRYPTION_KEY_FILE", path)
            # These two ignore the environment.
            patch.setattr(ClusterNode, "start", start_with_key)
            patch.setattr(BackendUnderTest, "encryption_key_file", path)
        yield


def place_of(name: str, directory: Path) -> Path:
    """Return the path of a backend's store in a data directory."""
    return directory / ("sqlite.db" if name == "sqlite" else name)


def url_of(name: str, directory: Path, query: str = "") -> str:
    """Return the URL of a backend's store in a data directory."""
    return f"{name}://{place_of(name, directory)}?{query}"


class Child:
    """A running process of `tests.storage.durability.child`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def line(self) -> str:
        """Return the next line of output, or an empty string if the process has exited."""
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def until(self, prefix: str) -> list[str]:
        """Return the output up to and including the first line that starts with ``prefix``.

        Raises:
            AssertionError: The process exited first.
        """
        lines: list[str] = []
        while not lines or not lines[-1].startswith(prefix):
            lines.append(self.line())
            assert lines[-1], f"it ended before {prefix!r}: {lines}"
        return lines

    def rest(self) -> list[str]:
        """Return all remaining lines of output."""
        assert self.process.stdout is not None
        return self.process.stdout.read().splitlines()

    def tell(self, line: str) -> None:
        """Write a line to the process's standard input."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n")
        self.process.stdin.flush()

    def kill(self) -> None:
        """Kill the process with SIGKILL and wait for it."""
        self.process.kill()
        self.process.wait()


def command(*arguments: str, bug: str = "") -> list[str]:
    """Return the command line of a child process.

    Args:
        *arguments: The subcommand, the backend, the directory and the subcommand's own arguments.
        bug: The name of a bug from `tests.storage.durability.bugs` to plant in the child.
    """
    return [sys.executable, "-m", "tests.storage.durability.child", bug, *arguments]


@contextmanager
def child(*arguments: str, bug: str = "", before: Sequence[str] = ()) -> Generator[Child]:
    """Start a child process, and kill it when the block ends.

    Args:
        *arguments: See `command`.
        bug: See `command`.
        before: A command under which the child runs, for example to set a limit.
    """
    process = subprocess.Popen(
        [*before, *command(*arguments, bug=bug)],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    with process:
        try:
            yield Child(process)
        finally:
            process.kill()

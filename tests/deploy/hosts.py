"""Machines made of Linux namespaces, on which the deployment files run with their own paths and ports.

Each host has a network namespace and its own `/etc`, `/var/lib` and `/var/backups`. Names resolve through
a shared `/etc/hosts`. A command runs as an unprivileged user. It keeps the capability to read any
file, because the interpreter may be installed in root's home directory.
"""

import compileall
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

from mosaik.errors import ConfigError
from tests.docs.pages import ROOT
from tests.processes.support.namespaces import NetworkNamespace, NetworkNamespaces

__all__ = ["DEPLOY", "FAST", "Host", "machines", "require_program", "wait_for"]

DEPLOY: Final = ROOT / "deploy"
#: The only settings that the tests add. They shorten the waits for a bootstrap and for a promotion.
FAST: Final = {
    "MOSAIK_CONSENSUS__BOOTSTRAP_DELAY": "0.3",
    "MOSAIK_CONSENSUS__HEARTBEAT_INTERVAL": "0.1",
    "MOSAIK_CONSENSUS__MAX_MISSED_HEARTBEATS": "50",
}
_PRIVATE: Final = ("etc", "var/lib", "var/backups")
_MOUNT: Final = (
    f'for each in {" ".join(_PRIVATE)}; do mount -n --rbind "$0/$each" "/$each" || exit; done; '
    'cd "$1" && shift && exec "$@"'
)
_PATH: Final = f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin"


def require_program(name: str) -> None:
    if shutil.which(name) is None:
        pytest.skip(f"{name} is not installed")


def wait_for(condition: Callable[[], object], within: float = 60) -> None:
    deadline = time.monotonic() + within
    while not condition():
        assert time.monotonic() < deadline, "the condition did not hold in time"
        time.sleep(0.05)


class Host:
    """One machine, which runs at most one node."""

    def __init__(self, root: Path, namespace: NetworkNamespace, user: int) -> None:
        self.root, self.user = root, user
        self.ip = namespace.address.partition(":")[0]
        self._namespace = namespace.namespace
        self._node: subprocess.Popen[str] | None = None
        for each in _PRIVATE:
            self.make_directory(f"/{each}", 0, 0, 0o755)
        (root.parent / "hosts").touch()
        self.path("/etc/hosts").symlink_to(root.parent / "hosts")
        self.path("/etc/host.conf").write_text("multi on\n")
        self.path("/etc/nsswitch.conf").write_text("hosts: files\n")
        self.path("/etc/passwd").write_text(f"mosaik:x:{user}:{user}::/nonexistent:/bin/false\n")
        if Path("/etc/ld.so.cache").exists():
            shutil.copy("/etc/ld.so.cache", self.path("/etc"))

    def path(self, path: str) -> Path:
        """Return where the test finds a file of this host."""
        return self.root / path.lstrip("/")

    def make_directory(self, path: str, owner: int, group: int, mode: int) -> None:
        self.path(path).mkdir(parents=True, exist_ok=True)
        self.set_access(path, owner, group, mode)

    def set_access(self, path: str, owner: int, group: int, mode: int) -> None:
        os.chown(self.path(path), owner, group)
        self.path(path).chmod(mode)

    def publish_names(self, names: Sequence[tuple[str, Host]]) -> None:
        """Replace the names that all hosts can resolve."""
        new = self.root.parent / "hosts.new"
        new.write_text("".join(f"{host.ip} {name}\n" for name, host in names))
        new.replace(self.root.parent / "hosts")

    def spawn(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        *,
        as_root: bool = False,
        directory: str = "/",
        **options: Any,
    ) -> subprocess.Popen[str]:
        enter = ["ip", "netns", "exec", self._namespace, "sh", "-c", _MOUNT, str(self.root)]
        drop = ["setpriv", "--pdeathsig=KILL", "--no-new-privs"]
        if not as_root:
            drop += [f"--reuid={self.user}", f"--regid={self.user}", "--clear-groups"]
            drop += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
        return subprocess.Popen(
            [*enter, directory, *drop, *command],
            # The host's disk is a temporary directory, which may be on tmpfs.
            env={**environment, "PATH": _PATH, "MOSAIK_ASSUME_DISK": "1"},
            text=True,
            **options,
        )

    def attempt(
        self, command: Sequence[str], environment: Mapping[str, str], **options: Any
    ) -> tuple[int, str]:
        """Run a command, and return its exit status and output."""
        with self.spawn(
            command, environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options
        ) as process:
            try:
                output, _ = process.communicate()
            finally:
                process.kill()
        return process.returncode, output

    def run(self, command: Sequence[str], environment: Mapping[str, str], **options: Any) -> str:
        """Run a command that must succeed, and return its output."""
        status, output = self.attempt(command, environment, **options)
        assert status == 0, f"{command} on {self.ip}: {output}"
        return output

    def answers(self, port: int, path: str) -> bool:
        """Return True if an HTTP request to this host's address succeeds."""
        return self.attempt(["curl", "-sf", f"http://{self.ip}:{port}{path}"], {})[0] == 0

    def start(self, command: Sequence[str], environment: Mapping[str, str], **options: Any) -> None:
        """Start the node. Its log becomes part of the test's captured output."""
        assert self._node is None, "the node is already running"
        self._node = self.spawn(command, {**environment, **FAST}, **options)

    def has_died(self) -> bool:
        return self._node is not None and self._node.poll() is not None

    def stop(self, grace: float) -> None:
        """Send SIGTERM, and require a clean exit within `grace` seconds."""
        assert self._node is not None, "the node is not running"
        self._node.send_signal(signal.SIGTERM)
        assert self._node.wait(grace) == 0
        self._node = None

    def kill(self) -> None:
        if self._node is not None:
            self._node.kill()
            self._node.wait()
            self._node = None


@contextmanager
def machines(count: int, directory: Path, user: int) -> Generator[list[Host]]:
    """Create hosts on one network, or skip the test if this system does not permit that."""
    for program in ("setpriv", "curl"):
        require_program(program)
    with ExitStack() as stack:
        try:
            namespaces = stack.enter_context(NetworkNamespaces(count))
        except ConfigError as error:
            pytest.skip(str(error))
        hosts = [Host(directory / f"host-{n}", each, user) for n, each in enumerate(namespaces)]
        for host in hosts:
            stack.callback(host.kill)
        status, output = hosts[0].attempt(["python", "-c", ""], {})
        if status:
            pytest.skip(f"cannot run Python in a mount namespace: {output}")
        compileall.compile_dir(ROOT / "mosaik", quiet=1)  # the user cannot write bytecode
        yield hosts

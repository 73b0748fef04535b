"""Hosts of their own for nodes, on one machine: network namespaces of Linux, and wires that can be pulled.

Each host is a network namespace with one interface; a switch, in a namespace of its own, connects them.
Nothing of it touches the machine's network, and all of it goes when the block ends. It needs root.

.. code-block:: python

    with Hosts(3) as hosts:
        async with Cluster(tmp_path, hosts=hosts) as cluster:
            leader = await cluster.leader()
            hosts.unplug(leader)
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from mosaik.errors import ConfigError

if TYPE_CHECKING:
    from mosaik.testing.processes.node import ClusterNode

__all__ = ["PORT", "NetworkNamespace", "NetworkNamespaces", "run_tool"]

#: A network that exists in these namespaces only, so that it may be in use elsewhere.
_NETWORK: Final = "10.231.77"
#: Where a node listens that has a host to itself.
PORT: Final = 4433
#: Where `ip` keeps them.
_NAMESPACES: Final = Path("/run/netns")
#: The names of ours: the process that made them, and what each is.
_NAMESPACE_NAME: Final = re.compile(r"mosaik-(\d+)-\d+-(?:\d+|switch)")
#: Seconds that a program of the system may take.
_TOOL_TIMEOUT: Final = 30.0
_serial: Final = count(1)


class NetworkNamespace(NamedTuple):
    """One host.

    Attributes:
        namespace: its name.
        address: where a node on it listens.
    """

    namespace: str
    address: str

    def python_command(self, wrapper: Sequence[str]) -> list[str]:
        """The command that runs Python on it, behind a wrapper."""
        return ["ip", "netns", "exec", self.namespace, *wrapper, sys.executable]

    def kill(self, pid: int, signum: signal.Signals) -> None:
        """Sends a signal to a process on it: it has a network of its own, and nothing else."""
        os.kill(pid, signum)


class NetworkNamespaces(Sequence[NetworkNamespace]):
    """So many hosts on a switch, as long as the block lasts.

    Args:
        number: of hosts.

    Raises:
        ConfigError: when entered; this system has no network namespaces, or does not allow them.
    """

    def __init__(self, number: int) -> None:
        prefix = f"mosaik-{os.getpid()}-{next(_serial)}"
        self._switch: Final = f"{prefix}-switch"
        self._hosts: Final = [
            NetworkNamespace(f"{prefix}-{each}", f"{_NETWORK}.{each}:{PORT}")
            for each in range(1, number + 1)
        ]
        self._cleanup = ExitStack()

    def __getitem__(self, index: int) -> NetworkNamespace:  # type: ignore[override]  # a slice of hosts is no network
        return self._hosts[index]

    def __len__(self) -> int:
        return len(self._hosts)

    def __iter__(self) -> Iterator[NetworkNamespace]:
        return iter(self._hosts)

    def __enter__(self) -> Self:
        if not sys.platform.startswith("linux") or shutil.which("ip") is None:
            raise ConfigError("network namespaces need Linux and the command `ip` (iproute2)")
        _delete_leftovers()
        with self._cleanup:
            self._add_namespace(self._switch)
            _ip("-n", self._switch, "link", "add", "switch", "type", "bridge")
            _ip("-n", self._switch, "link", "set", "switch", "up")
            for number, host in enumerate(self._hosts, 1):
                self._add_namespace(host.namespace)
                self._connect(number, host)
            self._cleanup = self._cleanup.pop_all()
        return self

    def _add_namespace(self, name: str) -> None:
        _ip("netns", "add", name)
        self._cleanup.callback(_ip, "netns", "delete", name)
        _ip("-n", name, "link", "set", "lo", "up")

    def _connect(self, number: int, host: NetworkNamespace) -> None:
        end = ["peer", "name", "eth0", "netns", host.namespace]
        _ip("-n", self._switch, "link", "add", f"port{number}", "type", "veth", *end)
        _ip("-n", self._switch, "link", "set", f"port{number}", "master", "switch")
        _ip("-n", self._switch, "link", "set", f"port{number}", "up")
        _ip("-n", host.namespace, "address", "add", f"{_NETWORK}.{number}/24", "dev", "eth0")
        _ip("-n", host.namespace, "link", "set", "eth0", "up")

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._cleanup.close()

    def unplug(self, node: ClusterNode) -> None:
        """Pulls the wire out of the node's host: nothing comes in or goes out, and nobody is told."""
        _ip("-n", self._switch, "link", "set", f"port{self._port_number(node)}", "down")

    def plug(self, node: ClusterNode) -> None:
        """Puts it back."""
        _ip("-n", self._switch, "link", "set", f"port{self._port_number(node)}", "up")

    def _port_number(self, node: ClusterNode) -> int:
        return 1 + [host.address for host in self._hosts].index(node.address)


def _delete_leftovers() -> None:
    """Deletes the namespaces of processes that were killed before they could."""
    for path in _NAMESPACES.glob("mosaik-*"):
        match = _NAMESPACE_NAME.fullmatch(path.name)
        if match is not None and not Path("/proc", match[1]).exists():
            _ip("netns", "delete", path.name)


def _ip(*arguments: str) -> None:
    run_tool(
        "ip",
        *arguments,
        hint="network namespaces need root, and a kernel (or container) that allows them",
    )


def run_tool(*command: str, hint: str) -> str:
    """Runs a program of the system, and answers what it printed.

    Raises:
        ConfigError: it failed, hangs or is not there; says what it needs.
    """
    try:
        result = subprocess.run(  # noqa: S603  # no shell, and ours
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=_TOOL_TIMEOUT,
        )
    except FileNotFoundError as error:
        raise ConfigError(f"there is no command `{command[0]}`; {hint}") from error
    except subprocess.TimeoutExpired as error:
        raise ConfigError(f"{error}; {hint}") from error
    if result.returncode != 0:
        raise ConfigError(f"`{' '.join(command)}` failed: {result.stderr.strip()}; {hint}")
    return result.stdout

"""Run each node of a cluster in its own Linux network namespace.

Each namespace has one interface. A bridge in a further namespace connects them, so the machine's
own network is not touched. This requires root.
"""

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


#: The subnet exists only inside the namespaces, so it cannot conflict with a real network.
_NETWORK: Final = "10.231.77"
_PORT: Final = 4433
#: Seconds that an external command may take.
_TOOL_TIMEOUT: Final = 30.0
#: The directory in which `ip` lists the namespaces.
_NAMESPACES: Final = Path("/run/netns")
#: Matches the namespaces that this module creates, and captures the creator's process id.
_NAMESPACE_NAME: Final = re.compile(r"mosaik-(\d+)-\d+-(?:\d+|switch)")
_serial: Final = count(1)


class NetworkNamespace(NamedTuple):
    """A network namespace that hosts one node.

    Attributes:
        namespace: The name of the namespace.
        address: The address on which the node listens.
    """

    namespace: str
    address: str

    def python_command(self, wrapper: Sequence[str]) -> list[str]:
        """Return the command that runs Python in the namespace, prefixed by `wrapper`."""
        return ["ip", "netns", "exec", self.namespace, *wrapper, sys.executable]

    def kill(self, pid: int, signum: signal.Signals) -> None:
        """Send a signal to a process in the namespace. Process ids are shared with this machine."""
        os.kill(pid, signum)


class NetworkNamespaces(Sequence[NetworkNamespace]):
    """Network namespaces connected by a bridge, for the duration of a `with` block.

    ```python
    with NetworkNamespaces(3) as hosts:
        async with hosted_cluster(tmp_path, hosts=hosts) as cluster:
            leader = await cluster.leader()
            hosts.unplug(leader)
    ```

    Args:
        number: The number of namespaces.

    Raises:
        ConfigError: On entry, if this system lacks network namespaces or does not permit them.
    """

    def __init__(self, number: int) -> None:
        prefix = f"mosaik-{os.getpid()}-{next(_serial)}"
        self._switch: Final = f"{prefix}-switch"
        self._hosts: Final = [
            NetworkNamespace(f"{prefix}-{each}", f"{_NETWORK}.{each}:{_PORT}")
            for each in range(1, number + 1)
        ]
        self._cleanup = ExitStack()

    def __getitem__(self, index: int) -> NetworkNamespace:  # type: ignore[override]  # slices are not supported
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
        """Disconnect a node from the bridge. Packets are dropped silently in both directions."""
        _ip("-n", self._switch, "link", "set", f"port{self._port_number(node)}", "down")

    def plug(self, node: ClusterNode) -> None:
        """Reconnect a node after `unplug`."""
        _ip("-n", self._switch, "link", "set", f"port{self._port_number(node)}", "up")

    def _port_number(self, node: ClusterNode) -> int:
        return 1 + [host.address for host in self._hosts].index(node.address)


def _delete_leftovers() -> None:
    """Delete the namespaces left behind by processes that were killed."""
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
    """Run an external command and return its standard output. An error ends with the remedy `hint`."""
    try:
        result = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=_TOOL_TIMEOUT,
        )
    except FileNotFoundError as error:
        raise ConfigError(f"command `{command[0]}` not found; {hint}") from error
    except subprocess.TimeoutExpired as error:
        raise ConfigError(f"{error}; {hint}") from error
    if result.returncode != 0:
        raise ConfigError(f"`{' '.join(command)}` failed: {result.stderr.strip()}; {hint}")
    return result.stdout

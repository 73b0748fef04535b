"""A cluster whose nodes each run on a host of their own, such as a network namespace."""

import asyncio
import signal
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, Protocol

from mosaik.errors import ConfigError
from mosaik.testing import Cluster, Process

#: Seconds between attempts to signal a process that does not exist yet, and the limit on all attempts.
_SIGNAL_RETRY_INTERVAL: Final = 0.05
_SIGNAL_TIMEOUT: Final = 30.0


class Host(Protocol):
    """A place other than this machine's loopback interface where one node runs."""

    @property
    def address(self) -> str: ...

    def python_command(self, wrapper: Sequence[str]) -> list[str]: ...

    def kill(self, pid: int, signum: signal.Signals) -> None: ...


class RemoteProcess(Process):
    """A process that its command only launches on another host. `kill` signals it."""

    def __init__(
        self, command: Sequence[str], *, log: Path, kill: Callable[[int, signal.Signals], None]
    ) -> None:
        super().__init__(command, log=log, inherit_settings=False)
        self._kill = kill

    def send_signal(self, signum: int) -> None:
        self._kill(self.pid, signal.Signals(signum))

    async def _deliver(self, signum: int) -> None:
        """Retry until the signal is delivered or the process has exited. It starts after its command."""
        assert self._reader is not None
        signum = signal.Signals(signum)
        deadline = time.monotonic() + _SIGNAL_TIMEOUT
        while self.is_running:
            try:
                # Remote delivery is slow. It runs in a thread so that clients keep running.
                return await asyncio.to_thread(self._kill, self.pid, signum)
            except ProcessLookupError as error:
                if time.monotonic() > deadline:
                    raise self._make_error(f"cannot be sent {signum.name}: {error}") from error
            await asyncio.wait([self._reader], timeout=_SIGNAL_RETRY_INTERVAL)


def hosted_cluster(
    directory: Path,
    *,
    hosts: Sequence[Host],
    nodes: int = 3,
    wrapper: Sequence[str] = (),
    **options: Any,
) -> Cluster:
    """Return a cluster with one node on each host. `options` are further arguments of `Cluster`."""
    if len(hosts) != nodes:
        raise ConfigError(f"{nodes} nodes need {nodes} hosts")
    cluster = Cluster(directory, nodes=nodes, **options)
    vars(cluster)["addresses"] = addresses = [host.address for host in hosts]
    for node, host in zip(cluster.nodes, hosts, strict=True):
        others = [each for each in addresses if each != host.address]
        node.settings["network"] |= {"listen": host.address, "bootstrap": others}
        command = [*host.python_command(wrapper), *node.process._command[1:]]
        process = RemoteProcess(command, log=node.process._log, kill=host.kill)
        vars(node).update(address=host.address, process=process)
    return cluster

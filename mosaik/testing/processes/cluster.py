"""Real node processes on this machine: start, kill, restart, pause, and await what happens.

Each node runs ``mosaik node`` in a process of its own, with its own data directory and store, on
127.0.0.1. Nothing sleeps: nodes report what happens over a pipe. Whatever becomes of the test, the
processes end with it; the kernel kills them even when the test itself is killed.

.. code-block:: python

    async with Cluster(tmp_path, nodes=3, storage="sqlite") as cluster:
        leader = await cluster.leader()
        await leader.kill()
        await leader.start()
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from mosaik.errors import ConfigError
from mosaik.groups.config import ConsensusConfig
from mosaik.groups.key import GroupKey
from mosaik.primitives.entry import Entry
from mosaik.primitives.ids import PeerId
from mosaik.storage.url import is_memory_url
from mosaik.testing.checks.agreement import ReplicasDiffer, note_difference
from mosaik.testing.offline import read_log
from mosaik.testing.processes.container import Container
from mosaik.testing.processes.fault_injection import (
    NodeDisk,
    check_source_addresses,
    source_address,
)
from mosaik.testing.processes.namespaces import NetworkNamespace
from mosaik.testing.processes.node import DEFAULT_TIMEOUT, ClusterNode
from mosaik.testing.processes.ports import free_ports
from mosaik.testing.processes.process import NotRunning
from mosaik.testing.processes.proxy import Proxy, ProxyThread

__all__ = ["Cluster"]


class Cluster:
    """Several nodes of one group.

    Args:
        directory: where everything is kept; a later cluster in it finds the same nodes and stores.
        nodes: how many.
        storage: the backend's name, or a URL in which ``{node}`` stands for the node's name.
        consensus: parameters of the group; ``bootstrap_expect`` is the number of nodes.
        machine: what makes the state machine, ``package.module:name``; a `Map` of text when not given.
        result_type: what the machine answers, such as ``Balance | None``; without it answers are what JSON
            makes of them: a dictionary for a struct, a list for a tuple or a set, text for bytes.
        network: the network's name.
        wrapper: stands before each node's command, such as ``strace -D`` with a fault to inject.
        instrumented: let `partition`, `cut` and `disk` work, and `assert_replicas_agree`: nodes reach
            each other through a proxy in this process, their stores do what they are told, and each
            writes down what its machine does. Needs a system on which all of 127.0.0.0/8 is this
            machine, such as Linux. An error that ends the cluster's block then has a note where the replicas
            parted, if they did.
        path: directories in which the nodes find modules beside the usual ones; `containers` has its own.
        hosts: a host for each node (`Hosts`, `containers`); all are on this one when not given.

    Attributes:
        nodes: the nodes.
        key: the group's key.
    """

    def __init__(
        self,
        directory: str | os.PathLike[str],
        *,
        nodes: int = 3,
        storage: str = "sqlite",
        consensus: Mapping[str, Any] | None = None,
        machine: str | None = None,
        result_type: Any = Any,
        network: str = "mosaik-cluster",
        wrapper: Sequence[str] = (),
        instrumented: bool = False,
        path: Sequence[str | os.PathLike[str]] = (),
        hosts: Sequence[NetworkNamespace | Container] | None = None,
    ) -> None:
        if hosts is not None and (instrumented or len(hosts) != nodes):
            raise ConfigError(f"{nodes} nodes need {nodes} hosts, whose wires no instruments hold")
        if path and any(isinstance(host, Container) for host in hosts or ()):
            raise ConfigError(
                "a container sees only what is mounted: write containers(..., path=...)"
            )
        self.directory: Final = Path(directory).absolute()
        self.network: Final = network
        self.settings: Final[Mapping[str, Any]] = {
            "bootstrap_expect": nodes,
            "max_voters": max(nodes, ConsensusConfig().max_voters),
            **(consensus or {}),
        }
        self.key: Final = self._load_or_create_key()
        self._result_type: Final = result_type
        self.instrumented: Final = instrumented
        addresses = [
            f"127.0.0.1:{port}" for port in free_ports(2 * nodes if instrumented else nodes)
        ]
        if hosts is not None:
            addresses = [host.address for host in hosts]
        self.addresses: Final[Sequence[str]] = addresses[:nodes]
        """What others dial to reach the nodes: what to begin with."""
        self._listen_addresses: Final = addresses[nodes:]
        shared: dict[str, Any] = {
            "group": {"key_file": "group.key"} | ({"machine": machine} if machine else {}),
            "consensus": self.settings,
        }
        environ = {"PYTHONPATH": _python_path(path)} if path else {}
        if instrumented:
            # Else a seed in the environment, such as tox puts there, gives sets the same order everywhere.
            environ["PYTHONHASHSEED"] = "random"
        self.nodes: Final = tuple(
            self._make_node(number, storage, shared, wrapper, environ, host)
            for number, host in enumerate(hosts or [None] * nodes, 1)
        )
        self._proxy = self._make_proxy() if instrumented else None

    def _load_or_create_key(self) -> GroupKey:
        path = self.directory / "group.key"
        self.directory.mkdir(parents=True, exist_ok=True)
        if not path.exists():
            GroupKey.generate().write_file(path)
        return GroupKey.from_file(path)

    def _make_node(
        self,
        number: int,
        storage: str,
        shared: Mapping[str, Any],
        wrapper: Sequence[str],
        environ: Mapping[str, str],
        host: NetworkNamespace | Container | None,
    ) -> ClusterNode:
        name, address = f"node-{number}", self.addresses[number - 1]
        url = storage.replace("{node}", name)
        network = {
            "name": self.network,
            "data_dir": name,
            "listen": address,
            "bootstrap": [other for other in self.addresses if other != address],
        }
        options: list[str] = []
        if self.instrumented:
            if not is_memory_url(url):  # which has no disk
                url = f"switched+{url}"
            options = ["--apply-trace"]
            network |= {
                "listen": self._listen_addresses[number - 1],
                "advertise": [address],
                "source": source_address(number),
            }
        settings = {"network": network, "storage": {"url": url}, **shared}
        python = [*wrapper, sys.executable] if host is None else host.python_command(wrapper)
        kill = os.kill if host is None else host.kill
        return ClusterNode(
            name,
            self.directory,
            address,
            url,
            settings,
            python,
            options,
            environ,
            kill,
            self._result_type,
        )

    def _make_proxy(self) -> ProxyThread:
        names = [node.name for node in self.nodes]
        routes = zip(self.addresses, self._listen_addresses, strict=True)
        sources = {source_address(number): name for number, name in enumerate(names, 1)}
        return ProxyThread(Proxy(dict(zip(names, routes, strict=True)), sources))

    @property
    def consensus(self) -> ConsensusConfig:
        """The group's parameters, for a process that wants to join it."""
        return ConsensusConfig.from_mapping(self.settings)

    def __iter__(self) -> Iterator[ClusterNode]:
        return iter(self.nodes)

    def node_of(self, peer: PeerId) -> ClusterNode | None:
        """The node with that id, if one of them has it."""
        return next((node for node in self.nodes if node.peer == peer), None)

    async def start(self) -> None:
        """Starts every node that is not running.

        Raises:
            ProcessEnded: one ended instead. ConfigError: this system cannot run an instrumented cluster.
        """
        if self._proxy is not None and not self._proxy.is_running:
            check_source_addresses(len(self.nodes))
            await self._proxy.start()
        await asyncio.gather(*(node.start() for node in self.nodes if not node.is_running))

    async def stop(self) -> None:
        """Asks every node to end, and waits for all."""
        await asyncio.gather(*(node.stop() for node in self.nodes if node.is_running))

    async def kill(self) -> None:
        """Kills every node at once."""
        await asyncio.gather(*(node.kill() for node in self.nodes))

    def kill_remaining(self) -> list[str]:
        """Ends, without an event loop, what a test left running; answers the names of the nodes that were."""
        running = [node for node in self.nodes if node.is_running]
        for node in running:
            with suppress(ProcessLookupError):  # it has ended, and nobody was there to hear of it
                node.process.send_signal(signal.SIGKILL)
        if self._proxy is not None:
            self._proxy.close()
        return [node.name for node in running]

    # -- wires and disks ----------------------------------------------------------------------------

    def partition(self, *sides: Sequence[ClusterNode]) -> None:
        """Cuts the wires between nodes of different sides; a node of none keeps all of its own.

        Whoever sends something across hears nothing: no error, no end of the connection. Wires that were cut
        before stay so. One side alone is cut off from all other nodes.

        Raises:
            ConfigError: the cluster is not instrumented.
        """
        if len(sides) == 1:
            sides = (*sides, [node for node in self.nodes if node not in sides[0]])
        for number, side in enumerate(sides):
            for other in sides[number + 1 :]:
                for one, another in product(side, other):
                    self.cut(one, another)
                    self.cut(another, one)

    def cut(self, source: ClusterNode, target: ClusterNode) -> None:
        """What one node says does not reach another one. New connections need both ways.

        Raises:
            ConfigError: the cluster is not instrumented.
        """
        self._require_proxy().cut([(source.name, target.name)])

    def heal(self) -> None:
        """Mends all wires; what was held back arrives.

        Raises:
            ConfigError: the cluster is not instrumented.
        """
        self._require_proxy().heal()

    def disk(self, node: ClusterNode) -> NodeDisk:
        """The node's disk, which can be told to fail.

        Raises:
            ConfigError: the cluster is not instrumented, or keeps its stores in memory.
        """
        self._require_proxy()
        if not node.storage.startswith("switched+"):
            raise ConfigError(
                f"{node.name} keeps its store in memory, and has no disk that could fail"
            )
        return NodeDisk(node.data_dir)

    def _require_proxy(self) -> ProxyThread:
        if self._proxy is None:
            raise ConfigError(
                "wires and disks are real here; make it Cluster(..., instrumented=True)"
            )
        return self._proxy

    # -- who leads ----------------------------------------------------------------------------------

    async def leader(
        self, *, among: Iterable[ClusterNode] | None = None, timeout: float = DEFAULT_TIMEOUT
    ) -> ClusterNode:
        """The node that reports that it leads and takes commands; of several the one of the highest term.

        Args:
            among: the nodes to look at; those that run when not given. A frozen leader still believes
                that it leads, so name the others to find its successor.
            timeout: seconds.

        Raises:
            NotRunning: none of them runs. ProcessEnded: a node ended, or none reported it in time.
        """
        candidates = _require_running(self.nodes if among is None else among)
        tasks = [asyncio.create_task(node.wait_leader(timeout=timeout)) for node in candidates]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        leaders = [node for node in candidates if node.leader_term is not None]
        return max(leaders, key=lambda node: node.leader_term or 0)

    async def read_logs(self, command_type: Any) -> Mapping[str, list[Entry[Any]]]:
        """The log of every node, by the node's name; none of them may run.

        Args:
            command_type: the state machine's.

        Raises:
            IdentityError: a node runs. CorruptEntry: an entry is damaged or missing.
        """

        def read(node: ClusterNode) -> list[Entry[Any]]:
            return read_log(node.storage, data_dir=node.data_dir, command_type=command_type)

        logs = await asyncio.gather(*(asyncio.to_thread(read, node) for node in self.nodes))
        return {node.name: log for node, log in zip(self.nodes, logs, strict=True)}

    async def wait_online(self, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Waits until the last word of every running node is that it is online (`When.online`). One that was
        just cut off, frozen or given a failing disk may not have noticed yet.

        Raises:
            NotRunning: there is none. ProcessEnded: one ended, or the time passed, before that.
        """
        await asyncio.gather(
            *(node.wait_online(timeout=timeout) for node in _require_running(self.nodes))
        )

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:  # an interrupted test, too, leaves no process behind
            await self._shut_down()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            # Not when the test is told to end, or knows it already.
            needs_no_note = asyncio.CancelledError | KeyboardInterrupt | SystemExit | ReplicasDiffer
            if self.instrumented and error is not None and not isinstance(error, needs_no_note):
                await note_difference(error, self.nodes)
        finally:
            await self._shut_down()

    async def _shut_down(self) -> None:
        await self.kill()
        if self._proxy is not None:
            self._proxy.close()


def _require_running(nodes: Iterable[ClusterNode]) -> list[ClusterNode]:
    """Those that run; it is an error when none does, as then nothing could ever happen."""
    running = [node for node in nodes if node.is_running]
    if not running:
        raise NotRunning("none of these nodes runs; start the cluster by `async with cluster:`")
    return running


def _python_path(path: Sequence[str | os.PathLike[str]]) -> str:
    inherited = os.environ.get("PYTHONPATH", "")
    return os.pathsep.join(
        [*(os.fspath(each) for each in path), *([inherited] if inherited else [])]
    )

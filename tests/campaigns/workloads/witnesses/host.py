"""The workers beside one member, and the connections to them.

A `Host` has the part of ``mosaik node -- COMMAND``: it gives a member and its workers one directory for the
evidence. The member stays a process of the `Cluster`, so it can serve other workloads and take any fault.
"""

import asyncio
import json
import os
import signal
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

from mosaik.client.parent_node import describe_node
from mosaik.testing import ClusterNode
from tests.campaigns.group import CampaignGroup
from tests.campaigns.witness_files import witness_files_of
from tests.campaigns.workloads.witnesses import hooks, workers

_ROOT: Final = Path(__file__).parents[4]
_CONFIG: Final = """
[network]
name = "{group.cluster.network}"
bootstrap = {bootstrap}
[clients]
timeout = 60
[group]
key_file = "{group.key_file}"
machine = "mosaik.machines:string_map"
"""


class Worker:
    """The connection to a worker.

    Attributes:
        member: The member that its client was connected to after the last call.
        turn: Held during each call. A fault takes it to keep the worker idle.
    """

    def __init__(
        self, name: str, kind: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.name: Final = name
        self.kind: Final = kind
        self.member = ""
        self.turn: Final = asyncio.Lock()
        self._reader: Final = reader
        self._writer: Final = writer

    async def call(self, key: str, value: str | None) -> dict[str, Any]:
        """Write a value, or read the key if that is None. Return the worker's reply."""
        self._writer.write(json.dumps([key, value]).encode() + b"\n")
        reply: dict[str, Any] = json.loads(await self._reader.readline())
        self.member = reply["member"]
        return reply

    def close(self) -> None:
        """Make the worker exit."""
        self._writer.close()


class Host:
    """A directory in which a node testifies from its next start on, and the workers that read there."""

    def __init__(self, directory: Path, node: ClusterNode) -> None:
        self.directory: Final = directory
        self.workers: Final[list[Worker]] = []
        self._node: Final = node
        self._command: asyncio.subprocess.Process | None = None
        directory.mkdir()
        link = node.data_dir.with_suffix(".witness")
        link.unlink(missing_ok=True)
        link.symlink_to(directory)

    async def start(self, group: CampaignGroup, bug: str) -> None:
        """Start the workers, and wait for them."""
        node, config = self._node, self.directory / "mosaik.toml"
        bootstrap = [each.address for each in group.others(node)]
        config.write_text(_CONFIG.format(group=group, bootstrap=bootstrap))
        arguments = {"network.listen": node.settings["network"]["listen"]}
        environ = {name: it for name, it in os.environ.items() if not name.startswith("MOSAIK_")}
        environ |= describe_node(str(config), arguments, witness_files_of(node.data_dir))
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        with closing(server), (self.directory / "log").open("a") as log:
            port = server.sockets[0].getsockname()[1]
            self._command = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", workers.__name__, str(port)),
                cwd=_ROOT,
                env=environ | {hooks.VARIABLE: bug},
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )
            await group.until(self._has_workers)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        kind = json.loads(await reader.readline())["kind"]
        self.workers.append(Worker(f"{kind} on {self.directory.name}", kind, reader, writer))

    def _has_workers(self) -> bool:
        assert self._command is not None
        assert self._command.returncode is None, f"{self.directory} has exited; see its log"
        return len(self.workers) == len(workers.KINDS)

    async def stop(self) -> None:
        """End the workers."""
        if self._command is not None and self._command.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self._command.pid, signal.SIGKILL)
            await self._command.wait()
        for worker in self.workers:
            worker.close()

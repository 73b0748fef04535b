"""One ``mosaik node -- COMMAND``, and the connections to its workers."""

import asyncio
import json
import os
import signal
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.processes.witnesses import hooks, workers

#: Seconds after which a step counts as hanging.
PATIENCE: Final = 120.0
_ROOT: Final = Path(__file__).parents[3]
_CONFIG: Final = """
[network]
name = "witnesses"
data_dir = "data"
listen = "{slot.listen}"
advertise = ["{slot.address}"]
source = "{slot.source}"
bootstrap = {bootstrap}
[storage]
url = "sqlite"
[logging]
format = "json"
[clients]
timeout = 60
[snapshots]
entries = 100
[consensus]
bootstrap_expect = 3
bootstrap_delay = 0.3
max_voters = 3
heartbeat_interval = 0.2
election_timeout = 1.5
election_timeout_jitter = 0.5
[group]
key_file = "../group.key"
machine = "application:machine"
setup = "{hooks}:set_up_member"
"""
_APPLICATION: Final = "from mosaik.machines import string_map as machine\n\nRELEASE = {}\n"


class Slot(NamedTuple):
    """A member's addresses: the proxy's for it, its own, and the one from which it dials."""

    name: str
    address: str
    listen: str
    source: str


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
    """A directory, and the one supervisor that runs in it."""

    def __init__(self, directory: Path, slot: Slot) -> None:
        self.directory: Final = directory
        self.slot: Final = slot
        self.workers: Final[list[Worker]] = []
        self._supervisor: asyncio.subprocess.Process | None = None
        self._releases = 0
        directory.mkdir()

    async def start(self, bootstrap: list[str], bug: str) -> None:
        """Start the supervisor, and wait for the workers and until the member is online."""
        config = _CONFIG.format(slot=self.slot, bootstrap=bootstrap, hooks=hooks.__name__)
        (self.directory / "mosaik.toml").write_text(config)
        self._write_release()
        async with asyncio.timeout(PATIENCE):
            server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
            try:
                await self._spawn(server.sockets[0].getsockname()[1], bug)
                while len(self.workers) < len(workers.KINDS) or not self._events("online"):
                    await self._poll()
            finally:
                server.close()

    async def _spawn(self, port: int, bug: str) -> None:
        node = ["-m", "mosaik", "node", "--config", "mosaik.toml", "--parent", str(os.getpid())]
        command = [sys.executable, "-m", workers.__name__, str(port)]
        environ = {"PYTHONPATH": str(_ROOT), "PWD": str(self.directory), hooks.VARIABLE: bug}
        with (self.directory / "log").open("a") as log:
            self._supervisor = await asyncio.create_subprocess_exec(
                *(sys.executable, *node, "--", *command),
                cwd=self.directory,
                env=os.environ | environ,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        kind = json.loads(await reader.readline())["kind"]
        self.workers.append(Worker(f"{kind} on {self.directory.name}", kind, reader, writer))

    async def _poll(self) -> None:
        assert self._supervisor is not None
        assert self._supervisor.returncode is None, f"{self.directory} has exited; see its log"
        await asyncio.sleep(0.1)

    def _write_release(self) -> None:
        self._releases += 1
        (self.directory / "application.py").write_text(_APPLICATION.format(self._releases))

    def _log(self) -> list[dict[str, Any]]:
        lines = (self.directory / "log").read_text().splitlines()
        return [json.loads(line) for line in lines if line.startswith("{") and line.endswith("}")]

    def _events(self, name: str) -> list[dict[str, Any]]:
        return [each for each in self._log() if each.get("event") == name]

    @property
    def peer(self) -> str:
        """The id of the member."""
        return str(self._events("listening")[0]["peer"])

    def counts(self) -> Counter[str]:
        """Count the lines that the host's members have printed."""
        log = (self.directory / "log").read_text()
        return Counter({it: log.count(it) for it in (hooks.WITNESSED, hooks.UNWITNESSED)})

    def signal_member(self, signum: int) -> None:
        """Send a signal to the member's process."""
        prefix = "the member is process "
        newest = [each["message"] for each in self._log() if each["message"].startswith(prefix)][-1]
        os.kill(int(newest.removeprefix(prefix).partition(",")[0]), signum)

    def kill_member_alone(self) -> None:
        """Kill the member, and stop the supervisor before it can end the workers."""
        assert self._supervisor is not None
        self._supervisor.send_signal(signal.SIGSTOP)
        self.signal_member(signal.SIGKILL)

    async def deploy(self) -> None:
        """Replace the member with one that runs new code. The workers stay."""
        assert self._supervisor is not None
        self._write_release()
        self._supervisor.send_signal(signal.SIGHUP)
        async with asyncio.timeout(PATIENCE):
            while len(self._events("deployed")) < self._releases - 1:
                await self._poll()

    async def stop(self) -> None:
        """End the workers, and with them the host. Kill a supervisor that takes long."""
        for worker in self.workers:
            worker.close()
        if self._supervisor is None:
            return
        with suppress(ProcessLookupError):
            self._supervisor.send_signal(signal.SIGCONT)
            try:
                await asyncio.wait_for(self._supervisor.wait(), 15.0)
            except TimeoutError:
                self._supervisor.kill()
        await self._supervisor.wait()

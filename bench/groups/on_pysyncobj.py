"""PySyncObj: three members with a journal. The client is a read-only node that forwards to the leader.

``python -m bench.groups.on_pysyncobj PROFILE JOURNAL LISTEN ADDRESS PARTNERS...`` runs a member.
"""

from __future__ import annotations

import asyncio
import json
import sys
import threading
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from time import perf_counter
from typing import Any, Final

from bench.groups.system import Done, Route, Send, Target, Workload
from bench.load import KEYS, key_names
from bench.processes import NotRun
from mosaik.testing import Process

__all__ = ["PySyncObj", "connect"]

#: With the defaults, commands wait for timers of 50 and 100 ms.
_PROFILES: Final[dict[str, dict[str, Any]]] = {
    "defaults": {},
    "tuned": {"autoTickPeriod": 0.001, "appendEntriesPeriod": 0.001},
}


class PySyncObj:
    """Three members whose journal is on disk but never synced. ``profile`` names their settings."""

    def __init__(self, profile: str) -> None:
        self.name = f"PySyncObj, {profile}"
        self.pids: list[int] = []
        self.addresses: list[str] = []
        self._profile = profile
        self._members: list[Process] = []

    def offers(self, workload: Workload | None) -> bool:
        """It has no linearizable reads, and runs only the puts of small values."""
        return workload is None or (workload.operation == "put" and workload.value_size < 1024)

    async def start(self, directory: Path, routes: Sequence[Route]) -> None:
        """Start three members, and wait until they are ready."""
        try:
            self.name = f"PySyncObj {version('pysyncobj')}, {self._profile}"
        except PackageNotFoundError:
            raise NotRun("pysyncobj is not installed") from None
        directory.mkdir(parents=True, exist_ok=True)
        self.addresses = [each.public for each in routes[:3]]
        self._members = []
        for number, route in enumerate(routes[:3]):
            partners = [other for other in self.addresses if other != route.public]
            journal = str(directory / f"journal-{number}")
            command = [sys.executable, "-m", __name__, self._profile, journal, *route, *partners]
            self._members.append(Process(command, log=directory / "log"))
            await self._members[-1].start()
        await asyncio.gather(*(member.wait_for_event("ready") for member in self._members))
        self.pids = [member.pid for member in self._members]

    async def leader(self) -> int:
        """Wait for a leader, and return its position."""
        async with asyncio.timeout(30):
            while (address := await self._members[0].request("leader")) not in self.addresses:
                await asyncio.sleep(0.1)
        return self.addresses.index(address)

    def target(self, addresses: list[str]) -> Target:
        """Return the target of a client. A read-only node connects to all members."""
        return Target(__name__, self.addresses, {"profile": self._profile})

    async def stop(self) -> None:
        """Kill the members."""
        await asyncio.gather(*(member.kill() for member in self._members))


def _node(own: str | None, partners: Sequence[str], **settings: Any) -> tuple[Any, Any]:
    from pysyncobj import SyncObj, SyncObjConf
    from pysyncobj.batteries import ReplDict

    values, ready = ReplDict(), threading.Event()
    node = SyncObj(own, partners, SyncObjConf(onReady=ready.set, **settings), consumers=[values])
    if not ready.wait(30):
        raise RuntimeError("PySyncObj did not become ready")
    return node, values


@asynccontextmanager
async def connect(target: Target, workload: Workload, done: Done) -> AsyncGenerator[Send]:
    """Start a read-only node. It calls ``done`` on its own thread."""
    node, values = _node(None, target.addresses, **_PROFILES[target.options["profile"]])
    keys, data = key_names(), workload.values()

    def on_done(started: float, _: object, error: int) -> None:
        done(started, not error)

    def put(number: int) -> None:
        values.set(
            keys[number % KEYS], data[number % KEYS], callback=partial(on_done, perf_counter())
        )

    try:
        yield put
    finally:
        node.destroy()


def _member(profile: str, journal: str, listen: str, own: str, *partners: str) -> None:
    node, _ = _node(own, partners, journalFile=journal, bindAddress=listen, **_PROFILES[profile])
    print('{"event": "ready"}', flush=True)
    for line in sys.stdin:  # The only request asks for the leader.
        leader = str(node.getStatus()["leader"])
        print(json.dumps({"event": "response", "id": json.loads(line)["id"], "result": leader}))
        sys.stdout.flush()


if __name__ == "__main__":
    _member(*sys.argv[1:])

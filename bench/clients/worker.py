"""A client in its own process. It reports ``ready`` and serves the requests of a `Process`.

It imports only what an application would, because its memory is measured.
"""

import asyncio
import base64
import json
import sys
import threading
import time
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cache
from typing import Any, Final

from mosaik import Client
from mosaik.coordination import KV, Lease, Lock
from mosaik.errors import Offline, OutcomeUnknown

__all__ = ["main"]

_LOCK: Final = "contended"
#: Seconds. No lease expires during a measurement.
_TTL: Final = 600


async def _first_result(config: str, key: str) -> float:
    started = time.perf_counter()
    client: Client[Any, Any, Any]
    async with Client.from_config(config) as client:
        await KV(client).get(key)
        return time.perf_counter() - started


async def _contend(config: str, until: float) -> list[float]:
    """Acquire and release the lock repeatedly, and return the monotonic time of each acquisition."""
    acquisitions: list[float] = []
    client: Client[Any, Any, Any]
    async with Client.from_config(config) as client:
        lock = Lock(client, _LOCK, ttl=_TTL)
        while time.monotonic() < until:
            async with lock:
                acquisitions.append(time.monotonic())
    return acquisitions


def _contend_on_etcd(url: str, until: float, *, polls: bool) -> list[float]:
    from etcd3gw.client import Etcd3Client

    host, port = url.removeprefix("http://").split(":")
    client = Etcd3Client(host, int(port), api_path="/v3/")
    client.session.trust_env = False  # Otherwise every request looks for proxy settings.
    lock = _polling_lock(client) if polls else _server_lock(client)
    acquisitions: list[float] = []
    while time.monotonic() < until:
        with lock():
            acquisitions.append(time.monotonic())
    return acquisitions


def _server_lock(client: Any) -> Callable[[], AbstractContextManager[None]]:
    """Use etcd's lock service, which queues waiters. One lease serves all acquisitions."""
    request = {"name": base64.b64encode(_LOCK.encode()).decode(), "lease": client.lease(_TTL).id}

    @contextmanager
    def hold() -> Generator[None]:
        key = client.post(client.get_url("/lock/lock"), json=request)["key"]
        yield
        client.post(client.get_url("/lock/unlock"), json={"key": key})

    return hold


def _polling_lock(client: Any) -> Callable[[], AbstractContextManager[None]]:
    """Use etcd3gw's own lock, which cannot wait. A failed attempt is repeated at once."""
    lock = client.lock(_LOCK, ttl=_TTL)

    @contextmanager
    def hold() -> Generator[None]:
        while not lock.acquire():
            pass
        yield
        lock.release()

    return hold


async def _put(store: KV) -> None:
    """Write a key, however long the group takes to serve the client."""
    while True:
        with suppress(Offline, OutcomeUnknown):
            await store.put("k", b"")
            return


class _Holders:
    """Clients that each hold a default lease. A thread renews the leases between requests."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self._leases: dict[KV, Lease] = {}
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    async def serve(self, request: dict[str, Any]) -> float:
        """Return the number of lost leases if asked for it, and otherwise the time of completion."""
        match request["op"]:
            case "hold":
                for _ in range(request["clients"]):
                    store = KV(Client.from_config(request["target"]))
                    self._leases[store] = await store.lease()
            case "read":
                while time.monotonic() < request["until"]:
                    await asyncio.gather(*(store.get("k") for store in self._leases))
                    await asyncio.sleep(0.5)
            case "write":
                await asyncio.gather(*map(_put, self._leases))
            case _:
                return sum(not lease.is_held for lease in self._leases.values())
        return time.monotonic()


_holders: Final = cache(_Holders)


def _serve(request: dict[str, Any]) -> object:
    match request["op"]:
        case "hold" | "read" | "write" | "lost":
            holders = _holders()
            return asyncio.run_coroutine_threadsafe(holders.serve(request), holders.loop).result()
        case "first_result":
            return asyncio.run(_first_result(request["target"], request["key"]))
        case "mosaik":
            return asyncio.run(_contend(request["target"], request["until"]))
        case op:
            return _contend_on_etcd(request["target"], request["until"], polls=op == "etcd_polls")


def main() -> None:
    """Serve requests until standard input closes."""
    print(json.dumps({"event": "ready"}), flush=True)
    for request in map(json.loads, sys.stdin):
        reply = {"event": "response", "id": request["id"], "result": _serve(request)}
        print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    main()

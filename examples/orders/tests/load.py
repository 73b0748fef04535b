"""Clients behind a load balancer that never repeats a request, so that no failure is hidden."""

import itertools
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import httpx
from nodes import Node

#: No keep-alive, so that no request is sent on a connection to a process that has since stopped.
http = httpx.Client(timeout=60, trust_env=False, limits=httpx.Limits(max_keepalive_connections=0))


def status(node: Node) -> Any:
    return http.get(f"{node.url}/status").json()


def leader_first(nodes: list[Node]) -> list[Node]:
    return sorted(nodes, key=lambda node: status(node)["role"] != "leader")


def place(url: str, item: str, key: str = "", **more: str) -> httpx.Response:
    headers = {"Idempotency-Key": key or item}
    return http.post(f"{url}/customers/ann/orders", json={"item": item, **more}, headers=headers)


def listing(url: str) -> dict[int, str]:
    """Read all pages, and return the item of each order."""
    items: dict[int, str] = {}
    after: int | None = 0
    while after is not None:
        page = http.get(f"{url}/customers/ann/orders?after={after}").raise_for_status().json()
        items |= {order["number"]: order["item"] for order in page["orders"]}
        after = page["after"]
    return items


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.02)


class Load:
    """One client per node. It orders new items, and now and then reads its order back."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.confirmed: dict[str, int] = {}
        self.failures: list[str] = []
        self._items = itertools.count()
        self._in_rotation = {node: threading.Lock() for node in nodes}
        self._stopped = threading.Event()

    def _run_client(self, node: Node) -> None:
        while not self._stopped.wait(0.15):
            with self._in_rotation[node]:
                number = next(self._items)
                item = f"item-{number}"
                try:
                    reply = place(node.url, item).raise_for_status()
                    self.confirmed[item] = reply.json()["number"]
                    if number % 10 == 0 and item not in listing(node.url).values():
                        self.failures.append(f"{node.url} does not list {item}")
                except httpx.HTTPStatusError as error:
                    self.failures.append(f"{error.request}: {error.response.text}")
                except httpx.TransportError as error:
                    self.failures.append(f"{error.request}: {error!r}")

    @contextmanager
    def running(self) -> Generator[None]:
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            clients = [pool.submit(self._run_client, node) for node in self.nodes]
            try:
                yield
            finally:
                self._stopped.set()
        for client in clients:
            client.result()

    def drained(self, node: Node) -> threading.Lock:
        """Return a context in which the node has finished its request and gets no new one."""
        return self._in_rotation[node]

    def advance(self, count: int = 8) -> None:
        """Wait for `count` more orders."""
        target = len(self.confirmed) + count
        wait_until(lambda: self.failures or len(self.confirmed) >= target)
        assert not self.failures

    def deploy(self, node: Node, version: str) -> None:
        with self.drained(node):
            node.restart(version)
        self.advance()

    def assert_all_stored_once(self, version: int) -> None:
        """After the load: no request failed, and each node holds exactly what was confirmed."""
        assert not self.failures
        assert sorted(self.confirmed.values()) == list(range(1, len(self.confirmed) + 1))
        first, *others = (listing(node.url) for node in self.nodes)
        assert others == [first, first]
        assert first == {number: item for item, number in self.confirmed.items()}
        for report in map(status, self.nodes):
            assert (report["machine_version"], report["diverged"]) == (version, {})

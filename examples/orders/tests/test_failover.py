"""FastAPI's members and Django's workers take orders while the leader is killed."""

import itertools
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
from fake_warehouse import Warehouse
from load import http, leader_first, listing, place, wait_until
from nodes import HERE, Node, three_nodes

from mosaik.testing import free_ports


@contextmanager
def gunicorn(node: Node) -> Generator[str]:
    environ = os.environ | node.environ | {"DJANGO_SETTINGS_MODULE": "django_site"}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "gunicorn", "django.core.wsgi:get_wsgi_application()"]
        command += ["--workers=2", "--preload", f"--bind=fd://{listener.fileno()}"]
        with subprocess.Popen(
            command, cwd=HERE, env=environ, pass_fds=[listener.fileno()]
        ) as server:
            try:
                yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            finally:
                server.terminate()


def test_killed_leader_loses_no_order_and_no_webhook(tmp_path: Path, warehouse: Warehouse) -> None:
    confirmed: list[tuple[int, str]] = []
    stopped = threading.Event()
    items = map(str, itertools.count())

    def keep_ordering(*urls: str) -> None:
        while not stopped.wait(0.05):
            item = next(items)
            for url in urls * 5:  # A repeat has the same idempotency key.
                with suppress(httpx.TransportError):
                    if (reply := place(url, item)).status_code != 503:
                        confirmed.append((reply.raise_for_status().json()["number"], item))
                        break
            else:
                raise AssertionError(f"{urls} did not take an order")

    with three_nodes(tmp_path, ["v1"] * 3, free_ports(6)) as nodes, gunicorn(nodes[0]) as django:
        missing = http.get(f"{django}/orders/1")
        assert (missing.status_code, missing.json()) == (404, {"detail": "there is no order 1"})
        leader, follower, _ = leader_first(nodes)
        with ThreadPoolExecutor() as pool:
            routes = [(leader.url, follower.url), (follower.url,), (django,)]
            clients = [pool.submit(keep_ordering, *urls) for urls in routes]
            try:
                wait_until(lambda: len(warehouse.received) >= 10)
                warehouse.open.clear()
                wait_until(lambda: len(warehouse.dropped) >= 10)
                leader.process.kill()
                leader.process.wait()
                warehouse.open.set()
                target = len(confirmed) + 25
                wait_until(lambda: len(confirmed) >= target)
            finally:
                stopped.set()
        for client in clients:
            client.result()

        leader.restart("v1")
        for url in (django, *(node.url for node in nodes)):
            assert list(listing(url).items()) == sorted(confirmed)
        number, item = confirmed[0]
        assert place(django, item).json()["number"] == number
        wait_until(lambda: http.get(f"{leader.url}/backlog").json() == 0)
        assert sorted(warehouse.received.values()) == sorted(dict(confirmed))
        assert warehouse.dropped <= set(warehouse.received)

"""A WSGI application for gunicorn's gevent worker. ``NODE`` in the environment is a node's address."""

import os
import time
from collections.abc import Callable
from importlib import import_module
from typing import Any

from mosaik.blocking import KV, Client, Lock
from mosaik.machines import KeyValue
from tests.blocking.support import KEY

gevent: Any = import_module("gevent")

client = Client("test", bootstrap=[os.environ["NODE"]], key=KEY, machine=KeyValue(), timeout=30)
kv = KV(client)
lock = Lock(client, "web", ttl=60)
# With --preload, this call precedes both the fork and the patch.
start = kv.put("count", b"0")


def increment() -> int:
    with lock:
        item = kv.get("count")
        assert item is not None
        time.sleep(0.001)  # Other greenlets run here.
        count = int(item.value) + 1
        kv.put("count", b"%d" % count)
    return count


def watch() -> bytes | None:
    kv.put("watching", b"")
    return next(kv.watch("signal", since=start)).value


def give_up() -> int:
    with lock:
        with gevent.Timeout(0.2, False):
            lock.acquire()
        return lock.state().waiters


def keep() -> bool:
    return lock.acquire().is_held


ROUTES = {f"/{view.__name__}": view for view in (increment, watch, give_up, keep)}


def app(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    body = repr(ROUTES[environ["PATH_INFO"]]()).encode()
    start_response("200 OK", [])
    return [body]

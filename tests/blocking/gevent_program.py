"""A gevent program. Usage: ``python gevent_program.py WHEN LOOP ADDRESS``.

WHEN says when it is patched: ``first``, or after mosaik is ``imported`` or ``used``. LOOP is
``asyncio`` or ``uvloop``.
"""

import logging
import os
import sys
import threading
import time
import warnings
from importlib import import_module
from typing import Any

gevent: Any = import_module("gevent")
monkey: Any = import_module("gevent.monkey")


class ThreadRecorder(logging.Handler):
    """Records the native threads on which it is called."""

    def __init__(self) -> None:
        super().__init__()
        self.threads: set[int] = set()

    def emit(self, record: logging.LogRecord) -> None:
        self.threads.add(threading.get_native_id())


def main(when: str, loop: str, address: str) -> None:
    def patch_if(moment: str) -> None:
        if when == moment:
            with warnings.catch_warnings(action="ignore"):  # gevent advises to patch earlier.
                monkey.patch_all()

    if loop == "asyncio":
        modules: Any = sys.modules
        modules["uvloop"] = None
    patch_if("first")
    from mosaik.blocking import KV, Client, Lock
    from mosaik.errors import QueryOffline
    from mosaik.machines import KeyValue
    from mosaik.machines.key_value.requests import GetRevision
    from tests.blocking.support import KEY, direct_of, open_direct

    def connect(address: str, timeout: float = 30) -> Client[Any, Any, Any]:
        return Client("test", bootstrap=[address], key=KEY, machine=KeyValue(), timeout=timeout)

    handler = ThreadRecorder()
    logging.getLogger("mosaik.client").addHandler(handler)
    logging.getLogger("mosaik.client").setLevel(logging.DEBUG)
    by_name = address.replace("127.0.0.1", "localhost")
    client = connect(address)  # gevent breaks threads that predate the patch, such as a lookup's.
    patch_if("imported")
    KV(client).put(when, b"")
    patch_if("used")
    lock = Lock(connect(by_name), when + loop, ttl=60)
    order: list[int] = []

    def take_turn(number: int) -> None:
        with lock:  # A wait that blocked the other greenlets would never end.
            order.append(number)
            time.sleep(0.01)
            order.append(number)

    gevent.joinall([gevent.spawn(take_turn, n) for n in range(5)], raise_error=True)
    assert order[::2] == order[1::2]
    assert len(order) == 10
    if when != "used":
        assert handler.threads == {threading.get_native_id()}
    with lock:
        with gevent.Timeout(0.1, False):
            lock.acquire()
        assert lock.state().waiters == 0
    open_direct(client, GetRevision())
    direct = direct_of(client)
    direct.lanes.send = len  # No reply comes, so only another greenlet can end the wait.
    direct.main.max_silence = 1000
    reading = gevent.spawn(client.query, GetRevision(), timeout=1000)
    gevent.sleep(0)
    assert direct.main.has_direct_call
    reading.kill()
    assert direct.link.closed
    open_direct(client, GetRevision())
    client.query(GetRevision())
    assert not direct_of(client).link.closed
    try:
        KV(connect("localhost:1", timeout=0.2)).get(when)
    except QueryOffline:
        print("timed out", flush=True)
    if (child := os.fork()) == 0:
        KV(client).put(when, b"child")
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    item = KV(client).get(when)
    print(item and item.value)

    # The exit releases the first two locks. The third may still be in use.
    lock.acquire()
    gevent.spawn(Lock(client, f"{lock.name}/ended", ttl=60).acquire).get()
    held = threading.Event()

    def hold() -> None:
        Lock(client, f"{lock.name}/running", ttl=60).acquire()
        held.set()
        time.sleep(600)

    gevent.spawn(hold)
    held.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Programs that fork or exit. Usage: ``python -m tests.blocking.programs NAME ARGUMENT``."""

import asyncio
import gc
import logging
import os
import stat
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, cast

from mosaik.blocking import KV, Client, Lock, Network
from mosaik.blocking.loop import current
from mosaik.errors import ConfigError, LeaseLost
from mosaik.machines import KeyValue
from mosaik.machines.key_value.requests import GetRevision
from tests.blocking.support import ALONE, KEY, direct_of, join, open_direct, until


def connect(address: str) -> Client[Any, Any, Any]:
    return Client("test", bootstrap=[address], key=KEY, machine=KeyValue())


def wait_for(child: int) -> None:
    assert os.waitpid(child, 0)[1] == 0


def fork_with_client(address: str) -> None:
    client = connect(address)
    kv, lock, parent = KV(client), Lock(client, "forked"), client.peer
    events = kv.watch("forked/", since=kv.revision())
    assert events.poll(0) is None
    with client, lock as lease:
        open_direct(client, GetRevision())
        direct = direct_of(client)
        if (child := os.fork()) == 0:
            gc.collect()
            assert client.peer != parent
            assert not stat.S_ISSOCK(os.fstat(direct.link._stream.socket.fileno()).st_mode)
            open_direct(client, GetRevision())
            assert not lease.is_held
            with suppress(LeaseLost):
                lease.check()
                raise AssertionError("the child holds the lease")
            lease.release()
            kv.put("forked/child", b"")
            Lock(connect(address), "left by the child").acquire()
            sys.exit()  # This leaves both blocks, and runs the exit handlers.
        wait_for(child)
        client.query(GetRevision())
        assert not direct.link.closed
        kv.put("forked/parent", b"")
        assert [next(events).key, next(events).key] == ["forked/child", "forked/parent"]
        holder = lock.state().holder
        assert holder is not None
        assert holder.token == lease.token
        assert Lock(client, "left by the child").state().holder is None


def fork_with_node(directory: str) -> None:
    # A host name needs a lookup, whose thread must not break the child's exit.
    network = Network("test", data_dir=directory, listen="localhost:0")
    with network, join(network, KEY, KeyValue()) as group:
        kv, address = KV(group), network.addresses[0]
        if (child := os.fork()) == 0:
            sys.exit()
        wait_for(child)
        if (child := os.fork()) == 0:
            for use in (network.groups, group.inspect, kv.revision):
                with suppress(ConfigError):
                    use()
                    raise AssertionError("the child used the node")
            with connect(address) as client:
                KV(client).revision()
            sys.exit()
        wait_for(child)
        assert kv.revision() + 1 == kv.put("after", b"")


def fork_while_loop_is_busy(loop: str) -> None:
    if loop == "asyncio":
        sys.modules["uvloop"] = cast("Any", None)
    guard, is_done = threading.Lock(), threading.Event()

    async def hold_guard_repeatedly() -> None:
        assert type(asyncio.get_running_loop()).__module__.startswith(loop)
        while not is_done.is_set():
            with guard:
                time.sleep(0.002)  # Release the GIL while the lock is held.
            await asyncio.sleep(0)

    def fork_repeatedly() -> None:
        for _ in range(5):
            if (child := os.fork()) == 0:
                os._exit(guard.locked())
            wait_for(child)

    with ThreadPoolExecutor(1) as pool:
        held = pool.submit(current().run, hold_guard_repeatedly)
        try:
            until(lambda: guard.locked() or held.done())
            other = threading.Thread(target=fork_repeatedly)
            other.start()
            fork_repeatedly()
            other.join()
        finally:
            is_done.set()
        held.result()


def exit_with_open_handles(address: str) -> None:
    client = connect(address.replace("127.0.0.1", "localhost"))
    is_inside = threading.Event()

    def hold_forever() -> None:
        with Lock(client, "daemon"):
            is_inside.set()
            threading.Event().wait()

    def after_main() -> None:
        threading.main_thread().join()
        lock = Lock(client, "exit")
        lock.acquire()
        threading.Thread(target=lock.acquire, daemon=True).start()
        threading.Thread(target=hold_forever, daemon=True).start()
        # The group lists a holder before its call returns, and the exit would withdraw that call.
        until(lambda: lock.state().waiters and is_inside.is_set())

    threading.Thread(target=after_main).start()


def exit_during_call(ending: str) -> None:
    """Like `wsgiref`, a daemon thread reports whatever its call raises."""
    is_waiting = threading.Event()

    async def wait_forever() -> None:
        is_waiting.set()
        await asyncio.Event().wait()

    def serve() -> None:
        try:
            current().run(wait_forever)
        except SystemExit:
            print("ended", flush=True)

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    is_waiting.wait()
    current().stop()
    thread.join(None if ending == "join" else 0.1)  # As a later exit handler might.
    os._exit(0)


def exit_with_open_node(directory: str) -> None:
    threading.Thread(target=write_after_main, args=[directory]).start()


def write_after_main(directory: str) -> None:
    threading.main_thread().join()  # Python has now shut down all thread pools.
    network = Network("test", data_dir=directory)
    network.start()
    stage = network.groups().with_key(KEY).with_consensus_config(ALONE)
    group = stage.with_state_machine(KeyValue()).with_log_storage("sqlite").join()
    print(KV(group).put("key", b""))
    globals()["group"] = group


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)  # A node that is alone warns about that.
    globals()[sys.argv[1]](sys.argv[2])

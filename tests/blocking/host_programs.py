"""Programs in unusual hosts. Usage: ``python -m tests.blocking.host_programs NAME DIRECTORY [BACKEND...]``.

Nothing of mosaik is imported at the top, because the first import is part of what is tested.
"""

import asyncio
import ctypes
import logging
import multiprocessing
import os
import signal
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any


def use_blocking_node(directory: Path, backend: str) -> None:
    from mosaik.blocking import Client, Network
    from mosaik.machines import Counter
    from tests.blocking.support import ALONE, KEY

    with Network("test", data_dir=directory, listen="localhost:0") as network:
        stage = network.groups().with_key(KEY).with_consensus_config(ALONE)
        with stage.with_state_machine(Counter()).with_log_storage(backend).join() as group:
            group.when(timeout=20).online()
            address = network.addresses[0].replace("127.0.0.1", "localhost")
            with Client("test", bootstrap=[address], key=KEY, machine=Counter()) as client:
                assert client.execute(Counter.Increment(1)).result == 1
            group.snapshot()


async def use_async_node(directory: Path, backend: str) -> None:
    from mosaik import Client, Network
    from mosaik.machines import Counter
    from tests.blocking.support import ALONE, KEY

    async with Network("test", data_dir=directory, listen="localhost:0") as network:
        stage = network.groups().with_key(KEY).with_consensus_config(ALONE)
        async with stage.with_state_machine(Counter()).with_log_storage(backend).join() as group:
            await group.when().online()
            address = network.addresses[0].replace("127.0.0.1", "localhost")
            async with Client("test", bootstrap=[address], key=KEY, machine=Counter()) as client:
                assert (await client.execute(Counter.Increment(1))).result == 2
            await group.snapshot()
            await group.backup(directory.with_suffix(".backup"))


def use_everything(directory: str, *backends: str) -> None:
    logging.basicConfig(level=logging.ERROR)  # A node that is alone warns about that.
    for backend in backends:
        use_blocking_node(Path(directory, backend), backend)
        asyncio.run(use_async_node(Path(directory, backend), backend))
    print("done", flush=True)


def after_main_thread(*arguments: str) -> None:
    def run() -> None:
        threading.main_thread().join()
        use_everything(*arguments)

    threading.Thread(target=run).start()


def in_children(directory: str, *backends: str) -> None:
    for method in ("spawn", "forkserver"):
        context: Any = multiprocessing.get_context(method)
        child = context.Process(target=use_everything, args=[f"{directory}/{method}", *backends])
        child.start()
        child.join()


def fork_unseen(directory: str) -> None:
    """Fork in C, while another thread holds the library's locks."""
    from mosaik._system import descriptors, file_lock
    from mosaik.blocking import Client, Network
    from mosaik.blocking.loop import current
    from mosaik.errors import ConfigError
    from mosaik.machines import Counter
    from tests.blocking.support import ALONE, KEY, until

    logging.basicConfig(level=logging.ERROR)
    network = Network("test", data_dir=directory)
    network.start()
    stage = network.groups().with_key(KEY).with_consensus_config(ALONE)
    group = stage.with_state_machine(Counter()).with_log_storage("sqlite").join()
    address = network.addresses[0].replace("127.0.0.1", "localhost")
    client = Client("test", bootstrap=[address], key=KEY, machine=Counter())
    client.execute(Counter.Increment(1))
    parent = client.peer

    def fork() -> int:
        holds, forked = threading.Event(), threading.Event()

        def hold_locks() -> None:
            with descriptors.tracking, file_lock._registry_lock:
                holds.set()
                forked.wait()

        current().call_soon(hold_locks)
        holds.wait()
        # A thread that waits for the interpreter lock during such a fork can hang CPython itself.
        until(all_other_threads_sleep)
        child: int = ctypes.PyDLL(None).fork()
        if child == 0:
            signal.alarm(30)
        else:
            forked.set()
        return child

    if (child := fork()) == 0:
        sys.exit()  # Without any call, the exit must still leave the parent's store alone.
    assert os.waitpid(child, 0)[1] == 0
    assert list(Path(directory).rglob("*-wal"))

    sockets = descriptors._open_sockets()
    if (child := fork()) == 0:
        with ExitStack() as joined:  # Several threads notice the fork at once.
            for _ in range(4):
                thread = threading.Thread(target=client.execute, args=[Counter.Increment(1)])
                thread.start()
                joined.callback(thread.join)
        assert client.peer != parent
        assert all(os.path.samestat(os.fstat(each), os.stat(os.devnull)) for each in sockets)
        with suppress(ConfigError):
            group.inspect()
            raise AssertionError("the child used the node")
        sys.exit()
    client.execute(Counter.Increment(1))
    assert os.waitpid(child, 0)[1] == 0
    print(client.execute(Counter.Increment(1)).result)


def all_other_threads_sleep() -> bool:
    """Return True if no other thread has run for a while, during which it could have."""
    before = time.process_time() - time.thread_time()
    time.sleep(0.1)
    states = [
        path.read_text().rpartition(") ")[2][0] for path in Path("/proc/self/task").glob("*/stat")
    ]
    return states.count("R") <= 1 and time.process_time() - time.thread_time() - before < 0.001


def fork_with_async_client(_directory: str) -> None:
    from mosaik import Client
    from mosaik.errors import ConfigError, QueryOffline
    from mosaik.machines import Counter
    from tests.blocking.support import KEY

    client = Client("test", bootstrap=["127.0.0.1:1"], key=KEY, machine=Counter(), timeout=0.01)

    async def query() -> None:
        with suppress(QueryOffline):
            await asyncio.wait_for(client.query(Counter.Value()), 5)

    with asyncio.Runner() as runner:
        runner.run(query())
        if (child := os.fork()) == 0:
            try:
                runner.run(query())
            except ConfigError:
                print("refused", flush=True)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        runner.run(client.close())


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])

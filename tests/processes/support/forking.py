"""A program that runs nodes, forks, and fails if the child keeps a descriptor or disturbs the parent.

Arguments: the event loop, how to fork, the storage URL and a directory.
"""

import asyncio
import multiprocessing
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

from mosaik import ConsensusConfig, Consistency, Group, GroupKey, Network
from mosaik._system.descriptors import _path_of
from mosaik.errors import DialError
from mosaik.machines import Counter
from mosaik.transport.address import HostPort
from tests.waiting import until

KEY = GroupKey.from_secret("a key for the tests of forking")


def descriptors(pid: int | str = "self") -> dict[int, str]:
    names: dict[int, str] = {}
    if sys.platform == "darwin" and pid == "self":
        for number in map(int, os.listdir("/dev/fd")):
            with suppress(OSError):  # Only files have names there.
                names[number] = _path_of(number)
        return names
    for path in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            names[int(path.name)] = os.readlink(path)
    return names


def name_of(sock: socket.socket) -> str:
    return descriptors()[sock.fileno()]


async def join(
    stack: AsyncExitStack, network: Network, url: str, size: int
) -> Group[Any, Any, Any]:
    await stack.enter_async_context(network)
    config = ConsensusConfig(bootstrap_expect=size, bootstrap_delay=0.05)
    builder = network.groups().with_key(KEY).with_consensus_config(config)
    return await stack.enter_async_context(
        builder.with_state_machine(Counter()).with_log_storage(url).join()
    )


async def own_node(directory: Path) -> None:
    async with AsyncExitStack() as stack:
        group = await join(stack, Network("child", data_dir=directory), "sqlite", 1)
        await group.when().online()
        await group.execute(Counter.Increment(1))


def work(root: Path, log: int) -> None:
    """Run the child: stop for inspection, then use the application's file and run a node."""
    os.kill(os.getpid(), signal.SIGSTOP)
    signal.alarm(60)
    os.write(log, b"child")
    asyncio.run(own_node(root / "child"))


def fork(how: str, child: Callable[[], None]) -> int:
    if how == "multiprocessing":
        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        assert process.pid is not None
        return process.pid
    if pid := os.fork():
        return pid
    child()
    if how == "unwind":
        sys.exit(0)
    os._exit(0)


async def open_incomplete_connections(stack: AsyncExitStack, network: Network) -> set[str]:
    """Start connections that stay incomplete, and return the application's ends of them."""
    silent = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
    before = set(descriptors().values())
    ours = stack.enter_context(socket.create_connection(HostPort.parse(network.addresses[0])))

    async def dial() -> None:
        with suppress(DialError):
            await network.transport.dial(f"127.0.0.1:{silent.getsockname()[1]}", "x", timeout=60)

    for _ in range(
        2
    ):  # the first stalls in the handshake; the full backlog stalls the second in connect
        stack.callback(asyncio.create_task(dial()).cancel)
    await until(lambda: len(set(descriptors().values()) - before) >= 4)
    return {name_of(each) for each in (silent, ours)}


async def main(how: str, url: str, root: Path) -> None:
    log = os.open(root / "one" / "application.log", os.O_WRONLY | os.O_CREAT)
    application = set(descriptors().values())
    async with AsyncExitStack() as stack:
        one = Network("parent", data_dir=root / "one")
        group = await join(stack, one, url, 2)
        two = Network("parent", data_dir=root / "two", bootstrap=one.addresses)
        other = await join(stack, two, "sqlite", 2)
        await other.when().online()
        await other.execute(Counter.Increment(1))
        if how != "unwind":  # an unwinding child would close the test's own connections
            application |= await open_incomplete_connections(stack, one)
        nodes = {
            name
            for name in set(descriptors().values()) - application
            if name.startswith(("socket:", str(root)))
        }
        assert len(nodes) >= 10, nodes
        if how == "thread":
            pid = await asyncio.to_thread(fork, how, lambda: work(root, log))
        elif how == "unwind":
            # Not in this task: asyncio forgets it at the fork, and would then swallow the child's SystemExit.
            forked = (loop := asyncio.get_running_loop()).create_future()
            loop.call_soon(lambda: forked.set_result(fork(how, lambda: work(root, log))))
            pid = await forked
        else:
            pid = fork(how, lambda: work(root, log))
        await asyncio.to_thread(os.waitpid, pid, os.WUNTRACED)
        kept = nodes & set(descriptors(pid).values())
        os.kill(pid, signal.SIGCONT)
        _, status = await asyncio.to_thread(os.waitpid, pid, 0)
        assert not kept, f"the child keeps {kept}"
        assert status == 0, f"the child ended with {status}"
        assert (root / "one" / "application.log").read_bytes() == b"child"
        await require_wakeups()
        await other.when().online()
        assert (await other.execute(Counter.Increment(1))).result == 2
        assert await group.query(Counter.Value(), Consistency.STRONG) == 2


async def require_wakeups() -> None:
    """Assert that threads still wake the loop. Otherwise each call would wait for the next timer."""
    with_timers = with_threads = 0.0
    for _ in range(200):
        began = time.monotonic()
        await asyncio.sleep(0.001)
        between = time.monotonic()
        await asyncio.to_thread(time.sleep, 0.001)
        with_timers += between - began
        with_threads += time.monotonic() - between
        # A slow computer delays both.
        assert with_threads < 5 + 20 * with_timers, "threads no longer wake the parent's loop"


if __name__ == "__main__":
    factory = asyncio.new_event_loop
    if sys.argv[1] == "uvloop":
        from uvloop import new_event_loop as factory
    Path(sys.argv[4], "one").mkdir()
    with asyncio.Runner(loop_factory=factory) as runner:
        runner.run(main(sys.argv[2], sys.argv[3], Path(sys.argv[4]).resolve()))

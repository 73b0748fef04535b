"""`Listener` leaks no socket on close and survives accept errors."""

import asyncio
import gc
import socket
import time
from contextlib import ExitStack, closing

import pytest

from mosaik.transport import listener as listener_module
from mosaik.transport.listener import Listener
from tests.waiting import turns, until


def listening() -> socket.socket:
    server = socket.create_server(("127.0.0.1", 0))
    server.setblocking(False)
    return server


async def test_connection_arriving_during_close_is_not_leaked() -> None:
    """With `sock_accept` in a task, this scenario leaks a socket."""
    for _ in range(20):
        server = listening()
        accepted: list[socket.socket] = []
        listener = Listener(server, accepted.append, lambda error: None)
        client = socket.create_connection(server.getsockname())
        await turns()  # the loop may or may not have seen the connection yet
        listener.close()
        listener.close()
        await turns()
        client.close()
        for sock in accepted:
            sock.close()


@pytest.mark.slow
def test_sock_accept_task_leaks_connection_on_cancel() -> None:
    """Planted bug: the leak that `Listener` exists to avoid."""
    with listening() as server, pytest.warns(ResourceWarning, match="unclosed <socket"):
        run_and_collect(server)


def run_and_collect(server: socket.socket) -> None:
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(accept_and_cancel(server))
    gc.collect()


async def accept_and_cancel(server: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    task = loop.create_task(loop.sock_accept(server))
    await turns()
    with socket.create_connection(server.getsockname()):
        await turns()  # the loop sees the connection and accepts it
        await turns()  # the task is scheduled with the result, but has not run yet
        task.cancel()
        await asyncio.wait([task])


async def test_listener_resumes_after_accept_error(monkeypatch: pytest.MonkeyPatch) -> None:
    class Failing(socket.socket):
        failures = 1

        def accept(self) -> tuple[socket.socket, object]:
            if self.failures:
                self.failures -= 1
                raise OSError(24, "Too many open files")
            return super().accept()

    server = Failing(socket.AF_INET, socket.SOCK_STREAM)
    server.bind(("127.0.0.1", 0))
    server.listen()
    server.setblocking(False)
    errors: list[OSError] = []
    arrived = asyncio.get_running_loop().create_future()
    listener = Listener(server, arrived.set_result, errors.append)
    client = socket.create_connection(server.getsockname())
    sock = await arrived
    assert [error.errno for error in errors] == [24]
    sock.close()
    client.close()
    listener.close()


@pytest.mark.parametrize("age", [None, 600.0], ids=["room", "old"])
async def test_new_connection_waits_only_while_it_would_replace_a_young_one(
    age: float | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener_module, "_GRACE", 600.0)
    server, accepted, ages = listening(), list[socket.socket](), [age, 0.0, 0.0]

    def next_victim() -> float | None:
        current = ages.pop() if len(ages) > 1 else ages[0]
        return None if current is None else time.monotonic() - current

    listener = Listener(server, accepted.append, print, next_victim)
    with closing(listener), socket.create_connection(server.getsockname()):
        await until(lambda: len(ages) < 3)
        assert not accepted
        await until(lambda: accepted)
    accepted[0].close()


async def test_flood_of_young_connections_uses_up_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener_module, "_GRACE", 0.05)
    server, accepted = listening(), list[socket.socket]()
    listener = Listener(server, accepted.append, print, lambda: time.monotonic() + 600)
    with closing(listener), ExitStack() as stack:
        for _ in range(50):
            stack.enter_context(socket.create_connection(server.getsockname()))
        await until(lambda: len(accepted) == 50)
    for sock in accepted:
        sock.close()

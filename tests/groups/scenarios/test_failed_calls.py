"""A call that has failed frees its command without the help of the garbage collector."""

import asyncio
import gc
from contextlib import contextmanager
from dataclasses import dataclass
from weakref import WeakValueDictionary

import pytest

from mosaik import Digest, blocking
from mosaik.client.dispatch import intake
from mosaik.errors import ImportStopped, Offline, OutcomeUnknown
from mosaik.machines import StateMachine
from tests.groups.lagging import hold_applying
from tests.support.fakes import KEY
from tests.support.members import SERVING
from tests.waiting import until

SIZE, TIMEOUT = 2**17, 0.03
ERRORS = (Offline, OutcomeUnknown, ImportStopped)
CALLS = {
    "execute": lambda target, order: target.execute(order, timeout=TIMEOUT),
    "execute_many": lambda target, order: target.execute_many([order] * 2, timeout=TIMEOUT),
    "execute_each": lambda target, order: target.execute_each([order], timeout=TIMEOUT),
}


@dataclass
class Order:
    note: bytes = b""


class Orders(StateMachine[Order, None, None]):
    command_type, query_type, result_type = Order, None, None

    def signature(self):
        return Digest("orders")

    def reset(self):
        pass

    def apply(self, command, context):
        pass

    def query(self, query):
        pass


class Uploads:
    """Makes commands, and knows which of them still exist."""

    def __init__(self):
        self.alive, self.failures = WeakValueDictionary(), 0

    def new(self):
        order = Order(bytes(SIZE))
        self.alive[id(order)] = order
        return order


@contextmanager
def without_collector():
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


@pytest.mark.parametrize("caller", ["member", "client"])
async def test_failed_calls_free_their_commands(members, monkeypatch, caller):
    monkeypatch.setattr(intake, "MAX_CALL_BYTES", 8 * SIZE)
    member = await members.start(SERVING, machine=Orders, consensus={"max_pending_bytes": 8 * SIZE})
    uploads = Uploads()

    async def upload(call):
        try:
            await call(target, uploads.new())
        except ERRORS:
            uploads.failures += 1

    def in_task(target, order):
        return asyncio.create_task(target.execute(order, timeout=TIMEOUT))

    async with member.client(Orders()) as client:
        target = client if caller == "client" else member.group
        await target.execute(Order(), timeout=60)
        with without_collector():
            with hold_applying(member):
                await asyncio.gather(*map(upload, [*CALLS.values(), in_task] * 8))
            await target.execute(Order(), timeout=60)
            await until(lambda: not uploads.alive)
    assert uploads.failures == 32


async def test_failed_calls_of_a_thread_free_their_commands(members):
    member = await members.start(SERVING, machine=Orders, memory_links=False)
    uploads = Uploads()

    def upload(call):
        try:
            call(client, uploads.new())
        except ERRORS:
            uploads.failures += 1

    client = blocking.Client("app", bootstrap=member.addresses, key=KEY, machine=Orders())
    try:
        await asyncio.to_thread(client.execute, Order(), timeout=60)
        with without_collector():
            with hold_applying(member):
                for call in CALLS.values():
                    await asyncio.to_thread(upload, call)
            await asyncio.to_thread(client.execute, Order(), timeout=60)
            await until(lambda: not uploads.alive)
    finally:
        await asyncio.to_thread(client.close)
    assert uploads.failures == 3

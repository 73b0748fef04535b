"""gRPC's standard health service, ``grpc.health.v1``. Any client that can connect may ask it.

A member is SERVING while it serves its group. As in etcd, that needs no leader, and the only service that
it knows is the whole server, whose name is empty.
"""

import asyncio
from contextlib import suppress

from mosaik.etcd.call import Rpc
from mosaik.etcd.status import Code, StatusError


async def serve_check(call: Rpc, is_serving: asyncio.Event, patience: float) -> None:
    """Answer gRPC's health Check, after waiting up to ``patience`` seconds for the group to start."""
    if (await call.receive()).service:
        raise StatusError(Code.NOT_FOUND, "unknown service")
    with suppress(TimeoutError):
        async with asyncio.timeout(patience):
            await is_serving.wait()
    await call.send({"status": "SERVING" if is_serving.is_set() else "NOT_SERVING"})


async def serve_watch(call: Rpc, is_serving: asyncio.Event) -> None:
    """Answer gRPC's health Watch: send the current status, and SERVING once the group has started.

    The call then stays open. When the group stops, `Front` ends this call like all others.
    """
    if (await call.receive()).service:
        await call.send({"status": "SERVICE_UNKNOWN"})
    else:
        if not is_serving.is_set():
            await call.send({"status": "NOT_SERVING"})
            await is_serving.wait()
        await call.send({"status": "SERVING"})
    await asyncio.Future[None]()

"""A process that competes for a lock and reports what it believes, for `fencing`.

Its events carry times of the monotonic clock, which all processes of a machine share:

- ``held``: at the time ``at``, the lease was promised to last ``until`` a later time.
- ``released``: from the time ``at``, the holder no longer relies on that promise.
- ``wrote``: the group accepted a write that was conditional on the lease, at ``revision``.
- ``refused``: the group refused such a write. ``is_held`` is what the holder believed afterwards.

SIGHUP makes it release the lock and queue again. SIGUSR1 and SIGUSR2 move its wall clock.
"""

import asyncio
import json
import os
import signal
import sys
import time
from contextlib import suppress
from functools import partial
from typing import Final

from mosaik import Client, GroupKey, MosaikError
from mosaik.coordination import KV, Lock, LockLease
from mosaik.machines.key_value import LeaseIsAlive, Put
from mosaik.transport.tls import TlsTransport
from tests.campaigns.workloads.clients import key_value

__all__ = ["TTL"]

TTL: Final = 2.0
#: Seconds between two writes of the holder.
_WRITE_INTERVAL: Final = 0.1


def _report(event: str, lease: LockLease, **fields: object) -> None:
    print(json.dumps({"event": event, "token": lease.token, **fields}), flush=True)


async def _write(store: KV, lease: LockLease) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(TTL / 4):
            outcome = await store.transaction(when=[LeaseIsAlive(lease.id)], then=[Put("k", b"")])
        if not outcome:
            _report("refused", lease, is_held=lease.is_held)
        else:
            _report("wrote", lease, revision=outcome.revision)


async def _hold(store: KV, lease: LockLease, release: asyncio.Event) -> None:
    while not release.is_set():
        # Read the clock first. A pause in between then shortens the promise, and never extends it.
        now, remaining = time.monotonic(), lease.remaining
        if remaining:
            _report("held", lease, at=now, until=now + remaining)
        await _write(store, lease)  # After a loss, this is the late write of a careless holder.
        if not remaining:
            break
        await asyncio.sleep(_WRITE_INTERVAL)
    else:
        _report("released", lease, at=time.monotonic())


async def _compete(network: str, key_file: str, source: str, *addresses: str) -> None:
    release, parent = asyncio.Event(), os.getppid()
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, release.set)
    client = Client(
        network,
        bootstrap=addresses,
        key=GroupKey.from_file(key_file),
        machine=key_value.with_jumping_clock(),
        transport=partial(TlsTransport, source=source),
    )
    print(json.dumps({"event": "ready"}), flush=True)
    while os.getppid() == parent:
        with suppress(MosaikError):
            async with Lock(client, "lock", ttl=TTL) as lease:
                release.clear()
                await _hold(KV(client), lease, release)


if __name__ == "__main__":
    asyncio.run(_compete(*sys.argv[1:]))

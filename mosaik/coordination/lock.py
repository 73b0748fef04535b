"""`Lock`, a distributed mutex with fencing tokens.

One command creates a lease and queues it, and one command releases the lock and grants it to the
next waiter. That waiter already has a long poll open for the event of its own grant. So a handoff
takes one commit, and wakes one process.

Only the reply to that command names the lease, and the reply may be lost. So each request has a random
nonce, by which a caller that fails or is cancelled withdraws it. The withdrawal follows the request's
outcome in the same session, after which the group applies no delayed copy of the request.
"""

import asyncio
import os
from typing import Any, Final

from msgspec.structs import replace

from mosaik._util.loops import shielded
from mosaik.coordination.lease import Lease, clean_up, deliver
from mosaik.coordination.target import RETRY_DELAY, Target, check_target, execute, query
from mosaik.errors import (
    Compacted,
    ConfigError,
    LockUnavailable,
    MosaikError,
    Offline,
    QueryOffline,
)
from mosaik.machines.key_value import Acquire, Claim, GetClaim, GetLock, LockState
from mosaik.machines.key_value.leases import grant_key
from mosaik.machines.key_value.requests import Withdraw
from mosaik.state_machine.protocol.events import MAX_WAIT, EventRequest


def _owner(target: Target) -> str:
    return f"{target.node_name} pid {os.getpid()}"


class LockLease(Lease):
    """A lease that holds a lock. Releasing it releases the lock.

    Attributes:
        token: The fencing token. Each holder of the lock has a higher one than all before it. Send
            it with every write to another system, and let that system refuse a lower token than
            the highest that it has seen. A token can have 16 digits.
    """

    token: int = 0


class Lock:
    """A lock in a `KeyValue` group. Waiters acquire it in the order in which they asked.

    ``async with lock as lease`` acquires and releases it; see `acquire` and `Lease` for the errors.
    Several tasks may share one `Lock`, and exclude each other. It is not reentrant.

    Args:
        target: A `Client` or a `Group`.
        name: The lock's name. Locks and elections share their names, which are separate from keys.
        ttl: Seconds after which the group takes the lock from a holder that has stopped renewing.
            It should be several times the election timeout, so that the lock survives a failover.
        timeout: Seconds to wait for the lock. None waits without limit, and 0 does not queue.
        value: What `state` reports about the holder, such as a host name.

    Raises:
        ConfigError, FrameTooLarge: An argument is invalid or exceeds its limit.
    """

    def __init__(
        self,
        target: Target,
        name: str,
        *,
        ttl: float = 10.0,
        timeout: float | None = None,
        value: bytes = b"",
    ) -> None:
        if timeout is not None and not timeout >= 0:
            raise ConfigError(f"timeout must be None or 0 or more seconds, not {timeout}")
        self.name: Final = name
        self._target: Final = check_target(target)
        self._timeout: Final = timeout
        self._request: Final = Acquire(name, ttl, value, wait=timeout != 0, owner=_owner(target))
        #: The leases of the open ``async with`` blocks. All but the last are lost.
        self._entered: Final[list[tuple[object, LockLease]]] = []

    async def acquire(self) -> LockLease:
        """Wait for the lock. A call that fails or is cancelled leaves the queue before it raises.

        That takes up to two seconds if the group is unavailable, and then continues in the background
        for as long as the client or group is open.
        A waiter whose lease is lost during an outage joins the queue again, at its end.

        Returns:
            The lease, which is renewed in the background until it is released.

        Raises:
            LockUnavailable: The timeout expired. With a timeout of 0, the lock is held, or the
                group did not reply within the TTL.
            Offline, OutcomeUnknown: The group was unavailable for the target's own timeout.
        """
        timer = asyncio.timeout(self._request.ttl if self._timeout == 0 else self._timeout)
        try:
            async with timer:
                while (lease := await self._attempt()) is None:
                    pass
        except TimeoutError:
            raise LockUnavailable(
                f"the lock {self.name!r} was not acquired within "
                f"{self._timeout or self._request.ttl:g} s: it is held, or the group is unavailable"
            ) from None
        return lease

    async def _attempt(self) -> LockLease | None:
        """Join the lock's queue with a new lease, and return the lease once it holds the lock.

        Return None if the lease is lost before the lock is granted.
        """
        sent_at = asyncio.get_running_loop().time()
        request = replace(self._request, nonce=int.from_bytes(os.urandom(8)) >> 1)
        reply = asyncio.ensure_future(execute(self._target, request))
        try:
            claim = await shielded(reply)
        except asyncio.CancelledError, MosaikError:
            await clean_up(self._withdraw(request, reply))
            raise
        if claim is None:
            raise LockUnavailable(f"the lock {self.name!r} is held; pass a timeout to wait for it")
        lease = LockLease(self._target, claim.lease, self._request.ttl, sent_at)
        try:
            lease.token = claim.token or await self._wait_for_grant(lease, claim.revision)
        finally:
            is_acquired = lease.token > 0 and lease.is_held
            if not is_acquired:
                await lease.release()
        return lease if is_acquired else None

    async def _withdraw(self, request: Acquire, reply: asyncio.Future[Claim | None]) -> None:
        await asyncio.wait([reply])
        if not isinstance(reply.exception(), Offline):  # That means that it was not applied.
            await deliver(self._target, Withdraw(request.nonce))

    async def _wait_for_grant(self, lease: Lease, since: int) -> int:
        """Wait until the lock is granted to ``lease``, and return the fencing token.

        Return 0 if the lease is lost first.
        """
        key, wait = grant_key(self.name, lease.id), min(lease.ttl, MAX_WAIT)
        request = EventRequest(key, False, since, wait=wait)
        while lease.is_held:
            try:
                if request.since is None:
                    claim = await query(self._target, GetClaim(lease.id))
                    if claim is None or claim.token:
                        return claim.token if claim else 0
                    request = replace(request, since=claim.revision, skip=0)
                page = await self._target.read_events(request)
                if page.events:
                    return page.events[0].revision
                request = page.next_request(request)
            except Compacted:
                request = replace(request, since=None)
            except QueryOffline:
                await asyncio.sleep(RETRY_DELAY)
        return 0

    async def state(self) -> LockState:
        """Return the holder and the number of waiters, as of a linearizable read."""
        return await query(self._target, GetLock(self.name))

    async def __aenter__(self) -> LockLease:
        lease = await self.acquire()
        self._entered.append((asyncio.current_task(), lease))
        return lease

    async def __aexit__(self, *exception: Any) -> None:
        # A block may be left by another task than entered it, as in an `AsyncExitStack`.
        task = asyncio.current_task()
        entry = next((each for each in self._entered if each[0] is task), self._entered[0])
        self._entered.remove(entry)
        await entry[1].__aexit__(*exception)

"""The holder's side of a lease. The group's side is `mosaik.machines.key_value.leases`.

Theory of operation
-------------------
The group keeps a lease for at least its TTL after a confirmed grant or renewal was sent. So the
holder reads its monotonic clock before it sends one, and trusts the lease for `TRUSTED_FRACTION` of
the TTL from then. The margin covers a leader whose clock runs faster than the holder's.

The deadline is compared with the clock on every access. A process that was paused therefore sees the
loss before any of its timers has run. A loss is final, even if a late renewal succeeds.

A renewal overtakes the holder's other calls, and needs no session: a late copy only prolongs the lease.
A release keeps its place behind those calls. An expiry would overtake them, and let the next holder of a
lock in before the last one's writes. So the holder renews the lease until its release is applied.
"""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final, Self

from mosaik._util.loops import require_loop
from mosaik.coordination.target import RETRY_DELAY, Target, cluster_of, execute, execute_urgent
from mosaik.errors import LeaseLost, MosaikError, Offline, OutcomeUnknown, QueryOffline
from mosaik.machines.key_value import Renew, Revoke
from mosaik.machines.key_value.requests import Withdraw

#: The part of the TTL for which the holder trusts a grant or renewal.
TRUSTED_FRACTION: Final = 0.9
#: The part of the TTL after which the holder renews.
_RENEW_FRACTION: Final = 0.25
#: Seconds that a caller waits for a revocation, which then continues in the background.
_CLEANUP_WAIT: Final = 2.0
#: The timeout of a revocation through a `Group`, where a backlog of feeds can outlast the usual one. After
#: it, the revocation starts again at the end of that backlog.
_REVOCATION_TIMEOUT: Final = 600.0

#: The event loop holds only weak references to tasks.
_cleanups: Final[set[asyncio.Task[None]]] = set()


async def deliver(target: Target, revocation: Revoke | Withdraw) -> None:
    """Send a command that ends a lease, and retry until it is applied or refused, or the target closes.

    The retries do not stop after the lease's time to live (TTL), because a lease does not age while the group
    has no leader.
    """
    with suppress(MosaikError):
        while True:
            with suppress(Offline, OutcomeUnknown):
                await execute(target, revocation, _REVOCATION_TIMEOUT)
                return
            await asyncio.sleep(RETRY_DELAY)


async def clean_up(work: Coroutine[Any, Any, None]) -> None:
    """Run ``work``, which ends a lease, in a background task, and wait up to two seconds for it.

    The task continues after that time, and also if the caller is cancelled.
    """
    task = asyncio.create_task(work)
    _cleanups.add(task)
    task.add_done_callback(_cleanups.discard)
    await asyncio.wait([task], timeout=_CLEANUP_WAIT)


class Lease:
    """A lease that this process holds and renews in the background. `KV.lease` returns one.

    The lease ends when it is released, or when the group has seen no renewal for its time to live (TTL). The
    keys that were put with the lease are then deleted. The holder considers the lease lost before the group
    can end it. It also does so as soon as it learns that the group has started again as a new cluster, as
    after a restore. `is_held` and `check` read the clock, so they are correct right after a pause of the
    process.

    A change of leader never shortens a lease. It can extend a lease by the time without a leader, plus about
    a fifth of the TTL or half a second, whichever is longer. Setting the wall clock has no effect.

    Leaving an ``async with`` block releases the lease. If it was lost meanwhile, that raises `LeaseLost`,
    unless the block is already raising another exception.

    Attributes:
        id: The lease's id in the group.
        ttl: The lease's time to live in seconds.
    """

    def __init__(self, target: Target, id: int, ttl: float, sent_at: float) -> None:
        self.id: Final = id
        self.ttl: Final = ttl
        self._target: Final = target
        self._loop: Final = asyncio.get_running_loop()
        #: The loop time before the last confirmed grant or renewal was sent.
        self._sent_at = sent_at
        #: Why the lease is no longer held, or empty.
        self._ending = ""
        self._is_released = False
        self._renewer: Final = self._loop.create_task(self._keep_alive())
        cluster = cluster_of(target)
        granted_by = cluster.value
        #: Resolved by the first contact with another cluster, and cancelled when the lease ends.
        self._moved: Final = cluster.until(lambda now: granted_by not in (b"", now))
        self._moved.add_done_callback(lambda _: self._renewer.cancel())
        self._renewer.add_done_callback(lambda _: self._moved.cancel())

    @property
    def remaining(self) -> float:
        """The seconds for which the lease is certain to last without a renewal. 0 once it has ended."""
        left = self._sent_at + self.ttl * TRUSTED_FRACTION - self._loop.time()
        return 0.0 if self._ending or self._moved.done() else max(left, 0.0)

    @property
    def is_held(self) -> bool:
        """True until the lease is released or may have expired. It never becomes True again."""
        return self.remaining > 0

    def check(self) -> None:
        """Raise `LeaseLost` unless the lease is held."""
        if not self.is_held:
            reason = self._ending or f"no renewal was confirmed within its TTL of {self.ttl:g} s"
            if self._moved.done() and not self._moved.cancelled():
                reason = "another cluster has replaced the one that granted it"
            raise LeaseLost(
                f"lease {self.id} is no longer held: {reason}. Stop the work that depends on it"
            )

    async def lost(self) -> None:
        """Wait until the lease is no longer held, because it was lost or released."""
        require_loop(self._loop, self)
        if self.is_held:
            await asyncio.wait([self._renewer])

    async def _keep_alive(self) -> None:
        try:
            while self.is_held:
                await asyncio.sleep(self._sent_at + self.ttl * _RENEW_FRACTION - self._loop.time())
                if self.is_held:
                    async with asyncio.timeout(self.remaining):
                        await self._renew()
        except TimeoutError:
            pass
        except MosaikError as error:
            self._ending = f"it cannot be renewed ({error})"
        finally:
            self._sent_at = float("-inf")

    async def _renew(self) -> None:
        sent_at = self._loop.time()
        try:
            is_alive = await execute_urgent(self._target, Renew(self.id))
        except Offline, OutcomeUnknown, QueryOffline:
            await asyncio.sleep(RETRY_DELAY)
            return
        if not is_alive:
            self._ending = "the group has ended it"
        elif self.is_held:
            self._sent_at = sent_at

    async def release(self) -> None:
        """End the lease, after the commands that were submitted before. Calling this again does nothing.

        It does not raise if the group is unavailable. It then returns after two seconds, and keeps
        trying for as long as the client or group is open. Otherwise the lease ends after its TTL.
        """
        require_loop(self._loop, self)
        if self._is_released:
            return
        self._is_released = True
        if self.is_held:
            self._ending = "it was released"
        self._renewer.cancel()
        await clean_up(self._revoke())

    async def _revoke(self) -> None:
        prolonging = asyncio.create_task(self._prolong())
        try:
            await deliver(self._target, Revoke(self.id))
        finally:
            prolonging.cancel()

    async def _prolong(self) -> None:
        while True:
            await asyncio.sleep(self.ttl * _RENEW_FRACTION)
            with suppress(MosaikError):
                await execute_urgent(self._target, Renew(self.id))

    async def __aenter__(self) -> Self:
        if not self.is_held:
            await self.release()
            self.check()
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        was_lost = not self._is_released and not self.is_held
        await self.release()
        if was_lost and error is None:
            self.check()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} {'held' if self.is_held else 'ended'}>"

"""The blocking forms of the handles in `mosaik.coordination`."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from typing import Any, Final, Generic, Self, TypeVar, overload

from mosaik import coordination as aio
from mosaik._system.gevent import caller_liveness
from mosaik.blocking.client import Client
from mosaik.blocking.group import Group
from mosaik.blocking.handle import Handle, call, iterate, read, unwrap, waits
from mosaik.blocking.loop import current
from mosaik.coordination.watching import DEFAULT_TIMEOUT
from mosaik.errors import LeaseLost
from mosaik.machines.protocol.events import Event

A = TypeVar("A")
L = TypeVar("L", bound=aio.Lease)
V = TypeVar("V")

#: A blocking connection to a group.
Target = Client[Any, Any, Any] | Group[Any, Any, Any]


def unwrap_target(target: Target) -> aio.Target:
    """Return the asynchronous client or group of this process."""
    handle: Handle[aio.Target] = target
    return unwrap(handle)


class Watch(Handle[aio.Watch[V]], Generic[V]):
    """An endless iterator over events, with the guarantees of `mosaik.coordination.Watch`.

    Use it from one thread at a time, in the process that created it.
    """

    def __init__(self, wrapped: aio.Watch[V]) -> None:
        super().__init__(wrapped)
        #: The step whose outcome the caller has not received. It continues between two calls of
        #: `poll`, so that no event is missed and a lost quorum is still reported.
        self._step: asyncio.Task[Event[V]] | None = None

    @property
    def revision(self) -> int | None:
        """The ``since`` with which a new watch would continue this one. None before it has started."""

        def revision(events: aio.Watch[V]) -> int | None:
            step = self._step
            if step is not None and step.done() and step.exception() is None:
                return step.result().revision - 1
            return events.revision

        return read(self, revision)

    def poll(self, timeout: float | None) -> Event[V] | None:
        """Return the next event, or None if none arrives within ``timeout`` seconds."""

        async def wait(events: aio.Watch[V]) -> asyncio.Task[Event[V]] | None:
            if self._step is None:
                self._step = current().spawn(events.__anext__())
                # An error that the caller never asks for need not be logged.
                self._step.add_done_callback(lambda step: step.cancelled() or step.exception())
            await asyncio.wait([self._step], timeout=timeout)
            return self._step if self._step.done() else None

        step = call(self, wait)
        if step is None:
            return None
        self._step = None
        return step.result()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event[V]:
        event = self.poll(None)
        assert event is not None
        return event

    def __del__(self) -> None:
        step = self._step
        if step is not None and not step.done() and not self._is_inherited:
            step.get_loop().call_soon_threadsafe(step.cancel)


@overload
def watch(
    target: Target,
    key: str = "",
    *,
    type: type[V],
    exact: bool = False,
    since: int | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Watch[V]: ...
@overload
def watch(
    target: Target,
    key: str = "",
    *,
    type: Any = Any,
    exact: bool = False,
    since: int | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Watch[Any]: ...
def watch(
    target: Target,
    key: str = "",
    *,
    type: Any = Any,
    exact: bool = False,
    since: int | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Watch[Any]:
    """Watch the events that a `Machine` emits; see `mosaik.coordination.watch`."""
    return Watch(
        aio.watch(unwrap_target(target), key, type=type, exact=exact, since=since, timeout=timeout)
    )


class Lease(Handle[aio.Lease]):
    """A lease that this process holds; see `mosaik.coordination.Lease`.

    mosaik's thread renews it, also while the holder's thread computes or blocks. Poll `is_held`, call
    `check`, or wait with `lost`. A forked child does not hold its parent's leases and cannot release
    them.

    Attributes:
        id: The lease's id in the group.
        ttl: Its time to live in seconds.
    """

    def __init__(self, wrapped: aio.Lease) -> None:
        super().__init__(wrapped)
        self.id: Final = wrapped.id
        self.ttl: Final = wrapped.ttl

    # These three read the clock in the caller's thread, so they see a loss even if the loop is stuck.

    @property
    def remaining(self) -> float:
        """The seconds for which the lease is certain to last without a renewal. 0 once it has ended."""
        return 0.0 if self._is_inherited else unwrap(self).remaining

    @property
    def is_held(self) -> bool:
        """True until the lease is released or may have expired."""
        return self.remaining > 0

    def check(self) -> None:
        """Raise `LeaseLost` unless the lease is held."""
        if self._is_inherited:
            raise LeaseLost(f"lease {self.id} belongs to the parent of this process")
        unwrap(self).check()

    def lost(self, timeout: float | None = None) -> bool:
        """Wait at most ``timeout`` seconds until the lease is lost or released. Return True if it is."""
        if self.is_held:
            with suppress(TimeoutError):
                call(self, lambda lease: lease.lost(), timeout=timeout)
        return not self.is_held

    def release(self) -> None:
        """Stop renewing the lease and end it. Calling this again does nothing."""
        if not self._is_inherited:
            current().finish(unwrap(self).release)

    def __enter__(self) -> Self:
        if not self.is_held:
            self.release()
            self.check()
        return self

    def __exit__(self, *exception: Any) -> None:
        if not self._is_inherited:
            current().finish(lambda: unwrap(self).__aexit__(*exception))


class LockLease(Lease):
    """A lease that holds a lock. Releasing it releases the lock.

    Attributes:
        token: The fencing token; see `mosaik.coordination.LockLease`.
    """

    token: int = 0

    def __init__(self, wrapped: aio.LockLease) -> None:
        super().__init__(wrapped)
        self.token = wrapped.token


def _acquire(handle: Handle[A], acquire: Callable[[A], Awaitable[L]]) -> L:
    """Obtain a lease that is released if the caller is interrupted, or when the interpreter exits."""
    is_daemon = threading.current_thread().daemon  # True in a spawned greenlet too.
    is_running = caller_liveness()
    thread = current()

    async def work(wrapped: A) -> L:
        lease = await acquire(wrapped)

        async def release_at_exit() -> None:
            # A daemon thread may still be in its critical section, so its lease has to expire.
            if not (is_daemon and is_running()):
                await lease.release()

        thread.at_exit[id(lease)] = release_at_exit
        thread.spawn(lease.lost()).add_done_callback(lambda _: thread.at_exit.pop(id(lease)))
        return lease

    return call(handle, work, undo=lambda lease: lease.release())


class KV(Handle[aio.KV]):
    """The keys and values of a blocking `Client` or `Group`; see `mosaik.coordination.KV`."""

    def __init__(self, target: Target) -> None:
        def create() -> aio.KV:
            return aio.KV(unwrap_target(target))

        super().__init__(create(), create)

    get = waits(aio.KV.get)
    read = waits(aio.KV.read)
    count = waits(aio.KV.count)
    page = waits(aio.KV.page)
    revision = waits(aio.KV.revision)
    delete = waits(aio.KV.delete)
    delete_prefix = waits(aio.KV.delete_prefix)
    transaction = waits(aio.KV.transaction)
    compact = waits(aio.KV.compact)
    usage = waits(aio.KV.usage)
    set_quota = waits(aio.KV.set_quota)
    set_history = waits(aio.KV.set_history)
    revoke_lease = waits(aio.KV.revoke_lease)
    lease_info = waits(aio.KV.lease_info)

    def items(self, prefix: str = "", *, revision: int = 0) -> Generator[aio.Item]:
        """Yield all items with a prefix in the order of their keys, reading one `page` at a time."""
        return iterate(self, lambda kv: kv.items(prefix, revision=revision))

    def put(
        self, key: str, value: bytes, *, ttl: float | None = None, lease: Lease | None = None
    ) -> int:
        """Set a key, and return the revision of the put."""
        attached = unwrap(lease) if lease else None
        return call(self, lambda kv: kv.put(key, value, ttl=ttl, lease=attached))

    def compare_and_swap(
        self,
        key: str,
        expected: bytes | None,
        value: bytes | None,
        *,
        ttl: float | None = None,
        lease: Lease | None = None,
    ) -> bool:
        """Change a key only if it has the expected value, and return whether it had."""
        attached = unwrap(lease) if lease else None
        return call(
            self, lambda kv: kv.compare_and_swap(key, expected, value, ttl=ttl, lease=attached)
        )

    def lease(self, ttl: float = 10.0) -> Lease:
        """Create a lease, which is renewed in the background until it is released."""
        return Lease(_acquire(self, lambda kv: kv.lease(ttl)))

    def watch(
        self,
        key: str = "",
        *,
        exact: bool = False,
        since: int | None = None,
        details: bool = False,
        timeout: float = DEFAULT_TIMEOUT,
    ) -> Watch[bytes | None]:
        """Watch the puts and deletes of the keys with a prefix. A delete has the value None."""
        return Watch(
            unwrap(self).watch(key, exact=exact, since=since, details=details, timeout=timeout)
        )


class Lock(Handle[aio.Lock]):
    """A distributed lock, with the arguments and errors of `mosaik.coordination.Lock`.

    ``with lock as lease`` acquires and releases it. Several threads and forked processes may share one
    `Lock`, and exclude each other. It is not reentrant.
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
        def create() -> aio.Lock:
            return aio.Lock(unwrap_target(target), name, ttl=ttl, timeout=timeout, value=value)

        super().__init__(create(), create)
        self.name: Final = name
        #: The thread and the lease of each open ``with`` block. All but the last are lost.
        self._entered: Final[list[tuple[int, LockLease]]] = []

    state = waits(aio.Lock.state)

    def acquire(self) -> LockLease:
        """Wait for the lock. A call that fails or is interrupted leaves the queue."""
        return LockLease(_acquire(self, aio.Lock.acquire))

    def __enter__(self) -> LockLease:
        lease = self.acquire()
        self._entered.append((threading.get_ident(), lease))
        return lease

    def __exit__(self, *exception: Any) -> None:
        # A block may be left by another thread than entered it, as in a generator.
        entered, thread = self._entered[::-1], threading.get_ident()
        entry = next((each for each in entered if each[0] == thread), entered[-1])
        self._entered.remove(entry)
        entry[1].__exit__(*exception)


class Election(Handle[aio.Election]):
    """An election, with the arguments and errors of `mosaik.coordination.Election`."""

    def __init__(self, target: Target, name: str, *, ttl: float = 10.0) -> None:
        def create() -> aio.Election:
            return aio.Election(unwrap_target(target), name, ttl=ttl)

        super().__init__(create(), create)
        self.name: Final = name

    leader = waits(aio.Election.leader)

    def campaign(self, value: bytes, *, timeout: float | None = None) -> LockLease:
        """Wait until this process is the leader, and return the lease that makes it so."""
        return LockLease(_acquire(self, lambda each: each.campaign(value, timeout=timeout)))

    def resign(self) -> None:
        """Release the lease of the last `campaign` that was won, so that the next candidate leads."""
        current().finish(unwrap(self).resign)

    def observe(self, *, timeout: float = DEFAULT_TIMEOUT) -> Generator[aio.Holder | None]:
        """Yield the current leader, and then each change. None means that there is no leader."""
        return iterate(self, lambda election: election.observe(timeout=timeout))

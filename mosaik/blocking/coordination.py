"""The blocking forms of the key-value store, locks, elections and watches of `mosaik.coordination`."""

import asyncio
import math
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from functools import wraps
from typing import Any, Concatenate, Final, Self, cast, overload

from mosaik import coordination as aio
from mosaik._system.gevent import caller_liveness
from mosaik.blocking.client import Client
from mosaik.blocking.group import Group
from mosaik.blocking.handle import Handle, call, iterate, read, unwrap, waits
from mosaik.blocking.limits import Failure, Limit, lock_failure, query_failure, write_failure
from mosaik.blocking.loop import current
from mosaik.coordination.target import MEMBER_TIMEOUT
from mosaik.coordination.watching import DEFAULT_TIMEOUT
from mosaik.errors import LeaseLost
from mosaik.protocol.calls.results import Consistency
from mosaik.state_machine.protocol.events import Event

#: Seconds that a release waits for a loop that does not run. The lease then expires by itself.
_RELEASE_WAIT: Final = 2.0

#: A blocking connection to a group.
Target = Client[Any, Any, Any] | Group[Any, Any, Any]


def unwrap_target(target: Target) -> aio.Target:
    """Return the asynchronous `Client` or `Group` that a blocking one wraps in this process."""
    handle: Handle[aio.Target] = target
    return unwrap(handle)


class _OnTarget[A](Handle[A]):
    """The base class of `KV`, `Lock` and `Election`, which send their requests through a client or a group.

    `create` makes the asynchronous object, and is called again in a forked child process.
    """

    def __init__(self, target: Target, create: Callable[[aio.Target], A]) -> None:
        super().__init__(create(unwrap_target(target)), lambda: create(unwrap_target(target)))
        self._target: Final = target

    def _request_timeout(self, failure: Failure) -> float | None:
        if isinstance(self._target, Group):
            return MEMBER_TIMEOUT
        return self._target._request_timeout(failure)  # pyright: ignore[reportPrivateUsage]


class Watch[V](Handle[aio.Watch[V]]):
    """An endless iterator over events, with the guarantees of `mosaik.coordination.Watch`.

    Use it from one thread at a time, in the process that created it.
    """

    def __init__(self, wrapped: aio.Watch[V], timeout: float) -> None:
        super().__init__(wrapped)
        self._next_limit: Final = Limit(None, query_failure, max_silence=timeout)
        #: The step whose outcome the caller has not received. It continues between two calls of
        #: `poll`, so that no event is missed and a lost quorum is still reported.
        self._step: asyncio.Task[Event[V]] | None = None

    @property
    def revision(self) -> int | None:
        """The value to pass as ``since`` to a new watch, so that it continues after the last event returned.

        It is None before this watch has started.
        """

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

        limit = self._next_limit if timeout is None else Limit(timeout)
        try:
            step = call(self, wait, limit=limit)
        except TimeoutError:  # The loop does not run, so no event has arrived.
            return None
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
            current().call_soon(step.cancel)


@overload
def watch[V](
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
        aio.watch(unwrap_target(target), key, type=type, exact=exact, since=since, timeout=timeout),
        timeout,
    )


class Lease(Handle[aio.Lease]):
    """A lease that this process holds: a claim in the group that expires unless it is renewed.

    See `mosaik.coordination.Lease`. mosaik's background thread renews the lease, also while the holder's
    thread computes or blocks. Poll `is_held`, call `check`, or wait with `lost`. A forked child does not hold
    its parent's leases and cannot release them.

    Attributes:
        id: The lease's id in the group.
        ttl: The lease's time to live in seconds.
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
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        # No wait outlasts the lease, because a loop that does not run would not report the loss.
        while (wait := min(self.remaining, deadline - time.monotonic())) > 0:
            with suppress(TimeoutError):
                call(self, lambda lease: lease.lost(), timeout=wait)
        return not self.is_held

    def release(self) -> None:
        """Stop renewing the lease and end it. Calling this again does nothing."""
        if not self._is_inherited:
            current().finish(unwrap(self).release, _RELEASE_WAIT)

    def __enter__(self) -> Self:
        if not self.is_held:
            self.release()
            self.check()
        return self

    def __exit__(self, *exception: Any) -> None:
        if self._is_inherited:
            return
        is_released = current().finish(lambda: unwrap(self).__aexit__(*exception), _RELEASE_WAIT)
        if not is_released and exception[0] is None:
            self.check()


class LockLease(Lease):
    """A lease that holds a lock. Releasing it releases the lock.

    Attributes:
        token: The fencing token; see `mosaik.coordination.LockLease`.
    """

    token: int = 0

    def __init__(self, wrapped: aio.LockLease) -> None:
        super().__init__(wrapped)
        self.token = wrapped.token


def _lock_limit(timeout: float | None, ttl: float) -> Limit:
    return Limit(ttl if timeout == 0 else timeout, lock_failure)


def _acquire[A, L: aio.Lease](
    handle: Handle[A], acquire: Callable[[A], Awaitable[L]], limit: Limit
) -> L:
    """Await `acquire` on the background event loop, and return the lease that it obtains.

    The lease is released if the caller is interrupted, and when the interpreter exits. If its holder is a
    daemon thread that is still running at the exit, the lease is left to expire, because that thread may
    still be in its critical section.
    """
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

    return call(handle, work, undo=lambda lease: lease.release(), limit=limit)


class _CallersKV(aio.KV):
    """A `mosaik.coordination.KV` whose reads run on the calling thread instead of the event loop.

    The object takes the place of the asynchronous client to which a `KV` sends queries. Its `query` method
    calls the blocking client instead.
    """

    def __init__(self, client: Client[Any, Any, Any]) -> None:
        self._target = cast("aio.Target", self)
        self._client: Final = client

    async def query(self, request: object, consistency: Consistency = Consistency.STRONG) -> Any:
        return self._client.query(request, consistency)


def _queries[**P, T](
    method: Callable[Concatenate[aio.KV, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[KV, P], T]:
    """Make a blocking method from a `KV` coroutine that awaits only queries.

    With a client, the coroutine may run on the calling thread. Otherwise it runs on the event loop, as with
    `waits`.
    """
    on_loop = waits(method, query_failure)

    def blocking(self: KV, /, *args: P.args, **kwargs: P.kwargs) -> T:
        if (on_caller := self._on_caller) is None:  # pyright: ignore[reportPrivateUsage]
            return on_loop(self, *args, **kwargs)
        steps = method(on_caller, *args, **kwargs)
        try:
            while True:
                steps.send(None)  # It is suspended only by `asyncio.sleep(0)`, which needs no loop.
        except StopIteration as finished:
            result: T = finished.value
            return result

    return wraps(method)(blocking)


class KV(_OnTarget[aio.KV]):
    """The keys and values of a blocking `Client` or `Group`; see `mosaik.coordination.KV`."""

    def __init__(self, target: Target) -> None:
        super().__init__(target, aio.KV)
        self._on_caller: Final = _CallersKV(target) if isinstance(target, Client) else None

    get = _queries(aio.KV.get)
    read = _queries(aio.KV.read)
    count = _queries(aio.KV.count)
    page = _queries(aio.KV.page)
    revision = _queries(aio.KV.revision)
    delete = waits(aio.KV.delete, write_failure)
    delete_prefix = waits(aio.KV.delete_prefix, write_failure)
    transaction = waits(aio.KV.transaction, write_failure)
    compact = waits(aio.KV.compact, write_failure)
    usage = waits(aio.KV.usage, query_failure)
    set_quota = waits(aio.KV.set_quota, write_failure)
    set_history = waits(aio.KV.set_history, write_failure)
    revoke_lease = waits(aio.KV.revoke_lease, write_failure)
    lease_info = waits(aio.KV.lease_info, query_failure)

    def items(self, prefix: str = "", *, revision: int = 0) -> Generator[aio.Item]:
        """Yield all items with a prefix in the order of their keys, reading one `page` at a time."""
        return iterate(
            self, lambda kv: kv.items(prefix, revision=revision), self._limit(query_failure)
        )

    def put(
        self, key: str, value: bytes, *, ttl: float | None = None, lease: Lease | None = None
    ) -> int:
        """Set a key, and return the store's revision (its change counter) after the write.

        The key is deleted after ``ttl`` seconds, or when ``lease`` ends. Pass at most one of the two.
        """
        attached = unwrap(lease) if lease else None
        limit = self._limit(write_failure)
        return call(self, lambda kv: kv.put(key, value, ttl=ttl, lease=attached), limit=limit)

    def compare_and_swap(
        self,
        key: str,
        expected: bytes | None,
        value: bytes | None,
        *,
        ttl: float | None = None,
        lease: Lease | None = None,
    ) -> bool:
        """Change a key only if it has the expected value, and return whether it had.

        An ``expected`` of None means that the key must not exist, and a ``value`` of None deletes the key.
        ``ttl`` and ``lease`` are as for `put`.
        """
        attached = unwrap(lease) if lease else None
        return call(
            self,
            lambda kv: kv.compare_and_swap(key, expected, value, ttl=ttl, lease=attached),
            limit=self._limit(write_failure),
        )

    def lease(self, ttl: float = 10.0) -> Lease:
        """Create a lease that expires ``ttl`` seconds after its last renewal.

        The lease is renewed in the background until it is released. A key that is `put` with the lease is
        deleted when the lease ends.
        """
        return Lease(_acquire(self, lambda kv: kv.lease(ttl), self._limit(write_failure)))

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
            unwrap(self).watch(key, exact=exact, since=since, details=details, timeout=timeout),
            timeout,
        )


class Lock(_OnTarget[aio.Lock]):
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
        super().__init__(
            target, lambda it: aio.Lock(it, name, ttl=ttl, timeout=timeout, value=value)
        )
        self._acquire_limit: Final = _lock_limit(timeout, ttl)
        self.name: Final = name
        #: The thread and the lease of each open ``with`` block. All but the last are lost.
        self._entered: Final[list[tuple[int, LockLease]]] = []

    state = waits(aio.Lock.state, query_failure)

    def acquire(self) -> LockLease:
        """Wait for the lock, and return the lease that holds it. Release the lease to release the lock.

        A call that fails or is interrupted is removed from the queue of waiters.
        """
        return LockLease(_acquire(self, aio.Lock.acquire, self._acquire_limit))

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


class Election(_OnTarget[aio.Election]):
    """An election, with the arguments and errors of `mosaik.coordination.Election`."""

    def __init__(self, target: Target, name: str, *, ttl: float = 10.0) -> None:
        super().__init__(target, lambda it: aio.Election(it, name, ttl=ttl))
        self._ttl: Final = ttl
        self.name: Final = name

    leader = waits(aio.Election.leader, query_failure)

    def campaign(self, value: bytes, *, timeout: float | None = None) -> LockLease:
        """Wait until this process wins the election, and return the lease that keeps it the leader.

        Observers see ``value`` as the leader's value. Raise `LockUnavailable` after ``timeout`` seconds.
        """
        limit = _lock_limit(timeout, self._ttl)
        return LockLease(_acquire(self, lambda each: each.campaign(value, timeout=timeout), limit))

    def resign(self) -> None:
        """Release the lease of the last `campaign` that was won, so that the next candidate leads."""
        current().finish(unwrap(self).resign, _RELEASE_WAIT)

    def observe(self, *, timeout: float = DEFAULT_TIMEOUT) -> Generator[aio.Holder | None]:
        """Yield the current leader, and then each change. None means that there is no leader."""
        limit = Limit(None, query_failure, max_silence=timeout)
        return iterate(self, lambda election: election.observe(timeout=timeout), limit)

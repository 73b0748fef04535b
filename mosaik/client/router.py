"""The choice of the member that a client uses.

Theory of operation
-------------------
A client uses one member at a time. Any member will do, because a follower forwards commands. The
leader is better, because it saves a round trip and fails only when a failover is needed anyway.

Without a connection, the router dials all known addresses, a moment apart, and takes the first member
that answers. The known addresses are the bootstrap addresses and those from the latest `Status`.

While the client has calls, the router looks for a better member: the leader, or any member that can
serve commands if the current one cannot. It keeps the current connection until it has a better one,
so a leader that the client cannot reach costs only a few dials. Before it switches, it lets the
current member answer the commands that it has, which keeps them in order.

Failed searches back off exponentially, with jitter. Otherwise a thousand clients would occupy the
members with TLS handshakes during an election.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from mosaik.client.connection import Connection, Credentials, MemberUnavailable, connect
from mosaik.client.dispatcher import Dispatcher
from mosaik.errors import DialCause, DialError, MosaikError
from mosaik.groups.clients.wire import ALL_ANSWERED, Member, Replies
from mosaik.transport.contract import CloseReason, Transport

log = logging.getLogger("mosaik.client")

#: Seconds after which the next address is dialled although the previous one has not answered.
_STAGGER: Final = 0.25
#: Seconds between searches. The delay doubles after each failure.
_MIN_DELAY: Final = 0.05
#: Its maximum while calls cannot be served; if a member may also be overloaded; and otherwise.
_MAX_URGENT_DELAY: Final = 1.0
_MAX_OVERLOAD_DELAY: Final = 4.0
_MAX_DELAY: Final = 10.0
#: The most addresses that are learned from members.
_MAX_ADDRESSES: Final = 64


class Router:
    """The task that keeps a dispatcher connected to the best reachable member.

    Args:
        transport: Dials the members.
        credentials: What the client presents and requires.
        bootstrap: The addresses to try first.
        dispatcher: Gets the connections.
    """

    def __init__(
        self,
        transport: Transport,
        credentials: Credentials,
        bootstrap: Sequence[str],
        dispatcher: Dispatcher,
    ) -> None:
        self._transport = transport
        self._credentials = credentials
        self._bootstrap = bootstrap
        self._dispatcher = dispatcher
        self._learned: list[str] = []
        #: The address of the last member that failed. It is tried last.
        self._failed = ""
        #: Set when the connection closes or the member's status changes.
        self._changed = asyncio.Event()
        self._delay = _MIN_DELAY
        self._connected_at = float("-inf")
        self._task = asyncio.get_running_loop().create_task(self._run(), name="mosaik client")

    async def close(self) -> None:
        """Stop searching and close the connection."""
        self._task.cancel()
        await asyncio.wait([self._task])
        if (connection := self._dispatcher.connection) is not None:
            connection.link.close(CloseReason.SUCCESS, "the client was closed")
        await self._transport.close()

    async def _run(self) -> None:
        while True:
            self._changed.clear()
            current = self._dispatcher.connection
            if current is None:
                await self._reconnect()
            elif current.status.draining:
                await self._improve(current)
            elif current.is_leader and not current.status.problem:
                await self._changed.wait()
            elif current.status.problem:
                # Give the election time, because no other member is likely to be better yet.
                await self._wait(current.welcome.heartbeat_interval)
                if not self._changed.is_set() and self._dispatcher.is_waiting():
                    await self._improve(current)
            else:
                await self._dispatcher.wait_for_call(self._changed)
                if not self._changed.is_set():
                    await self._improve(current)

    async def _reconnect(self) -> None:
        # Do not spin if a member accepts the client and then disconnects it at once.
        await self._wait(self._connected_at + _MIN_DELAY - asyncio.get_running_loop().time())
        found, errors = await self._search(self._addresses(), lambda _: True)
        if found is not None:
            self._use(found)
            return
        # A node that is unreachable now may yet accept the client.
        if not any(isinstance(error, DialError) for error in errors):
            self._dispatcher.on_refused(errors[0])
        causes = {error.cause for error in errors if isinstance(error, DialError)}
        may_be_overloaded = causes & {DialCause.TIMEOUT, DialCause.TLS}
        await self._back_off(_MAX_OVERLOAD_DELAY if may_be_overloaded else _MAX_URGENT_DELAY)

    async def _improve(self, current: Connection) -> None:
        status = current.status
        if status.problem:
            own = _addresses_of(m for m in status.members if m.peer == current.link.remote)
            addresses = [a for a in self._addresses() if a not in (*own, current.address)]
        else:
            addresses = _addresses_of(m for m in status.members if m.peer == status.leader)

        def is_better(other: Connection) -> bool:
            if current.link.closed or current.status.draining:
                return True
            return not other.status.problem and (other.is_leader or bool(current.status.problem))

        found, _ = await self._search(addresses, is_better, until_changed=not status.draining)
        if found is None:
            await self._back_off(_MAX_URGENT_DELAY if status.problem else _MAX_DELAY)
            return
        try:
            if current.status.leader is not None or current.status.draining:
                await self._dispatcher.drain(current.welcome.election_timeout)
        except asyncio.CancelledError:
            found.link.close(CloseReason.SUCCESS, "the client was closed")
            raise
        current.link.close(CloseReason.SUCCESS, "the client moved to another member")
        self._dispatcher.detach("the client moved to another member", is_unknown=True)
        self._use(found)

    def _use(self, connection: Connection) -> None:
        dispatcher = self._dispatcher

        def on_replies(replies: Replies) -> None:
            if replies.status is not None:
                self._learn(replies.status.members)
                self._delay = _MIN_DELAY
                self._changed.set()
            dispatcher.on_replies(replies)

        def on_close(code: int, reason: str) -> None:
            if dispatcher.connection is connection:
                log.info("the connection to %s closed: %s", connection.address, reason)
                self._failed = connection.address
                self._changed.set()
                dispatcher.detach(
                    f"the connection to {connection.address} closed: {reason}",
                    is_unknown=code != ALL_ANSWERED,
                )

        log.debug("connected to %s", connection.address)
        self._learn(connection.status.members)
        self._delay = _MIN_DELAY
        self._connected_at = asyncio.get_running_loop().time()
        connection.start(on_replies, on_close, dispatcher.is_waiting)
        dispatcher.attach(connection)

    def _learn(self, members: Iterable[Member]) -> None:
        # Keep the older addresses too: a member that is cut off lists only itself.
        newest_first = dict.fromkeys((*_addresses_of(members), *self._learned))
        self._learned = list(newest_first)[:_MAX_ADDRESSES]

    def _addresses(self) -> list[str]:
        addresses = dict.fromkeys((*self._learned, *self._bootstrap))
        return sorted(addresses, key=lambda address: address == self._failed)

    async def _search(
        self,
        addresses: Sequence[str],
        accepts: Callable[[Connection], bool],
        *,
        until_changed: bool = False,
    ) -> tuple[Connection | None, list[MosaikError]]:
        """Return the first accepted connection to one of the addresses, and the errors so far.

        With ``until_changed``, give up when the current connection closes or reports a new status.
        """
        found: list[Connection] = []
        errors: list[MosaikError] = []

        async def attempt(address: str) -> None:
            try:
                connection = await connect(self._transport, address, self._credentials)
            except MosaikError as error:
                errors.append(error)
                if isinstance(error, MemberUnavailable):
                    self._learn(error.members)
                if self._dispatcher.connection is None:
                    self._dispatcher.dial_error = _most_specific(errors)
                return
            if not found and accepts(connection):
                found.append(connection)
            else:
                connection.link.close(CloseReason.SUCCESS, "the client uses another member")

        changed = asyncio.create_task(self._changed.wait())
        stop = {changed} if until_changed else set[asyncio.Task[bool]]()
        attempts: list[asyncio.Task[None]] = []
        remaining = list(reversed(addresses))
        try:
            while (remaining or attempts) and not found and not (stop and changed.done()):
                if remaining:
                    attempts.append(asyncio.create_task(attempt(remaining.pop())))
                await asyncio.wait(
                    {*attempts, *stop},
                    timeout=_STAGGER if remaining else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                attempts = [task for task in attempts if not task.done()]
        except asyncio.CancelledError:
            for connection in found:
                connection.link.close(CloseReason.SUCCESS, "the client was closed")
            raise
        finally:
            for task in (*attempts, changed):
                task.cancel()
        return next(iter(found), None), errors

    async def _back_off(self, limit: float) -> None:
        """Wait before the next search. A delay above ``limit`` ends when the client has a call."""
        delay, self._delay = self._delay, min(2 * self._delay, _MAX_DELAY)
        await self._wait(min(delay, limit))
        if delay > limit:
            with suppress(TimeoutError):
                async with asyncio.timeout(delay - limit):
                    await self._dispatcher.wait_for_call(self._changed)

    async def _wait(self, seconds: float) -> None:
        if seconds <= 0:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds * random.uniform(0.5, 1.0)):  # noqa: S311 - jitter
                await self._changed.wait()


def _addresses_of(members: Iterable[Member]) -> list[str]:
    return [address for member in members for address in member.addresses]


def _most_specific(errors: Sequence[MosaikError]) -> MosaikError:
    """Return the first refusal, or else one error that lists all failures."""
    failures = [error for error in errors if isinstance(error, DialError)]
    if len(failures) < len(errors):
        return next(error for error in errors if not isinstance(error, DialError))
    causes = {error.cause for error in failures}
    return DialError(
        f"no member is reachable: {'; '.join(map(str, failures))}",
        causes.pop() if len(causes) == 1 else DialCause.OTHER,
    )

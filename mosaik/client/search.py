"""The search for a member, for both `Client` and `Operator`.

A search dials the known addresses, a moment apart, and ends with the first member that the caller
accepts. The bootstrap addresses come first. Those that members have named, also during the search,
follow, so that stale ones delay nothing. While the search waits for addresses that do not answer, it
dials the others again.

The clients of one event loop queue for an address. While that queue moves, the address is not silent, and
the next one is not dialled. Otherwise each client of a rush would shake hands with every member.

An address may be a DNS name or a load balancer, and stand for many nodes. If the node that answers
is of no use, the address is therefore dialled again, without the nodes that were met there.

A search returns no member of another cluster, and learns no address from one; see `own_cluster`.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, takewhile
from typing import Any, Final, Protocol

from mosaik._util.pacing import jittered, run_staggered
from mosaik.client.handshake import MemberStarting, MemberUnavailable
from mosaik.client.own_cluster import Affiliation, ClusterConflict, OwnCluster
from mosaik.errors import (
    DialCause,
    DialError,
    GroupMismatch,
    InvalidTicket,
    MosaikError,
    NetworkError,
    PermissionDenied,
)
from mosaik.primitives.ids import Digest, PeerId
from mosaik.protocol.clients.wire import Member
from mosaik.transport.contract import CloseReason, Link

#: The most addresses that are learned from members.
_MAX_ADDRESSES: Final = 64
#: Seconds after which a search that is still running dials an address again.
_REDIAL_DELAY: Final = 1.0
#: Seconds after a member's failure in which its clients keep the others busy with handshakes.
_RUSH: Final = 1.0
#: After a handshake, the members count as busy for this multiple of its duration, up to these seconds.
_BUSY_FACTOR: Final = 4
_MAX_BUSY: Final = 4.0


class _Contact(Protocol):
    @property
    def link(self) -> Link: ...
    @property
    def status(self) -> Affiliation: ...


class MemberSearch[C: _Contact]:
    """The addresses of a group's members, and the search among them.

    Args:
        connect: Connects to an address. It skips the peers in the set, and adds the one it meets.
        stagger: Seconds after which the next address is dialled although the last has not answered.
        mdns: The network whose nodes are looked up by mDNS after the known addresses, or None.
        patience: Returns the seconds for which an address is still worth waiting for after ``stagger``.
        head_start: The least ``stagger`` after the first address, until the client has a cluster.

    Attributes:
        cluster: The cluster whose members are returned.
    """

    def __init__(
        self,
        connect: Callable[[str, set[PeerId]], Awaitable[C]],
        bootstrap: Sequence[str],
        stagger: float,
        mdns: Digest | None = None,
        patience: Callable[[str], float] = lambda _: 0.0,
        head_start: float = 0.0,
    ) -> None:
        self.cluster: Final = OwnCluster(bootstrap, self._find_any)
        self._head_start = head_start
        self._patience = patience
        self._mdns = mdns
        self._connect = connect
        self._bootstrap = list(bootstrap)
        self._stagger = stagger
        #: The addresses that members have named, and those members' cluster.
        self._learned: list[str] = []
        self._learned_from = b""
        #: The addresses that the latest search still waits for, in the order of its dials.
        self._unanswered: list[str] = []
        self._rush_ends = 0.0
        self._busy_until = 0.0

    def learn(self, status: Affiliation) -> None:
        """Remember the member addresses in a status.

        Older addresses are kept too, because a member that is cut off from the others lists only itself.
        """
        if not status.cluster or status.cluster != self.cluster.id:
            return
        if status.cluster != self._learned_from:
            self._learned, self._learned_from = [], status.cluster
        newest_first = dict.fromkeys((*addresses_of(status.members), *self._learned))
        self._learned = list(newest_first)[:_MAX_ADDRESSES]

    def demote(self, address: str) -> None:
        """Move an address to the end of the dialing order, because its member has failed.

        The other addresses are shuffled, so that the member's clients do not all dial the same member next.
        """
        self._rush_ends = asyncio.get_running_loop().time() + _RUSH
        random.shuffle(self._bootstrap)
        for addresses in (self._bootstrap, self._learned):
            addresses.sort(key=address.__eq__)

    def busy_time(self) -> float:
        """Return for how many more seconds the members are probably busy with the handshakes of clients.

        Those handshakes can prolong an election, so the client waits that much longer for one. A search does
        not delay its dials by this time, because a silent address would hold up all later ones.
        """
        return max(self._rush(), self._busy_until - asyncio.get_running_loop().time())

    def _rush(self) -> float:
        """Return the seconds that remain of the period in which a failed member's clients reconnect.

        During that period a slow answer is normal, and more dials would only slow it further.
        """
        return max(0.0, self._rush_ends - asyncio.get_running_loop().time())

    def deferral(self, address: str) -> float:
        """Return the seconds for which a dial to ``address`` should wait before it starts.

        It waits while an address that was dialed earlier is still completing handshakes with other clients.
        """
        earlier = takewhile(address.__ne__, self._unanswered)
        return max(map(self._patience, earlier), default=0.0)

    def shared(self) -> list[str]:
        """Return the bootstrap addresses that no member advertises, such as that of a load balancer.

        Such an address may lead to several members.
        """
        return [address for address in self._bootstrap if address not in self._learned]

    def addresses(self) -> list[str]:
        """Return the known addresses in the order in which they are dialled."""
        return list(dict.fromkeys((*self._bootstrap, *self._learned)))

    async def find(
        self,
        accepts: Callable[[C], bool],
        on_error: Callable[[MosaikError], None],
        *,
        among: Sequence[str] | None = None,
        avoid: Sequence[PeerId] = (),
        stop: asyncio.Event | None = None,
        browse: bool = False,
    ) -> C | None:
        """Dial the known addresses, and return the first connection that passes ``accepts``, or None.

        The other connections are closed. ``among`` replaces the known addresses, and also mDNS unless
        ``browse`` is set. The members in ``avoid`` are skipped.
        """
        found: asyncio.Future[C] = asyncio.get_running_loop().create_future()
        dialled: set[str] = set()
        unanswered = self._unanswered = list[str]()
        networks = [self._mdns] if self._mdns and (among is None or browse) else []
        redials: list[asyncio.Task[None]] = []

        def offer(connection: C) -> bool:
            if not found.done() and accepts(connection):
                found.set_result(connection)
            else:
                connection.link.close(CloseReason.SUCCESS, "the client uses another member")
            return found.done()

        async def attempt(address: str, *, is_from_mdns: bool = False) -> None:
            connect = partial(self._connect_own, is_from_mdns=is_from_mdns)
            visit = partial(self._visit, address, connect, avoid, offer)
            unanswered.append(address)
            await visit(on_error)
            unanswered.remove(address)
            redials.append(asyncio.create_task(redial(visit)))

        async def redial(visit: Callable[[Callable[[MosaikError], None]], Awaitable[None]]) -> None:
            while True:
                await asyncio.sleep(jittered(_REDIAL_DELAY))
                await visit(lambda _: None)

        def next_attempt() -> Coroutine[Any, Any, None] | None:
            for address in self.addresses() if among is None else among:
                if address not in dialled:
                    dialled.add(address)
                    return attempt(address)
            if not networks:
                return None
            return _browse(networks.pop(), partial(attempt, is_from_mdns=True), on_error)

        def stagger() -> float:
            is_first = len(dialled) == 1 and not self.cluster.id
            return max(self._stagger, self._rush(), self._head_start if is_first else 0.0)

        async def wait_for_stop() -> None:
            await (stop or asyncio.Event()).wait()
            await (
                self.cluster.decided()
            )  # Silent addresses make that slower than an operator's stop.

        stopped = asyncio.create_task(wait_for_stop())
        try:
            await run_staggered(
                next_attempt,
                stagger,
                found,
                stopped,
                extension=lambda: max(map(self._patience, unanswered), default=0.0),
            )
        except asyncio.CancelledError:
            if found.done():
                found.result().link.close(CloseReason.SUCCESS, "the client was closed")
            raise
        finally:
            for task in redials:
                task.cancel()
            stopped.cancel()
            found.cancel()
        return None if found.cancelled() else found.result()

    async def _find_any(self, is_wanted: Callable[[Affiliation], bool]) -> str | None:
        """Dial all known addresses at once, and return one whose member passes ``is_wanted``, or None.

        The member may belong to any cluster. A member that refuses the client's ticket, credential or machine
        is taken as a match, because its cluster is unknown.
        """
        found: asyncio.Future[str] = asyncio.get_running_loop().create_future()

        async def attempt(address: str) -> None:
            def offer(connection: C) -> bool:
                connection.link.close(CloseReason.SUCCESS, "the client only asked for the cluster")
                if is_wanted(connection.status) and not found.done():
                    found.set_result(address)
                return found.done()

            def on_error(error: MosaikError) -> None:
                if isinstance(error, MemberUnavailable):
                    counts = is_wanted(error.status)
                else:
                    counts = isinstance(error, PermissionDenied | InvalidTicket | GroupMismatch)
                if counts and not found.done():
                    found.set_result(address)

            await self._visit(address, self._connect, (), offer, on_error)

        attempts = [partial(attempt, address) for address in self.addresses()]
        if self._mdns and self.cluster.id:
            attempts.append(partial(_browse, self._mdns, attempt, lambda _: None))
        await run_staggered(lambda: attempts.pop(0)() if attempts else None, lambda: 0.0, found)
        return found.result() if found.done() else None

    async def _visit(
        self,
        address: str,
        connect: Callable[[str, set[PeerId]], Awaitable[C]],
        avoid: Sequence[PeerId],
        offer: Callable[[C], bool],
        on_error: Callable[[MosaikError], None],
    ) -> None:
        """Dial an address repeatedly, and pass the connection to each node that answers there to ``offer``.

        It stops when ``offer`` returns True or no new node answers. An address may lead to several nodes.
        """
        met = set(avoid)
        for dials in range(_MAX_ADDRESSES):
            before = len(met)
            try:
                if offer(await connect(address, met)):
                    return
            except MosaikError as error:
                if len(met) > before or not dials:
                    on_error(error)
            if len(met) == before or address in self._learned:
                return

    async def _connect_own(self, address: str, met: set[PeerId], *, is_from_mdns: bool) -> C:
        """Connect to a member of the client's cluster, or of a cluster that the client may switch to."""
        admit = partial(self.cluster.admit, address, is_from_mdns=is_from_mdns)
        try:
            connection = await self._timed_connect(address, met)
        except MemberUnavailable as error:
            await admit(error.status.cluster)
            self.learn(error.status)
            raise
        try:
            await admit(connection.status.cluster)
        except BaseException:  # includes cancellation
            connection.link.close(CloseReason.SUCCESS, "the client uses another cluster")
            raise
        self.learn(connection.status)
        return connection

    async def _timed_connect(self, address: str, met: set[PeerId]) -> C:
        now = asyncio.get_running_loop().time
        started_at = now()
        connection = await self._connect(address, met)
        busy_time = min(_BUSY_FACTOR * (now() - started_at), _MAX_BUSY)
        self._busy_until = max(self._busy_until, now() + busy_time)
        return connection


async def _browse(
    network: Digest,
    attempt: Callable[[str], Coroutine[Any, Any, None]],
    on_error: Callable[[MosaikError], None],
) -> None:
    """Try each address that mDNS finds, until the running nodes have had the time to answer."""
    from mosaik.discovery.mdns import FIRST_ANSWERS, Mdns  # Most clients need no discovery.

    mdns, changed, tried = Mdns(network), asyncio.Event(), set[str]()
    try:
        await mdns.start(changed.set)
        async with asyncio.TaskGroup() as attempts:
            with suppress(TimeoutError):
                async with asyncio.timeout(FIRST_ANSWERS):
                    while len(tried) < _MAX_ADDRESSES and await changed.wait():
                        changed.clear()
                        for address in set(chain(*mdns.hints.values())) - tried:
                            tried.add(address)
                            attempts.create_task(attempt(address))
        if not tried:
            on_error(DialError("no node answered by mDNS, which the members must enable too"))
    except NetworkError as error:
        on_error(DialError(str(error)))
    finally:
        mdns.stop()


def addresses_of(members: Iterable[Member]) -> list[str]:
    """Return all addresses of these members."""
    return [address for member in members for address in member.addresses]


def describe_conflict(errors: Iterable[MosaikError]) -> str:
    """Return why the client does not switch to another cluster that it found, or an empty string.

    The text is taken from a `ClusterConflict` among ``errors``, and is meant for the end of an error message.
    """
    return next((f". {each}" for each in errors if isinstance(each, ClusterConflict)), "")


def most_specific(errors: Sequence[MosaikError]) -> MosaikError:
    """Return the error to report for a failed search for a member.

    That is the first error with which a member refused the client, or else one error that lists all failed
    dials.
    """
    errors = [each.refusal if isinstance(each, MemberStarting) else each for each in errors]
    failures = [error for error in errors if isinstance(error, DialError)]
    if len(failures) < len(errors):
        return next(error for error in errors if not isinstance(error, DialError))
    causes = {error.cause for error in failures}
    return DialError(
        f"no member is reachable: {'; '.join(map(str, failures))}. Check that the nodes are "
        "running, and the addresses and the network name",
        causes.pop() if len(causes) == 1 else DialCause.OTHER,
    )

"""The default transport: TLS 1.3 over TCP, each side proven by its Ed25519 key.

Theory of operation
-------------------
TLS proves the keys (see `certificates`). Then the dialling side says hello: network, protocol, a fresh
nonce. The answering side closes with 101 when the network is another one, without naming its own, and
otherwise answers with its own nonce. From both nonces follows the link's `binding`.

In TLS 1.3 a client is done before the server has looked at the client's certificate, so it is the
answered hello, not the end of the handshake, that makes a link.

Strangers are cheap, so what they can hold is bounded: a time limit for handshake and hello together,
and `MAX_HALF_OPEN` of them at a time. When there are more, one goes of the source that has the most of
them, and chance says which. So who comes from elsewhere keeps his, however many others open; and of one
source nobody is sure to lose his, as the oldest would be, whose packets may merely have a long way.
Known peers are bounded too, in total and each.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import socket
from collections import Counter
from collections.abc import Callable, Container, Sequence
from ipaddress import ip_address
from typing import Final

from mosaik._util.descriptors import new_socket
from mosaik._util.logging import RateLimitedLog
from mosaik.errors import (
    BindError,
    ConfigError,
    DialCause,
    DialError,
    LinkClosed,
    ProtocolViolation,
)
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SecretKey
from mosaik.transport.address import HostPort, check_local_address, source_key
from mosaik.transport.announce import AnnouncedAddresses
from mosaik.transport.certificates import client_context, read_peer_id, server_context
from mosaik.transport.connection import Connection
from mosaik.transport.contract import MAX_FIRST_FRAME, MAX_FRAME, CloseReason, Link
from mosaik.transport.dial_errors import (
    combine_errors,
    connect_error,
    handshake_error,
    lookup_error,
)
from mosaik.transport.frames import DATA, Hello, compute_binding
from mosaik.transport.link import BaseLink
from mosaik.transport.listener import Listener
from mosaik.transport.resolver import Resolver

__all__ = ["TlsLink", "TlsTransport"]

#: Connections that have not said hello yet.
MAX_HALF_OPEN: Final = 256
#: Seconds for TLS handshake and hello together.
HANDSHAKE_TIMEOUT: Final = 5.0
#: Links in total, and with one peer.
MAX_LINKS: Final = 4096
MAX_LINKS_PER_PEER: Final = 256
#: Seconds that TLS may take to say goodbye; the peer's close frame has said it already.
SHUTDOWN_TIMEOUT: Final = 1.0
#: Received bytes that may wait for a reader before the sender is held back.
MAX_UNREAD: Final = 1024 * 1024
#: What a frame that waits takes besides its content: an object and its place in the queue. Without it, empty
#: frames would count for nothing.
_FRAME_COST: Final = 64

log = logging.getLogger("mosaik.transport")
_quiet: Final = RateLimitedLog(log)


class TlsLink(BaseLink):
    """A link over one TLS connection. Made by `TlsTransport`."""

    def __init__(
        self,
        connection: Connection,
        remote: PeerId,
        protocol: str,
        initiator: bool,
        binding: bytes,
    ) -> None:
        super().__init__(remote, protocol, initiator, binding)
        self._connection = connection
        self._unread = 0
        self._has_protocol_limit = False  # by the protocol that the link is for
        if not initiator:
            connection.limit_frames(MAX_FIRST_FRAME)

    @property
    def backlog(self) -> int:
        """Bytes handed to `send` and not yet to the kernel."""
        return self._connection.backlog

    @property
    def missing_bytes(self) -> int:
        """Bytes still to come of a frame that has begun to arrive; 0 between frames."""
        return self._connection.missing_bytes

    def send(self, frame: bytes) -> None:
        """Queues a frame. Does nothing on a closed link.

        Raises:
            FrameTooLarge: it exceeds `MAX_FRAME`.
        """
        if self._end is not None:
            return
        self.check_size(frame)
        if not self._connection.send(DATA, frame):
            _quiet.warning("%s (%s) is too slow and was cut off", self.remote.short, self.protocol)
            self._stopped = True
            self._mark_closed(CloseReason.TOO_MANY, "the peer is too slow", died=False)

    def close(self, code: int = CloseReason.SUCCESS, reason: str = "") -> None:
        """Sends what is queued, then why, and ends the link."""
        if self._end is None:
            self._stopped = True
            self._connection.close(code, reason)
            self._mark_closed(code, reason, died=False)

    def limit_frames(self, size: int, *, once: bool = False) -> None:
        """Ends the link when a longer frame arrives, by its header, before it is kept."""
        self._has_protocol_limit = True
        if self._end is None:
            self._connection.limit_frames(size, once=once)

    def _on_handler_set(self) -> None:
        if not self._has_protocol_limit:
            self._connection.limit_frames(MAX_FRAME)

    # What the connection calls.

    def frame_received(self, frame: bytes) -> None:
        """A frame came."""
        self._deliver(frame)

    def frame_failed(self, error: Exception) -> None:
        """A frame could not be handled."""
        self._handler_failed(error)

    def connection_closed(self, code: int, reason: str, died: bool) -> None:
        """The other side closed, or its socket did."""
        self._mark_closed(code, reason, died)

    # A reader that does not read holds the sender back.

    def _on_enqueue(self, size: int) -> None:
        before, self._unread = self._unread, self._unread + size + _FRAME_COST
        if before <= MAX_UNREAD < self._unread:
            self._connection.transport.pause_reading()

    def _on_dequeue(self, size: int) -> None:
        before, self._unread = self._unread, self._unread - size - _FRAME_COST
        if self._unread <= MAX_UNREAD < before and not self._connection.lost.done():
            self._connection.transport.resume_reading()


def _ip(source: str) -> str:
    try:
        return str(ip_address(source))
    except ValueError as error:
        raise ConfigError(
            f"{source!r} cannot be dialled from: write an IP address of this machine, without a port"
        ) from error


class TlsTransport:
    """Dials and accepts links over TLS 1.3.

    Args:
        secret: this node's key.
        network: the network's id; nobody of another one gets past the hello.
        listen: ``host:port``; port 0 takes a free one.
        advertise: what others shall dial, where that is not the address listened on.
        source: the IP address to dial from; the system chooses when not given.
        bootstrap: the node's bootstrap addresses. When listening on all interfaces, the routes to them show
            which addresses to announce.

    Raises:
        ConfigError: an address is none.
    """

    def __init__(
        self,
        secret: SecretKey,
        network: Digest,
        *,
        listen: str = "127.0.0.1:0",
        advertise: Sequence[str] = (),
        source: str | None = None,
        bootstrap: Sequence[str] = (),
    ) -> None:
        self.peer: Final = secret.peer
        self._network = network
        self._listen = HostPort.parse(listen)
        self._source = None if source is None else (_ip(source), 0)
        self._addresses = tuple(str(HostPort.parse(address)) for address in advertise)
        self._bootstrap = [HostPort.parse(address) for address in bootstrap]
        #: Set when listening on all interfaces without ``advertise``.
        self._announced: AnnouncedAddresses | None = None
        self._server_context = server_context(secret)
        self._client_context = client_context(secret)
        self._quiet = RateLimitedLog(log)
        self._accept: Callable[[Link], None] = _refuse
        self._listener: Listener | None = None
        self._half_open: dict[asyncio.Task[None], bytes] = {}  # and the source of each
        self._resolver = Resolver()
        self._connections: dict[Connection, PeerId] = {}
        self._links_per_peer: Counter[PeerId] = Counter()

    @property
    def addresses(self) -> tuple[str, ...]:
        """Where this node can be dialled, after `start`. They can change if it listens on all interfaces."""
        return self._addresses if self._announced is None else self._announced.current()

    async def start(self, accept: Callable[[Link], None]) -> None:
        """Listens; ``accept`` is called with every authenticated link that arrives.

        Raises:
            BindError: the address is in use, or not this machine's; or ``source`` is not.
        """
        self._accept = accept
        if self._source is not None:
            # Now: later every dial would fail, and the node would merely stay alone.
            check_local_address(self._source[0])
        listener = await _listening_socket(self._listen)
        bound, port = listener.getsockname()[:2]
        if not self._addresses:
            if ip_address(bound).is_unspecified:
                self._announced = AnnouncedAddresses(
                    listener, self._bootstrap, self._source and self._source[0]
                )
            else:
                self._addresses = (str(HostPort(self._listen.host, port)),)
        self._listener = Listener(listener, self._start_handshake, self._on_accept_error)

    async def close(self) -> None:
        """Ends every link and stops listening."""
        self._resolver.close()
        if self._listener is not None:
            self._listener.close()
        tasks = list(self._half_open)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        for connection in list(self._connections):
            if connection.receiver is not None:
                connection.receiver.connection_closed(
                    CloseReason.GRACEFUL_SHUTDOWN, "this node shut down", False
                )
            connection.close(CloseReason.GRACEFUL_SHUTDOWN, "the node shut down")
        lost = [connection.lost for connection in self._connections]
        if lost:  # a connection aborts itself after its linger, and TLS after its own
            await asyncio.wait(lost)

    # Accepting.

    def _on_accept_error(self, error: OSError) -> None:
        self._quiet.warning("cannot accept a connection: %s", error)

    def _start_handshake(self, sock: socket.socket) -> None:
        try:
            host, port = sock.getpeername()[:2]
        except OSError:  # it is gone already
            sock.close()
            return
        self._evict_half_open()
        connection = Connection(self._on_initiator_hello, str(HostPort(host, port)))
        task = asyncio.create_task(self._handshake(sock, connection), name="mosaik handshake")
        self._half_open[task] = source_key(host)

        def done(_: asyncio.Task[None]) -> None:
            self._half_open.pop(task, None)
            if not connection.connected:  # else the socket is the event loop's to close
                sock.close()

        task.add_done_callback(done)

    def _evict_half_open(self) -> None:
        if len(self._half_open) < MAX_HALF_OPEN:
            return
        [(busiest, _)] = Counter(self._half_open.values()).most_common(1)
        candidates = [task for task, source in self._half_open.items() if source == busiest]
        victim = random.choice(candidates)  # noqa: S311 - no secret
        del self._half_open[victim]
        victim.cancel()
        self._quiet.warning("more than %d half-open connections", MAX_HALF_OPEN)

    async def _handshake(self, sock: socket.socket, connection: Connection) -> None:
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                await loop.connect_accepted_socket(
                    lambda: connection,
                    sock,
                    ssl=self._server_context,
                    ssl_handshake_timeout=HANDSHAKE_TIMEOUT,
                    ssl_shutdown_timeout=SHUTDOWN_TIMEOUT,
                )
                await connection.established
        except TimeoutError:
            self._quiet.warning("%s stalled in the handshake", connection.peername)
            connection.abort()
        except LinkClosed as error:
            if error.code == CloseReason.UNEXPECTED_CLOSE:
                # It saw who we are, and was not looking for us.
                log.debug("%s left without a word", connection.peername)
            else:
                self._quiet.warning("%s was not admitted: %s", connection.peername, error)
        except ConnectionResetError:
            log.debug("%s left without a word", connection.peername)  # as above
        except OSError as error:  # ssl.SSLError is one
            self._quiet.warning("%s was not admitted: %s", connection.peername, error)
        except asyncio.CancelledError:
            connection.abort()
            raise

    def _on_initiator_hello(self, connection: Connection, body: bytes) -> TlsLink:
        """Someone dialled and said hello: answers, and hands the link to the node."""
        theirs, remote = _parse(connection, body)
        if theirs.network != self._network:
            raise LinkClosed(CloseReason.DIFFERENT_NETWORK, "this node is of another network")
        if remote == self.peer:
            raise LinkClosed(CloseReason.NOT_ALLOWED, "a node does not speak to itself")
        if (
            len(self._connections) >= MAX_LINKS
            or self._links_per_peer[remote] >= MAX_LINKS_PER_PEER
        ):
            raise LinkClosed(CloseReason.TOO_MANY, "too many links")
        ours = Hello.fresh(self._network, theirs.protocol)
        connection.write(ours.frame())
        binding = compute_binding(remote, self.peer, theirs, ours)
        link = TlsLink(connection, remote, theirs.protocol, False, binding)
        self._register(connection, remote)
        self._accept(link)
        return link

    # Dialling.

    async def dial(
        self,
        address: str,
        protocol: str,
        *,
        expect: PeerId | None = None,
        avoid: Container[PeerId] = (),
        timeout: float = 5.0,
    ) -> Link:
        """Connects to whoever listens at an address; see `Transport.dial`.

        Raises:
            DialError: nobody, or somebody else, answered in time.
        """
        deadline = asyncio.get_running_loop().time() + timeout
        failures: dict[str, DialError] = {}
        hosts: list[HostPort] = []
        try:
            target = HostPort.parse(address)
            async with asyncio.timeout_at(deadline):
                hosts = [
                    HostPort(host, target.port) for host in await self._resolver.resolve(target)
                ]
        except (ConfigError, OSError, ValueError) as error:  # TimeoutError is an OSError
            failures[address] = lookup_error(error)
        for tried, host in enumerate(hosts, 1):
            remaining = deadline - asyncio.get_running_loop().time()
            if remaining <= 0:
                break  # another time chance begins with others
            # Who is frozen does not take all of the time; who is far away needs a good deal of it.
            host_timeout = remaining if tried == len(hosts) else min(remaining, timeout / 2)
            try:
                return await self._dial_host(host, protocol, expect, avoid, host_timeout)
            except (OSError, ValueError, DialError, LinkClosed, ProtocolViolation) as error:
                failures[str(host)] = handshake_error(error)
        raise combine_errors(address, protocol, failures)

    async def _dial_host(
        self,
        host: HostPort,
        protocol: str,
        expect: PeerId | None,
        avoid: Container[PeerId],
        timeout: float,
    ) -> Link:
        links: list[TlsLink] = []
        ours = Hello.fresh(self._network, protocol)

        def on_hello(connection: Connection, body: bytes) -> TlsLink:
            link = self._on_acceptor_hello(connection, body, ours)
            links.append(link)
            return link

        deadline = asyncio.get_running_loop().time() + timeout
        try:
            async with asyncio.timeout_at(deadline):
                connected = await _connected_socket(host, self._source)
        except OSError as error:  # TimeoutError is one
            raise connect_error(error) from error
        connection = Connection(on_hello, str(host))
        try:
            async with asyncio.timeout_at(deadline):
                await asyncio.get_running_loop().create_connection(
                    lambda: connection,
                    sock=connected,
                    ssl=self._client_context,
                    server_hostname="",  # names prove nothing here, so none is sent
                    ssl_handshake_timeout=timeout,
                    ssl_shutdown_timeout=SHUTDOWN_TIMEOUT,
                )
                self._check_peer(_remote(connection), expect, avoid)
                connection.write(ours.frame())
                await connection.established
        except BaseException:  # a cancelled dial, too, leaves no connection
            connection.abort()
            raise
        return links[0]

    def _check_peer(self, remote: PeerId, expect: PeerId | None, avoid: Container[PeerId]) -> None:
        if remote == self.peer:
            raise DialError("that is this node itself", DialCause.SELF)
        if expect is not None and remote != expect:
            raise DialError(
                f"{remote.short} answered, not {expect.short} (wrong peer)", DialCause.WRONG_PEER
            )
        if remote in avoid:
            raise DialError(f"{remote.short} answered, and is known", DialCause.WRONG_PEER)

    def _on_acceptor_hello(self, connection: Connection, body: bytes, ours: Hello) -> TlsLink:
        theirs, remote = _parse(connection, body)
        if theirs.network != ours.network or theirs.protocol != ours.protocol:
            raise LinkClosed(CloseReason.PROTOCOL_VIOLATION, "the hello answers another one")
        binding = compute_binding(self.peer, remote, ours, theirs)
        self._register(connection, remote)
        return TlsLink(connection, remote, ours.protocol, True, binding)

    def _register(self, connection: Connection, remote: PeerId) -> None:
        self._connections[connection] = remote
        self._links_per_peer[remote] += 1
        if self._announced is not None and (
            local := connection.transport.get_extra_info("sockname")
        ):
            self._announced.record_link(local[0], HostPort.parse(connection.peername).host)

        def forget(_: asyncio.Future[None]) -> None:
            del self._connections[connection]
            self._links_per_peer[remote] -= 1
            if not self._links_per_peer[remote]:
                del self._links_per_peer[remote]

        connection.lost.add_done_callback(forget)


def _refuse(link: Link) -> None:
    link.close(CloseReason.CANCELLED, "not listening")


def _remote(connection: Connection) -> PeerId:
    return read_peer_id(connection.transport.get_extra_info("ssl_object"))


def _parse(connection: Connection, body: bytes) -> tuple[Hello, PeerId]:
    try:
        return Hello.parse(body), _remote(connection)
    except ProtocolViolation as error:
        raise LinkClosed(CloseReason.PROTOCOL_VIOLATION, str(error)) from error


async def _connected_socket(host: HostPort, source: tuple[str, int] | None) -> socket.socket:
    """Connects to a numeric address. The socket is made here so that a forked child can give it up."""
    family = socket.AF_INET6 if ":" in host.host else socket.AF_INET
    sock = new_socket(family, protocol=socket.IPPROTO_TCP)
    try:
        if source is not None:
            sock.bind(source)
        await asyncio.get_running_loop().sock_connect(sock, tuple(host))
    except BaseException:  # a cancelled dial, too, leaves no socket
        sock.close()
        raise
    return sock


async def _listening_socket(address: HostPort) -> socket.socket:
    loop = asyncio.get_running_loop()
    listener: socket.socket | None = None
    try:
        results = await loop.getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        family, _, _, _, sockaddr = results[0]
        listener = new_socket(family, protocol=socket.IPPROTO_TCP)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(sockaddr)
        listener.listen(1024)
    except OSError as error:
        if listener is not None:
            with contextlib.suppress(OSError):
                listener.close()
        raise BindError(
            f"cannot listen on {address}: {error.strerror}; stop whoever uses it, choose another "
            "address with listen='HOST:PORT', or let the system choose a port with port 0"
        ) from error
    return listener

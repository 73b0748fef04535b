"""Discovery on the local network with multicast DNS (RFC 6762 and 6763), through `zeroconf`.

Theory of operation
-------------------
A node announces its id and addresses under a name that begins with a hash of its network id. The id
itself would let a listener gossip, so it is not announced, and neither is anything about groups.

Anyone can announce anything, and the announcement of a killed node stays in caches for many minutes.
So it is only a hint: the peer is dialled, authenticated and backed off like any other.

`zeroconf` parses whatever arrives. It therefore runs on a thread with a limited share of the processor.

The thread polls the host's interfaces, and starts afresh when they change. Linux lets a socket join a
multicast group on only 20 interfaces, so each `_Responder` serves a few, and announces their addresses.
"""

import asyncio
import math
import os
import socket
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AsyncExitStack, suppress
from functools import partial
from importlib.util import find_spec
from ipaddress import IPv4Interface, ip_address
from typing import TYPE_CHECKING, Final, NamedTuple

from mosaik._system.gevent import has_gevent
from mosaik._system.interfaces import is_running
from mosaik._util.logging import RateLimitedLog, get_logger
from mosaik._util.loops import run_to_completion
from mosaik._util.pacing import PacedSelector
from mosaik.errors import ConfigError, NetworkError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.transport.address import HostPort

if TYPE_CHECKING:
    from zeroconf import Zeroconf

log = get_logger("mosaik.discovery")

SERVICE: Final = "_mosaik._tcp.local."
#: Seconds in which the running nodes answer. They cover two queries, and an answer that is held back
#: for a second because it was just sent.
FIRST_ANSWERS: Final = 2.5
#: The most hints, and addresses in each. The oldest hint is dropped; gossip finds the other nodes.
MAX_HINTS: Final = 64
_MAX_ADDRESSES: Final = 8
#: Seconds between two checks of the host's interfaces.
_POLL_INTERVAL: Final = 2.0


class _Responder(NamedTuple):
    """The local IPv4 addresses on which one instance of `zeroconf` runs, and what it announces."""

    interfaces: list[str]
    announced: Sequence[str]


def require_mdns(*, is_tcp: bool) -> None:
    """Raise `ConfigError` if mDNS cannot be used."""
    if not is_tcp:
        raise ConfigError("mdns works only with the default transport; pass bootstrap addresses")
    if find_spec("zeroconf") is None:
        raise ConfigError("mdns needs zeroconf; to add it: pip install 'mosaik-raft[mdns]'")


class Mdns:
    """Announces this node and finds the other nodes of its network by multicast DNS.

    It uses the interface of the ``listen`` address, or all interfaces if that address names none.
    """

    def __init__(self, network: Digest, listen: str = "0.0.0.0:0") -> None:
        #: The addresses of each announced peer. The thread replaces the mapping and never changes it.
        self.hints: Mapping[PeerId, tuple[str, ...]] = {}
        self._prefix = Digest.hash(b"mosaik mdns 1\0", network).hex()[:16]
        self._name = f"{self._prefix}-{os.urandom(8).hex()}"
        self._listen = HostPort.parse(listen)
        self._by_name: dict[str, tuple[PeerId, tuple[str, ...]]] = {}
        self._local: Mapping[IPv4Interface, int | None] = {}
        self._answered_at = math.inf
        self._started: Future[None] = Future()
        self._stop: Future[None] = Future()
        self._stopped: Future[None] = Future()

    @property
    def is_waiting(self) -> bool:
        """True until the running nodes have had the time to answer."""
        return time.monotonic() < self._answered_at

    async def start(
        self,
        on_change: Callable[[], None],
        me: PeerId | None = None,
        addresses: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        """Start the thread that searches for peers, and that announces the node ``me`` if it is given.

        ``on_change`` is called on this event loop when `hints`, the peers found so far, changes. The thread
        calls ``addresses`` to get the node's addresses. Call `stop` or `close` afterwards, also if this
        raises `NetworkError`.
        """
        if has_gevent():  # The thread would be a greenlet, inside the caller's event loop.
            raise NetworkError(
                "cannot use mDNS in a process that gevent has patched; use bootstrap addresses"
            )
        notify = partial(asyncio.get_running_loop().call_soon_threadsafe, on_change)

        def run() -> None:
            try:
                new_loop = partial(asyncio.SelectorEventLoop, PacedSelector())
                with asyncio.Runner(loop_factory=new_loop) as runner:
                    runner.run(self._serve(notify, me, addresses))
            except Exception as error:
                if self._started.done():
                    raise
                remedy = "allow UDP port 5353 on an IPv4 interface, or use bootstrap addresses"
                self._started.set_exception(NetworkError(f"cannot use mDNS: {error}; {remedy}"))
            finally:
                self._stopped.set_result(None)

        self._started.set_running_or_notify_cancel()  # A cancelled caller must not cancel it.
        threading.Thread(target=run, name="mosaik mdns", daemon=True).start()
        await asyncio.wrap_future(self._started)

    def stop(self) -> None:
        """Tell the thread to withdraw the announcement and end."""
        self._stop.set_result(None)

    async def close(self) -> None:
        """Stop, and wait until the thread has closed its sockets."""
        self.stop()
        if self._started.running() or self._started.done():
            await run_to_completion(asyncio.wrap_future(self._stopped))

    async def _serve(
        self,
        notify: Callable[[], object],
        me: PeerId | None,
        addresses: Callable[[], Sequence[str]],
    ) -> None:
        stop = asyncio.wrap_future(self._stop)
        quiet = RateLimitedLog(log)
        while not stop.done():
            try:
                self._local = _local_addresses()
                plan = self._plan(addresses())
                self._by_name.clear()  # New responders would never report that these are withdrawn.
                async with AsyncExitStack() as stack:
                    for responder in plan:
                        await self._start_responder(stack, responder, notify, me)
                    if not self._started.done():
                        self._answered_at = time.monotonic() + FIRST_ANSWERS
                        self._started.set_result(None)
                    is_offline = all(each.ip.is_loopback for each in self._local)
                    if me is not None and is_offline and not _interfaces(self._listen.host):
                        quiet.warning(
                            "mDNS reaches no other host until an interface has an IPv4 address"
                        )
                    while not stop.done() and (self._local, plan) == (
                        _local_addresses(),
                        self._plan(addresses()),
                    ):
                        await asyncio.wait([stop], timeout=_POLL_INTERVAL)
            except Exception as error:
                if not self._started.done():
                    raise
                quiet.warning("mDNS failed, and will be restarted: %r", error)
                await asyncio.wait([stop], timeout=_POLL_INTERVAL)

    def _plan(self, addresses: Sequence[str]) -> list[_Responder]:
        if confined := _interfaces(self._listen.host):
            return [_Responder(confined, addresses)]
        hosts = [str(each.ip) for each in self._local]
        # Unless the node advertises a name or a foreign address, it is reachable on every interface.
        port = next((each.port for each in map(HostPort.parse, addresses) if each.host in hosts), 0)
        plan: list[_Responder] = []
        for start in range(0, len(hosts), _MAX_ADDRESSES):
            some = hosts[start : start + _MAX_ADDRESSES]
            external = [host for host in some if not ip_address(host).is_loopback]
            own = [f"{host}:{port}" for host in external or some]
            plan.append(_Responder(some, own if port else addresses))
        return plan

    async def _start_responder(
        self,
        stack: AsyncExitStack,
        responder: _Responder,
        notify: Callable[[], object],
        me: PeerId | None,
    ) -> None:
        # Imported on this thread, because it takes too long for the node's event loop.
        from zeroconf import DNSQuestionType, ServiceInfo, ServiceStateChange
        from zeroconf.asyncio import AsyncServiceBrowser, AsyncZeroconf

        def on_service(
            zeroconf: Zeroconf, name: str, state_change: ServiceStateChange, **_: str
        ) -> None:
            if name.startswith(self._prefix) and not name.startswith(self._name):
                info = ServiceInfo(SERVICE, name)
                if state_change is not ServiceStateChange.Removed:
                    info.load_from_cache(zeroconf)
                self.record(name, info.decoded_properties)
                with suppress(RuntimeError):  # The node's event loop has closed.
                    notify()

        mdns = await stack.enter_async_context(AsyncZeroconf(responder.interfaces))
        if me is not None:
            name = f"{self._name}-{os.urandom(4).hex()}"
            info = ServiceInfo(
                SERVICE,
                f"{name}.{SERVICE}",
                port=HostPort.parse(responder.announced[0]).port,
                server=f"{name}.local.",
                properties={
                    "peer": me.hex(),
                    **{f"a{n}": each for n, each in enumerate(responder.announced)},
                },
            )
            # The name is random, so there is no need to probe for a conflict.
            # zeroconf leaves the result's type incomplete.
            await mdns.async_register_service(info, cooperating_responders=True)  # pyright: ignore[reportUnknownMemberType]
        # A unicast answer would reach only one of the processes that share a host's port 5353.
        await stack.enter_async_context(
            AsyncServiceBrowser(
                mdns.zeroconf, SERVICE, [on_service], question_type=DNSQuestionType.QM
            )
        )

    def record(self, name: str, text: Mapping[str, str | None]) -> None:
        """Store the peer id and addresses of an mDNS announcement, replacing those from the same name.

        An announcement that is withdrawn or malformed only removes the previous values.
        """
        self._by_name.pop(name, None)
        with suppress(ValueError, ConfigError):
            listed = filter(None, (text.get(f"a{n}") for n in range(_MAX_ADDRESSES)))
            addresses = tuple(map(str, sorted(map(HostPort.parse, listed), key=self._is_routed)))
            peer = PeerId.from_bytes(bytes.fromhex(text.get("peer") or ""))
            self._by_name[name] = (peer, addresses)
        if len(self._by_name) > MAX_HINTS:
            del self._by_name[next(iter(self._by_name))]
        hints: dict[PeerId, tuple[str, ...]] = {}
        for peer, announced in self._by_name.values():
            # A restarted peer has several announcements. The last one heard may be the stale one.
            hints[peer] = (*announced, *hints.get(peer, ()))
        self.hints = hints

    def _is_routed(self, address: HostPort) -> bool:
        """Return True if an address is on none of this host's subnets, so that a dial may time out."""
        with suppress(ValueError):  # A host name.
            host = ip_address(address.host)
            return not any(host in each.network for each in self._local)
        return True


def _local_addresses() -> dict[IPv4Interface, int | None]:
    """Return the IPv4 addresses of the running interfaces, each with the index of its interface."""
    from ifaddr import get_adapters

    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        return {
            IPv4Interface((address.ip, address.network_prefix)): adapter.index
            for adapter in get_adapters()
            for address in adapter.ips
            if address.is_IPv4 and is_running(probe, adapter.nice_name)
        }


def _interfaces(host: str) -> list[str]:
    """Return a list with the one IPv4 address on which mDNS must run if the node listens on ``host``.

    The list is empty if ``host`` does not limit mDNS to one interface, as with ``0.0.0.0`` or a host name.
    """
    with suppress(ValueError):  # A host name.
        address = ip_address("127.0.0.1" if host == "localhost" else host)
        if address.is_loopback:
            return ["127.0.0.1"]
        if address.version == 4 and not address.is_unspecified:
            return [host]
    return []

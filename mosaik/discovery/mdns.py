"""Discovery on the local network with multicast DNS (RFC 6762 and 6763), through `zeroconf`.

Theory of operation
-------------------
A node announces its id and addresses under a name that begins with a hash of its network id. The id
itself would let a listener gossip, so it is not announced, and neither is anything about groups.

Anyone can announce anything, and the announcement of a killed node stays in caches for many minutes.
So it is only a *hint*: the peer is dialled, authenticated and backed off like any other.

`zeroconf` parses whatever arrives. It therefore runs on a thread with a limited share of the processor.
"""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from mosaik._util.gevent import has_gevent
from mosaik._util.loops import run_to_completion
from mosaik._util.pacing import PacedSelector
from mosaik.errors import ConfigError, NetworkError
from mosaik.primitives.ids import Digest, PeerId
from mosaik.transport.address import HostPort

if TYPE_CHECKING:
    from zeroconf import Zeroconf

SERVICE: Final = "_mosaik._tcp.local."
#: Seconds in which the running nodes answer. They cover two queries, and an answer that is held back
#: for a second because it was just sent.
FIRST_ANSWERS: Final = 2.5
#: The most hints, and addresses in each. The oldest hint is dropped; gossip finds the other nodes.
MAX_HINTS: Final = 64
_MAX_ADDRESSES: Final = 8


def require_mdns(*, is_tcp: bool) -> None:
    """Raise `ConfigError` if mDNS cannot be used."""
    if not is_tcp:
        raise ConfigError("mdns works only with the default transport; pass bootstrap addresses")
    if find_spec("zeroconf") is None:
        raise ConfigError("mdns needs zeroconf; to add it: pip install 'mosaik-raft[mdns]'")


class Mdns:
    """A search for the nodes of one network, on the interface of the ``listen`` address or on all."""

    def __init__(self, network: Digest, listen: str = "0.0.0.0:0") -> None:
        #: The addresses of each announced peer. The thread replaces the mapping and never changes it.
        self.hints: Mapping[PeerId, tuple[str, ...]] = {}
        self._prefix = Digest.hash(b"mosaik mdns 1\0", network).hex()[:16]
        self._name = f"{self._prefix}-{os.urandom(8).hex()}"
        self._listen = HostPort.parse(listen)
        self._by_name: dict[str, tuple[PeerId, tuple[str, ...]]] = {}
        self._answered_at = math.inf
        self._started: Future[None] = Future()
        self._stop: Future[None] = Future()
        self._stopped: Future[None] = Future()

    @property
    def is_waiting(self) -> bool:
        """True until the running nodes have had the time to answer."""
        return time.monotonic() < self._answered_at

    async def start(
        self, on_change: Callable[[], None], me: PeerId | None = None, addresses: Sequence[str] = ()
    ) -> None:
        """Announce ``me``, if given, and call ``on_change`` on this event loop when `hints` changes.

        Call `stop` or `close` afterwards, also if this raises `NetworkError`.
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
        self, notify: Callable[[], object], me: PeerId | None, addresses: Sequence[str]
    ) -> None:
        # Imported on this thread, because it takes too long for the node's event loop.
        from zeroconf import DNSQuestionType, InterfaceChoice, ServiceInfo, ServiceStateChange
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

        async with AsyncZeroconf(_interfaces(self._listen.host) or InterfaceChoice.All) as mdns:
            if me is not None:
                info = ServiceInfo(
                    SERVICE,
                    f"{self._name}.{SERVICE}",
                    port=HostPort.parse(addresses[0]).port,
                    server=f"{self._name}.local.",
                    properties={
                        "peer": me.hex(),
                        **{f"a{n}": each for n, each in enumerate(addresses)},
                    },
                )
                # The name is random, so there is no need to probe for a conflict.
                # zeroconf leaves the result's type incomplete.
                await mdns.async_register_service(info, cooperating_responders=True)  # pyright: ignore[reportUnknownMemberType]
            # A unicast answer would reach only one of the processes that share a host's port 5353.
            async with AsyncServiceBrowser(
                mdns.zeroconf, SERVICE, [on_service], question_type=DNSQuestionType.QM
            ):
                self._answered_at = time.monotonic() + FIRST_ANSWERS
                self._started.set_result(None)
                await asyncio.wrap_future(self._stop)

    def record(self, name: str, text: Mapping[str, str | None]) -> None:
        """Replace the hint of an announcement. One that is withdrawn or malformed leaves none."""
        self._by_name.pop(name, None)
        with suppress(ValueError, ConfigError):
            listed = filter(None, (text.get(f"a{n}") for n in range(_MAX_ADDRESSES)))
            addresses = tuple(str(HostPort.parse(each)) for each in listed)
            peer = PeerId.from_bytes(bytes.fromhex(text.get("peer") or ""))
            self._by_name[name] = (peer, addresses)
        if len(self._by_name) > MAX_HINTS:
            del self._by_name[next(iter(self._by_name))]
        hints: dict[PeerId, tuple[str, ...]] = {}
        for peer, announced in self._by_name.values():
            # A restarted peer has several announcements. The last one heard may be the stale one.
            hints[peer] = (*announced, *hints.get(peer, ()))
        self.hints = hints


def _interfaces(host: str) -> list[str]:
    """Return the interface to which a listen address confines multicast, if it does."""
    with suppress(ValueError):  # A host name.
        address = ip_address("127.0.0.1" if host == "localhost" else host)
        if address.is_loopback:
            return ["127.0.0.1"]
        if address.version == 4 and not address.is_unspecified:
            return [host]
    return []

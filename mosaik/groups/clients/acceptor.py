"""Authentication of incoming client links, and their routing to a group."""

from __future__ import annotations

import asyncio
import hmac
import logging
import resource
from collections.abc import Callable, Iterable
from typing import Final

from mosaik._util.logging import RateLimitedLog
from mosaik.config import ClientsSection
from mosaik.errors import CodecError, LinkClosed
from mosaik.groups._host import HostNode
from mosaik.groups.clients.operator_service import OperatorService
from mosaik.groups.clients.operator_wire import OPERATOR_PROTOCOL
from mosaik.groups.clients.service import ClientService, refuse
from mosaik.groups.clients.wire import Hello, Refusal, RefusalCause, hello_codec, prove
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.transport.contract import CloseReason, Link

_limited_log: Final = RateLimitedLog(logging.getLogger("mosaik.groups"))

#: Seconds that a new link has to send its `Hello`.
_HELLO_TIMEOUT: Final = 5.0
#: The most links that may wait for that. At the limit, the oldest is closed.
_MAX_HALF_OPEN: Final = 256
#: File descriptors that clients may not use, because the stores and the bonds need them.
_RESERVED_FILES: Final = 256


class ClientAcceptor:
    """The handler of incoming client links. A node has one, shared by all its groups.

    Args:
        node: The node that hosts the groups.
        limits: The node's limits for clients.
        groups: Returns the groups that run on the node.
    """

    def __init__(
        self, node: HostNode, limits: ClientsSection, groups: Callable[[], Iterable[RunningGroup]]
    ) -> None:
        self._node = node
        self._limits = limits
        self._groups = groups
        #: A group gets its service when its first client connects.
        self._services: dict[RunningGroup, ClientService] = {}
        self._operators = OperatorService(node, allow_admin=limits.allow_admin)
        self._half_open: dict[Link, asyncio.Task[None]] = {}

    def accept(self, link: Link) -> None:
        """Start the handshake of an incoming link."""
        if len(self._half_open) >= _MAX_HALF_OPEN:
            oldest = next(iter(self._half_open))
            oldest.close(CloseReason.TOO_MANY, "too many handshakes at once")
            self._half_open.pop(oldest).cancel()
        self._half_open[link] = asyncio.get_running_loop().create_task(
            self._handshake(link), name=f"mosaik client handshake {link.remote.short}"
        )

    async def _handshake(self, link: Link) -> None:
        try:
            self._route(link, hello_codec.decode(await link.receive(_HELLO_TIMEOUT)))
        except CodecError as error:
            _limited_log.warning("%s sent an invalid handshake: %s", link.remote.short, error)
            link.close(CloseReason.INVALID_HANDSHAKE, "the handshake is invalid")
        except TimeoutError:
            link.close(CloseReason.TIMEOUT, "the handshake timed out")
        except LinkClosed:
            pass
        finally:
            self._half_open.pop(link, None)

    def _route(self, link: Link, hello: Hello) -> None:
        me, network = self._node.peer, self._node.network_id
        groups = [running for running in self._groups() if not running.has_ended]
        if not groups:
            link.close(CloseReason.GROUP_NOT_FOUND, "no group is running here")
            return
        for key in dict.fromkeys(running.config.key for running in groups):
            if hmac.compare_digest(hello.proof, prove(key, link, me, network, by_client=True)):
                break
        else:
            _limited_log.warning("the client %s has the key of no group", link.remote.short)
            link.close(CloseReason.INVALID_PROOF, "no group here has this key")
            return
        proof = prove(key, link, me, network, by_client=False)
        groups = [running for running in groups if running.config.key == key]
        if link.protocol == OPERATOR_PROTOCOL:
            self._operators.admit(link, hello, proof, groups)
            return
        family = [
            each for each in groups if each.config.components["machine"] == hello.machine.hex()
        ]
        if len(family) == 1:
            self._service(family[0]).admit(link, hello, proof, self._limit_reached())
            return
        if family:
            reason = "several groups have this key and this machine; give each group its own key"
        else:
            names = ", ".join(sorted({type(running.machine).__name__ for running in groups}))
            reason = (
                f"the group runs {names}, and the client's machine has another signature; "
                "give the client the members' machine, created with the same arguments"
            )
        refuse(link, Refusal(proof, RefusalCause.MACHINE, reason))

    def _limit_reached(self) -> str:
        """Return the limit that keeps the node from serving another client, or an empty string."""
        count = sum(map(len, self._services.values()))
        if count >= self._limits.max_clients:
            return f"it serves at most {self._limits.max_clients} clients ([clients] max_clients)"
        files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        if count + _RESERVED_FILES >= files != resource.RLIM_INFINITY:
            return f"it serves {count} clients and may open only {files} files (ulimit -n)"
        return ""

    def _service(self, running: RunningGroup) -> ClientService:
        service = self._services.get(running)
        if service is None:
            service = self._services[running] = ClientService(running, self._limits)
            service.task.add_done_callback(lambda _: self._services.pop(running))
        return service

    async def close(self) -> None:
        """Close the unfinished handshakes, and wait for the services. Call it after the groups end."""
        for link in self._half_open:
            link.close(CloseReason.CANCELLED, "the node is shutting down")
        await self._operators.close()
        await asyncio.gather(
            *self._half_open.values(), *(service.task for service in self._services.values())
        )

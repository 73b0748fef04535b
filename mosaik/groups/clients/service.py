"""The clients of one group on this member: their admission, scheduling and supervision."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import OrderedDict
from contextlib import suppress
from typing import Any, Final

from mosaik._util.logging import RateLimitedLog
from mosaik.config import ClientsSection
from mosaik.errors import CodecError, InvalidTicket
from mosaik.groups.bonds.admission import NO_TICKET
from mosaik.groups.clients.connection import ClientConnection, ServedGroup
from mosaik.groups.clients.outcomes import OutcomeCodec
from mosaik.groups.clients.wire import (
    MAX_PAYLOAD,
    Hello,
    Member,
    Refusal,
    RefusalCause,
    Status,
    Welcome,
    answer_codec,
)
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.groups.runtime.turns import SLICE
from mosaik.machines.state_machine import internals_of
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry, SignedPeerEntry
from mosaik.tickets.validator import watch_validators
from mosaik.transport.contract import CloseReason, Link

_limited_log: Final = RateLimitedLog(logging.getLogger("mosaik.groups"))

#: Seconds between checks for stalled clients, expired tickets and changed addresses.
_CHECK_INTERVAL: Final = 1.0


def refuse(link: Link, refusal: Refusal) -> None:
    """Send a refusal to a client that has proved the key, and close the link."""
    link.send(answer_codec.encode(refusal))
    link.close(CloseReason.NOT_ALLOWED, refusal.reason)


def read_entry(link: Link, hello: Hello, network: Digest) -> PeerEntry:
    """Return the client's entry with its tickets, or raise `CodecError` if it is not the client's."""
    # The link has authenticated the peer, so the entry's signature would prove nothing more.
    entry = SignedPeerEntry.peek(hello.entry)
    if entry.peer != link.remote or entry.network != network:
        raise CodecError("the entry belongs to another peer or another network")
    return entry


class ClientService:
    """The server for the clients of one running group. It ends with the group.

    Args:
        running: The group.
        limits: The node's limits for clients.
    """

    def __init__(self, running: RunningGroup, limits: ClientsSection) -> None:
        machine = running.machine
        self._running = running
        self._loop = asyncio.get_running_loop()
        queries: Codec[Any] = Codec(machine.query_type, limit=MAX_PAYLOAD)
        outcomes = OutcomeCodec(machine)
        self._group = ServedGroup(running, limits, queries, outcomes, self._schedule, self._serve)
        #: An ordered set, so that a simulation is deterministic.
        self._connections: dict[ClientConnection, None] = {}
        #: The connections that have steps to run, in the order of their turns.
        self._ready: OrderedDict[ClientConnection, None] = OrderedDict()
        self._is_scheduled = False
        self._schemas: dict[int, dict[str, str]] = {}
        self._status = self._read_status()
        self.task: Final = self._loop.create_task(self._supervise(), name="mosaik clients")

    def __len__(self) -> int:
        return len(self._connections)

    def admit(self, link: Link, hello: Hello, proof: bytes, limit_reached: str) -> None:
        """Serve or refuse a client that has proved the key.

        Args:
            link: The client's link.
            hello: Its first frame.
            proof: This member's proof for the link.
            limit_reached: Why the node can serve no further client, or empty if it can.

        Raises:
            CodecError: The client's entry is invalid.
        """
        running, limits = self._running, self._group.limits
        entry = read_entry(link, hello, running.node.network_id)
        try:
            expires = running.config.authorize_peer(entry, time.time()).seconds
        except InvalidTicket as error:
            client = link.remote.short
            _limited_log.warning("%s: the client %s is refused: %s", running.config, client, error)
            refuse(link, Refusal(proof, RefusalCause.TICKET, NO_TICKET))
            return
        status = self._publish_status()
        if limit_reached or status.draining:
            reason = limit_reached or status.problem
            refuse(link, Refusal(proof, RefusalCause.UNAVAILABLE, reason, status.members))
            return
        version = min(hello.version, running.machine.version)
        if version not in self._schemas:
            self._schemas[version] = dict(internals_of(running.machine).schema(version))
        welcome = Welcome(
            proof=proof,
            entry=running.node.entry().raw,
            status=status,
            version=version,
            schema=self._schemas[version],
            heartbeat_interval=running.driver.consensus.heartbeat_interval,
            election_timeout=running.driver.consensus.election_timeout,
            max_requests=limits.max_requests,
            max_bytes=limits.max_bytes,
        )
        link.send(answer_codec.encode(welcome))
        connection = ClientConnection(self._group, link, entry, expires)
        self._connections[connection] = None
        running.state.clients += 1

        def on_close(code: int, reason: str, died: bool) -> None:
            del self._connections[connection]
            running.state.clients -= 1
            connection.release()

        link.on_frame = connection.on_frame
        link.on_close = on_close

    # -- scheduling ---------------------------------------------------------------------------------

    def _schedule(self, connection: ClientConnection) -> None:
        self._ready[connection] = None
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run_slice)

    def _serve(self, connection: ClientConnection) -> None:
        """Run the first connection of a turn at once, which saves a turn. The others are scheduled."""
        if self._is_scheduled:
            self._ready[connection] = None
            return
        # The next slice comes before the driver's turn, so the others' commands share its batch.
        self._is_scheduled = True
        self._loop.call_soon(self._run_slice)
        if connection.run(time.perf_counter() + SLICE):
            self._ready[connection] = None

    def _run_slice(self) -> None:
        until = time.perf_counter() + SLICE
        try:
            while self._ready:
                connection, _ = self._ready.popitem(last=False)
                if connection.run(until):
                    self._ready[connection] = None
                if time.perf_counter() > until:
                    break
        finally:
            self._is_scheduled = bool(self._ready)
            if self._is_scheduled:
                self._loop.call_soon(self._run_slice)

    # -- supervision --------------------------------------------------------------------------------

    async def _supervise(self) -> None:
        running = self._running
        unwatch = watch_validators(running.config.auth, self._recheck_tickets)
        try:
            while not running.has_ended:
                self._publish_status()
                for connection in self._connections:
                    connection.supervise()
                await self._wait_for_change()
        finally:
            unwatch()
            for connection in self._connections:
                connection.end()

    async def _wait_for_change(self) -> None:
        state, changed = self._running.state, asyncio.Event()
        waiters = [each.changed() for each in (state.leader, state.online, state.draining)]
        for waiter in waiters:
            waiter.add_done_callback(lambda _: changed.set())
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(_CHECK_INTERVAL):
                    await changed.wait()
        finally:
            for waiter in waiters:
                waiter.cancel()

    def _recheck_tickets(self) -> None:
        for connection in self._connections:
            connection.expires = 0.0
            self._schedule(connection)

    def _publish_status(self) -> Status:
        status = self._read_status()
        if status != self._status:
            self._status = status
            for connection in self._connections:
                connection.send_status(status)
        return status

    def _read_status(self) -> Status:
        running = self._running
        state, view = running.state, running.driver.view
        entries = (running.node.entry(), *(bond.peer() for bond in running.bonds))
        members = tuple(Member(each.entry.peer, each.entry.addresses) for each in entries)
        problem = ""
        if state.draining.value:
            problem = "it is shutting down"
        elif view is not None and (view.lost or view.quarantined):
            problem = "it accepts no commands, because acknowledged entries were lost"
        elif state.leader.value is None:
            problem = "it knows no leader; check that a majority of the voters is running"
        elif not state.online.value:
            problem = "it is catching up with the leader"
        return Status(state.leader.value, members, problem, state.draining.value)

"""The operators of one node: their authorization, and the life of their links."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence
from typing import Final

import msgspec

from mosaik._util.logging import RateLimitedLog
from mosaik.errors import AdminDisabled, CodecError, InvalidTicket, LinkClosed, MosaikError
from mosaik.groups._host import HostNode
from mosaik.groups.bonds.admission import NO_TICKET
from mosaik.groups.clients.operations import perform
from mosaik.groups.clients.operator_wire import (
    KEEP_ALIVE_INTERVAL,
    GetStatus,
    Greeting,
    HostedGroup,
    Operation,
    OperatorReply,
    greeting_codec,
    reply_codec,
    request_codec,
)
from mosaik.groups.clients.outcomes import OutcomeCodec
from mosaik.groups.clients.service import read_entry, refuse
from mosaik.groups.clients.wire import Hello, Member, Refusal, RefusalCause
from mosaik.groups.runtime.lifecycle import RunningGroup
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry
from mosaik.transport.contract import CloseReason, Link

_limited_log: Final = RateLimitedLog(logging.getLogger("mosaik.groups"))

#: The most operators that a node serves at once. They do not count as clients, so that a node that
#: is full of clients can still be administered.
_MAX_OPERATORS: Final = 32
#: Seconds that an operator has to send its request. It may first wait for other members to answer.
_REQUEST_TIMEOUT: Final = 15.0


class OperatorService:
    """The server for the operators of a node. Each link carries one request.

    Args:
        node: The node that hosts the groups.
        allow_admin: Accept operations other than `GetStatus`.
    """

    def __init__(self, node: HostNode, *, allow_admin: bool) -> None:
        self._node = node
        self._allow_admin = allow_admin
        self._tasks: dict[Link, asyncio.Task[None]] = {}

    def admit(self, link: Link, hello: Hello, proof: bytes, groups: Sequence[RunningGroup]) -> None:
        """Serve or refuse an operator that has proved the key.

        Args:
            link: The operator's link.
            hello: Its first frame.
            proof: This member's proof for the link.
            groups: The groups that have the key.

        Raises:
            CodecError: The operator's entry is invalid.
        """
        entry = read_entry(link, hello, self._node.network_id)
        authorized = {each.config.group_id: each for each in groups if _is_authorized(entry, each)}
        if not authorized:
            refuse(link, Refusal(proof, RefusalCause.TICKET, NO_TICKET))
        elif len(self._tasks) >= _MAX_OPERATORS:
            reason = f"it serves at most {_MAX_OPERATORS} operators at once"
            refuse(link, Refusal(proof, RefusalCause.UNAVAILABLE, reason))
        else:
            hosted = tuple(
                _summarize(authorized[id]) if id in authorized else HostedGroup(id)
                for id in (each.config.group_id for each in groups)
            )
            link.send(greeting_codec.encode(Greeting(proof, self._node.entry().raw, hosted)))
            task = asyncio.create_task(self._serve(link, authorized), name="mosaik operator")
            self._tasks[link] = task
            task.add_done_callback(lambda _: self._tasks.pop(link))

    async def close(self) -> None:
        """Close the operators' links, and cancel their requests."""
        for link, task in self._tasks.items():
            link.close(CloseReason.CANCELLED, "the node is shutting down")
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _serve(self, link: Link, authorized: dict[Digest, RunningGroup]) -> None:
        try:
            request = request_codec.decode(await link.receive(_REQUEST_TIMEOUT))
            if request.group not in authorized:
                link.close(CloseReason.NOT_ALLOWED, "the operator has no access to this group")
                return
            work = asyncio.create_task(
                self._answer(authorized[request.group], request.operation, link.remote)
            )
            try:
                while not (await asyncio.wait([work], timeout=KEEP_ALIVE_INTERVAL))[0]:
                    if link.closed:
                        return
                    link.send(b"")
            finally:
                work.cancel()
            link.send(reply_codec.encode(work.result()))
        except CodecError as error:
            link.close(CloseReason.PROTOCOL_VIOLATION, f"the request is invalid: {error}")
        except TimeoutError:
            link.close(CloseReason.TIMEOUT, "no request arrived")
        except LinkClosed:
            pass
        finally:
            link.close()

    async def _answer(
        self, running: RunningGroup, operation: Operation, sender: PeerId
    ) -> OperatorReply:
        try:
            if not (self._allow_admin or isinstance(operation, GetStatus)):
                raise AdminDisabled(
                    f"the member {self._node.peer.short} accepts no changes from operators; use the "
                    "application's Group handle, or set [clients] allow_admin = true there"
                )
            result = await perform(running, operation, sender)
            return OperatorReply(False, msgspec.msgpack.encode(result))
        except MosaikError as error:
            return OperatorReply(True, OutcomeCodec.encode_error(error))


def _is_authorized(entry: PeerEntry, running: RunningGroup) -> bool:
    try:
        running.config.authorize_peer(entry, time.time())
    except InvalidTicket as error:
        operator = entry.peer.short
        _limited_log.warning("%s: the operator %s is refused: %s", running.config, operator, error)
        return False
    return True


def _summarize(running: RunningGroup) -> HostedGroup:
    return HostedGroup(
        running.config.group_id,
        machine=type(running.machine).__name__,
        is_authorized=True,
        leader=running.state.leader.value,
        members=tuple(Member(bond.remote, bond.peer().entry.addresses) for bond in running.bonds),
    )

"""The member's side of `operator_protocol`: it authorizes an operator's one request, and answers it."""

import asyncio
from collections.abc import AsyncGenerator, Collection, Mapping
from contextlib import aclosing
from inspect import isasyncgen
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from mosaik.encoding.digest import short
from mosaik.errors import (
    AdminDisabled,
    CodecError,
    InvalidTicket,
    LinkClosed,
    MosaikError,
    Offline,
    PermissionDenied,
    ProtocolViolation,
    QueryOffline,
)
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.protocol.operators.operations import (
    Correction,
    FindRows,
    ForCredentials,
    GetStatus,
    ListTasks,
    Operation,
    Revoke,
)
from mosaik.protocol.operators.operator_protocol import (
    KEEP_ALIVE_INTERVAL,
    HostedGroup,
    OperatorReply,
    OperatorRequest,
    ReplyKind,
    reply_codec,
    request_codec,
)
from mosaik.protocol.reports.group import GroupReport
from mosaik.protocol.reports.tasks import TaskReport
from mosaik.protocol.versions import BACKGROUND_IN_8, STATES_HEALTH
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.server.admission import Pass, report_denial
from mosaik.services.server.affiliation import read_affiliation
from mosaik.services.server.handlers import perform
from mosaik.services.server.operator_log import LoggedRequest, OperatorLog
from mosaik.transport.contract import CloseReason, Link

#: Seconds that an operator has to send its request, and to acknowledge a block.
_REQUEST_TIMEOUT: Final = 15.0
_BLOCK_TIMEOUT: Final = 60.0
#: The largest block in bytes, and the most blocks that may be unacknowledged.
_BLOCK_SIZE: Final = 256 * 1024
_WINDOW: Final = 16


def summarize(running: RunningGroup) -> HostedGroup:
    """Describe a group to an operator that it has authorized."""
    members, cluster, is_lost = read_affiliation(running)
    return HostedGroup(
        running.config.group_id,
        machine=type(running.machine).__name__,
        is_authorized=True,
        leader=running.state.leader.value,
        members=members,
        cluster=cluster,
        is_lost=is_lost,
    )


async def serve_operator(
    link: Link,
    proved: Pass,
    entry: PeerEntry,
    authorized: Mapping[Digest, RunningGroup],
    backups: asyncio.Semaphore,
    log: OperatorLog,
    *,
    allow_admin: bool,
    protocol: int,
) -> None:
    """Answer the one request of an operator that has been greeted, and close the link.

    ``protocol`` is the version that the operator has stated.
    """
    guarded = list(authorized.values())
    guard = asyncio.create_task(_close_when_invalid(link, proved, entry, guarded))
    try:
        request = request_codec.decode(await link.receive(_REQUEST_TIMEOUT))
        if request.group not in authorized:
            reason = "the operator has no access to this group"
            log.refused_link(next(iter(authorized.values())), proved.caller, link.remote, reason)
            link.close(CloseReason.NOT_ALLOWED, reason)
            return
        running = authorized[request.group]
        guarded[:] = [running]
        logged = log.request(running, proved.caller, link.remote, request.operation)
        answer = _answer(
            link, proved, entry, running, request, logged, backups, allow_admin, protocol
        )
        work = asyncio.create_task(answer)
        try:
            while not (await asyncio.wait([work], timeout=KEEP_ALIVE_INTERVAL))[0]:
                if link.closed:
                    return
                link.send(b"")
        finally:
            work.cancel()
            await asyncio.wait([work])  # A backup must release its pin before the node closes.
        link.send(reply_codec.encode(work.result()))
    except CodecError as error:
        link.close(CloseReason.PROTOCOL_VIOLATION, f"the request is invalid: {error}")
    except TimeoutError:
        link.close(CloseReason.TIMEOUT, "no request arrived")
    except LinkClosed:
        pass
    finally:
        guard.cancel()
        link.close()


async def _close_when_invalid(
    link: Link, proved: Pass, entry: PeerEntry, groups: Collection[RunningGroup]
) -> None:
    while True:
        await asyncio.sleep(KEEP_ALIVE_INTERVAL)
        if not all(proved.enforce(running, entry, link) for running in groups):
            return


async def _authorize(
    proved: Pass, entry: PeerEntry, running: RunningGroup, operation: Operation
) -> None:
    """Raise an error unless an operator may make this request now."""
    has_newest_key = proved.caller is None and proved.key == running.config.keys.accepted[0]
    if not (has_newest_key or isinstance(operation, ForCredentials)):
        held = f"the credential {proved.caller.name!r}" if proved.caller else "its predecessor"
        denial = PermissionDenied(f"not permitted: this needs the group key, not {held}")
        report_denial(running, denial.reason, denial)
        raise denial
    limited = proved.caller if isinstance(operation, Correction) else None
    if limited and (refusal := limited.lacks("repair", "correcting rows")):
        report_denial(running, refusal.reason, refusal)
        raise refusal
    if proved.caller is not None and not isinstance(operation, GetStatus):
        try:  # This member may not have applied a revocation yet.
            await running.requests.catch_up()
        except QueryOffline as error:
            raise Offline(f"without a quorum, this needs the group key ({error})") from error
    # The operator connects again after `Offline`, and the handshake gives it the typed error.
    try:
        proved.check(running, entry)
    except PermissionDenied, InvalidTicket:
        raise Offline("the operator's key, credential or ticket is no longer valid") from None


def _require_cluster(running: RunningGroup, request: OperatorRequest) -> None:
    """Raise `Offline` unless this node is in the cluster that the operator's request names.

    A group may have several clusters, as after a restore, and this node might join another one.
    """
    is_member = request.cluster in (b"", running.state.log_cluster.value)
    if not is_member and not isinstance(request.operation, GetStatus):
        raise Offline(
            f"the node {running.node.peer.short} is not a member of cluster {short(request.cluster)}; "
            "check that the members are running"
        )


async def _answer(
    link: Link,
    proved: Pass,
    entry: PeerEntry,
    running: RunningGroup,
    request: OperatorRequest,
    logged: LoggedRequest,
    backups: asyncio.Semaphore,
    allow_admin: bool,
    protocol: int,
) -> OperatorReply:
    operation = request.operation
    try:
        _require_cluster(running, request)
        await _authorize(proved, entry, running, operation)
        if not (allow_admin or isinstance(operation, GetStatus | Revoke)):
            raise AdminDisabled(
                f"the member {running.node.peer.short} serves operators only its status; use the "
                "application's Group handle, or set [clients] allow_admin = true there"
            )
        if isinstance(operation, Correction):
            operation = replace(operation, caller=proved.caller.name if proved.caller else "")
        result = await perform(running, operation, logged.begin)
        if proved.caller is not None and isinstance(operation, ListTasks):
            result = [replace(it, error_frames="") for it in cast("list[TaskReport]", result)]
        if protocol < STATES_HEALTH and isinstance(result, GroupReport):
            result = _to_version_8(result)
        if isinstance(operation, FindRows):
            await _send_blocks(link, cast("AsyncGenerator[bytes]", result))
            result = None
        elif isasyncgen(result):
            if backups.locked():
                raise Offline(
                    "this member is busy with other backups; try again, or use another member"
                )
            async with backups:
                await _send_blocks(link, cast("AsyncGenerator[bytes]", result))
            result = None
        return OperatorReply(ReplyKind.RESULT, msgspec.msgpack.encode(result))
    except MosaikError as error:
        logged.fail(error)
        return OperatorReply(ReplyKind.ERROR, OutcomeCodec.encode_error(error))


def _to_version_8(report: GroupReport) -> GroupReport:
    """Return the report without the background problems that version 8 would take for ill health."""
    kept = (it for it in report.problems if not it.is_background or it.code in BACKGROUND_IN_8)
    return replace(report, problems=tuple(kept))


async def _send_blocks(link: Link, pieces: AsyncGenerator[bytes]) -> None:
    unacknowledged = 0
    async with aclosing(pieces):
        async for piece in pieces:
            for start in range(0, len(piece), _BLOCK_SIZE):
                block = OperatorReply(ReplyKind.BLOCK, piece[start : start + _BLOCK_SIZE])
                link.send(reply_codec.encode(block))
                unacknowledged += 1
                if unacknowledged == _WINDOW:
                    await _await_acknowledgement(link)
                    unacknowledged -= 1
    # A socket that is closed while its peer still sends is reset, and the result would be lost.
    for _ in range(unacknowledged):
        await _await_acknowledgement(link)


async def _await_acknowledgement(link: Link) -> None:
    try:
        await link.receive(_BLOCK_TIMEOUT)
    except TimeoutError:
        raise ProtocolViolation(
            f"the operator stored nothing for {_BLOCK_TIMEOUT:g} s; use a faster target"
        ) from None
    if link.backlog > 2 * _WINDOW * _BLOCK_SIZE:
        raise ProtocolViolation("the operator acknowledges blocks that it has not read")

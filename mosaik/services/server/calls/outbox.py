"""What a member owes to one client: the unanswered calls, and the next frame of replies."""

import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from mosaik.errors import (
    ERROR_RESULTS,
    CodecError,
    GroupTerminated,
    Offline,
    PermissionDenied,
    ProtocolViolation,
    QueryOffline,
)
from mosaik.protocol.clients.lanes import Lanes
from mosaik.protocol.clients.outcome_codec import results_codec
from mosaik.protocol.clients.wire import (
    BATCH_BYTES,
    MAX_LOCK_WAITS,
    MAX_PAYLOAD,
    MemberStatus,
    Outcome,
    Replies,
    Reply,
    replies_codec,
)
from mosaik.replica.apply.call_failures import report_query_failure
from mosaik.replica.apply.versions.deferral import QueryDeferred
from mosaik.services.server.calls.served import ServedGroup
from mosaik.state_machine.protocol.calls import name_of
from mosaik.state_machine.protocol.error_site import ErrorSite, is_unexpected
from mosaik.state_machine.protocol.long_queries import QueryIsLong

#: No step runs while the link holds this many unsent bytes.
MAX_BACKLOG: Final = 1024 * 1024
_RESULT: Final = Outcome.RESULT
_RESULTS: Final = Outcome.RESULTS


class Outbox:
    """Admits a client's calls, collects their replies, and sends those in frames.

    Attributes:
        unanswered: The payload size of each unanswered call.
        replies, size: The replies for the next frame, and their bytes.
        status: The member's status, if the next frame must include it.
        spec: The spec that the client has. It gets the first one with its `Welcome`.
    """

    def __init__(self, group: ServedGroup, lanes: Lanes, *, is_restricted: bool) -> None:
        self._group = group
        self._lanes = lanes
        self._host = group.running.host
        self._is_restricted = is_restricted
        self.unanswered: Final[dict[int, int]] = {}
        self._unanswered_bytes = 0
        self.replies: list[Reply] = []
        self.size = 0
        self.status: MemberStatus | None = None
        self.spec = self._host.applier.machine_spec

    def admit(self, ids: list[int], payloads: list[bytes], lock_waits: int) -> None:
        """Record calls as unanswered. Raise `ProtocolViolation` if the client exceeds its limits with them.

        ``lock_waits`` is the number of its calls that wait for locks, which have an allowance of their own.
        """
        limits, unanswered = self._group.limits, self.unanswered
        total = len(unanswered) + len(ids)
        size, held = 0, self._unanswered_bytes
        for at, id_ in enumerate(ids):
            unanswered[id_] = size = len(payloads[at])
            held += size
        self._unanswered_bytes = held
        if len(unanswered) < total:
            raise ProtocolViolation("the client reused the id of an unanswered request")
        if lock_waits:
            total -= min(lock_waits, MAX_LOCK_WAITS)
        if total > limits.max_requests or held - size >= limits.max_bytes:
            raise ProtocolViolation(
                f"the client exceeded its limit of {limits.max_requests} requests or "
                f"{limits.max_bytes} bytes"
            )

    def succeed_all(
        self,
        ids: list[int],
        results: Iterable[Any],
        indices: Sequence[int],
        until: float,
        latest_query: Callable[[], type] | None = None,
    ) -> int:
        """Queue the replies for calls' results, and return how many calls were answered.

        It stops after a call that fails, when the frame is full, or at the ``perf_counter`` time ``until``.
        If the calls are queries, ``latest_query`` returns the class of the one that has run last.
        """
        encode, clock = self._group.outcomes.encode_result, time.perf_counter
        room = BATCH_BYTES - self.size
        encoded: list[bytes] = []
        produced, health = 0, self._group.running.port.call_health
        try:
            for result in results:
                produced += 1
                data = encode(result)
                encoded.append(data)
                room -= len(data)
                if latest_query is not None and (room <= 0 or health.failures):
                    method = name_of(latest_query())
                    health.on_use("query", method, "result", len(data) / MAX_PAYLOAD)
                    health.on_success("query", method)
                if room <= 0 or clock() > until:
                    break
        except KeyboardInterrupt, SystemExit:
            raise  # These are meant for the process.
        except QueryIsLong:  # It is answered later.
            done = len(encoded) + 1
        except BaseException as error:  # noqa: BLE001 - the client receives the error
            self.fail(ids[len(encoded)], error, indices[len(encoded)])
            is_bad_result = produced > len(encoded)
            if is_bad_result and latest_query is not None and isinstance(error, Exception):
                port, index = self._group.running.port, indices[len(encoded)]
                report_query_failure(port, index, latest_query(), error)
            if is_bad_result or (type(error) is not QueryDeferred and is_unexpected(error)):
                self._add_site(self.replies[-1], error)
            done = len(encoded) + 1
        else:
            done = len(encoded)
        if len(encoded) == 1:  # This saves a copy of a large result.
            self.reply(ids[0], _RESULT, encoded[0], indices[0])
        elif encoded:
            self.reply_all(ids[: len(encoded)], results_codec.encode(encoded), indices[0])
        return done

    def _add_site(self, reply: Reply, error: BaseException) -> None:
        node = self._group.running.port.node_label()
        reply.site = ErrorSite.of(error, node, reply.index, is_restricted=self._is_restricted)
        self.size += len(reply.site.frames.encode())

    def _succeed(self, id_: int, result: Any, index: int) -> None:
        try:
            self.reply(id_, _RESULT, self._group.outcomes.encode_result(result), index)
        except CodecError as error:
            self.fail(id_, error, index)

    def fail(self, id_: int, error: BaseException, index: int = 0) -> None:
        """Answer a call with the outcome that stands for ``error``."""
        if isinstance(error, QueryDeferred):
            self.reply(id_, Outcome.DEFERRED, reason_of(error))
        elif isinstance(error, Offline | QueryOffline | GroupTerminated):
            self.reply(id_, Outcome.NOT_SERVED, reason_of(error))
        elif isinstance(error, ERROR_RESULTS) and type(error) is not PermissionDenied:
            self._succeed(id_, error, index)
        else:
            self.reply(id_, Outcome.ERROR, self._group.outcomes.encode_error(error), index)

    def reply(self, id_: int, outcome: Outcome, data: bytes = b"", index: int = 0) -> None:
        self._unanswered_bytes -= self.unanswered.pop(id_)
        self.replies.append(Reply(id_, outcome, data, index))
        self.size += len(data)

    def reply_all(self, ids: list[int], results: bytes, index: int) -> None:
        """Answer several calls in one reply, with their encoded ``results``."""
        self._unanswered_bytes -= sum(map(self.unanswered.pop, ids))
        self.replies.append(Reply(ids[0], _RESULTS, results, index, tuple(ids[1:])))
        self.size += len(results)

    def reply_in_part(self, ids: list[int], parts: bytes, index: int) -> None:
        """Send new events to several watches, which stay unanswered."""
        self.replies.append(Reply(ids[0], Outcome.PARTS, parts, index, tuple(ids[1:])))
        self.size += len(parts)

    def flush(self) -> None:
        """Send what the client has yet to learn: a new spec, the replies and the member's status."""
        if self.spec is not self._host.applier.machine_spec:
            self._send_spec()
        if self.replies or self.status is not None:
            view = self._group.running.view
            cluster = b"" if view is None else view.cluster_id
            self._lanes.send(replies_codec.encode(Replies(cluster, self.replies, self.status)))
            self.replies, self.size = [], 0
            self.status = None

    def send_urgent(self, replies: list[Reply]) -> None:
        """Send the replies to urgent commands at once, ahead of all others."""
        view = self._group.running.view
        cluster = b"" if view is None else view.cluster_id
        self._lanes.send_urgent(replies_codec.encode(Replies(cluster, replies, None)))

    def _send_spec(self) -> None:
        """Send the machine's new schema in a frame of its own, because the replies may fill theirs."""
        self.spec = self._host.applier.machine_spec
        if (spec := self._host.applier.code.spec_for_clients(self.spec)) is not None:
            self._lanes.send(replies_codec.encode(Replies(b"", [], spec=spec)))


def reason_of(error: BaseException) -> bytes:
    """Return an error's text as the data of a reply."""
    return str(error).encode(errors="replace")

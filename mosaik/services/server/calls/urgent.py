"""A client's urgent commands, such as lease renewals. They need no step, and so never wait."""

from collections.abc import Callable
from functools import partial
from itertools import count, repeat
from typing import Any

from mosaik.errors import ProtocolViolation
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.protocol.clients.wire import MAX_URGENT, MAX_URGENT_BYTES, Outcome, Reply
from mosaik.replica.requests.submission import RENEWALS, Outcomes
from mosaik.services.server.admission import report_if_denied
from mosaik.services.server.calls.checker import CommandChecker
from mosaik.services.server.calls.commands import is_error_result
from mosaik.services.server.calls.outbox import MAX_BACKLOG, Outbox, reason_of
from mosaik.services.server.calls.served import ServedGroup
from mosaik.state_machine.values.result_codec import NO_ERROR, NO_RESULT
from mosaik.transport.contract import Link


class UrgentCommands:
    """Submits and answers one client's urgent commands, ahead of its other calls.

    ``is_authorized`` returns True if the client may still call, or else disconnects it.
    """

    def __init__(
        self,
        group: ServedGroup,
        link: Link,
        checker: CommandChecker,
        outbox: Outbox,
        is_authorized: Callable[[], bool],
    ) -> None:
        self._group = group
        self._link = link
        self._checker = checker
        self._outbox = outbox
        self._is_authorized = is_authorized
        self._unanswered = 0

    def submit(self, ids: list[int], payloads: list[bytes]) -> None:
        """Check and submit commands at once. Raise `ProtocolViolation` if they exceed the limits."""
        self._unanswered += len(ids)
        if (
            self._unanswered > self._group.limits.max_requests + MAX_URGENT
            or max(map(len, payloads)) > MAX_URGENT_BYTES
        ):
            raise ProtocolViolation("the client sent too many or too large urgent commands")
        if not self._is_authorized():
            return
        permitted, payloads, denied = self._checker.validate(ids, payloads)
        if denied:
            if self._link.backlog >= MAX_BACKLOG:
                raise ProtocolViolation("the client does not read the refusals of its commands")
            self._unanswered -= len(ids) - len(permitted)
            errors = map(OutcomeCodec.encode_error, denied.values())
            replies = list(map(Reply, denied, repeat(Outcome.ERROR), errors))
            self._outbox.send_urgent(replies)
        report = partial(self._finish, permitted)
        self._group.running.requests.submit_each(payloads, report, RENEWALS)

    def _finish(self, ids: list[int], outcomes: Outcomes) -> None:
        ids = ids[outcomes.start : outcomes.stop]
        self._unanswered -= len(ids)
        if outcomes.error is not None:
            reason = reason_of(outcomes.error(()))
            replies = [Reply(id_, Outcome.UNKNOWN, reason) for id_ in ids]
        else:
            replies = list(map(self._reply_to, ids, outcomes.results, count(outcomes.first)))
        self._outbox.send_urgent(replies)

    def _reply_to(self, id_: int, result: Any, index: int) -> Reply:
        if (encoded := OutcomeCodec.encode_small([result])) is not None:
            return Reply(id_, Outcome.RESULTS, encoded, index)
        if report_if_denied(self._group.running, result):
            return Reply(id_, Outcome.ERROR, OutcomeCodec.encode_error(result), index)
        return Reply(
            id_, Outcome.NO_RESULT, NO_ERROR if is_error_result(result) else NO_RESULT, index
        )

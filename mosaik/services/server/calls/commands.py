"""A client's ordinary commands, from their check to the replies with their results."""

from collections.abc import Sequence
from itertools import count, repeat
from typing import Any, Final

from mosaik.errors import (
    ERROR_RESULTS,
    ClusterLost,
    CodecError,
    GroupTerminated,
    OutcomeUnknown,
    TooManyKeys,
    VersionNotInForce,
)
from mosaik.protocol.calls.encoded_result import EncodedResult
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.protocol.clients.wire import MAX_BATCH, Outcome
from mosaik.replica.requests.submission import Outcomes, count_fitting
from mosaik.replica.sessions.idempotency import KeysFull
from mosaik.replica.sessions.session_table import CachedResult, Deferred, Skipped
from mosaik.services.server.admission import report_if_denied
from mosaik.services.server.calls.checker import CommandChecker
from mosaik.services.server.calls.outbox import Outbox, reason_of
from mosaik.services.server.calls.served import ServedGroup
from mosaik.services.server.calls.steps import Steps
from mosaik.state_machine.values.result_codec import (
    NO_ERROR,
    UnavailableResult,
    is_error,
    stand_in_for,
)
from mosaik.transport.contract import Link

#: What the applier may return instead of a result that the client receives as it is.
_NOT_RESULTS: Final = (
    CachedResult,
    UnavailableResult,
    Skipped,
    VersionNotInForce,
    *ERROR_RESULTS,
)


class ClientCommands:
    """Has one client's commands proposed in their order, and answers them when they are applied."""

    def __init__(
        self, group: ServedGroup, link: Link, checker: CommandChecker, steps: Steps, outbox: Outbox
    ) -> None:
        self._group = group
        self._host = group.running.host
        self._link = link
        self._checker = checker
        self._steps = steps
        self._outbox = outbox

    def check(self, ids: list[int], payloads: list[bytes]) -> None:
        """Check commands, and pass the permitted ones on to be proposed. This is a step."""
        if len(ids) > 1:
            ids, payloads = self._postpone_excess(ids, payloads)
        try:
            ids, payloads, denied = self._checker.validate(ids, payloads)
        except CodecError as error:
            if len(ids) == 1:
                self._outbox.fail(ids[0], error)
            else:  # The next steps find the culprit.
                calls = zip(reversed(ids), reversed(payloads), strict=True)
                self._steps.extendleft((self.check, ([id_], [each])) for id_, each in calls)
            return
        if self._group.running.state.draining.value:
            reason = b"the member is shutting down"
            self._steps.add_each(
                self._outbox.reply, ids, repeat(Outcome.NOT_SERVED), repeat(reason)
            )
        elif (
            self._outbox.spec is not self._host.applier.machine_spec
            and self._outbox.spec.is_of_machine
        ):
            # The client gets the new spec first, and then knows whether it could read the results.
            reason = b"the machine's schema has just changed"
            self._steps.add_each(
                self._outbox.reply, ids, repeat(Outcome.NOT_SERVED), repeat(reason)
            )
        elif self._host.applier.code.hold_reason:
            self._submit_until_held(ids, payloads)
        elif ids:
            self._group.gathering.add_commands(ids, payloads, self._on_outcomes)
        for id_, denial in denied.items():
            self._outbox.fail(id_, denial)

    def _postpone_excess(
        self, ids: list[int], payloads: list[bytes]
    ) -> tuple[list[int], list[bytes]]:
        """Return the commands that one step has the time to check, and leave the rest to the next step."""
        stop = count_fitting(
            payloads, 0, 0, self._group.running.requests.codec.client_bytes_at_once
        )
        if stop >= len(ids):
            return ids, payloads
        self._steps.appendleft((self.check, (ids[stop:], payloads[stop:])))
        return ids[:stop], payloads[:stop]

    def _submit_until_held(self, ids: list[int], payloads: list[bytes]) -> None:
        """Submit the commands before the first that must wait, and tell the client to repeat the rest.

        A command must wait if it uses a field's default that the log cannot record yet. Submitting it would
        make the commands of other clients wait too.
        """
        code = self._host.applier.code
        stop = next((at for at, each in enumerate(payloads) if code.must_hold([each])), len(ids))
        if stop:
            self._group.gathering.add_commands(ids[:stop], payloads[:stop], self._on_outcomes)
        reason = code.hold_reason.encode()
        self._steps.add_each(
            self._outbox.reply, ids[stop:], repeat(Outcome.NOT_SERVED), repeat(reason)
        )

    def _on_outcomes(self, ids: list[int], outcomes: Outcomes, offset: int) -> None:
        if self._link.closed:
            return
        if outcomes.error is None:
            results = outcomes.results[offset : offset + len(ids)]
            self._queue_results(ids, results, outcomes.first + offset)
        elif isinstance(
            error := outcomes.error(()), OutcomeUnknown | GroupTerminated | ClusterLost
        ):
            self._steps.add_each(
                self._outbox.reply, ids, repeat(Outcome.UNKNOWN), repeat(reason_of(error))
            )
        else:
            self._steps.add_each(self._outbox.fail, ids, repeat(error))
        self._steps.schedule()

    def _queue_results(self, ids: list[int], results: Sequence[Any], first: int) -> None:
        """Queue the reply to commands.

        If the commands' log indices directly follow the last queued reply, that reply is extended instead.
        """
        if self._steps and self._steps[-1][0] == self._finish_commands:
            earlier_ids, earlier_results, start = self._steps[-1][1]
            if start + len(earlier_ids) == first and len(earlier_ids) < MAX_BATCH:
                earlier_ids += ids
                earlier_results += results
                return
        self._steps.append((self._finish_commands, (ids, [*results], first)))

    def _finish_commands(self, ids: list[int], results: Sequence[Any], first: int) -> None:
        """Answer commands with consecutive log indices, in one reply if all have ordinary results."""
        if len(ids) == 1:
            self._finish_command(ids[0], results[0], first)
        elif (encoded := OutcomeCodec.encode_small(results)) is not None:
            self._outbox.reply_all(ids, encoded, first)
        elif any(issubclass(cls, _NOT_RESULTS) for cls in {*map(type, results)}):
            self._steps.add_each(self._finish_command, ids, results, count(first))
        else:
            indices = range(first, first + len(ids))
            done = self._outbox.succeed_all(ids, results, indices, self._steps.until)
            if done < len(ids):
                rest = (ids[done:], results[done:], first + done)
                self._steps.appendleft((self._finish_commands, rest))

    def _finish_command(self, id_: int, result: Any, index: int) -> None:
        if isinstance(result, CachedResult):
            result, index = result.result, result.applied_at
        if not isinstance(result, _NOT_RESULTS):
            self._send_result(id_, result, index)
        elif isinstance(result, UnavailableResult):
            self._outbox.reply(id_, Outcome.NO_RESULT, stand_in_for(result.encoded), index)
        elif isinstance(result, KeysFull):
            error = self._group.outcomes.encode_error(TooManyKeys(str(result)))
            self._outbox.reply(id_, Outcome.ERROR, error, index)
        elif result is Skipped.NO_SESSION:
            self._outbox.reply(
                id_, Outcome.NO_SESSION, self._host.applier.sessions.epoch.to_bytes(8)
            )
        elif isinstance(result, Skipped):
            self._outbox.reply(id_, Outcome.NOT_SERVED)
        elif isinstance(result, Deferred):
            self._outbox.reply(id_, Outcome.DEFERRED, reason_of(result))
        elif isinstance(result, VersionNotInForce):
            self._outbox.fail(id_, result)
        else:
            report_if_denied(self._group.running, result)
            self._send_result(id_, result, index)

    def _send_result(self, id_: int, result: Any, index: int) -> None:
        """Send a command's result or rejection to the client.

        A rejection that cannot be encoded gets a special reply, because the client would take a
        `CodecError` to mean that the command was applied and its result lost.
        """
        try:
            self._outbox.reply(
                id_, Outcome.RESULT, self._group.outcomes.encode_result(result), index
            )
        except CodecError as error:
            if is_error_result(result):
                self._outbox.reply(id_, Outcome.NO_RESULT, NO_ERROR, index)
            else:
                self._outbox.fail(id_, error, index)


def is_error_result(result: object) -> bool:
    """Return True if the command with this result was rejected or has failed."""
    if isinstance(result, EncodedResult):
        return is_error(result.encoded)
    return isinstance(result, ERROR_RESULTS)

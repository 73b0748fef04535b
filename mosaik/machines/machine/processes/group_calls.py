"""Carry the queries and commands of ``run.group`` from a task's child process to its node."""

from collections.abc import Callable
from typing import Any, Final

from mosaik._util.validation import Seconds, seconds
from mosaik.errors import (
    ERROR_RESULTS,
    CodecError,
    Offline,
    OutcomeUnknown,
    QueryOffline,
    ResultUnavailable,
)
from mosaik.machines.machine.processes.messages import GroupCall, GroupReply
from mosaik.primitives.idempotency_key import IdempotencyKey, hash_key
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.position import Applied, Index
from mosaik.protocol.calls.command_codec import CommandCodec
from mosaik.protocol.calls.results import result_unreadable
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.protocol.clients.query_codec import QueryCodec
from mosaik.state_machine.protocol.state_machine import StateMachine


class GroupCalls:
    """Encodes and decodes the commands, queries and replies between a task's process and its node."""

    def __init__(self, machine: StateMachine[Any, Any, Any]) -> None:
        self._commands: Final = CommandCodec(machine)
        self._queries: Final = QueryCodec(machine)
        self._outcomes: Final = OutcomeCodec(machine)

    # -- in the child -------------------------------------------------------------------------------

    def encode_command(
        self, command: object, timeout: Seconds | None, key: IdempotencyKey | None
    ) -> GroupCall:
        payload = self._commands.encode_checked(command)
        if key is not None:
            hash_key(key)  # It refuses an invalid one.
        limit = None if timeout is None else seconds("timeout", timeout)
        return GroupCall(
            payload, is_query=False, options={"timeout": limit, "idempotency_key": key}
        )

    def encode_query(
        self, query: object, consistency: object, timeout: Seconds | None
    ) -> GroupCall:
        options: dict[str, Any] = {} if consistency is None else {"consistency": consistency}
        options["timeout"] = None if timeout is None else seconds("timeout", timeout)
        return GroupCall(self._queries.encode_checked(query), is_query=True, options=options)

    def decode_reply(self, reply: GroupReply, request: object) -> Any:
        """Return the result of a command or query, or raise its error."""
        self._outcomes.adopt(reply.spec)
        if reply.is_error:
            raise self._decode_error(reply, request)
        (result,) = self._outcomes.decode_results([reply.outcome], [request])
        if isinstance(result, CodecError) and reply.applied_at is not None:
            raise result_unreadable(reply.applied_at, result)
        if isinstance(result, BaseException):
            raise result
        return result if reply.applied_at is None else Applied(reply.applied_at, result)

    def _decode_error(self, reply: GroupReply, request: object) -> Exception:
        if reply.applied_at is not None:
            return ResultUnavailable(reply.outcome.decode(), index=reply.applied_at)
        error = self._outcomes.decode_error(reply.outcome)
        if isinstance(error, Offline | OutcomeUnknown):
            error.commands = [request]
        elif isinstance(error, QueryOffline):
            error.query = request
        return error

    # -- in the node --------------------------------------------------------------------------------

    def check_command(self, payload: bytes) -> Any:
        """Decode and validate a command from the child, like one from a client, or raise `CodecError`."""
        return self._commands.check_command(payload)

    async def answer(
        self, call: GroupCall, group: Any, new_spec: Callable[[], MachineSpec | None]
    ) -> GroupReply:
        """Run a query or command that a task's child process has sent, and return the reply for the child.

        ``new_spec`` returns the group's current schema, which the child needs to decode results. It returns
        None if the child has that already.
        """
        try:
            outcome, index = await self._call(call, group)
        except ResultUnavailable as error:
            return GroupReply(str(error).encode(), True, Index(error.index), new_spec())
        except Exception as error:  # noqa: BLE001 - the function gets it
            return GroupReply(self._outcomes.encode_error(error), True, None, new_spec())
        return GroupReply(outcome, False, index, new_spec())

    async def _call(self, call: GroupCall, group: Any) -> tuple[bytes, Index | None]:
        encode = self._outcomes.encode_result
        try:
            if call.is_query:
                result = await group.query(self._queries.check(call.payload), **call.options)
                return encode(result), None
            applied = await group.execute(self.check_command(call.payload), **call.options)
        except ERROR_RESULTS as rejection:
            return encode(rejection), None
        try:
            return encode(applied.result), Index(applied)
        except CodecError as error:
            raise result_unreadable(applied, error) from error

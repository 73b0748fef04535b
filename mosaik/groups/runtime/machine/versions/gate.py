"""The gate that keeps commands and queries from using a machine version that is not in force.

Theory of operation
-------------------
The version in force never decreases. A command that fits the version that this node has applied
therefore fits at any later position in the log, and passes at once.

Any other command may only seem too new, because this node has yet to apply the activation. It keeps
its place in the proposal queue while a read barrier (thesis §6.4) brings the node up to date, and is
then judged again. A refusal is thus linearizable. It does not affect the commands behind it.

A query is judged when it runs, which for a strong query is after its own barrier.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from mosaik.errors import CodecError, Offline, VersionNotInForce
from mosaik.groups.results import Pending
from mosaik.groups.runtime.machine.apply import Applier
from mosaik.groups.runtime.requests.proposals import ProposalPipeline
from mosaik.groups.runtime.requests.reads import ReadQueue
from mosaik.groups.runtime.requests.request import (
    ExecuteCalls,
    IndependentCommands,
    Outcomes,
    Request,
    count_fitting,
)
from mosaik.machines.state_machine import StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.session_header import SessionOp, unwrap


class VersionGate:
    """The comparison of this node's requests with the version in force.

    Args:
        machine: The state machine.
        applier: Its applier, which knows the version in force.
        wake: Schedules a turn of the driver.
    """

    def __init__(
        self, machine: StateMachine[Any, Any, Any], applier: Applier, wake: Callable[[], None]
    ) -> None:
        self._machine = machine
        self._codec = Codec[Any](machine.command_type)
        self._applier = applier
        self._code = applier.code
        self._wake = wake
        self._loop = asyncio.get_running_loop()

    def query(self, query: Any) -> Any:
        """Run a query on the machine. Raise `VersionNotInForce` if it is too new."""
        in_force, code = self._applier.version, self._code
        if in_force < code.version and (refusal := code.refusal(query, in_force)) is not None:
            raise refusal
        return self._machine.query(query)

    def refusal(self, payloads: Sequence[bytes]) -> VersionNotInForce | None:
        """Return the error for the first command that is newer than the applied version, or None."""
        in_force = self._applier.version
        if in_force >= self._code.version:
            return None
        for payload in payloads:
            try:
                header, encoded = unwrap(payload)
                if header is not None and header.op is not SessionOp.COMMAND:
                    continue
                command = self._codec.decode(encoded)
            except CodecError:
                continue  # Validation reports it.
            if (refusal := self._code.refusal(command, in_force)) is not None:
                return refusal
            # Such as a list for a default of `()`. Older code would stop at the field.
            if field := self._codec.find_later_field(command, encoded, in_force):
                return VersionNotInForce(
                    f"not applied: in version {in_force}, which is in force, {field}. Leave it out, "
                    "or pass a value of its declared type"
                )
        return None

    def submit(self, request: Request, pipeline: ProposalPipeline, reads: ReadQueue) -> None:
        """Queue a request. If it seems too new, pause it until this node has caught up."""
        request.is_paused = self.refusal(request.payloads) is not None
        if isinstance(request, ExecuteCalls):
            request.is_open = self._applier.version >= self._code.version
        pipeline.submit(request)
        if request.is_paused:
            barrier: Pending[int] = Pending(loop=self._loop)
            barrier.add_done_callback(partial(self._judge, request, pipeline))
            reads.catch_up(barrier)

    def submit_each(
        self,
        payloads: Sequence[bytes],
        report: Callable[[Outcomes], None],
        can_defer: Callable[[], bool] | None,
        pipeline: ProposalPipeline,
        reads: ReadQueue,
    ) -> None:
        """Queue independent commands in as few requests as possible; see `Driver.propose_each`."""
        # A request is refused as a whole, so commands that may be too new get one each.
        is_suspect = self.refusal(payloads) is not None
        start = 0
        while start < len(payloads):
            stop = start + (1 if is_suspect else count_fitting(payloads, start, 0, 0))
            request = IndependentCommands(payloads[start:stop], Pending(), report, start)
            request.can_defer = can_defer
            try:
                self.submit(request, pipeline, reads)
            except Offline as error:
                report(Outcomes(start, len(payloads), 0, (), error))
                return
            start = stop

    def _judge(
        self, request: Request, pipeline: ProposalPipeline, barrier: asyncio.Future[int]
    ) -> None:
        failure, refusal = barrier.exception(), self.refusal(request.payloads)
        if refusal is None:
            request.is_paused = False
        elif failure is None:
            pipeline.withdraw(request)
            request.fail(lambda: refusal)
        else:
            pipeline.reject_waiting(request, "no leader confirmed the machine version in force")
        self._wake()

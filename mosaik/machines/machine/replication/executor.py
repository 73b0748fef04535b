"""Apply the changes that the log holds for a `Machine`'s commands, without running the application's code."""

import time
from typing import Any, Final, NoReturn

from msgspec.structs import replace

from mosaik.errors import InternalError, VersionNotInForce
from mosaik.machines.machine.evaluation.effects import CommandStatus, decode_effects
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.replication.migration_parts import StagedParts
from mosaik.primitives.call_names import name_in
from mosaik.primitives.entry import Entry
from mosaik.primitives.pack import PACK_NAME, names_in
from mosaik.primitives.session_header import split_effects
from mosaik.protocol.calls.encoded_result import EncodedResult
from mosaik.protocol.reports.activity import CommandCounts
from mosaik.replica.apply.columns import Commands
from mosaik.replica.apply.executor import ReplicaExecutor
from mosaik.replica.sessions.session_table import Deferred, SessionTable, Skipped
from mosaik.state_machine.protocol.context import ApplyContext

#: How the metrics name each `CommandStatus`.
_OUTCOMES: Final = ("succeeded", "rejected", "failed", "rejected", "deferred")
#: A chunk ends once its results have this size, because the callers' member decodes them in one step.
_RESULT_BYTES: Final = 128 * 1024


class EffectsExecutor(ReplicaExecutor):
    """Applies the logged changes and events of a `Machine`'s commands to a member's state.

    The session table detects repeated commands. This class also checks that this member's table lets exactly
    those commands through that the leader ran.
    """

    def __init__(
        self,
        runner: Runner,
        sessions: SessionTable,
        counts: CommandCounts,
    ) -> None:
        super().__init__(b"", sessions)
        self._runner = runner
        self._parts = StagedParts(runner)
        self._counts = counts
        #: For each entry of the current chunk, which starts at the index `_first`: its effects, and its
        #: command's name and outcome for the metrics.
        self._effects: tuple[bytes | None, ...] = ()
        self._outcomes: list[tuple[str, str] | None] = []
        self._first = 0
        #: The names of the commands that have succeeded in each pack of that chunk, by its position.
        self._packed: dict[int, list[str]] = {}
        self._result_bytes = 0

    def apply(self, chunk: Commands, version: int, until: float) -> list[Any]:
        self._parts.discard()
        self._effects, payloads = zip(*map(split_effects, chunk.payloads), strict=True)
        self._outcomes = [None] * len(payloads)
        self._first = chunk.first
        self._packed = {}
        self._result_bytes = 0
        results = super().apply(replace(chunk, payloads=list(payloads)), version, until)
        outcomes = self._outcomes[: len(results)]
        ran = sum(map(bool, outcomes))
        if sum(map(bool, self._effects[: len(results)])) != ran:
            raise InternalError(f"the leader ran a command from {chunk.first} on that is refused")
        if ran < len(results) and Skipped.NO_COMMAND in results:
            _refuse_missing(chunk.first + results.index(Skipped.NO_COMMAND))
        self._counts.record_named(chunk.first, chunk.times_ms, outcomes, self._packed)
        self._effects = ()
        return results

    def start_cluster(self, context: ApplyContext, origin: int) -> None:
        self._parts.discard()
        self._runner.start_cluster(origin)

    def apply_other(self, entry: Entry[Any], old_version: int, new_version: int) -> None:
        self._parts.apply(entry)

    def is_prepared(self, version: int) -> bool:
        return self._runner.is_prepared(version)

    def discard_partial(self) -> None:
        self._parts.discard()

    async def wait_until_whole(self) -> None:
        while not self._parts.is_empty.is_set():
            await self._parts.is_empty.wait()

    def _must_yield(self, until: float) -> bool:
        return self._result_bytes >= _RESULT_BYTES or time.perf_counter() > until

    def _apply_commands(
        self,
        entries: Commands,
        commands: list[bytes],
        until: float,
        encoded: dict[int, bytes] | None = None,
    ) -> list[Any]:
        results: list[Any] = []
        for index, command in enumerate(commands, entries.first):
            at = index - self._first
            effects = decode_effects(self._effects[at] or _refuse_missing(index))
            result: Any = effects.result
            name = name_in(command)
            self._outcomes[at] = name, _OUTCOMES[effects.status]
            if effects.status:  # It has not succeeded.
                if effects.status is CommandStatus.TOO_NEW:
                    return results or [VersionNotInForce(result.decode())]
                if effects.status is CommandStatus.DEFERRED:
                    return results or [Deferred(result.decode())]
                if effects.status is CommandStatus.FAILED:
                    self._key = b""
            elif name == PACK_NAME:
                self._packed[at] = names_in(command, result)
                if not result:  # The importer sends all its calls again.
                    self._outcomes[at] = name, "deferred"
            self._runner.apply(effects)
            if type(result) is bytes:
                if encoded is not None:
                    encoded[len(results)] = result
                self._result_bytes += len(result)
                result = EncodedResult(result, index, self._runner.returned)
            results.append(result)
            if self._must_yield(until):
                break
        return results


def _refuse_missing(index: int) -> NoReturn:
    raise InternalError(f"the leader did not run the command at index {index}")

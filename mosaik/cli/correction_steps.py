"""`BulkCorrection`: the operator's side of one edit of all rows that meet some conditions.

`mosaik.machines.machine.evaluation.correction_step` has the leader's side, and the theory of operation.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final
from uuid import uuid4

import msgspec

from mosaik._util.loops import run_in_thread
from mosaik.admin.state.changes import compare_excerpt
from mosaik.client.corrections import (
    MAX_EDITS_BYTES,
    CorrectedRow,
    RowEdit,
    check_reason,
    encode_edits,
)
from mosaik.client.operator import Operator, fetch_rows, search_member, send_correction
from mosaik.errors import (
    CommandFailed,
    ConfigError,
    GroupTerminated,
    MosaikError,
    OutcomeUnknown,
    Rejected,
    VersionNotInForce,
)
from mosaik.protocol.operators import operations
from mosaik.protocol.operators.row_messages import Condition, Edit
from mosaik.protocol.operators.step_messages import (
    MAX_STEP_ROWS,
    STEPS_NEED_UPGRADE,
    Step,
    StepResult,
)

_FIRST_STEP_ROWS: Final = 256


class BulkCorrection:
    """Makes `edit`, which has no key, in many rows. Call `count`, `preview` and `apply`, in this order.

    Attributes:
        matched: The rows that met the conditions when they were counted. No other row is corrected.
        visited: How many of them are dealt with.
        changed: How many of those were changed or deleted.
        unchanged: How many of those already had the new values.
        in_doubt: The most rows that a step without an answer may have changed.
        index: The log index of the last step that changed a row.
        examples: The first changes, as the preview has found them.
        events: The keys of the events that those would emit.
        backfills: The unfinished backfills that may still visit these rows.
    """

    def __init__(
        self, operator: Operator, edit: RowEdit, conditions: Sequence[Condition], reason: str
    ) -> None:
        check_reason(reason)
        (self._edit,) = msgspec.json.decode(encode_edits([edit]), type=list[Edit])
        self._operator: Final = operator
        self._conditions: Final = [*conditions]
        self._reason: Final = reason
        self._ids: list[Any] = []
        self._step_rows = _FIRST_STEP_ROWS
        self.matched = self.visited = self.changed = self.unchanged = self.in_doubt = 0
        self.index: int | None = None
        self.examples: list[CorrectedRow] = []
        self.events: list[str] = []
        self.backfills: list[str] = []

    async def count(self) -> None:
        """Find the rows that meet the conditions, all at one log index."""
        # A step without rows fails as all steps would, so a refusal does not wait for a long search.
        try:
            await fetch_rows(self._operator, operations.PreviewStep(self._encode_step(0)[0]))
        except VersionNotInForce:
            raise VersionNotInForce(STEPS_NEED_UPGRADE) from None
        request = operations.FindRows(self._edit.attribute, (*self._conditions,), send="ids")
        self._ids = (await search_member(self._operator, request)).ids
        self.matched = len(self._ids)

    async def preview(self, advance: Callable[[int], None]) -> None:
        """Pass the rows that need no change, and keep the first changes as `examples`. Nothing is written."""
        while self.visited < self.matched:
            step, _ = self._encode_step(self._step_rows)
            excerpt = await fetch_rows(self._operator, operations.PreviewStep(step))
            if (result := StepResult.unpack(excerpt.hash)).changed:
                changes = await run_in_thread(list, compare_excerpt(excerpt))
                self.examples = [*map(CorrectedRow._make, changes)]
                self.events, self.backfills = excerpt.events, excerpt.backfills
                return
            self._record(result, advance)

    async def apply(self, advance: Callable[[int], None]) -> None:
        """Correct the remaining rows. If this raises, the attributes say how far it came.

        A step that fails has no effect, and is repeated with half as many rows. So the correction stops only
        at a row that fails alone, after it has corrected all earlier ones.
        """
        failed_end = 0
        while self.visited < self.matched:
            rows = self._step_rows
            if self.visited < failed_end:
                rows = min(rows, max((failed_end - self.visited) // 2, 1))
            step, self.in_doubt = self._encode_step(rows)
            request = operations.ApplyStep(step, "", self._reason, 0, uuid4().hex)
            try:
                index, packed = await send_correction(self._operator, request, tuple[int, int])
            except MosaikError as error:
                if isinstance(error, OutcomeUnknown | GroupTerminated):
                    raise
                rows, self.in_doubt = self.in_doubt, 0
                if rows == 1 or not (type(error) is Rejected or isinstance(error, CommandFailed)):
                    raise
                failed_end = self.visited + rows
                continue
            result, self.in_doubt = StepResult.unpack(packed), 0
            self.index = index if result.changed else self.index
            self._record(result, advance)

    def _encode_step(self, rows: int) -> tuple[str, int]:
        """Return a step with the next `rows` rows, or as many as fit into a request, and their number."""
        ids, edit = self._ids[self.visited : self.visited + rows], self._edit
        while True:
            step = Step(edit.attribute, self._conditions, edit.fields, msgspec.msgpack.encode(ids))
            if len(encoded := msgspec.json.encode(step)) <= MAX_EDITS_BYTES:
                return encoded.decode(), len(ids)
            if len(ids) <= 1:
                raise ConfigError(
                    f"the conditions, the values and one key exceed {MAX_EDITS_BYTES // 1024} KiB; "
                    "change these rows with a command"
                )
            del ids[len(ids) // 2 :]

    def _record(self, result: StepResult, advance: Callable[[int], None]) -> None:
        self.visited += result.visited
        self.changed += result.changed
        self.unchanged += result.unchanged
        # The log holds each id that is sent, so offer not many more than the leader has had time for.
        self._step_rows = min(result.visited * 3 // 2 + 16, MAX_STEP_ROWS)
        advance(result.visited)

"""The outcome of `Client.execute_many`, from the outcomes of its commands."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from mosaik.errors import Offline, OutcomeUnknown, Rejected, ResultUnavailable
from mosaik.groups.results import AppliedRange, Pending, resolve_batch
from mosaik.primitives.position import Applied


def combine(commands: Sequence[Any], parts: Sequence[Pending[Any]]) -> Pending[AppliedRange[Any]]:
    """Return the future of a batch, which is done when the futures of all its commands are."""
    batch: Pending[AppliedRange[Any]] = Pending(loop=parts[0].get_loop())

    def finish(gathered: asyncio.Future[list[Any]]) -> None:
        if batch.done():
            return
        outcomes = gathered.result()
        errors = [each for each in outcomes if not isinstance(each, Applied | Rejected)]
        if errors:
            batch.set_exception(_failure(commands, errors))
            return
        indices = [int(each) for each in outcomes if not isinstance(each, Rejected)]
        results = [each if isinstance(each, Rejected) else each.result for each in outcomes]
        resolve_batch(batch, min(indices, default=0), max(indices, default=0), results)

    asyncio.gather(*parts, return_exceptions=True).add_done_callback(finish)
    return batch


def _failure(commands: Sequence[Any], errors: list[BaseException]) -> BaseException:
    """Return an error that is true of the whole batch."""
    first = errors[0]
    if all(isinstance(each, ResultUnavailable) for each in errors):
        return first
    may_have_applied = any(isinstance(each, OutcomeUnknown | ResultUnavailable) for each in errors)
    if may_have_applied or len(errors) < len(commands):
        error: BaseException = OutcomeUnknown(
            f"outcome unknown: {len(errors)} of {len(commands)} commands failed, and any of the "
            f"batch may have been applied; check before retrying. The first failure: {first!r}",
            commands,
        )
    elif isinstance(first, Offline):
        error = Offline(str(first), commands)
    else:
        return first
    error.__cause__ = first
    return error

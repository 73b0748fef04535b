"""The replay that brings a restored machine back to the last applied entry, out of sight.

The group's own `Applier` stays suspended at that entry, so no index goes back, no outcome is reported
twice, and no query or watch sees an earlier state.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from mosaik.errors import ApplyError
from mosaik.groups.runtime.machine.apply import AnyMachine, Applier, EntrySource
from mosaik.groups.runtime.machine.failures.lookahead import Lookahead
from mosaik.groups.runtime.port import CorePort


def can_rebuild(machine: AnyMachine) -> bool:
    """Return True if an exception in ``apply`` may fail only its command."""
    cls = type(machine)
    # A crash would leave the half-changed state in a durable machine. `apply_batch` hides the culprit.
    is_plain = cls.last_applied is AnyMachine.last_applied
    is_plain &= cls.apply_batch is AnyMachine.apply_batch
    return is_plain and machine.supports_snapshots and not machine.stop_on_exception


async def replay(
    port: CorePort,
    machine: AnyMachine,
    source: EntrySource,
    known: Lookahead,
    start: Callable[[Applier], None],
    last: int,
) -> Applier:
    """Apply the log up to ``last`` with a new applier, which ``start`` positions, and return that.

    Raises `ApplyError` if the machine raises. It never returns if the entries are pruned meanwhile.
    """
    progress = asyncio.Event()
    errors: list[ApplyError] = []

    def guard(work: Callable[[], None]) -> None:
        try:
            work()
        except ApplyError as error:
            errors.append(error)
            progress.set()

    def on_applied(_first: int, _term: int, _results: Sequence[Any]) -> None:
        progress.set()

    applier = Applier(
        machine,
        port.config.group_id,
        on_applied,
        lambda work: port.guarded(lambda: guard(work)),
        port.activity.commands,
        port.isolation,
    )
    start(applier)
    if applier.applied < known.start:  # The newest snapshot was unusable.
        end, known = known.end, Lookahead(progress.set)
        known.restart(applier.applied)
        known.search(source, end, min(end, _stored(port)))
        while known.end < end:
            await progress.wait()
            progress.clear()
            known.search(source, end, min(end, _stored(port)))
    applier.voids = dict(known.voids)
    applier.attach(source)
    try:
        applier.advance(last)
        while applier.applied < last and not errors:
            await progress.wait()
            progress.clear()
    finally:
        applier.stop()
    if errors:
        raise errors[0]
    return applier


def _stored(port: CorePort) -> int:
    return port.view.applicable_index if port.view is not None else 0

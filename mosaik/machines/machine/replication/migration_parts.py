"""The ``MIGRATION`` log entries, which hold a migration's changes in parts, and how a member collects them.

A payload is one byte that tells whether it starts a migration, and then a part from `Runner.prepare`. A
``VERSION`` entry makes the parts visible. The parts are discarded if an entry shows that their leader gave
up: an entry of another term, a command, or another first part.
"""

import asyncio
from typing import Any, Final

from mosaik.errors import InternalError
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.primitives.entry import Entry, EntryKind


def encode_part(part: bytes, *, is_first: bool) -> bytes:
    """Return the payload of a ``MIGRATION`` entry."""
    return bytes([is_first]) + part


class StagedParts:
    """Collects the parts of a migration from the log, until the ``VERSION`` entry that completes it.

    Until then, no query, watch or snapshot may see their changes.
    """

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        #: The term of the parts, or 0 if there are none.
        self._term = 0
        self.is_empty: Final = asyncio.Event()
        self.is_empty.set()

    def apply(self, entry: Entry[Any]) -> None:
        """Collect a ``MIGRATION`` entry, or make the collected changes visible at a ``VERSION`` entry."""
        if entry.term != self._term:
            self.discard()
        if entry.kind is EntryKind.MIGRATION:
            self._stage(entry)
        elif entry.kind is EntryKind.VERSION and self._term:
            self._runner.commit_staged()
            self.discard()

    def _stage(self, entry: Entry[Any]) -> None:
        payload = entry.payload
        if payload[0]:
            self.discard()
        elif not self._term:
            raise InternalError(f"{entry} continues a migration whose start was not applied")
        self._term = entry.term
        self.is_empty.clear()
        self._runner.stage(payload[1:])

    def discard(self) -> None:
        if self._term:
            self._runner.discard_staged()
            self._term = 0
            self.is_empty.set()

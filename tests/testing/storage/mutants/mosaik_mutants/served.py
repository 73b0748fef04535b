"""Journals as a server would hold them: an opening ends when the server is started anew.

How often that was stands in the file ``starts`` beside the stores' directories.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from mosaik.storage import Change
from mosaik.storage.backends.memory import MemoryEngine

from .journal import JournalEngine, frame, made_of


class Served(JournalEngine):
    """Nothing is wrong with it."""

    def __init__(self, path: Path) -> None:
        self.starts = path.parent / "starts"
        self.started = self.starts.read_bytes()
        super().__init__(path)

    def commit(self, changes: Sequence[Change]) -> None:
        if self.starts.read_bytes() != self.started:
            raise ConnectionError("the server is gone")
        self.keep(changes)

    def keep(self, changes: Sequence[Change]) -> None:
        super().commit(changes)


class AcksEarly(Served):
    """The server writes a commit when the next one comes."""

    waiting: Sequence[Change] | None = None

    def keep(self, changes: Sequence[Change]) -> None:
        if self.waiting is not None:
            self.write(frame(self.waiting))
        self.waiting = changes
        MemoryEngine.commit(self, changes)

    def close(self) -> None:
        """It writes the last one in peace, and not when it was killed."""
        if self.waiting is not None and self.starts.read_bytes() == self.started:
            self.write(frame(self.waiting))
        super().close()


served = made_of("served", Served)
acks_early = made_of("served-acks-early", AcksEarly)

"""The search of the committed log, ahead of the applier, for verdicts and for members."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from mosaik.groups.runtime.machine.apply import READ_BYTES, EntrySource
from mosaik.primitives.encoding.codec import Codec, PlainCodec
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.membership import Member, configuration_codec
from mosaik.primitives.run import runs_of


class Void(NamedTuple):
    """The payload of a ``VOID`` entry. It counts only in an entry of the ``term`` that decided it."""

    command_index: int
    term: int
    message: str


void_codec: Final[Codec[Void]] = PlainCodec(Void)


class Lookahead:
    """What the entries after ``start``, up to ``end``, say about the commands after ``start``.

    ``voids`` has the message of each voided command, and ``members`` the members of each configuration,
    by index. ``last_verdict`` is the index of the newest ``VOID`` entry found. ``on_read`` is called when a
    read from the store has advanced the search.
    """

    def __init__(self, on_read: Callable[[], None]) -> None:
        self.start = self.end = self.last_verdict = 0
        self.voids: Final[dict[int, str]] = {}
        self.members: Final[dict[int, tuple[Member, ...]]] = {}
        self._on_read = on_read
        #: Identifies the read in progress.
        self._read: object = None

    def forget(self, index: int) -> None:
        """Drop what concerns the entries up to ``index``, which a snapshot includes."""
        if index > self.start:
            self.start, self.end, self._read = index, max(index, self.end), None
            for found in (self.voids, self.members):
                for covered in [each for each in found if each <= index]:
                    del found[covered]

    def restart(self, index: int) -> None:
        """Search again after ``index``."""
        self.start, self.end, self._read = index, index, None
        self.last_verdict = 0
        self.voids.clear()
        self.members.clear()

    def cancel_read(self) -> None:
        self._read = None

    def skip(self, applied: int) -> None:
        """Pass over applied entries. Their verdicts were known before their commands were skipped."""
        if applied > self.end:
            self.end, self._read = applied, None

    def search(self, source: EntrySource, committed: int, stored: int) -> None:
        """Continue up to the index ``committed``. The store has the entries up to ``stored``."""
        if self.end >= committed or self._read is not None:
            return
        if entries := source.entries(self.end + 1, committed):
            self._add(entries)
        elif self.end < stored:
            read = self._read = object()

            def done(entries: Sequence[Entry[Any]]) -> None:
                if self._read is read:
                    self._read = None
                    if entries:  # Otherwise they are pruned, and a snapshot will be restored.
                        self._add(entries)
                        self._on_read()

            source.fetch(self.end + 1, stored, READ_BYTES, done)

    def _add(self, entries: Sequence[Entry[Any]]) -> None:
        for run in runs_of(entries):
            self.end = run.last
            if run.kind is EntryKind.VOID:
                self.last_verdict = run.last
                for void in map(void_codec.decode, run.payloads):
                    if void.term == run.term:
                        self.voids.setdefault(void.command_index, void.message)
            elif run.kind is EntryKind.CONFIG:
                for index, payload in enumerate(run.payloads, run.first):
                    self.members[index] = configuration_codec.decode(payload).members

"""Unpack command entries into parallel lists, one for each field, so that they are applied in bulk."""

from collections.abc import Sequence
from typing import Any

import msgspec

from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.run import runs_of


class Commands(msgspec.Struct, gc=False):
    """Consecutive command entries of one term, with one item per entry in each list."""

    first: int
    term: int
    payloads: list[bytes]
    checksums: list[int]
    times_ms: list[int]

    def part(self, start: int, count: int) -> Commands:
        """Return up to ``count`` entries from position ``start`` on."""
        if not start and count >= len(self.payloads):
            return self
        at = slice(start, start + count)
        columns = self.payloads[at], self.checksums[at], self.times_ms[at]
        return Commands(self.first + start, self.term, *columns)


def to_columns(entries: Sequence[Entry[Any]]) -> list[Commands | Entry[Any]]:
    """Return the entries, with consecutive command entries of one term merged into one `Commands` object.

    Other entries are returned unchanged.
    """
    joined: list[Commands | Entry[Any]] = []
    commands = None
    for run in runs_of(entries):
        if run.kind is not EntryKind.COMMAND:
            joined += map(run.entry, range(run.first, run.last + 1))
            commands = None
            continue
        if commands is None or commands.term != run.term:
            commands = Commands(run.first, run.term, [], [], [])
            joined.append(commands)
        commands.payloads += run.payloads
        commands.checksums += run.checksums
        commands.times_ms += [run.time_ms] * len(run.payloads)
    return joined

"""`Replay`: rebuilds a `Machine`'s stored rows from a snapshot and the log, without the application's code.

Theory of operation
-------------------
Restoring rows, applying effects and staging a migration use no class of the application. So the `Runner`
of a machine that declares nothing does all three here, as it does on a member.

No session table is needed. A duplicate or refused command has no effects in the log, which every member
checks when it applies the entry.
"""

from collections.abc import Iterable
from itertools import chain
from typing import Any

from mosaik.admin.state.state import State
from mosaik.consensus import advance_metadata
from mosaik.errors import GroupMismatch
from mosaik.machines.machine.base import Machine, runner_of
from mosaik.machines.machine.evaluation.effects import CommandEffects, decode_effects
from mosaik.machines.machine.evaluation.runner import SNAPSHOT_MAGIC
from mosaik.machines.machine.inspection.attributes import Attributes
from mosaik.machines.machine.replication.migration_parts import StagedParts
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import SnapshotMetadata, SnapshotRef
from mosaik.primitives.session_header import command_of, split_effects
from mosaik.replica.snapshots.contents import skip_sessions
from mosaik.storage.backup.point import Moment


class _Undeclared(Machine, name="undeclared"):
    pass


def no_rows_error() -> GroupMismatch:
    """Return the error for a log that is not a `Machine`'s, whose state only the application can read."""
    return GroupMismatch(
        "this log does not hold the rows of a Machine. Use `mosaik kv` for a KeyValue group, and the "
        "queries of any other StateMachine"
    )


def effects_of(entry: Entry[Any]) -> CommandEffects | None:
    """Return the state changes that a log entry records for its command, or None if it records none.

    Raises `GroupMismatch` for the command of a plain `StateMachine`, whose log does not hold the changes.
    """
    if entry.kind is not EntryKind.COMMAND:
        return None
    encoded, submitted = split_effects(entry.payload)
    if encoded is None and command_of(submitted) is not None:
        raise no_rows_error()
    return decode_effects(encoded) if encoded else None


class Replay:
    """Applies log entries to a snapshot, to rebuild a machine's state.

    `moment` is the index and time of the last applied entry, and `attributes` gives access to the state after
    it. An entry that is not a command may change the schema, so it replaces the `attributes` object.
    """

    def __init__(self, snapshot: SnapshotRef | None, chunks: Iterable[bytes]) -> None:
        runner = runner_of(_Undeclared())
        assert runner is not None
        self._runner = runner
        self._parts = StagedParts(runner)
        self._metadata = snapshot.metadata if snapshot else SnapshotMetadata()
        self.moment = Moment(
            snapshot.last_included.index if snapshot else 0, self._metadata.time_ms
        )
        if snapshot is not None:
            rest = iter(chunks)
            skip_sessions(rest)
            if next(rest, None) != SNAPSHOT_MAGIC:
                raise no_rows_error()
            runner.restore(chain([SNAPSHOT_MAGIC], rest))
        self.attributes = Attributes(runner.rows, self._metadata.machine)

    @property
    def version(self) -> int:
        return self._metadata.machine.version

    def apply(self, entry: Entry[Any], effects: CommandEffects | None) -> None:
        """Apply the next log entry. ``effects`` is the result of `effects_of` for that entry."""
        if entry.kind is EntryKind.COMMAND:
            self._parts.discard()
            if effects is not None:
                self._runner.apply(effects)
        else:
            self._parts.apply(entry)
            self._metadata = advance_metadata(self._metadata, entry)
            self.attributes = Attributes(self._runner.rows, self._metadata.machine)
        self.moment = Moment(entry.index, entry.time_ms)

    def state(self) -> State:
        attributes = Attributes(self._runner.rows.fork(), self._metadata.machine)
        return State(attributes, self.moment, self.version)

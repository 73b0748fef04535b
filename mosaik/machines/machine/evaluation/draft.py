"""`Draft`: the leader's working copy of the state, on which it runs commands before they commit."""

from dataclasses import dataclass

from msgspec.structs import replace

from mosaik.machines.machine.declarations.schedule import (
    Timer,
    TimerChanges,
    TimerFailures,
    find_timer,
    retry_changes,
)
from mosaik.machines.machine.evaluation.row_check import RowCheck
from mosaik.machines.machine.rows.store import Change, Rows
from mosaik.machines.machine.sweeps.store import Sweep


@dataclass(slots=True)
class Draft:
    """The leader's private copy of the state (`rows`), which includes the changes of uncommitted commands.

    `event_revision` is the number of the newest event. The other fields serve a migration to a new schema.
    `follows_commands` is True if any command was applied before the migration. `row_check` has checked an
    earlier copy of the state against the new schema. `usage_flags` are the flags to store together with that
    schema, which say that commands rely on certain defaults.
    """

    rows: Rows
    event_revision: int
    follows_commands: bool = False
    row_check: RowCheck | None = None
    usage_flags: frozenset[str] = frozenset()

    def timer(self, key: str) -> Timer | None:
        return find_timer(self.rows, key)

    def remove_timer(self, key: str) -> list[Change]:
        """Remove a timer if it exists, and return the changes."""
        removal = TimerChanges(self.rows)
        removal.stage(key, None)
        self.rows.apply(changes := removal.changes())
        return changes

    def retry_timer(
        self, timer: Timer, failures: TimerFailures, now_ms: int, sweep: Sweep | None
    ) -> list[Change]:
        """Set a removed timer again because its command has failed, and return the changes."""
        sweep = sweep and replace(sweep, fault=f"the command after it raised {failures.error:.100}")
        self.rows.apply(changes := retry_changes(self.rows, timer, failures, now_ms, sweep))
        return changes

"""A model of the simulated `Machine`, in plain Python and without its logged effects.

The machine's code is random and differs between processes, so the log's commands alone do not determine
its state. Each run of that code therefore reports a `Run` with the token that it drew. The model follows the
committed log, decides which entries must have run, and takes only their tokens. A token of a run that never
committed is thus in no state, result or event of the model.
"""

from __future__ import annotations

from collections import defaultdict
from enum import StrEnum
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.consensus import advance_metadata, starts_cluster
from mosaik.machines.machine.declarations.methods import NAME_FIELD
from mosaik.primitives.access import access_codec
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import SessionOp, caller_of, split_effects, unwrap
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.reference_map import ReferenceSessions
from tests.simulation.checks.versions import newest_record
from tests.simulation.checks.violation import Property

#: The number of rows that a migration writes, and of the keys among which its token chooses.
MIGRATED_ROWS, ARCHIVE_KEYS = 24, 40
RECENT_SALES: Final = 3
#: The delays of a failed timer, which are scaled down so that a run reaches the longest.
FIRST_RETRY_MS, MAX_RETRY_MS = 100, 300


class Action(StrEnum):
    """What a command does. All but the first two start by selling a seat."""

    LOOK = "look"
    REFUND = "refund"
    SELL = "sell"
    REJECT = "reject"
    RAISE = "raise"
    #: In newer code, writes an attribute that version 2 adds and version 3 retires.
    DONATE = "donate"
    #: Uses the CPU beyond the time limit.
    SPIN = "spin"
    #: Blocks for longer than an election takes.
    SLEEP = "sleep"


def action_of(action: Action, token: int, *, is_timer: bool) -> Action:
    """Return what a run does. A timer that could fail only sells in half of its runs, so that it ends."""
    may_fail = action in (Action.RAISE, Action.DONATE, Action.SPIN, Action.SLEEP)
    return Action.SELL if is_timer and may_fail and token % 2 else action


class Contents(NamedTuple):
    """The state of the machine. A seat has its number, its token and its count of sales."""

    seats: tuple[tuple[int, int, int], ...] = ()
    recent: tuple[int, ...] = ()
    archive: tuple[tuple[int, int], ...] = ()
    takings: int = 0
    revision: int = 0
    donations: int = 0


class Run(NamedTuple):
    """One run of a command or hook: what it drew, the code that ran, and what that saw at its start."""

    token: int
    price: int
    code_version: int
    contents: Contents
    time_ms: int
    version: int
    caller: str


#: The result of a command, or the class name and the token of its error.
Outcome = int | tuple[str, int]
TOO_SLOW: Final = ("TimeLimitExceeded", 0)


def is_failure(outcome: Outcome) -> bool:
    """Return True for an error that is no rejection."""
    return isinstance(outcome, tuple) and outcome[0] != "Rejected"


class ReferenceOffice:
    """The states that the machine of one cluster must pass through.

    Attributes:
        runs: The runs of commands, committed or not.
        hooks: The last run of each hook, by term and version. ``on_new_cluster`` counts as version 1.
        states: The state at each log index.
        outcomes: By request number, the outcome at each index at which it was admitted.
        events: The token of each event, by revision.
        timers: By key, the due time, the action and the number of failures.
    """

    def __init__(self, ledger: Ledger, cluster_id: bytes) -> None:
        self.runs: Final[dict[Cursor, Run]] = {}
        self.hooks: Final[dict[tuple[int, int], Run]] = {}
        self.states: Final = [Contents()]
        self.outcomes: Final = defaultdict[int, dict[int, Outcome]](dict)
        self.events: Final[dict[int, int]] = {}
        self.timers: Final[dict[str, tuple[int, Action, int]]] = {}
        self.revoked: Final = set[str]()
        self._ledger: Final = ledger
        self._committed: Final = ledger.cluster(cluster_id).committed
        self._sessions: Final = ReferenceSessions()
        self._metadata = SnapshotMetadata()
        self._state = Contents()
        self._version = 0

    def catch_up(self) -> None:
        """Follow the entries that were committed since the last call, and check their runs."""
        for entry in self._committed[len(self.states) - 1 :]:
            if entry.kind is EntryKind.COMMAND:
                self._follow_command(entry)
            else:
                self._follow_other(entry)
            self.states.append(self._state)

    def _follow_other(self, entry: Entry[Any]) -> None:
        if starts_cluster(self._metadata, entry.index):
            self._sessions.start_cluster(entry.time_ms)
            if self._metadata.configs[-1][1].volatile:
                self._state = self._state._replace(revision=(entry.time_ms + 1) * 1000)
        self._metadata = advance_metadata(self._metadata, entry)
        if entry.kind is EntryKind.VERSION:
            while self._version < newest_record([entry]).version:
                self._version += 1
                self._migrate(entry, self.hooks[entry.term, self._version])
        elif entry.index > 1 and (before := self._committed[entry.index - 2]).term < entry.term:
            self._ledger.counts["migrations cut short"] += before.kind is EntryKind.MIGRATION

    def _migrate(self, entry: Entry[Any], run: Run) -> None:
        self._require_seen(entry, run.contents, self._state)
        rows = {(run.token + each) % ARCHIVE_KEYS: run.token for each in range(MIGRATED_ROWS)}
        archive = dict(self._state.archive) | rows
        self._state = self._state._replace(archive=tuple(sorted(archive.items())), donations=0)
        self._emit(run.token)

    def _follow_command(self, entry: Entry[Any]) -> None:
        header, payload = unwrap(entry.payload)
        caller = _caller_of(entry)
        if caller in self.revoked:
            self._skip(entry, "revoked caller")
        elif header is not None and header.op is SessionOp.ACCESS:
            self.revoked.update(access_codec.decode(header.change).revoked)
        elif header is not None and not self._sessions.admit(header, entry.time_ms):
            self._skip(entry, "known key" if header.key else "out of sequence")
        elif (command := msgspec.msgpack.decode(payload))[NAME_FIELD] == "@timer":
            self._fire(entry, command["key"])
        else:
            outcome = self._run(entry, command["seat"], command["action"], command["later"])
            earlier = self.outcomes[command["request"]]
            self._ledger.counts["failures repeated under a key"] += any(
                map(is_failure, earlier.values())
            )
            earlier[entry.index] = outcome
            if header is not None and is_failure(outcome):
                self._sessions.release_key(header)

    def _skip(self, entry: Entry[Any], reason: str) -> None:
        self._ledger.counts[f"skipped: {reason}"] += 1
        has_run = entry.cursor in self.runs
        self._ledger.require(not has_run, Property.ADMITTED_RUN, f"{entry} ran: {reason}")

    def _fire(self, entry: Entry[Any], key: str) -> None:
        due = sorted((at, name) for name, (at, _, _) in self.timers.items() if at <= entry.time_ms)
        if not due or due[0][1] != key:
            self._skip(entry, "timer not due")
            return
        self._ledger.counts["timers fired"] += 1
        _, action, failures = self.timers.pop(key)
        if (run := self.runs.get(entry.cursor)) is not None:
            outcome = self._run(entry, int(key), action_of(action, run.token, is_timer=True), None)
        else:
            outcome = self._run(entry, int(key), action, None)
        if is_failure(outcome):
            self._ledger.counts["timers failed"] += 1
            delay = min(FIRST_RETRY_MS * 2**failures, MAX_RETRY_MS)
            self.timers[key] = entry.time_ms + delay, action, failures + 1

    def _run(self, entry: Entry[Any], seat: int, action: Action, later: Action | None) -> Outcome:
        run = self.runs.get(entry.cursor)
        if run is None:
            is_slow = action in (Action.SPIN, Action.SLEEP)
            self._ledger.require(is_slow, Property.ADMITTED_RUN, f"{entry} did not run there")
            self._ledger.counts["skipped: known to be slow"] += 1
            return TOO_SLOW
        self._require_seen(
            entry,
            (run.contents, run.time_ms, run.version, run.caller),
            (self._state, entry.time_ms, self._version, _caller_of(entry)),
        )
        match action:
            case Action.REJECT:
                return "Rejected", run.token
            case Action.RAISE:
                return "CommandFailed", run.token
            case Action.SPIN:
                return TOO_SLOW
            case Action.DONATE if run.code_version > 1 and self._version != 2:
                self._ledger.counts["writes beyond the version"] += 1
                return "CommandFailed", 0
            case Action.LOOK:
                pass
            case Action.REFUND:
                self._state = self._state._replace(seats=self._seats_without(seat))
                self.timers.pop(str(seat), None)
            case _:
                self._sell(seat, run)
                if action == Action.DONATE and self._version == 2:
                    self._state = self._state._replace(donations=self._state.donations + 1)
                if later is not None:
                    self.timers[str(seat)] = entry.time_ms + 1 + run.token % 500, later, 0
        return run.token

    def _seats_without(self, seat: int) -> tuple[tuple[int, int, int], ...]:
        return tuple(each for each in self._state.seats if each[0] != seat)

    def _sell(self, seat: int, run: Run) -> None:
        state = self._state
        sales = sum(count for number, _, count in state.seats if number == seat)
        self._state = state._replace(
            seats=(*self._seats_without(seat), (seat, run.token, sales + 1)),
            recent=(*state.recent, run.token)[-RECENT_SALES:],
            takings=state.takings + run.price,
        )
        self._emit(run.token)

    def _emit(self, token: int) -> None:
        self._state = self._state._replace(revision=self._state.revision + 1)
        self.events[self._state.revision] = token

    def _require_seen(self, entry: Entry[Any], seen: object, expected: object) -> None:
        if seen != expected:
            self._ledger.fail(Property.TIP, f"{entry} ran on {seen}; expected {expected}")


def _caller_of(entry: Entry[Any]) -> str:
    return caller_of(split_effects(entry.payload)[1])

"""A model of the simulated `Machine`, in plain Python and without its logged effects.

The machine's code is random and differs between processes, so the log's commands alone do not determine
its state. Each run of that code therefore reports a `Run` with the token that it drew. The model follows the
committed log, decides which entries must have run, and takes only their tokens. A token of a run that never
committed is thus in no state, result or event of the model.

The model also follows the specs. From them and the leader's `Release` it decides which commands must be
refused, and what a value is that no command has stored.
"""

from collections import defaultdict
from enum import StrEnum
from typing import Any, Final, NamedTuple

import msgspec

from mosaik.consensus import advance_metadata, starts_cluster
from mosaik.errors import VersionNotInForce
from mosaik.machines.machine.evaluation.effects import CommandStatus, decode_effects
from mosaik.primitives.access import access_codec
from mosaik.primitives.call_names import NAME_FIELD
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.position import Cursor
from mosaik.primitives.session_header import SessionOp, caller_of, split_effects, unwrap
from mosaik.replica.sessions.idempotency import limits_after
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.reference_defaults import ReferenceDefaults
from tests.simulation.checks.reference_keys import Verdict
from tests.simulation.checks.reference_map import ReferenceSessions
from tests.simulation.checks.reference_tasks import ReferenceTasks, is_delivered
from tests.simulation.checks.release import REMOVABLE, Addition, Release, defaults_of, release_of
from tests.simulation.checks.versions import newest_spec
from tests.simulation.checks.violation import Property

#: The number of rows that a migration writes, and of the keys among which its token chooses.
MIGRATED_ROWS, ARCHIVE_KEYS = 24, 40
RECENT_SALES: Final = 3
#: A command stores its token modulo this in an added field or attribute, so that it often equals a default.
ADDED_VALUES: Final = 4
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
    #: In code with the addition, these store the added field, attribute and member of an enum.
    NUMBER = "number"
    WAIT = "wait"
    BOX = "box"
    #: Uses the CPU beyond the time limit.
    SPIN = "spin"
    #: Blocks for longer than an election takes.
    SLEEP = "sleep"


def action_of(action: Action, token: int, *, is_timer: bool) -> Action:
    """Return what a run does. A timer that could fail only sells in half of its runs, so that it ends."""
    may_fail = action not in (Action.LOOK, Action.REFUND, Action.SELL, Action.REJECT)
    return Action.SELL if is_timer and may_fail and token % 2 else action


class Call(NamedTuple):
    """A command, whichever code sends it. ``tip`` is None if it is left out."""

    request: int
    seat: int
    action: Action
    later: Action | None = None
    tip: int | None = None
    is_resale: bool = False

    @property
    def sells(self) -> bool:
        return self.action not in (Action.LOOK, Action.REFUND)

    @property
    def additions(self) -> Addition:
        """What code must have to make this call."""
        if self.is_resale:
            return Addition.COMMAND
        return Addition.NONE if self.tip is None else Addition.ARGUMENT


def aisle_of(token: int) -> int | None:
    """Return a seat's optional field, by which the index is sorted in descending order."""
    return token % 3 or None


class Seat(NamedTuple):
    """A sold seat. It has only its number in code that cannot read it."""

    number: int
    token: int = 0
    sales: int = 0
    row: int | None = None
    is_box: bool = False


class Contents(NamedTuple):
    """The state of the machine, as the code of ``release`` reads it.

    An added value is None if that code lacks it. In the model's own states, None stands for the default.
    Those states also lack the index ``by_token``, which must equal a scan of the seats.
    """

    seats: tuple[Seat, ...] = ()
    recent: tuple[int, ...] = ()
    archive: tuple[tuple[int, int], ...] = ()
    takings: int = 0
    revision: int = 0
    donations: int = 0
    waiting: int | None = None
    release: Release = Release()
    receipts: int = 0
    by_token: tuple[tuple[tuple[int | None, int, int], int], ...] = ()


class Run(NamedTuple):
    """One run of a command or hook: what it drew, its process's price, and what it saw at its start."""

    token: int
    price: int
    tip: int | None
    contents: Contents
    time_ms: int
    version: int
    caller: str


#: The result of a command, or the class name and the token of its error.
Outcome = int | tuple[str, int]
TOO_SLOW: Final = ("TimeLimitExceeded", 0)
REFUSED: Final = ("VersionNotInForce", 0)
#: The command has read or written a value that its code does not allow.
_MISFIT: Final = ("CommandFailed", 0)


def describe_error(error: Exception) -> tuple[str, int]:
    """Return the outcome of a command that has raised an error."""
    name = REFUSED[0] if isinstance(error, VersionNotInForce) else type(error).__name__
    return name, int(str(error).partition("token ")[2] or 0)


def is_failure(outcome: Outcome) -> bool:
    """Return True for an error that is no rejection."""
    return isinstance(outcome, tuple) and outcome[0] != "Rejected"


class ReferenceOffice:
    """The states that the machine of one cluster must pass through.

    Attributes:
        runs: The runs of commands, committed or not.
        hooks: The last run of each hook, by term and version. ``on_new_cluster`` counts as version 1.
        leaders: The code of each term's leader, once that has been given a command.
        states: The state at each log index.
        outcomes: By request number, the outcome at each index at which it was admitted.
        tips: By request number, the argument ``tip`` of its last committed run.
        events: The token of each event, by revision.
        timers: By key, the due time, the command and the number of failures.
        initial_additions: Those with which the cluster was bootstrapped.
        held: At each log index, the removable additions that a row or a timer holds.
    """

    def __init__(self, ledger: Ledger, cluster_id: bytes) -> None:
        self.runs: Final[dict[Cursor, Run]] = {}
        self.hooks: Final[dict[tuple[int, int], Run]] = {}
        self.leaders: Final[dict[int, Release]] = {}
        self.states: Final = [Contents()]
        self.outcomes: Final = defaultdict[int, dict[int, Outcome]](dict)
        self.tips: Final[dict[int, int | None]] = {}
        self.events: Final[dict[int, int]] = {}
        self.timers: Final[dict[str, tuple[int, Call, int]]] = {}
        self.tasks: Final = ReferenceTasks(ledger)
        self.initial_additions = Addition.NONE
        self.held: Final = [Addition.NONE]
        self.revoked: Final = set[str]()
        self._ledger: Final = ledger
        self._committed: Final = ledger.cluster(cluster_id).committed
        self.sessions: Final = ReferenceSessions()
        self._metadata = SnapshotMetadata()
        self._state = Contents()
        self._version = 0
        self._in_force = Addition.NONE
        self.defaults: Final = ReferenceDefaults(ledger)
        #: The recorded defaults at each log index.
        self._defaults_at: Final = [self.defaults.recorded]

    def catch_up(self) -> None:
        """Follow the entries that were committed since the last call, and check their runs."""
        for entry in self._committed[len(self.states) - 1 :]:
            if entry.kind is EntryKind.COMMAND:
                self._follow_command(entry)
            else:
                self._follow_other(entry)
            self.states.append(self._state)
            self._defaults_at.append(self.defaults.recorded)
            self.held.append(self._find_held())

    def _find_held(self) -> Addition:
        default = self.defaults.recorded.get(Addition.ATTRIBUTE)
        found = {
            Addition.COMMAND: any(call.is_resale for _, call, _ in self.timers.values()),
            Addition.ATTRIBUTE: self._state.waiting not in (None, default),
            Addition.MEMBER: any(seat.is_box for seat in self._state.seats),
        }
        return Addition(sum(it.value for it in found if found[it]))

    def contents(self, index: int, release: Release) -> Contents:
        """Return what some code must read at a log index."""
        return _as_read(self.states[index], self._defaults_at[index], release)

    def had_other_tip(self, release: Release) -> bool:
        """Return True if some code has the added argument, and another default was ever recorded for it."""
        recorded = {each.get(Addition.ARGUMENT, release.default) for each in self._defaults_at}
        return Addition.ARGUMENT in release.additions and recorded != {release.default}

    def _follow_other(self, entry: Entry[Any]) -> None:
        if starts_cluster(self._metadata, entry.index):
            self.sessions.start_cluster(entry.time_ms)
            if self._metadata.configs[-1][1].volatile:
                self._state = self._state._replace(revision=(entry.time_ms + 1) * 1000)
        self._metadata = advance_metadata(self._metadata, entry)
        self.sessions.keys.change_limits(limits_after(self._metadata), entry.time_ms)
        if entry.kind is EntryKind.VERSION:
            while self._version < newest_spec([entry]).version:
                self._version += 1
                self._migrate(entry, self.hooks[entry.term, self._version])
        elif entry.index > 1 and (before := self._committed[entry.index - 2]).term < entry.term:
            self._ledger.counts["migrations cut short"] += before.kind is EntryKind.MIGRATION
        if entry.kind in (EntryKind.BOOTSTRAPPED, EntryKind.VERSION):
            self._follow_spec(entry, newest_spec([entry]))

    def _follow_spec(self, entry: Entry[Any], spec: MachineSpec) -> None:
        """Require that a spec keeps the defaults, and whatever the state or a timer may hold."""
        additions, defaults = release_of(spec).additions, defaults_of(spec)
        if entry.kind is EntryKind.BOOTSTRAPPED:
            self.initial_additions = self._in_force = additions
        self.defaults.follow(entry, self._in_force, additions, defaults)
        removed, held = self._in_force & ~additions, self.held[entry.index - 1]
        detail = f"{entry} removes {removed}, and the state holds {held}"
        self._ledger.require(removed in REMOVABLE & ~held, Property.VERSION_IN_FORCE, detail)
        for each in removed:
            self._ledger.counts[f"removed: {each.name}".lower()] += 1
        if Addition.ATTRIBUTE in removed:
            self._state = self._state._replace(waiting=None)
        self._in_force = additions

    def _migrate(self, entry: Entry[Any], run: Run) -> None:
        self.defaults.on_hook(run.contents.release.additions & ~self._in_force)
        defaults = self.defaults.recorded | defaults_of(newest_spec([entry]))
        expected = _as_read(self._state, defaults, run.contents.release)
        self._require_seen(entry, run.contents, expected)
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
        elif header is not None and not self.sessions.admit(header, entry.index, entry.time_ms):
            self._skip(entry, "known key" if header.key else "out of sequence")
            decision = self.sessions.decisions.get(entry.index)
            is_due = decision is not None and decision.verdict is Verdict.SEND_AGAIN
            self._ledger.require(not is_due, Property.ADMITTED_RUN, f"{entry} did not run there")
        elif not payload:
            self._ledger.fail(Property.ADMITTED_RUN, f"{entry} did not run there")
        elif (command := msgspec.msgpack.decode(payload))[NAME_FIELD] == "@timer":
            self._fire(entry, command["key"])
        elif command[NAME_FIELD].startswith("@"):
            receipt = self.tasks.follow(entry.cursor, command[NAME_FIELD])
            self._state = self._state._replace(receipts=self._state.receipts + receipt)
        else:
            arguments = (command.get(name) for name in Call._fields[:-1])
            call = Call._make((*arguments, command[NAME_FIELD] == "resell"))
            outcome = self._run(entry, call, is_keyed=bool(header and header.key))
            if header is not None and _is_deferred(entry):
                self._ledger.counts["commands deferred"] += 1
                detail = f"{entry} was deferred, but its outcome is {outcome}"
                self._ledger.require(outcome in (REFUSED, _MISFIT), Property.COMMITTED_RUNS, detail)
                self.sessions.take_back(header, entry.index)
                return
            earlier = self.outcomes[call.request]
            self._ledger.counts["refusals repeated under a key"] += REFUSED in earlier.values()
            self._ledger.counts["failures repeated under a key"] += any(
                map(is_failure, earlier.values())
            )
            earlier[entry.index] = outcome
            if header is not None and is_failure(outcome):
                self.sessions.release_key(header)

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
        _, call, failures = self.timers.pop(key)
        action = call.action
        if (run := self.runs.get(entry.cursor)) is not None:
            action = action_of(action, run.token, is_timer=True)
        if is_failure(self._run(entry, call._replace(action=action))):
            self._ledger.counts["timers failed"] += 1
            delay = min(FIRST_RETRY_MS * 2**failures, MAX_RETRY_MS)
            self.timers[key] = entry.time_ms + delay, call, failures + 1

    def _run(self, entry: Entry[Any], call: Call, *, is_keyed: bool = False) -> Outcome:
        release, run = self.leaders[entry.term], self.runs.get(entry.cursor)
        self._require_may_lead(entry, release)
        default = self.defaults.recorded.get(Addition.ARGUMENT, release.default)
        is_default = call.tip == default and Addition.ARGUMENT in release.additions
        if not is_default and call.additions not in self._in_force & release.additions:
            self._skip(entry, "call not in force")
            return REFUSED
        if run is None:
            is_slow = call.action in (Action.SPIN, Action.SLEEP)
            self._ledger.require(is_slow, Property.ADMITTED_RUN, f"{entry} did not run there")
            self._ledger.counts["skipped: known to be slow"] += 1
            return TOO_SLOW
        tip = (
            None
            if call.is_resale
            else _read(Addition.ARGUMENT, call.tip, self.defaults.recorded, release)
        )
        contents = _as_read(self._state, self.defaults.recorded, release)
        self._require_seen(
            entry,
            (run.contents, run.tip, run.time_ms, run.version, run.caller),
            (contents, tip, entry.time_ms, self._version, _caller_of(entry)),
        )
        self.tips[call.request] = tip
        outcome = self._act(entry, call, run, release)
        if isinstance(outcome, int):
            defers = call.action == Action.REFUND or (
                call.sells and (call.later is not None or is_delivered(run.token))
            )
            keeps_calls = defers or (is_keyed and call.tip is not None)
            self.defaults.on_success(release.additions & ~self._in_force, keeps_calls=keeps_calls)
        return outcome

    def _act(self, entry: Entry[Any], call: Call, run: Run, release: Release) -> Outcome:
        if any(it.number == call.seat and not _can_read(release, it) for it in self._state.seats):
            self._ledger.counts["calls on an unreadable row"] += 1
            if call.sells:
                return _MISFIT
        if self._schedules_addition(call, release):
            self._ledger.counts["writes of an addition refused"] += 1
            return REFUSED
        match call.action:
            case Action.REJECT:
                return "Rejected", run.token
            case Action.RAISE:
                return "CommandFailed", run.token
            case Action.SPIN:
                return TOO_SLOW
            case Action.LOOK:
                pass
            case Action.REFUND:
                self._state = self._state._replace(seats=self._seats_without(call.seat))
                self.timers.pop(str(call.seat), None)
            case _:
                return self._sell(entry, call, run)
        return run.token

    def _schedules_addition(self, call: Call, release: Release) -> bool:
        """Return True if ``schedule`` raises, which it does before the command can reject or fail."""
        if call.later is None or call.is_resale or not call.sells:
            return False
        is_early = Addition.ARGUMENT in release.additions & ~self._in_force
        return is_early and release.default != self.defaults.recorded.get(Addition.ARGUMENT)

    def _require_may_lead(self, entry: Entry[Any], release: Release) -> None:
        """Require that a leader's code fits, and that the defaults of all its state are recorded."""
        fits = release.fits(Release(self._version, self._in_force))
        self._ledger.require(fits, Property.VERSION_IN_FORCE, f"{release} judged {entry}")
        self.defaults.require_recorded(entry, release, self._in_force)

    def _seats_without(self, number: int) -> tuple[Seat, ...]:
        return tuple(each for each in self._state.seats if each.number != number)

    def _sell(self, entry: Entry[Any], call: Call, run: Run) -> Outcome:
        state, release, action = self._state, run.contents.release, call.action
        has, value = release.additions, run.token % ADDED_VALUES
        new = Seat(call.seat, row=release.default if Addition.FIELD in has else None)
        seat = next((each for each in state.seats if each.number == call.seat), new)
        row = value if action == Action.NUMBER and Addition.FIELD in has else seat.row
        waiting = value if action == Action.WAIT and Addition.ATTRIBUTE in has else state.waiting
        is_box = seat.is_box or (action == Action.BOX and Addition.MEMBER in has)
        stored = {Addition.FIELD: row, Addition.ATTRIBUTE: waiting, Addition.MEMBER: is_box or None}
        for addition in ~self._in_force:
            if stored.pop(addition, None) not in (None, self.defaults.recorded.get(addition)):
                self._ledger.counts["writes of an addition refused"] += 1
                return REFUSED
        # The seat is checked first, so it decides the error of a command that has both faults.
        if action == Action.DONATE and release.version > 1 and self._version != 2:
            self._ledger.counts["writes beyond the version"] += 1
            return REFUSED if self._version < 2 else _MISFIT
        self._ledger.counts["writes of an addition"] += (row, waiting, is_box) != (
            seat.row,
            state.waiting,
            seat.is_box,
        )
        seat = Seat(call.seat, run.token, seat.sales + 1, stored.get(Addition.FIELD), is_box)
        self._state = state._replace(
            seats=(*self._seats_without(call.seat), seat),
            recent=(*state.recent, run.token)[-RECENT_SALES:],
            takings=state.takings + run.price + (run.tip or 0),
            donations=state.donations + (action == Action.DONATE and self._version == 2),
            waiting=stored.get(Addition.ATTRIBUTE),
        )
        self._emit(run.token)
        self.tasks.on_sold(run.token)
        if call.later is not None:
            has_tip = Addition.ARGUMENT in self._in_force and not call.is_resale
            tip = release.default if has_tip else None
            timer = Call(0, call.seat, call.later, None, tip, call.is_resale)
            self.timers[str(call.seat)] = entry.time_ms + 1 + run.token % 500, timer, 0
        return run.token

    def _emit(self, token: int) -> None:
        self._state = self._state._replace(revision=self._state.revision + 1)
        self.events[self._state.revision] = token

    def _require_seen(self, entry: Entry[Any], seen: object, expected: object) -> None:
        if seen != expected:
            self._ledger.fail(Property.TIP, f"{entry} ran on {seen}; expected {expected}")


def _read(
    addition: Addition, value: int | None, defaults: dict[Addition, int], release: Release
) -> int | None:
    """Return what some code gets for a value that may be left out. Its own default comes last."""
    if addition not in release.additions:
        return None
    return defaults.get(addition, release.default) if value is None else value


def _can_read(release: Release, seat: Seat) -> bool:
    return not seat.is_box or Addition.MEMBER in release.additions


def _as_read(state: Contents, defaults: dict[Addition, int], release: Release) -> Contents:
    seats = (
        it._replace(row=_read(Addition.FIELD, it.row, defaults, release))
        if _can_read(release, it)
        else Seat(it.number)
        for it in state.seats
    )
    waiting = _read(Addition.ATTRIBUTE, state.waiting, defaults, release)
    keys = [(aisle_of(it.token), it.token, it.number) for it in state.seats]
    keys.sort(key=lambda it: (it[0] is not None, -(it[0] or 0), it[1:]))
    by_token = tuple((key, key[2]) for key in keys)
    return state._replace(seats=tuple(seats), waiting=waiting, release=release, by_token=by_token)


def _is_deferred(entry: Entry[Any]) -> bool:
    effects = split_effects(entry.payload)[0]
    return bool(effects) and decode_effects(effects or b"").status is CommandStatus.DEFERRED


def _caller_of(entry: Entry[Any]) -> str:
    return caller_of(split_effects(entry.payload)[1])

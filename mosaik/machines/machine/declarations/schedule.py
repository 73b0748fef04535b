"""The timers of a `Machine`: commands that are stored in its `Rows` to run at a later time.

Theory of operation
-------------------
The timers are rows, sorted by due time and key. The leader proposes a `FireTimer` when it expects the first
timer to be due. When it evaluates that entry, it checks against the entry's log time that the timer is the
earliest and is due. If so, it removes the timer and runs the timer's command. Any other `FireTimer` does
nothing. So a timer fires once, in order and never early, even if it is proposed twice.

A command's own changes are staged, and take effect only if it returns. A timer's removal is an effect in any
case, so a command that is rejected does not fire again.

If the command fails, the effects also set the timer again, with a delay that doubles up to a limit. It thus
moves behind every timer that is due. A row of another collection, at the timer's new sort key, counts the
failures, and is removed with the timer.

A timer may drive a sweep, whose row is likewise removed with it; see `sweeps`.
"""

from collections.abc import Callable, Iterator
from math import ceil
from typing import Any, Final, NamedTuple

import msgspec

from mosaik._util.validation import check_key
from mosaik.errors import ConfigError
from mosaik.machines.machine.rows.store import (
    DEFINE,
    DELETE,
    INDEXED,
    MAX_SCHEDULED_BYTES,
    PUT,
    SORTED,
    VALUE,
    Change,
    Rows,
)
from mosaik.machines.machine.sweeps.store import (
    SWEEPS,
    Sweep,
    SweepKind,
    count_sweeps,
    find_sweep,
    sweep_changes,
    sweeps_in,
)
from mosaik.primitives.call_names import NAME_FIELD
from mosaik.primitives.entry import InternalCommand
from mosaik.state_machine.protocol.calls import Command

#: The bytes that each timer counts towards the limit, in addition to its key and its command.
_OVERHEAD: Final = 128
#: An entry must have room for the command next to a failure.
#: Limit: The command of one timer
#: Value: {MAX_TIMER_COMMAND:size}
#: Beyond it: `CommandFailed`
#: Remedy: Pass ids instead of large arguments.
MAX_TIMER_COMMAND: Final = 15 << 20
#: Limit: The delay of a timer
#: Value: {MAX_DELAY} s, or about three centuries
#: Beyond it: `CommandFailed`
#: Remedy: Pass a delay in seconds, not a point in time.
MAX_DELAY: Final = 1e10
#: The delay after a timer's first failure, and the longest delay.
_FIRST_RETRY_MS: Final = 1000
_MAX_RETRY_MS: Final = 5 * 60 * 1000
#: A shorter limit for an index build, so that it resumes soon after a command has removed a duplicate.
_MAX_INDEX_RETRY_MS: Final = 4000
#: Limit: Backfills at once
#: Value: {_MAX_BACKFILLS}
#: Beyond it: `CommandFailed` for a command that starts a backfill
#: Metric: `backfills`
_MAX_BACKFILLS: Final = 1000
_MAX_ERROR_NAME: Final = 100
_FAILURES: Final = "@timer_failures"
TIMERS: Final = "@timers"
#: See `replication.leader.trace_rows`.
TIMER_TRACES: Final = "@timer_traces"
_TIMER_BYTES: Final = "@timer_bytes"


class FireTimer(
    msgspec.Struct,
    Command[None],
    InternalCommand,
    frozen=True,
    tag="@timer",
    tag_field=NAME_FIELD,
    forbid_unknown_fields=True,  # Otherwise the codec would search every command for unknown fields.
):
    """The log entry that runs the command of the timer `key`, if that timer is the earliest and is due."""

    key: str


class CancelTimer(
    msgspec.Struct,
    Command[bool],
    InternalCommand,
    frozen=True,
    tag="@cancel_timer",
    tag_field=NAME_FIELD,
    forbid_unknown_fields=True,
):
    """The log entry with which an operator removes the timer `key`.

    Its result is True if the timer existed.
    """

    key: str


class RetryTimer(
    msgspec.Struct,
    Command[bool],
    InternalCommand,
    frozen=True,
    tag="@retry_timer",
    tag_field=NAME_FIELD,
    forbid_unknown_fields=True,
):
    """The log entry with which an operator retries the failed timer `key` now.

    Its result is True if there was such a timer.
    """

    key: str


#: The commands that every `Machine` has besides its own.
TIMER_COMMANDS: Final = (FireTimer, CancelTimer, RetryTimer)


class Timer(NamedTuple):
    """An encoded command, and the log time from which it may run."""

    due_ms: int
    key: str
    command: bytes


class TimerFailures(NamedTuple):
    """The class of the exception in a timer's last attempt, and the number of attempts that have failed."""

    error: str = ""
    attempts: int = 0


def retry_delay_ms(failures: int, first_ms: int) -> int:
    """Return the delay before the next attempt, which starts at `first_ms` and doubles up to a limit."""
    doublings = min(failures - 1, _MAX_RETRY_MS.bit_length())
    return max(first_ms, min(first_ms << doublings, _MAX_RETRY_MS))


def _size(timer: Timer | None) -> int:
    return 0 if timer is None else _OVERHEAD + len(timer.key.encode()) + len(timer.command)


def sort_key_of(timer: Timer) -> bytes:
    """Return the bytes under which a timer is stored. They order the timers by due time, and then by key."""
    return timer.due_ms.to_bytes(8) + timer.key.encode()


def _timer(sort_key: bytes, key: Any, command: Any) -> Timer:
    return Timer(int.from_bytes(sort_key[:8]), key, command)


def timers_in(rows: Rows) -> Iterator[Timer]:
    """Yield the timers in firing order."""
    if (timers := rows.collections.get(TIMERS)) is not None:
        for columns in timers.scan():
            yield from map(_timer, *columns, strict=False)


def timers_and_sequels(rows: Rows) -> Iterator[Timer]:
    """Yield each command that is stored to run later, as a `Timer`.

    Beside the timers, these are the commands that unfinished backfills will run when they end (``then``).
    They have no due time yet, so it is given as 0.
    """
    yield from timers_in(rows)
    yield from (Timer(0, key, sweep.then) for key, sweep in sweeps_in(rows) if sweep.then)


def first_timer(rows: Rows) -> Timer | None:
    """Return the timer that fires next."""
    return next(timers_in(rows), None) if TIMERS in rows.collections else None


def find_timer(rows: Rows, key: str) -> Timer | None:
    """Return the timer with a key."""
    timers = rows.collections.get(TIMERS)
    if timers is None or (sort_key := timers.find(key)) is None:
        return None
    row = timers.get(sort_key)
    assert row is not None
    return _timer(sort_key, *row)


def failures_of(rows: Rows, timer: Timer) -> TimerFailures:
    """Return the last error and the number of failed attempts of a timer that exists in `rows`."""
    failures = rows.collections.get(_FAILURES)
    row: Any = None if failures is None else failures.get(sort_key_of(timer))
    return TimerFailures(*row or ())


def failed_timers_in(rows: Rows) -> Iterator[Timer]:
    """Yield the timers whose last attempt has failed, in firing order."""
    if (failures := rows.collections.get(_FAILURES)) is not None:
        for sort_keys, _, _ in failures.scan():
            for sort_key in sort_keys:
                row = rows.collections[TIMERS].get(sort_key)
                assert row is not None
                yield _timer(sort_key, *row)


def retry_changes(
    rows: Rows, timer: Timer, failures: TimerFailures, now_ms: int, sweep: Sweep | None = None
) -> list[Change]:
    """Return the changes to the state that reschedule a failed timer, and count its failure.

    `sweep` is the background job, such as an index build, that the timer drives, if any.
    """
    delay_ms = retry_delay_ms(failures.attempts, _FIRST_RETRY_MS)
    if sweep is not None and sweep.kind is SweepKind.INDEX:
        delay_ms = min(delay_ms, _MAX_INDEX_RETRY_MS)
    retry = timer._replace(due_ms=now_ms + delay_ms)
    staged = TimerChanges(rows)
    staged.stage(retry.key, retry, sweep)
    changes = staged.changes()
    if _FAILURES not in rows.heads:
        changes.append((DEFINE, _FAILURES, SORTED, None))
    error = failures.error[:_MAX_ERROR_NAME]
    changes.append((PUT, _FAILURES, sort_key_of(retry), error, failures.attempts))
    return changes


def operator_changes(rows: Rows, command: CancelTimer | RetryTimer, now_ms: int) -> list[Change]:
    """Return the row changes that cancel or retry a timer for an operator, or [] if none applies."""
    staged, key = TimerChanges(rows), command.key
    timer, sweep = find_timer(rows, key), find_sweep(rows, key)
    if isinstance(command, CancelTimer):
        staged.cancel(key)
    elif timer is not None and failures_of(rows, timer).attempts:
        due = timer._replace(due_ms=min(timer.due_ms, now_ms + 1))
        staged.stage(key, due, sweep and msgspec.structs.replace(sweep, fault=""))
    return staged.changes()


def measure_timers(rows: Rows) -> list[tuple[str, int, int]]:
    """Return (name, current use, limit) for the bytes of timers and for the number of backfills."""
    return [
        ("timer_bytes", rows.value(_TIMER_BYTES, 0), MAX_SCHEDULED_BYTES),
        ("backfills", count_sweeps(rows), _MAX_BACKFILLS),
    ]


class TimerChanges:
    """Collects the timers that one command starts and cancels, and turns them into changes to the state.

    A timer may drive a `Sweep`, such as a backfill or an index build.
    """

    def __init__(self, rows: Rows) -> None:
        self._rows: Final = rows
        self._staged: Final[dict[str, Timer | None]] = {}
        #: The sweeps of the staged timers that have one.
        self._sweeps: Final[dict[str, Sweep]] = {}
        self._bytes: int = rows.value(_TIMER_BYTES, 0)

    def start(
        self, key: object, command: bytes, now_ms: int, after: object, sweep: Sweep | None = None
    ) -> None:
        """Add a timer or backfill of the application, which is due `after` seconds from `now_ms`.

        Nothing is stored until `changes` is applied. Raise `ConfigError` if an argument is invalid, a limit
        is exceeded, or a backfill would replace a timer or be replaced.
        """
        key = check_key(key)
        old = self._timer(key)
        if old is not None and (sweep is not None or self.sweep(key) is not None):
            raise ConfigError(
                f"the key {key!r:.100} is in use, and a backfill neither replaces nor is replaced. "
                "Choose another key, or call self.cancel(key) first"
            )
        if sweep is not None and count_sweeps(self._rows) + len(self._sweeps) >= _MAX_BACKFILLS:
            raise ConfigError(
                f"{_MAX_BACKFILLS:,} backfills are running. Wait for them, or let one do the work of many"
            )
        if not isinstance(after, int | float) or not abs(after) <= MAX_DELAY:
            raise ConfigError(f"after must be seconds up to {MAX_DELAY:g}, not {after!r:.100}")
        if len(command) > MAX_TIMER_COMMAND:
            raise ConfigError(
                f"the command of the timer {key!r:.100} takes more than {MAX_TIMER_COMMAND >> 20} MiB. "
                "Pass ids instead of large arguments"
            )
        # At least a millisecond, so that a new timer never precedes one that is already due.
        timer = Timer(now_ms + max(1, ceil(round(after * 1000, 3))), key, command)
        if self._bytes + _size(timer) - _size(old) > MAX_SCHEDULED_BYTES:
            raise ConfigError(
                f"the machine's timers have reached the limit of {MAX_SCHEDULED_BYTES >> 20} MiB. Cancel "
                "some, or pass ids instead of large arguments"
            )
        self.stage(key, timer, sweep)

    def cancel(self, key: str) -> None:
        """Note the removal of the application's timer or backfill with this key, if there is one.

        The timers of mosaik's own background jobs, such as index builds, are left alone.
        """
        if self._timer(key) is None:
            return
        if (sweep := self.sweep(key)) is None or sweep.kind is SweepKind.BACKFILL:
            self.stage(key, None)

    def stage(self, key: str, timer: Timer | None, sweep: Sweep | None = None) -> None:
        """Note the new value of the timer `key`, for `changes`. None removes the timer.

        `sweep` is the progress of the background job that the timer drives, or None if it drives none.
        """
        self._bytes += _size(timer) - _size(self._timer(key))
        self._staged[key] = timer
        if sweep is None:
            self._sweeps.pop(key, None)
        else:
            self._sweeps[key] = sweep

    def _timer(self, key: str) -> Timer | None:
        return self._staged[key] if key in self._staged else find_timer(self._rows, key)

    def sweep(self, key: str) -> Sweep | None:
        """Return the background job that the timer `key` drives after the collected changes, or None."""
        return self._sweeps.get(key) if key in self._staged else find_sweep(self._rows, key)

    def has_staged(self, key: str) -> bool:
        return key in self._staged

    def first_staged_sweep(self) -> tuple[Timer, Sweep] | None:
        pairs = ((self._staged[key], sweep) for key, sweep in self._sweeps.items())
        return next(((timer, sweep) for timer, sweep in pairs if timer), None)

    def reversal(self, key: str) -> Callable[[], None]:
        """Return a function that resets the collected change of the timer `key` to what it is now."""
        was_staged, timer, sweep = key in self._staged, self._timer(key), self._sweeps.get(key)

        def reverse() -> None:
            self.stage(key, timer, sweep)
            if not was_staged:
                del self._staged[key]

        return reverse

    def changes(self) -> list[Change]:
        changes: list[Change] = []
        for key, timer in self._staged.items():
            if (old := find_timer(self._rows, key)) is not None:
                changes.append((DELETE, TIMERS, sort_key_of(old)))
                if failures_of(self._rows, old).attempts:
                    changes.append((DELETE, _FAILURES, sort_key_of(old)))
            if timer is not None:
                changes.append((PUT, TIMERS, sort_key_of(timer), timer.key, timer.command))
        if changes and TIMERS not in self._rows.heads:
            changes.insert(0, (DEFINE, TIMERS, INDEXED, None))
        if self._bytes != self._rows.value(_TIMER_BYTES, 0):
            changes.append((DEFINE, _TIMER_BYTES, VALUE, self._bytes))
        if self._sweeps or SWEEPS in self._rows.heads:
            changes += sweep_changes(self._rows, dict.fromkeys(self._staged) | self._sweeps)
        return changes

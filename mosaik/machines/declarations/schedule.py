"""The timers of a `Machine`: commands that run at a later log time.

Theory of operation
-------------------
The timers are replicated state, and only log entries change them. The leader proposes a `FireTimer` when it
expects the earliest timer to be due. Each replica then decides for itself, from the entry's log time: if
that timer is the earliest and is due, the replica removes it and runs its command. Any other `FireTimer` does
nothing. So a timer fires once, in order and never early, even if entries are repeated.

A command's own changes are staged, and take effect only if it returns. A timer is removed before its command
runs, so a command that raises does not fire again.

In a snapshot, the timers come first and start with a byte that no attribute's name has. A machine without
timers writes nothing.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from math import ceil
from typing import Final, NamedTuple

import msgspec
from sortedcontainers import SortedList

from mosaik.errors import ConfigError
from mosaik.machines.calls import Command
from mosaik.machines.declarations.methods import NAME_FIELD
from mosaik.primitives.encoding.chunks import decode_records, drain, encode_records
from mosaik.primitives.entry import InternalCommand

#: The limit for all timers. Each counts with its key, its command and `_OVERHEAD` bytes.
_MAX_BYTES: Final = 128 << 20
_OVERHEAD: Final = 128
_MAX_KEY: Final = 1024
#: About 300 years, in seconds.
_MAX_DELAY: Final = 1e10
_MARK: Final = b"\0timers"


class FireTimer(
    msgspec.Struct,
    Command[None],
    InternalCommand,
    frozen=True,
    tag="@timer",
    tag_field=NAME_FIELD,
    forbid_unknown_fields=True,  # Otherwise the codec would search every command for unknown fields.
):
    """The log entry that runs the command of the timer `key`, if that is the earliest and is due."""

    key: str


class Timer(NamedTuple):
    """An encoded command, and the log time from which it may run."""

    due_ms: int
    key: str
    command: bytes


def _size(timer: Timer | None) -> int:
    return 0 if timer is None else _OVERHEAD + len(timer.key.encode()) + len(timer.command)


class Schedule:
    """A machine's timers, by key and as a `queue` in firing order.

    `staged` has the changes of the command that is being applied. None cancels a timer.
    """

    def __init__(self) -> None:
        self.timers: Final[dict[str, Timer]] = {}
        self.queue: Final[SortedList[Timer]] = SortedList()
        self.staged: Final[dict[str, Timer | None]] = {}
        self._bytes = self._staged_bytes = 0

    def start(self, key: object, command: bytes, now_ms: int, after: object) -> None:
        """Stage a timer. Raise `ConfigError` if it exceeds a limit."""
        if not isinstance(key, str) or len(key) > _MAX_KEY:
            raise ConfigError(f"key must be a str of up to {_MAX_KEY} characters, not {key!r:.100}")
        if not isinstance(after, int | float) or not abs(after) <= _MAX_DELAY:
            raise ConfigError(f"after must be seconds up to {_MAX_DELAY:g}, not {after!r:.100}")
        key = key.encode().decode()  # A subclass of str may not survive a snapshot.
        # At least a millisecond, so that a new timer never precedes one that is already due.
        self.stage(key, Timer(now_ms + max(1, ceil(round(after * 1000, 3))), key, command))

    def stage(self, key: str, timer: Timer | None) -> None:
        growth = _size(timer) - _size(self.staged.get(key, self.timers.get(key)))
        if self._bytes + self._staged_bytes + growth > _MAX_BYTES:
            raise ConfigError(
                f"the machine's {len(self.timers):,} timers have reached the limit of "
                f"{_MAX_BYTES >> 20} MiB. Cancel some, or pass ids instead of large arguments"
            )
        self._staged_bytes += growth
        self.staged[key] = timer

    def commit(self) -> None:
        for key, timer in self.staged.items():
            self._replace(key, timer)
        self.discard()

    def discard(self) -> None:
        self.staged.clear()
        self._staged_bytes = 0

    def _replace(self, key: str, timer: Timer | None) -> None:
        if (old := self.timers.pop(key, None)) is not None:
            self.queue.remove(old)
        if timer is not None:
            self.timers[key] = timer
            self.queue.add(timer)
        self._bytes += _size(timer) - _size(old)

    def take(self, fire: FireTimer, time_ms: int) -> bytes | None:
        """Remove the timer that an entry fires, and return its command. Return None if it fires none."""
        timer = self.timers.get(fire.key)
        if timer is None or timer.due_ms > time_ms or timer != self.queue[0]:
            return None
        self._replace(fire.key, None)
        return timer.command

    def clear(self) -> None:
        self.timers.clear()
        self.queue.clear()
        self._bytes = 0

    def snapshot(self) -> Iterable[bytes]:
        """Copy the timers now, and return their chunks."""
        timers = list(self.timers.values())
        return (
            chain([b"%b%d" % (_MARK, len(timers))], encode_records(drain(timers))) if timers else ()
        )

    def restore(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Replace the timers with those of a snapshot, and return the remaining chunks."""
        self.clear()
        remaining = iter(chunks)
        if (first := next(remaining, None)) is None:
            return remaining
        if not first.startswith(_MARK):
            return chain([first], remaining)
        for timer in chain.from_iterable(
            decode_records(remaining, Timer, int(first[len(_MARK) :]))
        ):
            self._replace(timer.key, timer)
        return remaining

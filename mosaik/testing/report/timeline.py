"""The timeline of a crash test: the roles and faults of its nodes, and the calls that it has recorded.

Each node has several tracks, such as its role, its network and its disk. An event sets the state of one
track, which holds until that track's next event. Times are those of `time.monotonic` at which the test's
process acted or was told.
"""

import time
from collections import deque
from collections.abc import Hashable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

#: A ``mark`` has no duration.
Track = Literal["role", "pause", "network", "disk", "mark"]
Outcome = Literal["acknowledged", "rejected", "failed", "unknown"]

#: A timeline keeps this many of the latest events, and as many calls.
MAX_KEPT: Final = 100_000
#: The number of stopped clusters that a report can still cover.
_MAX_STOPPED: Final = 4


class Event(NamedTuple):
    """A change of one node's role, or the start or end of a fault on it.

    An empty `state` ends a fault. An event without `text` is drawn in the HTML report, but not listed.
    """

    time: float
    node: str
    track: Track
    state: str
    text: str


@dataclass(slots=True, eq=False)
class RecordedCall:
    """A call through a `Recorder`. `result` is the error's text unless the call was acknowledged."""

    operation_id: int
    request: Any
    client: Hashable
    is_command: bool
    began: float
    ended: float | None = None
    outcome: Outcome = "unknown"
    result: Any = "no reply"
    index: int | None = None

    def acknowledge(self, result: Any, index: int | None = None) -> None:
        """Record the reply."""
        self.ended = time.monotonic()
        self.outcome = "acknowledged"
        self.result = result
        self.index = index

    def fail(self, outcome: Outcome, error: BaseException) -> None:
        """Record an error as text, since its traceback would keep the caller's frames alive."""
        self.ended = time.monotonic()
        self.outcome = outcome
        self.result = f"{type(error).__name__}: {error}"


class Timeline:
    """The events and calls of the cluster in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory: Final = directory
        self.began: Final = time.monotonic()
        self.began_on_wall_clock: Final = time.time()
        self.lanes: Final[dict[str, Lane]] = {}
        self.events: Final = deque[Event](maxlen=MAX_KEPT)
        self.calls: Final = deque[RecordedCall](maxlen=MAX_KEPT)

    @property
    def is_running(self) -> bool:
        """Whether any node runs."""
        return any(lane.is_up for lane in self.lanes.values())


class Lane:
    """The events of one node in a crash test's timeline.

    A lane has a timeline of its own until `join` adds it to the timeline of a cluster.
    """

    def __init__(self, name: str, log: Path, settings: Mapping[str, Any]) -> None:
        self.name: Final = name
        self.settings: Final = settings
        self.log: Final = log
        # An earlier cluster in the same directory wrote what comes before.
        self.log_start: Final = log.stat().st_size if log.exists() else 0
        self._timeline: Timeline
        self._states: Final[dict[Track, str]] = {}
        self.join(Timeline(log.parent))

    def join(self, timeline: Timeline) -> None:
        """Record in `timeline` from now on."""
        self._timeline = timeline
        timeline.lanes[self.name] = self

    @property
    def is_paused(self) -> bool:
        """Whether the node was paused, and has neither been resumed nor gone down since."""
        return bool(self._states.get("pause"))

    @property
    def is_up(self) -> bool:
        """Whether the node was started, and has not gone down since."""
        return self._states.get("role", "down") != "down"

    def record(self, track: Track, state: str, text: str = "") -> None:
        """Record that one aspect of the node, such as its role, has a new state. A repeat is ignored."""
        if track == "mark" or self._states.get(track, "") != state:
            self._states[track] = state
            self._timeline.events.append(Event(time.monotonic(), self.name, track, state, text))

    def fault(self, track: Track, text: str) -> None:
        """Record a fault of the node, in addition to its active faults of that `track`, such as "disk"."""
        earlier = "" if track == "mark" else self._states.get(track, "")
        self.record(
            track, "; ".join(dict.fromkeys(filter(None, [*earlier.split("; "), text]))), text
        )

    def start(self) -> None:
        """Record that the process is being started."""
        self.record("role", "starting", "restarted" if "role" in self._states else "started")
        if self._timeline not in recent:
            forget_stopped(keep=_MAX_STOPPED)
            recent.append(self._timeline)

    def go_down(self, text: str = "") -> None:
        """Record that the node's process has ended, with `text` as the cause.

        Only the first cause is recorded, so the exit that follows a kill does not appear as well.
        """
        if self.is_up:
            self.record("pause", "")
            self.record("role", "down", text)


#: The clusters that a failure may concern. A test need not have got them from the fixture.
recent: Final[list[Timeline]] = []


def forget_stopped(keep: int = 0) -> None:
    """Drop the timelines of stopped clusters, except the last `keep`, so that no report covers them."""
    for timeline in [each for each in reversed(recent) if not each.is_running][keep:]:
        recent.remove(timeline)


def begin_call(
    operation_id: int, request: Any, client: Hashable, *, is_command: bool
) -> RecordedCall:
    """Add a call to the timeline of each running cluster, or else of the latest cluster.

    A recorder does not know its cluster, since the test may build its own `Client` or `Group`.
    """
    call = RecordedCall(operation_id, request, client, is_command, time.monotonic())
    for timeline in [each for each in recent if each.is_running] or recent[-1:]:
        timeline.calls.append(call)
    return call

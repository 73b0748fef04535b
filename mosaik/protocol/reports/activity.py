"""What a group has done on this node: counters, latency histograms and a timeline of events.

The replica records here once per batch, never per command, so recording is always on. Everything runs
on the event loop. Other threads see only the immutable copies that `Activity.report` returns.
"""

import logging
import time
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from math import inf
from types import EllipsisType
from typing import Final

import msgspec
from msgspec.structs import astuple, replace

from mosaik._util.logging import Lines, get_logger
from mosaik.encoding.digest import describe_group
from mosaik.errors import MosaikError
from mosaik.primitives.ids import Digest
from mosaik.state_machine.protocol.calls import name_of

log = get_logger("mosaik.groups")

#: The upper bounds of the buckets in seconds: from a sync of a fast disk to a stalled one.
LATENCY_BOUNDS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025),
    *(0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)
#: The upper bounds of the buckets for the durations of task runs, in seconds.
TASK_BOUNDS: Final = (0.01, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 3600.0)
#: The length of a group's timeline.
MAX_EVENTS: Final = 64
#: The most batches that one `IndexTimer` times at once. Further ones are not measured.
_MAX_TIMED: Final = 1024
#: The most command names that one group counts apart. Further ones count as "@other".
_MAX_NAMES: Final = 64


class Histogram(msgspec.Struct, frozen=True, kw_only=True):
    """A distribution of durations.

    Attributes:
        bounds: The upper bound of each bucket, in seconds.
        counts: The number of durations in each bucket. They are not cumulative. The last one counts
            those above the highest bound.
        sum: The sum of all durations, in seconds.
    """

    bounds: tuple[float, ...] = LATENCY_BOUNDS
    counts: tuple[int, ...] = (0,) * (len(LATENCY_BOUNDS) + 1)
    sum: float = 0.0


class Counters(msgspec.Struct):
    """Totals since the group started on this node.

    Attributes:
        entries_applied: Log entries applied by this node, including those replayed at its start.
        proposals_applied: Commands that were submitted through this node and have taken effect.
        proposals_refused: Such commands that ended in `Rejected` or `CommandFailed`.
        proposals_repeated: Such commands that got the outcome of an earlier one, as by an idempotency key.
        proposals_rejected: Such commands that have certainly not run, as with `Offline`.
        proposals_unknown: Such commands with an unknown outcome; see `OutcomeUnknown`.
        commands_failed: Commands that failed while this node ran them as the leader; see `CommandFailed`.
        elections: Terms in which this node was a candidate. Pre-votes do not count.
        leader_changes: Times that this node has learned of a leader.
        store_failures: Failures after which the store was reopened.
        snapshots_taken: Snapshots that this node took.
        snapshots_restored: Snapshots from which its state machine was restored.
        snapshot_failures: Failed attempts to take or download a snapshot.
        snapshot_bytes_sent: Bytes of snapshots sent to other members.
        snapshot_bytes_received: Bytes of snapshots received from other members.
        denied_foreign: Clients that had neither a group's key nor a credential from it.
        denied_expired: Connections that were refused or closed because their credential had expired.
        denied_revoked: Connections that were refused or closed because their credential was
            revoked.
        denied_insufficient: Requests that a client's credential did not cover.
        queries_witnessed: Strong queries that this node, as the leader, confirmed by their client's witness.
    """

    entries_applied: int = 0
    proposals_applied: int = 0
    proposals_rejected: int = 0
    proposals_unknown: int = 0
    elections: int = 0
    leader_changes: int = 0
    store_failures: int = 0
    snapshots_taken: int = 0
    snapshots_restored: int = 0
    snapshot_failures: int = 0
    snapshot_bytes_sent: int = 0
    snapshot_bytes_received: int = 0
    commands_failed: int = 0
    denied_foreign: int = 0
    denied_expired: int = 0
    denied_revoked: int = 0
    denied_insufficient: int = 0
    queries_witnessed: int = 0
    proposals_refused: int = 0
    proposals_repeated: int = 0


class ActivityReport(msgspec.Struct, frozen=True, kw_only=True):
    """Cumulative counters and latencies. Each histogram has one duration per batch of entries.

    Attributes:
        counters: The counters.
        commit_latency: From appending a batch to committing it. Only the leader measures it.
        sync_latency: From submitting a write to the store until it is durable.
        apply_latency: From a batch being committed and durable here until it is applied.
        commands: For each command name, how many succeeded, were rejected and failed. Only a group's
            own report has them.
        task_durations: For each task function, how long its runs on this node took. Only a group's
            own report has them.
        queue_latency: From the submission of commands on this node until they are sent to the leader.
    """

    counters: Counters = msgspec.field(default_factory=Counters)
    commit_latency: Histogram = Histogram()
    sync_latency: Histogram = Histogram()
    apply_latency: Histogram = Histogram()
    commands: dict[str, dict[str, int]] = {}
    task_durations: dict[str, Histogram] = {}
    queue_latency: Histogram = Histogram()


class EventReport(msgspec.Struct, frozen=True, kw_only=True):
    """One event in a group's timeline. Each is also logged.

    Attributes:
        sequence: The event's number. It rises by one with each event of this group on this node.
        time: When it happened, in seconds since 1970.
        kind: Its name, such as ``"leader_elected"``. Later releases may add names.
        level: ``"info"``, ``"warning"`` or ``"error"``.
        message: A description for humans.
    """

    sequence: int
    time: float
    kind: str
    level: str
    message: str


class Latencies:
    """The mutable form of a `Histogram`."""

    def __init__(self, bounds: tuple[float, ...] = LATENCY_BOUNDS) -> None:
        self._bounds = bounds
        self._counts = [0] * (len(bounds) + 1)
        self._sum = 0.0

    def observe(self, seconds: float) -> None:
        self._counts[bisect_left(self._bounds, seconds)] += 1
        self._sum += seconds

    def report(self) -> Histogram:
        return Histogram(bounds=self._bounds, counts=tuple(self._counts), sum=self._sum)


class IndexTimer:
    """Measures how long batches of entries take to pass one stage, such as from append to commit."""

    def __init__(self, latencies: Latencies) -> None:
        self._latencies = latencies
        self._started: deque[tuple[int, float]] = deque()
        self._target = self._held = 0
        #: The seconds that the latest batch took. Infinite until one has finished.
        self.latest = inf
        #: The seconds until the work on the latest batch was done, without the wait after `hold`.
        self.latest_work = inf

    def start(self, index: int) -> None:
        """Start timing the entries up to ``index``, unless they are timed already."""
        if index > self._target and len(self._started) < _MAX_TIMED:
            self._target = index
            self._started.append((index, time.monotonic()))

    def hold(self, index: int) -> None:
        """Record how long the batches up to ``index`` took to be stored, although they are not finished.

        A read lease, which lets a member serve queries without asking the others, can delay the commit of
        entries that a quorum has already stored. ``latest_work`` leaves that delay out.
        """
        for last, started_at in self._started:
            if self._held < last <= index:
                self._held, self.latest_work = last, time.monotonic() - started_at

    def finish(self, index: int) -> None:
        """Record the duration of each batch that ends at or before ``index``."""
        started = self._started
        while started and started[0][0] <= index:
            last, started_at = started.popleft()
            self.latest = time.monotonic() - started_at
            if last > self._held:
                self.latest_work = self.latest
            self._latencies.observe(self.latest)

    def reset(self) -> None:
        """Forget the batches being timed, because their indices may be reused."""
        self._started.clear()
        self._target = self._held = 0
        self.latest = self.latest_work = inf


class CommandCounts:
    """The outcomes of the applied commands, by name. An entry that is applied again counts once."""

    def __init__(self) -> None:
        self.by_name: Final[dict[str, dict[str, int]]] = {}
        #: The log time and index of the last counted entry. The time also orders two clusters.
        self._last = (0, 0)

    def record(
        self, first: int, times_ms: list[int], commands: Sequence[object], results: Sequence[object]
    ) -> None:
        """Count the outcomes of applied commands, the first of which is at log index ``first``.

        Only entries with a result count. ``...`` in ``commands`` stands for an entry without a
        command.
        """
        count = len(results)
        start = self._advance(first, times_ms, count)
        commands, results = commands[start:count], results[start:]
        command_classes, result_classes = {*map(type, commands)}, {*map(type, results)}
        if len(command_classes) == len(result_classes) == 1:  # Much faster than a `Counter`.
            self._add(command_classes.pop(), result_classes.pop(), len(results))
            return
        classes = zip(map(type, commands), map(type, results), strict=True)
        for (command, result), number in Counter(classes).items():
            self._add(command, result, number)

    def record_named(
        self,
        first: int,
        times_ms: list[int],
        outcomes: Sequence[tuple[str, str] | None],
        packed: dict[int, list[str]],
    ) -> None:
        """Count applied commands, given each one's name and outcome. The first is at log index ``first``.

        None in ``outcomes`` stands for an entry without a command. ``packed`` is for entries that hold
        several commands. It maps such an entry's position to the names of its commands that succeeded.
        """
        start = self._advance(first, times_ms, len(outcomes))
        new = [*filter(None, outcomes[start:])]
        # A `Counter` takes several times as long to build as a lone command takes to count.
        numbers = Counter(new) if len(new) > 1 else dict.fromkeys(new, 1)
        for (name, outcome), number in numbers.items():
            self._count(name, outcome, number)
        for at, names in packed.items():
            if at >= start:
                for name, number in Counter(names).items():
                    self._count(name, "succeeded", number)

    def _advance(self, first: int, times_ms: list[int], count: int) -> int:
        """Mark ``count`` entries from index ``first`` on as counted. Return how many already were.

        An entry may be applied again, as after a restore, and must not count twice.
        """
        start = 0
        if (times_ms[0], first) <= self._last:
            start = bisect_right(
                range(count), self._last, key=lambda at: (times_ms[at], first + at)
            )
        if start < count:
            self._last = times_ms[count - 1], first + count - 1
        return start

    def _add(self, command: type, result: type, number: int) -> None:
        if command is not EllipsisType:
            outcome = "rejected" if issubclass(result, MosaikError) else "succeeded"
            self._count(name_of(command), outcome, number)

    def _count(self, name: str, outcome: str, number: int) -> None:
        if (counts := self.by_name.get(name)) is None:
            name = name if len(self.by_name) < _MAX_NAMES else "@other"
            counts = self.by_name.setdefault(name, {"succeeded": 0, "rejected": 0, "failed": 0})
        counts[outcome] = counts.get(outcome, 0) + number


class Activity:
    """The counters, latencies and recent events of one group on this node.

    The parts of the replica increment ``counters`` directly.
    """

    def __init__(self, group: Digest, name: str = "") -> None:
        self._group = group
        self._subject: Final = describe_group(group, name)
        self.counters: Final = Counters()
        self.commands: Final = CommandCounts()
        self.commit_latency: Final = Latencies()
        self.sync_latency: Final = Latencies()
        self.apply_latency: Final = Latencies()
        self.queue_latency: Final = Latencies()
        self.task_durations: Final = defaultdict[str, Latencies](lambda: Latencies(TASK_BOUNDS))
        self.events: Final[deque[EventReport]] = deque(maxlen=MAX_EVENTS)

    def record(
        self,
        kind: str,
        message: str,
        level: int = logging.INFO,
        *,
        detail: str | Lines = "",
        **fields: object,
    ) -> None:
        """Add an event to the timeline and log it.

        ``kind`` becomes the log record's ``event`` attribute. ``detail`` goes only to the log: the text
        of an error belongs there, because it may contain application data.
        """
        self.remember(kind, message, level)
        text = f"{message}: " if detail else message
        extra = self.log_fields(kind, **fields)
        log.log(level, "%s: %s%s", self._subject, text, detail, extra=extra)

    def remember(self, kind: str, message: str, level: int = logging.INFO) -> None:
        """Add an event to the group's list of recent events, without logging it.

        The caller logs the event itself, together with the text of its error.
        """
        sequence = self.events[-1].sequence + 1 if self.events else 1
        if kind == "snapshot_taken":
            # Keep only the newest. A busy group's snapshots would push its elections out.
            for earlier in [each for each in self.events if each.kind == kind]:
                self.events.remove(earlier)
        name = logging.getLevelName(min(level, logging.ERROR)).lower()
        self.events.append(
            EventReport(sequence=sequence, time=time.time(), kind=kind, level=name, message=message)
        )

    def log_fields(self, kind: str, **fields: object) -> dict[str, object]:
        return {"event": kind, "group": self._group.short, **fields}

    def report(self) -> ActivityReport:
        return ActivityReport(
            counters=replace(self.counters),
            commit_latency=self.commit_latency.report(),
            sync_latency=self.sync_latency.report(),
            apply_latency=self.apply_latency.report(),
            commands={name: dict(each) for name, each in self.commands.by_name.items()},
            task_durations={name: each.report() for name, each in self.task_durations.items()},
            queue_latency=self.queue_latency.report(),
        )


def total_activity(reports: Sequence[ActivityReport]) -> ActivityReport:
    """Return the sum of one or more reports."""
    return ActivityReport(
        counters=Counters(*_column_sums([astuple(each.counters) for each in reports])),
        commit_latency=_total([each.commit_latency for each in reports]),
        sync_latency=_total([each.sync_latency for each in reports]),
        apply_latency=_total([each.apply_latency for each in reports]),
        queue_latency=_total([each.queue_latency for each in reports]),
    )


def _total(histograms: Sequence[Histogram]) -> Histogram:
    counts = _column_sums([each.counts for each in histograms])
    return Histogram(counts=counts, sum=sum(each.sum for each in histograms))


def _column_sums(rows: Sequence[tuple[int, ...]]) -> tuple[int, ...]:
    return tuple(map(sum, zip(*rows, strict=True)))

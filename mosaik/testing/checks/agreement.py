"""Check that the replicas' state machines agree, and report where they diverged."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from os.path import commonprefix
from typing import Final

from mosaik.storage.url import is_memory_url
from mosaik.testing.checks.apply_trace import (
    RESTORED,
    TraceRecord,
    read_traces,
)
from mosaik.testing.processes.node import ClusterNode

#: Seconds that the nodes get to apply committed entries after a test has already failed.
_CATCH_UP_TIMEOUT: Final = 2.0
#: The maximum number of characters shown of a part of the state.
_MAX_SHOWN: Final = 200


class ReplicasDiffer(AssertionError):
    """The replicas' state machines diverged.

    The same command produced different states or results, or a replica skipped a command.

    Attributes:
        index: The index of the first entry after which the replicas differ.
        parts: The names of the parts of the state that differ, usually attributes of the machine.
    """

    def __init__(self, index: int, parts: Sequence[str], message: str) -> None:
        super().__init__(message)
        self.index = index
        self.parts = parts

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.index, self.parts, str(self)), self.__dict__


async def assert_replicas_agree(nodes: Iterable[ClusterNode]) -> int:
    """Assert that every replica had the same state and result after each command.

    First wait until every running node has applied everything that any node has ever applied.
    Stopped nodes are compared as far as they got. A restarted node is also compared with its own
    earlier runs: replaying the log must reproduce what was acknowledged. A node that restored a
    snapshot must have the state of the nodes that applied the snapshot's commands.

    States and results are compared between runs of the same machine version only, because another
    version may hold the same data in other attributes and classes.

    Args:
        nodes: A `Cluster` created with `instrumented=True`, or some of its nodes. The `cluster`
            fixture is instrumented.

    Returns:
        The number of commands that all running nodes have applied or restored.

    Raises:
        ReplicasDiffer: Two replicas differ after an entry, or one of them skipped it.
        ProcessEnded: A node exited during the check, and no divergence was found.
        RequestFailed: A node failed during the check, and no divergence was found.
        ValueError: Fewer than two nodes are running, no command was applied, or the state contains
            an object that cannot be compared.
    """
    all_nodes = tuple(nodes)
    running = [node for node in all_nodes if node.is_running]
    last, errors = await _catch_up(running, await asyncio.to_thread(_last_applied, all_nodes))
    traces = await asyncio.to_thread(_read_node_traces, all_nodes)
    reached = {} if errors else {node.name: last for node in running}
    difference = first_difference(traces, reached)
    if difference is not None:
        raise difference
    for error in errors:
        raise error
    compared = {index for trace in traces.values() for index in trace if RESTORED < index <= last}
    if len(running) < 2 or not compared:
        raise ValueError(
            "nothing to compare: the check needs two running nodes that have applied a "
            "command. Create the cluster with instrumented=True, start it and execute a "
            "command."
        )
    for trace in traces.values():
        _require_comparable(trace)
    return len(compared)


async def note_difference(error: BaseException, nodes: Sequence[ClusterNode]) -> None:
    """If the replicas diverged, say where in a note on `error`, since that may be its cause."""
    with suppress(TimeoutError):  # Some nodes may be partitioned or paused.
        async with asyncio.timeout(_CATCH_UP_TIMEOUT):
            await _catch_up([node for node in nodes if node.is_running], 0)
    difference = first_difference(await asyncio.to_thread(_read_node_traces, nodes))
    if difference is not None:
        error.add_note(str(difference))


async def _catch_up(
    running: Sequence[ClusterNode], minimum: int
) -> tuple[int, list[BaseException]]:
    """Wait until every node reaches the highest applied index, and at least `minimum`.

    Returns:
        That index, and the errors of the nodes that did not reach it.
    """
    states = await asyncio.gather(*(node.status() for node in running), return_exceptions=True)
    indexes = [int(each["applied"]) for each in states if not isinstance(each, BaseException)]
    last = max([minimum, *indexes])
    reached = await asyncio.gather(
        *(node.wait_applied(last) for node in running), return_exceptions=True
    )
    return last, [each for each in (*states, *reached) if isinstance(each, BaseException)]


def _last_applied(nodes: Iterable[ClusterNode]) -> int:
    """Return the highest index that any durable node has ever applied.

    The traces are needed because, just after a full restart, no node reports that index yet.
    """
    durable_nodes = [node for node in nodes if not is_memory_url(node.storage)]
    return max(
        (max(trace, default=0) for trace in _read_node_traces(durable_nodes).values()), default=0
    )


def _read_node_traces(nodes: Iterable[ClusterNode]) -> dict[str, dict[int, TraceRecord]]:
    """Return each node's current trace under its name, and its earlier traces under derived names."""
    traces: dict[str, dict[int, TraceRecord]] = {}
    for node in nodes:
        runs = read_traces(node.data_dir)
        if is_memory_url(node.storage):
            # An in-memory log does not survive a restart, so earlier runs are not comparable.
            runs = runs[-1:]
        for number, run in enumerate(runs, 1):
            last = number == len(runs)
            traces[node.name if last else f"{node.name} before restart {number}"] = run
    return traces


def _require_comparable(trace: Mapping[int, TraceRecord]) -> None:
    """Raise `ValueError` if the state contains an opaque object, since equal digests would prove nothing."""
    for record in trace.values():
        for name, part in (record.state or {}).items():
            if part.opaque:
                raise ValueError(
                    f"the state machine holds a {', a '.join(part.opaque)} in {name}, "
                    "which cannot be compared. Define __getstate__() to return its "
                    "contents or to leave it out."
                )


def first_difference(
    traces: Mapping[str, Mapping[int, TraceRecord]], reached: Mapping[str, int] | None = None
) -> ReplicasDiffer | None:
    """Return the first divergence between traces, or None if they agree as far as they go.

    Args:
        traces: The trace records of each run, by log index.
        reached: The index that some of the runs are known to have applied. The others end at their
            last record.
    """
    # A command that failed wherever it ran has no effect, and later runs skip it.
    applied = {at for trace in traces.values() for at, record in trace.items() if not record.failed}
    traces = {
        name: {at: record for at, record in trace.items() if at in applied}
        for name, trace in traces.items()
    }
    differences = [
        _first_command_difference(traces, reached or {}),
        *(_restore_difference(name, traces, reached or {}) for name in traces),
    ]
    return min(filter(None, differences), key=lambda each: each.index, default=None)


def _first_index(trace: Mapping[int, TraceRecord]) -> int | None:
    return min((index for index in trace if index != RESTORED), default=None)


def _restore_difference(
    name: str, traces: Mapping[str, Mapping[int, TraceRecord]], reached: Mapping[str, int]
) -> ReplicasDiffer | None:
    """Compare a run's restored state with another run's state at the snapshot's last command.

    That command is the one before the run's first. If the run applied none, it is the last one that
    the run is known to have reached, or a later one. Only a run that has passed that point can tell.
    """
    restored, first = traces[name].get(RESTORED), _first_index(traces[name])
    if restored is None or (first is None and name not in reached):
        return None
    for other, trace in traces.items():
        if not (other in reached if first is None else first in trace):
            continue
        end = reached[name] if first is None else first - 1
        index = max((each for each in trace if each <= end), default=RESTORED)
        later = [record for at, record in trace.items() if at > end and first is None]
        if index == RESTORED or any(not _differing_parts([restored, each]) for each in later):
            continue
        # The snapshot may be from either side of a migration.
        is_migrated = any(each.precedes_migration for each in (trace[index], *later))
        if is_migrated or trace[index].version != restored.version:
            continue
        records = {name: restored, other: trace[index]}
        if parts := _differing_parts(records.values()):
            lines = [
                f"{name} restored a snapshot that differs from the state of {other} after entry {index}",
                *(
                    f"  {run}: {part} = {text}"
                    for part in parts
                    for run, text in _excerpts(part, records).items()
                ),
                "snapshot() must copy the whole state at once, and restore() must replace all of it.",
            ]
            return ReplicasDiffer(index, parts, "\n".join(lines))
    return None


def _first_command_difference(
    traces: Mapping[str, Mapping[int, TraceRecord]], reached: Mapping[str, int]
) -> ReplicasDiffer | None:
    last_agreed = 0
    # A restored run has not skipped the commands that its snapshot includes.
    starts = {
        name: _first_index(trace) or sys.maxsize
        for name, trace in traces.items()
        if RESTORED in trace
    }
    ends = {**{name: max(trace, default=0) for name, trace in traces.items()}, **reached}
    for index in sorted({index for trace in traces.values() for index in trace} - {RESTORED}):
        records = {name: trace[index] for name, trace in traces.items() if index in trace}
        skipped = [
            name
            for name, end in ends.items()
            if starts.get(name, 0) <= index <= end and name not in records
        ]
        if skipped:
            command = next(iter(records.values())).command
            message = (
                f"{' and '.join(skipped)} never applied entry {index}, {command}, which "
                "other nodes applied"
            )
            return ReplicasDiffer(index, (), message)
        for version in sorted({record.version for record in records.values()}):
            alike = {name: record for name, record in records.items() if record.version == version}
            parts = _differing_parts(alike.values())
            if parts or len({record.result_digest for record in alike.values()}) > 1:
                # The state inside an `apply_batch` call is unknown, so the divergence may have
                # begun at any entry since the last agreed state.
                later = (i for trace in traces.values() for i in trace if i > last_agreed)
                message = _format_difference(index, alike, parts, min(later, default=index))
                return ReplicasDiffer(index, parts, message)
        if all(record.state is not None for record in records.values()):
            last_agreed = index
    return None


def _differing_parts(records: Iterable[TraceRecord]) -> list[str]:
    states = [record.state for record in records if record.state is not None]
    names = dict.fromkeys(name for state in states for name in state)
    return [
        name
        for name in names
        if len({state[name].digest if name in state else "" for state in states}) > 1
    ]


def _format_difference(
    index: int, records: Mapping[str, TraceRecord], parts: Sequence[str], first: int
) -> str:
    differ: list[str] = []
    if len({record.result_digest for record in records.values()}) > 1:
        differ.append("the results differ")
    elif parts:
        differ.append("the results agree")
    if parts:
        differ.append(f"the states differ in {', '.join(parts)}")
    command = next(iter(records.values())).command
    excerpts = {part: _excerpts(part, records) for part in parts}
    lines = [f"the replicas diverge at entry {index}, {command}: {', and '.join(differ)}"]
    for name, record in records.items():
        lines.append(f"  {name} {'raised' if record.raised else 'returned'} {record.result}")
        lines += [
            f"    {part} = {excerpts[part][name]}" for part in parts if name in excerpts[part]
        ]
    if first < index:
        lines.append(
            f"the machine applies commands in batches, so the divergence may begin at entry {first}"
        )
    lines.append(
        "apply() must depend only on the state, the command and its context. It must not "
        "use the clock, random numbers, set order or external state, and it must not "
        "raise."
    )
    return "\n".join(lines)


def _excerpts(part: str, records: Mapping[str, TraceRecord]) -> dict[str, str]:
    """Return each node's text of one part of the state. Long texts start at the first differing item."""
    text = {
        name: record.state[part].text
        for name, record in records.items()
        if record.state is not None and part in record.state
    }
    common = commonprefix(list(text.values()))  # noqa: RUF071 - these are not paths
    start = 0
    if any(len(each) > _MAX_SHOWN for each in text.values()):
        start = common.rfind(", ") + 2 if ", " in common else 0
    return {
        name: ("…" if start else "")
        + each[start : start + _MAX_SHOWN]
        + ("…" if len(each) > start + _MAX_SHOWN else "")
        for name, each in text.items()
    }

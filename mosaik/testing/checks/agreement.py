"""Whether the replicas' machines came to the same, and where they parted if not."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from os.path import commonprefix
from typing import Final

from mosaik.storage.url import is_memory_url
from mosaik.testing.checks.apply_trace import TraceRecord, read_query_mutations, read_traces
from mosaik.testing.processes.node import ClusterNode

__all__ = ["ReplicasDiffer", "assert_replicas_agree", "first_difference", "note_difference"]

#: Seconds for which nodes may finish what is committed when a test has failed already.
_CATCH_UP_TIMEOUT: Final = 2.0
#: So much of a state is shown.
_MAX_SHOWN: Final = 200


class ReplicasDiffer(AssertionError):
    """The same commands led to different states, or were not applied everywhere; or a question changed one.

    Attributes:
        index: the first entry after which they differ.
        parts: the parts of the state that differ there, such as attributes of the machine.
    """

    def __init__(self, index: int, parts: Sequence[str], message: str) -> None:
        super().__init__(message)
        self.index = index
        self.parts = parts

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.index, self.parts, str(self)), self.__dict__


async def assert_replicas_agree(nodes: Iterable[ClusterNode]) -> int:
    """Waits until every running node has applied what any of them ever had, and compares their trails.

    Nodes that do not run are compared as far as they came, and each one with itself before it was restarted:
    from the same log the same must come again, or what was acknowledged has changed.

    Args:
        nodes: a cluster made with ``instrumented=True``, as the fixture ``cluster`` is, or some of its nodes.

    Returns:
        How many commands every running node had applied, and were compared.

    Raises:
        ReplicasDiffer: at the first entry after which two of them differ, or that one of them never applied;
            or ``query()`` changed a machine, whatever became of the others.
        ProcessEnded, RequestFailed: a node ended meanwhile, and did not differ.
        ValueError: there is nothing to compare, or a machine keeps what cannot be compared.
    """
    all_nodes = tuple(nodes)
    running = [node for node in all_nodes if node.is_running]
    last, errors = await _catch_up(running, await asyncio.to_thread(_last_applied, all_nodes))
    traces = await asyncio.to_thread(_read_node_traces, all_nodes)
    reached = {} if errors else {node.name: last for node in running}
    difference = await asyncio.to_thread(_find_query_mutation, all_nodes) or first_difference(
        traces, reached
    )
    if difference is not None:
        raise difference
    for error in errors:
        raise error
    first, *others = [traces.get(node.name, {}) for node in running] or [dict[int, TraceRecord]()]
    compared = [index for index in first if index <= last]
    if not others or not compared:
        raise ValueError(
            "there are no two nodes with commands to compare; start the cluster, give it some, and make "
            "it with instrumented=True"
        )
    _require_comparable(first)
    return len(compared)


async def note_difference(error: BaseException, nodes: Sequence[ClusterNode]) -> None:
    """Adds to a test's error where the replicas parted, if they did: that may be what is behind it."""
    with suppress(TimeoutError):  # some may be cut off, or frozen
        async with asyncio.timeout(_CATCH_UP_TIMEOUT):
            await _catch_up([node for node in nodes if node.is_running], 0)
    difference = await asyncio.to_thread(_find_query_mutation, nodes)
    difference = difference or first_difference(await asyncio.to_thread(_read_node_traces, nodes))
    if difference is not None:
        error.add_note(str(difference))


async def _catch_up(
    running: Sequence[ClusterNode], minimum: int
) -> tuple[int, list[BaseException]]:
    """Waits until each has applied what any of them has, and ``least``; answers why some have not."""
    states = await asyncio.gather(*(node.status() for node in running), return_exceptions=True)
    indexes = [int(each["applied"]) for each in states if not isinstance(each, BaseException)]
    last = max([minimum, *indexes])
    reached = await asyncio.gather(
        *(node.wait_applied(last) for node in running), return_exceptions=True
    )
    return last, [each for each in (*states, *reached) if isinstance(each, BaseException)]


def _last_applied(nodes: Iterable[ClusterNode]) -> int:
    """The last entry that any of them ever applied: after a restart of all, nobody speaks of it at first."""
    durable_nodes = [node for node in nodes if not is_memory_url(node.storage)]
    return max(
        (max(trace, default=0) for trace in _read_node_traces(durable_nodes).values()), default=0
    )


def _read_node_traces(nodes: Iterable[ClusterNode]) -> dict[str, dict[int, TraceRecord]]:
    """What each node did since it began, under its name, and what it did before."""
    traces: dict[str, dict[int, TraceRecord]] = {}
    for node in nodes:
        runs = read_traces(node.data_dir)
        if is_memory_url(node.storage):
            runs = runs[-1:]  # a log that is gone says nothing of the one that came after it
        for number, run in enumerate(runs, 1):
            last = number == len(runs)
            traces[node.name if last else f"{node.name} before restart {number}"] = run
    return traces


def _find_query_mutation(nodes: Iterable[ClusterNode]) -> ReplicasDiffer | None:
    """The first question that changed a node's machine: the next command only shows what it did."""
    for node in nodes:
        for mutation in read_query_mutations(node.data_dir):
            message = f"{node.name} after entry {mutation.index}: {mutation.message}"
            return ReplicasDiffer(mutation.index, mutation.parts, message)
    return None


def _require_comparable(trace: Mapping[int, TraceRecord]) -> None:
    """Whether all that the machine keeps could be looked into: else equal digests say nothing."""
    for record in trace.values():
        for name, part in (record.state or {}).items():
            if part.opaque:
                raise ValueError(
                    f"the machine keeps a {', a '.join(part.opaque)} in {name}, which cannot be compared; "
                    "let its __getstate__() answer what of it is state, or leave it out"
                )


def first_difference(
    traces: Mapping[str, Mapping[int, TraceRecord]], reached: Mapping[str, int] | None = None
) -> ReplicasDiffer | None:
    """Where trails part; None when they agree as far as they go.

    Args:
        reached: up to which entry some of them go; the others go up to their last command.
    """
    last_agreed = 0
    ends = {**{name: max(trace, default=0) for name, trace in traces.items()}, **(reached or {})}
    for index in sorted({index for trace in traces.values() for index in trace}):
        records = {name: trace[index] for name, trace in traces.items() if index in trace}
        skipped = [name for name, end in ends.items() if index <= end and name not in records]
        if skipped:
            command = next(iter(records.values())).command
            message = (
                f"{' and '.join(skipped)} never applied entry {index}, {command}, which others did"
            )
            return ReplicasDiffer(index, (), message)
        parts = _differing_parts(records.values())
        if parts or len({record.result_digest for record in records.values()}) > 1:
            # Within a batch that a machine applied at once nothing is known of its state.
            first = min(
                (i for trace in traces.values() for i in trace if i > last_agreed), default=index
            )
            return ReplicasDiffer(index, parts, _format_difference(index, records, parts, first))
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
        differ.append("the answers differ")
    elif parts:
        differ.append("the answers agree")
    if parts:
        differ.append(f"the states differ in {', '.join(parts)}")
    command = next(iter(records.values())).command
    excerpts = {part: _excerpts(part, records) for part in parts}
    lines = [f"the replicas part at entry {index}, {command}: {', and '.join(differ)}"]
    for name, record in records.items():
        lines.append(f"  {name} {'raised' if record.raised else 'answered'} {record.result}")
        lines += [
            f"    {part} = {excerpts[part][name]}" for part in parts if name in excerpts[part]
        ]
    if first < index:
        lines.append(
            f"the machine applies commands in batches: they may have parted since entry {first}"
        )
    lines.append(
        "apply() must depend on nothing but the state, the command and its context: no clock, no random "
        "numbers, no order of a set, nothing outside; and it must answer every command"
    )
    return "\n".join(lines)


def _excerpts(part: str, records: Mapping[str, TraceRecord]) -> dict[str, str]:
    """A part of each state in words; long ones begin with the first item in which they differ."""
    text = {
        name: record.state[part].text
        for name, record in records.items()
        if record.state is not None and part in record.state
    }
    common = commonprefix(list(text.values()))  # noqa: RUF071 - of texts, not of paths
    start = 0
    if any(len(each) > _MAX_SHOWN for each in text.values()):
        start = common.rfind(", ") + 2 if ", " in common else 0
    return {
        name: ("…" if start else "")
        + each[start : start + _MAX_SHOWN]
        + ("…" if len(each) > start + _MAX_SHOWN else "")
        for name, each in text.items()
    }

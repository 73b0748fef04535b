"""Whether the replicas' machines came to the same, and where they parted if not."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from os.path import commonprefix
from typing import TYPE_CHECKING, Final

from mosaik.storage.url import is_memory_url
from mosaik.testing.checks.apply_trace import Step, read_changed, read_trails
from mosaik.testing.processes.node import ClusterNode

if TYPE_CHECKING:
    from mosaik.testing.processes.cluster import Cluster

__all__ = ["ReplicasDiffer", "assert_replicas_agree", "first_difference", "note_difference"]

#: Seconds for which nodes may finish what is committed when a test has failed already.
_PATIENCE: Final = 2.0
#: So much of a state is shown.
_SHOWN: Final = 200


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


async def assert_replicas_agree(nodes: Cluster | Iterable[ClusterNode]) -> int:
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
    of = tuple(nodes if isinstance(nodes, Iterable) else nodes.nodes)
    running = [node for node in of if node.running]
    last, failed = await _catch_up(running, await asyncio.to_thread(_last_applied, of))
    trails = await asyncio.to_thread(_trails, of)
    reached = {} if failed else {node.name: last for node in running}
    found = await asyncio.to_thread(_changed_by_question, of) or first_difference(trails, reached)
    if found is not None:
        raise found
    for error in failed:
        raise error
    first, *others = [trails.get(node.name, {}) for node in running] or [dict[int, Step]()]
    compared = [index for index in first if index <= last]
    if not others or not compared:
        raise ValueError(
            "there are no two nodes with commands to compare; start the cluster, give it some, and make "
            "it with instrumented=True"
        )
    _require_clear(first)
    return len(compared)


async def note_difference(error: BaseException, nodes: Sequence[ClusterNode]) -> None:
    """Adds to a test's error where the replicas parted, if they did: that may be what is behind it."""
    with suppress(TimeoutError):  # some may be cut off, or frozen
        async with asyncio.timeout(_PATIENCE):
            await _catch_up([node for node in nodes if node.running], 0)
    found = await asyncio.to_thread(_changed_by_question, nodes)
    found = found or first_difference(await asyncio.to_thread(_trails, nodes))
    if found is not None:
        error.add_note(str(found))


async def _catch_up(running: Sequence[ClusterNode], least: int) -> tuple[int, list[BaseException]]:
    """Waits until each has applied what any of them has, and ``least``; answers why some have not."""
    states = await asyncio.gather(*(node.status() for node in running), return_exceptions=True)
    told = [int(each["applied"]) for each in states if not isinstance(each, BaseException)]
    last = max([least, *told])
    reached = await asyncio.gather(
        *(node.reaches(last) for node in running), return_exceptions=True
    )
    return last, [each for each in (*states, *reached) if isinstance(each, BaseException)]


def _last_applied(nodes: Iterable[ClusterNode]) -> int:
    """The last entry that any of them ever applied: after a restart of all, nobody speaks of it at first."""
    lasting = [node for node in nodes if not is_memory_url(node.storage)]
    return max((max(trail, default=0) for trail in _trails(lasting).values()), default=0)


def _trails(nodes: Iterable[ClusterNode]) -> dict[str, dict[int, Step]]:
    """What each node did since it began, under its name, and what it did before."""
    trails: dict[str, dict[int, Step]] = {}
    for node in nodes:
        runs = read_trails(node.data_dir)
        if is_memory_url(node.storage):
            runs = runs[-1:]  # a log that is gone says nothing of the one that came after it
        for number, run in enumerate(runs, 1):
            last = number == len(runs)
            trails[node.name if last else f"{node.name} before restart {number}"] = run
    return trails


def _changed_by_question(nodes: Iterable[ClusterNode]) -> ReplicasDiffer | None:
    """The first question that changed a node's machine: the next command only shows what it did."""
    for node in nodes:
        for changed in read_changed(node.data_dir):
            said = f"{node.name} after entry {changed.index}: {changed.said}"
            return ReplicasDiffer(changed.index, changed.parts, said)
    return None


def _require_clear(trail: Mapping[int, Step]) -> None:
    """Whether all that the machine keeps could be looked into: else equal digests say nothing."""
    for step in trail.values():
        for name, part in (step.state or {}).items():
            if part.opaque:
                raise ValueError(
                    f"the machine keeps a {', a '.join(part.opaque)} in {name}, which cannot be compared; "
                    "let its __getstate__() answer what of it is state, or leave it out"
                )


def first_difference(
    trails: Mapping[str, Mapping[int, Step]], reached: Mapping[str, int] | None = None
) -> ReplicasDiffer | None:
    """Where trails part; None when they agree as far as they go.

    Args:
        reached: up to which entry some of them go; the others go up to their last command.
    """
    agreed = 0
    ends = {**{name: max(trail, default=0) for name, trail in trails.items()}, **(reached or {})}
    for index in sorted({index for trail in trails.values() for index in trail}):
        steps = {name: trail[index] for name, trail in trails.items() if index in trail}
        skipped = [name for name, end in ends.items() if index <= end and name not in steps]
        if skipped:
            command = next(iter(steps.values())).command
            said = (
                f"{' and '.join(skipped)} never applied entry {index}, {command}, which others did"
            )
            return ReplicasDiffer(index, (), said)
        parts = _parts_that_differ(steps.values())
        if parts or len({step.answered for step in steps.values()}) > 1:
            # Within a batch that a machine applied at once nothing is known of its state.
            first = min(
                (i for trail in trails.values() for i in trail if i > agreed), default=index
            )
            return ReplicasDiffer(index, parts, _message(index, steps, parts, first))
        if all(step.state is not None for step in steps.values()):
            agreed = index
    return None


def _parts_that_differ(steps: Iterable[Step]) -> list[str]:
    states = [step.state for step in steps if step.state is not None]
    names = dict.fromkeys(name for state in states for name in state)
    return [
        name
        for name in names
        if len({state[name].digest if name in state else "" for state in states}) > 1
    ]


def _message(index: int, steps: Mapping[str, Step], parts: Sequence[str], first: int) -> str:
    differ: list[str] = []
    if len({step.answered for step in steps.values()}) > 1:
        differ.append("the answers differ")
    elif parts:
        differ.append("the answers agree")
    if parts:
        differ.append(f"the states differ in {', '.join(parts)}")
    command = next(iter(steps.values())).command
    excerpts = {part: _excerpts(part, steps) for part in parts}
    lines = [f"the replicas part at entry {index}, {command}: {', and '.join(differ)}"]
    for name, step in steps.items():
        lines.append(f"  {name} {'raised' if step.raised else 'answered'} {step.answer}")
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


def _excerpts(part: str, steps: Mapping[str, Step]) -> dict[str, str]:
    """A part of each state in words; long ones begin with the first item in which they differ."""
    shown = {
        name: step.state[part].shown
        for name, step in steps.items()
        if step.state is not None and part in step.state
    }
    common = commonprefix(list(shown.values()))  # noqa: RUF071 - of texts, not of paths
    start = 0
    if any(len(each) > _SHOWN for each in shown.values()):
        start = common.rfind(", ") + 2 if ", " in common else 0
    return {
        name: ("…" if start else "")
        + each[start : start + _SHOWN]
        + ("…" if len(each) > start + _SHOWN else "")
        for name, each in shown.items()
    }

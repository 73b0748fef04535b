"""Check that the replicas' state machines have the same state at the same log index."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from mosaik._util.text import common_prefix
from mosaik.errors import MosaikError
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.testing.checks.digest import digest_with_opaque, parts_of
from mosaik.testing.processes.node import DEFAULT_TIMEOUT, ClusterNode
from mosaik.testing.processes.process import RequestFailed

#: Seconds that the nodes get to apply committed entries after a test has already failed.
_NOTE_TIMEOUT: Final = 2.0
#: Seconds between two attempts to find all nodes at the same index.
_RETRY_DELAY: Final = 0.02
#: The maximum number of characters shown of a part of the state.
_MAX_SHOWN: Final = 200
_SUSPECTS: Final = (
    "apply() must depend only on the state, the command and its context, and not on the clock, "
    "random numbers, set order or external state. restore() must rebuild exactly what "
    "snapshot() saw."
)


class ReplicasDiffer(AssertionError):
    """The replicas' state machines have different states after the same entries.

    Attributes:
        index: The applied index at which they were compared.
        parts: The names of the parts of the state that differ, usually attributes of the machine.
    """

    def __init__(self, index: int, parts: Sequence[str], message: str) -> None:
        super().__init__(message)
        self.index = index
        self.parts = parts

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.index, self.parts, str(self)), self.__dict__


class StatePart(msgspec.Struct, frozen=True):
    """A part of a machine's state, usually an attribute, with a hash by which replicas are compared.

    ``opaque`` names the classes of the objects in it that cannot be pickled, and whose contents the hash
    therefore does not cover.
    """

    digest: str
    opaque: tuple[str, ...]
    text: str


class ReplicaState(msgspec.Struct, frozen=True):
    """A machine's state after it has applied the entry ``index``, and the version of the machine's code."""

    index: int
    version: int
    parts: dict[str, StatePart]


def describe_state(machine: StateMachine[Any, Any, Any], index: int) -> ReplicaState:
    """Return a hash and a text for each part of a machine's state, which is at the log index ``index``."""
    parts = {
        name: StatePart(*digest_with_opaque(part), _safe_repr(part))
        for name, part in parts_of(machine).items()
    }
    return ReplicaState(index, machine.version, parts)


def has_no_command_between(before: ReplicaState, after: ReplicaState) -> bool:
    """Return True if no command can have been applied between a node's states before and after a restart.

    The two states must then be equal.
    """
    # One entry is the new leader's empty one. Any other may be a command, such as a timer's.
    return after.index <= before.index + 1


def _safe_repr(value: Any) -> str:
    try:
        return repr(value)
    except Exception:  # noqa: BLE001 - the digest decides, so the text is optional
        return f"<{type(value).__qualname__}>"


async def assert_replicas_agree(nodes: Iterable[ClusterNode]) -> int:
    """Assert that the running nodes have the same state after they have applied all committed entries.

    Restart a node first to compare a replayed or restored state with the others. Only nodes that run
    the same machine version are compared, because another version may hold the same data in other
    attributes and classes.

    Args:
        nodes: A `Cluster`, or some of its nodes. The group must have a quorum and no ongoing writes.

    Returns:
        The applied index at which the states were compared.

    Raises:
        ReplicasDiffer: Two replicas have different states.
        ProcessEnded: A node exited during the check.
        TimeoutError: The nodes did not settle at one index within 30 seconds.
        ValueError: No two running nodes have the same version, or the state contains an object that
            cannot be compared.
    """
    states = await read_states(nodes, DEFAULT_TIMEOUT)
    if (difference := find_difference(states)) is not None:
        raise difference
    if len({state.version for state in states.values()}) == len(states):
        raise ValueError(
            "nothing to compare: the check needs two running nodes with the same machine version"
        )
    for state in states.values():
        _require_comparable(state)
    return max(state.index for state in states.values())


async def note_difference(error: BaseException, nodes: Iterable[ClusterNode]) -> None:
    """If the replicas differ, say so in a note on `error`, since that may be its cause."""
    with suppress(TimeoutError, MosaikError):  # Some nodes may be partitioned or paused.
        if (difference := find_difference(await read_states(nodes, _NOTE_TIMEOUT))) is not None:
            error.add_note(str(difference))


async def read_states(nodes: Iterable[ClusterNode], timeout: float) -> dict[str, ReplicaState]:
    """Wait until the running nodes have applied the same index, and return their states by node name."""
    running = [node for node in nodes if node.is_running]
    try:
        async with asyncio.timeout(timeout):
            while True:
                states = await asyncio.gather(*map(_read_state, running))
                if len({state.index for state in states}) <= 1:
                    return {node.name: state for node, state in zip(running, states, strict=True)}
                await asyncio.sleep(_RETRY_DELAY)  # Nothing signals that the writes have ended.
    except TimeoutError as error:
        raise TimeoutError(
            f"the nodes did not settle at one applied index within {timeout:g} s; stop the writers, "
            "heal all partitions and resume paused nodes before you compare the replicas"
        ) from error


async def _read_state(node: ClusterNode) -> ReplicaState:
    while True:
        try:
            return msgspec.convert(await node.process.request("state"), ReplicaState)
        except RequestFailed as error:
            if error.kind != "QueryOffline":
                raise
        await asyncio.sleep(_RETRY_DELAY)  # An offline node may refuse at once.


def _require_comparable(state: ReplicaState) -> None:
    """Raise `ValueError` if the state contains an object whose contents could not be hashed.

    Equal hashes would then not prove that the states are equal.
    """
    for name, part in state.parts.items():
        if part.opaque:
            raise ValueError(
                f"the state machine holds a {', a '.join(part.opaque)} in {name}, which cannot be "
                "compared. Define __getstate__() to return its contents or to leave it out."
            )


def find_difference(
    states: Mapping[str, ReplicaState], suspects: str = _SUSPECTS
) -> ReplicasDiffer | None:
    """Return the error for states of the same index and version that differ, or None.

    The message ends with `suspects`, which tells the user where to look.
    """
    for version in sorted({state.version for state in states.values()}):
        alike = {node: state.parts for node, state in states.items() if state.version == version}
        differing = [
            name
            for name in dict.fromkeys(name for parts in alike.values() for name in parts)
            if len({parts[name].digest if name in parts else None for parts in alike.values()}) > 1
        ]
        if differing:
            index = max(state.index for state in states.values())
            message = f"{_format_difference(index, differing, alike)}\n{suspects}"
            return ReplicasDiffer(index, differing, message)
    return None


def _format_difference(
    index: int, differing: Sequence[str], replicas: Mapping[str, Mapping[str, StatePart]]
) -> str:
    lines = [f"after entry {index}, the replicas differ in {', '.join(differing)}"]
    for name in differing:
        texts = [parts[name].text if name in parts else "missing" for parts in replicas.values()]
        lines += [
            f"  {node}: {name} = {excerpt}"
            for node, excerpt in zip(replicas, _excerpts(texts), strict=True)
        ]
    return "\n".join(lines)


def _excerpts(texts: Sequence[str]) -> list[str]:
    """Return an excerpt of each text. If any text is long, the excerpts start at the first differing item."""
    common = common_prefix(texts)
    start = 0
    if any(len(each) > _MAX_SHOWN for each in texts) and ", " in common:
        start = common.rfind(", ") + 2
    end = start + _MAX_SHOWN
    return [
        ("…" if start else "") + each[start:end] + ("…" if len(each) > end else "")
        for each in texts
    ]

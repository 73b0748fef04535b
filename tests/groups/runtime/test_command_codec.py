"""What a command may carry, what is refused when it is given, and what a leader refuses of others."""

from __future__ import annotations

import asyncio
import dataclasses
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik.errors import CodecError, FrameTooLarge, NoCommands, Offline
from mosaik.groups.runtime.request import VALIDATED_PER_TURN
from mosaik.machines import ApplyContext, Counter, Map, StateMachine
from mosaik.primitives.encoding.depth import MAX_NESTING
from mosaik.primitives.entry import MAX_ENTRY_SIZE
from mosaik.primitives.ids import Digest, PeerId
from tests.groups.fakes import FAST, KEY, FakeStore, World, fast
from tests.groups.test_group import close_all, formed, join


async def test_a_command_that_cannot_be_encoded_is_refused_at_the_call(world: World) -> None:
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        wrong: Any = "not a counter's command"
        with pytest.raises(CodecError, match="not a command of Counter"):
            group.execute(wrong)
        with pytest.raises(CodecError):
            group.execute(Counter.Increment(object()))  # type: ignore[arg-type]  # that is the test
        with pytest.raises(CodecError):
            group.execute(Counter.Increment(2**80))
        with pytest.raises(NoCommands):
            group.execute_many([])
        assert (await group.execute(Counter.Increment(1))).result == 1


async def test_a_command_that_is_too_long_is_refused_at_the_call(world: World) -> None:
    node = await world.node()
    machine: Map[str, str] = Map(str, str)
    stage = node.groups.with_key(KEY).with_state_machine(machine).with_consensus_config(FAST)
    async with stage.with_log_storage(FakeStore()).join() as group:
        with pytest.raises(FrameTooLarge, match="replicate a reference"):
            group.execute(Map.Insert("k", "v" * MAX_ENTRY_SIZE))


async def test_what_the_caller_changes_after_the_call_does_not_reach_the_log(world: World) -> None:
    """However late a command's turn comes in a long batch."""
    node = await world.node()
    machine: Map[int, list[int]] = Map(int, list[int])
    stage = node.groups.with_key(KEY).with_state_machine(machine).with_consensus_config(FAST)
    async with stage.with_log_storage(FakeStore()).join() as group:
        await group.when().online()
        value = [1]
        given = group.execute_many(
            [Map.Insert(key, value) for key in range(3 * VALIDATED_PER_TURN)]
        )
        value.append(2)
        await given
        assert await group.query(Map.Get(3 * VALIDATED_PER_TURN - 1)) == [1]


ANYTHING: Any = Any


class _Order(msgspec.Struct, frozen=True):
    """What all orders have."""


class _Place(_Order, frozen=True):
    item: str


@dataclasses.dataclass(frozen=True)
class _Note:
    text: str


@dataclasses.dataclass(frozen=True)
class _Signed(_Note):
    by: str


class Taking(Counter):
    """Takes commands of another type."""

    def __init__(self, of: Any) -> None:
        super().__init__()
        self._of = of

    @property
    def command_type(self) -> Any:
        return self._of

    def apply(self, command: Any, context: ApplyContext) -> int:
        return 0


@pytest.mark.parametrize(
    ("machine", "good", "wrong", "why"),
    [
        (Counter(), Counter.Increment(), Counter.Value(), "a _Value would arrive as a _Increment"),
        (Taking(_Order), _Order(), _Place("tea"), "a _Place would arrive as a _Order"),
        (Taking(_Note), _Note("tea"), _Signed("tea", "ann"), "a _Signed would arrive as a _Note"),
    ],
)
@pytest.mark.parametrize("before", [0, VALIDATED_PER_TURN])
async def test_what_would_arrive_as_something_else_is_refused(
    world: World, machine: StateMachine[Any, Any, Any], good: Any, wrong: Any, why: str, before: int
) -> None:
    """A replica would apply what is left of it, and it would be acknowledged."""
    node = await world.node()
    stage = node.groups.with_key(KEY).with_state_machine(machine).with_consensus_config(FAST)
    async with stage.with_log_storage(FakeStore()).join() as group:
        await group.when().online()
        with pytest.raises(CodecError, match=f"is not a command of .*{why}"):
            await group.execute_many([good] * before + [wrong])
        assert group.committed == group.log_position.index


class _Met(msgspec.Struct, frozen=True):
    peer: PeerId
    told: object = None


class Meetings(StateMachine[_Met, None, dict[PeerId, object]]):
    """Whom it has met, and what they told."""

    def __init__(self) -> None:
        self.met: dict[PeerId, object] = {}

    @property
    def command_type(self) -> Any:
        return _Met

    @property
    def query_type(self) -> Any:
        return None

    @property
    def result_type(self) -> Any:
        return dict[PeerId, object]

    def signature(self) -> Digest:
        return Digest("tests.Meetings")

    def apply(self, command: _Met, context: ApplyContext) -> dict[PeerId, object]:
        assert type(command.peer) is PeerId
        self.met[command.peer] = command.told
        return dict(self.met)

    def query(self, query: None) -> dict[PeerId, object]:
        return self.met

    def reset(self) -> None:
        self.met.clear()


async def test_an_identifier_in_a_command_arrives_as_one_at_every_replica(world: World) -> None:
    """Identifiers are bytes to msgspec but for a hook, which every encoding and decoding must have."""
    nodes = [await world.node() for _ in range(2)]
    config = fast(bootstrap_expect=2)
    groups = [
        node.groups.with_key(KEY)
        .with_state_machine(Meetings())
        .with_log_storage(FakeStore())
        .with_consensus_config(config)
        .join()
        for node in nodes
    ]
    await asyncio.gather(*(group.when().online() for group in groups))
    expected: dict[PeerId, object] = {}
    for group, node in zip(groups, nodes, strict=True):
        expected[node.peer] = ["at", 7]
        assert (await group.execute(_Met(node.peer, ["at", 7]))).result == expected
    assert await groups[0].query(None) == await groups[1].query(None) == expected
    with pytest.raises(CodecError, match="PosixPath is unsupported"):
        groups[0].execute(_Met(nodes[0].peer, Path("a")))
    await asyncio.gather(*(group.close() for group in groups))


@pytest.mark.parametrize("levels", [MAX_NESTING, 400, 986, 5000])
async def test_a_command_that_stands_too_deep_in_itself_is_refused_at_the_call(
    world: World, levels: int
) -> None:
    """Replicas decode at another depth of the stack than callers, and so would end at it."""
    node = await world.node()
    machine: Map[str, Any] = Map(str, ANYTHING)
    stage = node.groups.with_key(KEY).with_state_machine(machine).with_consensus_config(FAST)
    async with stage.with_log_storage(FakeStore()).join() as group:
        await group.when().online()
        deep: Any = 1
        for _ in range(levels):
            deep = [deep]
        with pytest.raises(CodecError, match="is not a command of Map: "):
            group.execute(Map.Insert("k", deep))
        for _ in range(levels - MAX_NESTING + 1):
            deep = deep[0]
        assert (await group.execute(Map.Insert("k", deep))).result is None


async def test_a_forwarded_payload_that_is_no_command_is_refused_by_the_leader(
    world: World,
) -> None:
    """Whatever a member encoded: what is in the log no replica gets past."""
    _, groups = await formed(world)
    follower = next(group for group in groups if not group.is_leader)
    for wrong in (b"\xa5hello", b"\x91" * 600 + b"\x01", b"\xc1\x02" + bytes(30)):
        with pytest.raises(Offline, match="not done: "):
            await follower._propose_payload(None, wrong)
    assert (await follower.execute(Counter.Increment(1))).result == 1
    await close_all(groups)

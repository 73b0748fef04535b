"""Validation of commands, at the call and on the leader."""

import dataclasses
from pathlib import Path
from typing import Any

import msgspec
import pydantic
import pytest

from mosaik.encoding.depth import MAX_NESTING
from mosaik.errors import CodecError, ConfigError, FrameTooLarge, MosaikError, Offline
from mosaik.machines import ApplyContext, Counter, Map, StateMachine
from mosaik.primitives.entry import MAX_ENTRY_SIZE
from mosaik.primitives.ids import Digest, PeerId
from mosaik.protocol.calls.command_codec import VALIDATED_PER_TURN, CommandCodec
from tests.support.members import DISKLESS, AnyMachine, Members


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults.update(DISKLESS)
    return members


async def test_invalid_command_is_refused_at_call(members: Members) -> None:
    group = (await members.start()).group
    wrong: Any = "not a counter's command"
    with pytest.raises(CodecError, match="not a command of Counter"):
        group.execute(wrong)
    with pytest.raises(CodecError):
        group.execute(Counter.Increment(object()))  # type: ignore[arg-type]  # deliberately invalid
    with pytest.raises(CodecError):
        group.execute(Counter.Increment(2**80))
    with pytest.raises(ConfigError):
        group.execute_many([])
    assert (await group.execute(Counter.Increment(1))).result == 1


async def test_oversized_command_is_refused_at_call(members: Members) -> None:
    machine: Map[str, str] = Map(str, str)
    group = (await members.join(machine=machine)).group
    with pytest.raises(FrameTooLarge, match="replicate a reference"):
        group.execute(Map.Insert("k", "v" * MAX_ENTRY_SIZE))


@pytest.mark.slow
async def test_mutation_after_call_does_not_reach_log(members: Members) -> None:
    """This holds even for the last command of a long batch, which is validated later."""
    machine: Map[int, list[int]] = Map(int, list[int])
    group = (await members.start(machine=machine)).group
    value = [1]
    pending = group.execute_many([Map.Insert(key, value) for key in range(3 * VALIDATED_PER_TURN)])
    value.append(2)
    await pending
    assert await group.query(Map.Get(3 * VALIDATED_PER_TURN - 1)) == [1]


ANYTHING: Any = Any


class _Order(msgspec.Struct, frozen=True):
    """The base class of orders."""


class _Place(_Order, frozen=True):
    item: str


@dataclasses.dataclass(frozen=True)
class _Note:
    text: str


@dataclasses.dataclass(frozen=True)
class _Signed(_Note):
    by: str


class TypedCounter(Counter):
    """A counter with another command type."""

    def __init__(self, of: Any) -> None:
        super().__init__()
        self._of = of

    @property
    def command_type(self) -> Any:
        return self._of

    def apply(self, command: Any, context: ApplyContext) -> int:
        return 0


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("machine", "good", "wrong", "reason"),
    [
        (Counter(), Counter.Increment(), Counter.Value(), "a _Value would arrive as a _Increment"),
        (TypedCounter(_Order), _Order(), _Place("tea"), "a _Place would arrive as a _Order"),
        (
            TypedCounter(_Note),
            _Note("tea"),
            _Signed("tea", "ann"),
            "a _Signed would arrive as a _Note",
        ),
    ],
)
@pytest.mark.parametrize("before", [0, VALIDATED_PER_TURN])
async def test_command_that_would_decode_as_other_type_is_refused(
    members: Members, machine: AnyMachine, good: Any, wrong: Any, reason: str, before: int
) -> None:
    """Otherwise replicas would apply and acknowledge a different command."""
    group = (await members.start(machine=machine)).group
    with pytest.raises(CodecError, match=f"is not a command of .*{reason}"):
        await group.execute_many([good] * before + [wrong])
    assert group.committed == group.log_position.index


class _PeerNote(msgspec.Struct, frozen=True):
    peer: PeerId
    note: object = None


class PeerNotes(StateMachine[_PeerNote, None, dict[PeerId, object]]):
    """A machine that stores one note per peer."""

    def __init__(self) -> None:
        self.notes: dict[PeerId, object] = {}

    @property
    def command_type(self) -> Any:
        return _PeerNote

    @property
    def query_type(self) -> Any:
        return None

    @property
    def result_type(self) -> Any:
        return dict[PeerId, object]

    def signature(self) -> Digest:
        return Digest("tests.PeerNotes")

    def apply(self, command: _PeerNote, context: ApplyContext) -> dict[PeerId, object]:
        assert type(command.peer) is PeerId
        self.notes[command.peer] = command.note
        return dict(self.notes)

    def query(self, query: None) -> dict[PeerId, object]:
        return self.notes

    def reset(self) -> None:
        self.notes.clear()


async def test_peer_id_in_command_keeps_its_type_on_every_replica(members: Members) -> None:
    """msgspec sees ids as bytes unless every encoder and decoder has the hook for them."""
    await members.form(2, machine=PeerNotes)
    groups = members.groups
    expected: dict[PeerId, object] = {}
    for member in members:
        expected[member.peer] = ["at", 7]
        assert (await member.group.execute(_PeerNote(member.peer, ["at", 7]))).result == expected
    assert await groups[0].query(None) == await groups[1].query(None) == expected
    with pytest.raises(CodecError, match="PosixPath is unsupported"):
        groups[0].execute(_PeerNote(members[0].peer, Path("a")))


@pytest.mark.slow_variants
@pytest.mark.parametrize("levels", [MAX_NESTING, 400, 986, 5000])
async def test_deeply_nested_command_is_refused_at_call(members: Members, levels: int) -> None:
    """Replicas decode at another stack depth than the caller, and could hit the recursion limit."""
    machine: Map[str, Any] = Map(str, ANYTHING)
    group = (await members.start(machine=machine)).group
    deep: Any = 1
    for _ in range(levels):
        deep = [deep]
    with pytest.raises(CodecError, match="is not a command of Map: "):
        group.execute(Map.Insert("k", deep))
    for _ in range(levels - MAX_NESTING + 1):
        deep = deep[0]
    assert (await group.execute(Map.Insert("k", deep))).result is None


async def test_leader_refuses_invalid_forwarded_payload(members: Members) -> None:
    """The leader must not trust the sender: an invalid entry would stop every replica."""
    _, follower, _ = await members.form(3)
    for wrong in (b"\xa5hello", b"\x91" * 600 + b"\x01", b"\xc1\x02" + bytes(30)):
        with pytest.raises(Offline, match="not applied: "):
            await follower.group._requests.execute(None, wrong)
    assert (await follower.group.execute(Counter.Increment(1))).result == 1


class _Booking(pydantic.BaseModel):
    seat: str


async def test_union_of_a_dataclass_and_a_model_is_accepted_as_command_type(
    members: Members,
) -> None:
    machine: Any = TypedCounter(_Note | _Booking)
    group = (await members.start(machine=machine)).group
    assert (await group.execute_many([_Note("tea"), _Booking(seat="A1")])).results == [0, 0]


WITH_UNKNOWN_FIELD = msgspec.msgpack.encode(_Signed("tea", "ann"))


def test_check_of_a_forwarded_command_refuses_an_unknown_field() -> None:
    with pytest.raises(CodecError, match="_Note has no field 'by'"):
        CommandCodec(TypedCounter(_Note)).check(WITH_UNKNOWN_FIELD)


async def test_committed_command_with_an_unknown_field_stops_the_node(members: Members) -> None:
    group = (await members.start(machine=TypedCounter(_Note))).group
    with pytest.raises(MosaikError) as caught:
        await group._requests.execute(None, WITH_UNKNOWN_FIELD)
    assert "_Note has no field 'by'" in str(caught.value)

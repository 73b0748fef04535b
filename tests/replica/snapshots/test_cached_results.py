"""The session table comes back from a snapshot in its order, with results of the same types."""

import collections
import dataclasses
import enum
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Generic, NamedTuple, TypeVar
from uuid import UUID

import msgspec
import pytest

from mosaik import Cursor, Digest, Index
from mosaik.machines import Counter
from mosaik.primitives.hard_state import LogId, SnapshotMetadata
from mosaik.primitives.session_header import SessionHeader, SessionOp
from mosaik.replica.sessions.session_table import Session, SessionTable
from mosaik.replica.snapshots import contents
from mosaik.state_machine.values.result_codec import ResultCodec, UnavailableResult
from mosaik.storage.snapshots.archive import SnapshotArchive
from mosaik.storage.snapshots.memory import MemorySnapshotStore

T = TypeVar("T")


class Box(msgspec.Struct, Generic[T], kw_only=True):
    item: T


class Yes(msgspec.Struct, tag=True):
    pass


class No(msgspec.Struct, tag=True):
    pass


class Color(enum.IntFlag):
    RED = 1
    BLUE = 2


class Pair(NamedTuple):
    color: Color
    extra: Any


@dataclasses.dataclass(frozen=True, slots=True)
class Total:
    amount: Decimal


@dataclasses.dataclass
class Doubling:
    value: int

    def __post_init__(self) -> None:
        self.value *= 2


class Undeclared(msgspec.Struct):
    item: int


CODEC = ResultCodec([Box[Pair], Yes | No, list[Total], Doubling, Any])


def cyclic() -> list[Any]:
    result: list[Any] = []
    result.append(result)
    return result


@pytest.mark.parametrize(
    "result",
    [
        [None, True, -(2**70), 2**64 - 1, float("nan"), "text", b"bytes", bytearray(b"array")],
        ((1, [2]), {3}, frozenset({(4,)}), {(2,): 1, (1,): 2}),
        [collections.OrderedDict[str, int](b=1, a=2), collections.Counter("aab")],
        [datetime(2026, 1, 2, tzinfo=UTC), date(2026, 1, 2), time(3), timedelta(-1, 2, 3)],
        [Doubling(1), cyclic(), "\ud800"],
        [UUID(int=1), Digest("name"), Index(4), Cursor(1, 2)],
        Box(item=Pair(Color.RED | Color.BLUE, (Total(Decimal("1.50")), No(), Yes()))),
    ],
)
def test_result_is_decoded_with_its_types(result: Any) -> None:
    assert repr(CODEC.decode(CODEC.encode(result))) == repr(result)


@pytest.mark.parametrize(
    "result",
    [Doubling(1), [1, "a"], (2**70,), {"a": 1}, {"b", "a"}, Decimal(1), Color.RED],
    ids=type,
)
def test_flat_result_has_the_same_encoding_without_a_walk(result: Any) -> None:
    codec = ResultCodec([Doubling, Color])
    assert codec.encode(result) == codec.encode(result) != b""


@pytest.mark.parametrize("result", [Undeclared(1), (object(),), ValueError()], ids=type)
def test_result_that_would_change_is_unavailable(result: Any) -> None:
    assert isinstance(CODEC.decode(CODEC.encode(result)), UnavailableResult)


def test_result_of_renamed_class_is_decoded_as_that_class() -> None:
    assert ResultCodec([Undeclared]).decode(CODEC.encode(Box(item=1))) == Undeclared(1)


def test_node_that_cannot_decode_result_passes_it_on() -> None:
    other = ResultCodec([int])
    unavailable = other.decode(CODEC.encode(Box(item=1)))
    assert isinstance(unavailable, UnavailableResult)
    assert CODEC.decode(other.encode(unavailable)) == Box(item=1)


async def test_session_table_is_restored_in_order_of_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(contents, "_BATCH_BYTES", 100)  # Sessions span several chunks.
    table = SessionTable(Counter())
    for index, (session, sequence) in enumerate([(0, 1), (1, 1), (2, 1), (1, 2), (0, 2)], 1):
        header = SessionHeader(SessionOp.COMMAND, session, 0, 1, sequence, bytes([index]) * 32)
        assert table.admit(header, index, 2000) is None
        table.record(header, index, 2000, [index], {})
    expected = table.export()
    assert [each.id for each in expected.rows if isinstance(each, Session)] == [2, 1, 0]
    capture = contents.Capture(Counter(), table.export())
    table.admit(SessionHeader(SessionOp.CLOSE, 0, 0, 3), 6, 2000)
    archive = SnapshotArchive(MemorySnapshotStore(), group=bytes(32), peer=bytes(32))
    snapshot = await archive.write(LogId(1, 9, 1), SnapshotMetadata(), capture.chunks())
    restored = SessionTable(Counter())
    restored.load((await contents.restore(Counter(), archive, snapshot)).sessions)
    assert restored.export().rows == expected.rows
    assert [*restored.keys.rows()] == [*expected.keys.rows()] != []

"""The awaitable conditions of `When`."""

import asyncio
from typing import Any

import pytest

from mosaik.errors import GroupTerminated
from mosaik.groups.when import When
from mosaik.primitives.ids import PeerId
from mosaik.primitives.position import Cursor, Index, IndexRange
from mosaik.protocol.calls.results import Pending
from mosaik.replica.state import GroupState

ME, OTHER = PeerId.from_bytes(b"m" * 32), PeerId.from_bytes(b"o" * 32)


@pytest.fixture
def state() -> GroupState:
    return GroupState()


@pytest.fixture
def when(state: GroupState) -> When:
    return When(state, ME)


async def test_leader_conditions_follow_leader_changes(state: GroupState, when: When) -> None:
    elected, changed, mine = when.leader_elected(), when.leader_changed(), when.is_leader()
    assert when.is_follower().done()  # There is no leader.
    state.leader.set(OTHER)
    assert await elected == OTHER
    assert await changed == OTHER
    assert when.leader_elected().done()
    second = when.leader_changed()
    state.leader.set(None)
    state.leader.set(OTHER)
    assert not second.done()  # Neither None nor the same leader is a change.
    state.leader.set(ME)
    assert await second == ME
    assert await mine == ME
    assert not when.is_follower().done()
    assert when.leader_is(ME).done()
    assert not when.leader_is(OTHER).done()


async def test_online_and_quorum_conditions_follow_state(state: GroupState, when: When) -> None:
    assert when.offline().done()
    assert when.quorum_restored().done()
    online, lost = when.online(), when.quorum_lost()
    state.shown_online.set(True)
    state.quorum_lost.set(True)
    assert await online is True
    assert await lost is True
    assert not when.offline().done()
    assert not when.quorum_restored().done()


async def test_committed_conditions_follow_applied_index(state: GroupState, when: When) -> None:
    state.applied.set(Index(5))
    watch = when.committed()
    changed, advanced, reverted = watch.changed(), watch.advanced(), watch.reverted()
    reached, later = watch.reaches(5), watch.reaches(IndexRange(1, 9))
    assert await reached == 5
    state.applied.set(Index(7))
    assert await changed == 7
    assert await advanced == 7
    assert not later.done()
    state.applied.set(Index(0))
    assert await reverted == 0
    state.applied.set(Index(9))
    assert await later == 9


async def test_log_conditions_follow_log_position(state: GroupState, when: When) -> None:
    by_cursor, by_index = when.log().reaches(Cursor(2, 3)), when.log().reaches(5)
    state.log.set(Cursor(1, 5))
    assert await by_index == Cursor(1, 5)
    assert not by_cursor.done()
    reverted = when.log().reverted()
    state.log.set(Cursor(1, 4))
    assert await reverted == Cursor(1, 4)
    state.log.set(Cursor(2, 3))
    assert await by_cursor == Cursor(2, 3)


@pytest.mark.parametrize(
    "wait",
    ["leader_elected", "leader_changed", "is_leader", "online", "quorum_lost"],
)
async def test_conditions_raise_group_terminated_after_end(
    state: GroupState, when: When, wait: str
) -> None:
    cause = ValueError("the reason")

    def error() -> GroupTerminated:
        terminated = GroupTerminated("ended")
        terminated.__cause__ = cause
        return terminated

    before: Any = getattr(when, wait)()
    position = when.committed().advanced()
    abandoned = when.log().changed()
    state.end(error)
    after: Any = getattr(when, wait)()
    for waiters in (before, position, after, when.log().reaches(1)):
        with pytest.raises(GroupTerminated) as ended:
            await waiters
        assert ended.value.__cause__ is cause
    assert abandoned.done()


async def test_cancelled_waiters_are_removed(state: GroupState, when: When) -> None:
    for _ in range(100):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(when.leader_elected(), 0)
    assert len(state.leader._waiters) <= 1


async def test_adding_waiter_takes_amortized_constant_time(
    state: GroupState, when: When, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks = 0

    def counted(pending: Pending[Any]) -> bool:
        nonlocal checks
        checks += 1
        return super(Pending, pending).done()

    monkeypatch.setattr(Pending, "done", counted)
    waiters = [when.online() for _ in range(1000)]
    assert checks < 4 * len(waiters)
    for each in waiters:
        each.cancel()
    _ = [when.online() for _ in range(2000)]
    assert len(state.online._waiters) < 2 * len(waiters) + 1, "cancelled waiters are not kept"

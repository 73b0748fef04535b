"""Sessions: a retried command is applied exactly once."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from mosaik.errors import (
    ApplyError,
    CodecError,
    ConfigError,
    GroupError,
    GroupTerminated,
    Offline,
    OutcomeUnknown,
    SequenceConflict,
    SessionExpired,
)
from mosaik.groups import Group, Session
from mosaik.groups.runtime.machine.session_table import (
    MAX_RESULTS,
    CachedResult,
    SessionTable,
    UnknownSession,
)
from mosaik.groups.runtime.requests.request import Request
from mosaik.groups.session import _MAX_CONCURRENT
from mosaik.machines import Counter
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.session_header import SessionHeader, SessionOp, unwrap, wrap
from tests.groups.fakes import FakeStore, World, fast
from tests.groups.runtime.machine.test_session_table import header
from tests.groups.test_group import close_all, formed, join, settle
from tests.waiting import turns

ADD = Counter.Increment
CounterSession = Session[Any, Any, Any]


class ResultLoss:
    """A fault that turns the next ``times`` session results into `OutcomeUnknown`."""

    def __init__(self, patch: pytest.MonkeyPatch, times: int) -> None:
        self.left = times
        self.lost = 0
        on_applied = Request.on_applied

        def applied(calls: Request, index: int, results: list[Any]) -> None:
            for pending, result in zip(calls.futures[calls.settled :], results, strict=False):
                if self.left and isinstance(result, CachedResult):
                    self.left -= 1
                    self.lost += 1
                    if not pending.done():
                        pending.set_exception(OutcomeUnknown("the result was lost"))
            on_applied(calls, index, results)

        patch.setattr(Request, "on_applied", applied)


# -- groups -----------------------------------------------------------------------------------------


async def test_session_returns_same_results_as_group(world: World) -> None:
    node = await world.node()
    async with join(node) as group:
        await group.when().online()
        async with await group.session() as session:
            applied = await session.execute(ADD(5))
            assert applied.result == 5
            assert int(applied) == group.committed
            assert (await group.execute(ADD(1))).result == 6
            assert (await session.execute(ADD(1))).result == 7
        with pytest.raises(SessionExpired, match="was closed"):
            await session.execute(ADD(1))
        other: CounterSession = await group.session()
        with pytest.raises(CodecError):
            await other.execute("no command")
        assert await group.query(Counter.Value()) == 7


async def test_command_with_lost_result_is_applied_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, groups = await formed(world)
    for group in groups:
        session = await group.session()
        loss = ResultLoss(monkeypatch, times=2)
        before = group.committed
        applied = await session.execute(ADD(1))
        assert loss.lost == 2
        assert int(applied) == before + 1, "the index is that of the first entry, not of a retry"
        assert applied.result == groups.index(group) + 1
        monkeypatch.undo()
    assert await groups[0].query(Counter.Value()) == 3
    await close_all(groups)


async def test_concurrent_commands_with_lost_results_are_applied_once_each(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, groups = await formed(world)
    session = await groups[0].session()
    loss = ResultLoss(monkeypatch, times=30)
    answers = await asyncio.gather(*(session.execute(ADD(1)) for _ in range(100)))
    assert loss.lost == 30
    assert sorted(answer.result for answer in answers) == list(range(1, 101))
    assert await groups[1].query(Counter.Value()) == 100
    await close_all(groups)


async def run_with_leader_changes(world: World, commands: int) -> int:
    """Execute commands in a session while leaders are isolated, and return the counter's value."""
    nodes, groups = await formed(world)
    session = await groups[0].session()
    for number in range(commands):
        executing = asyncio.ensure_future(session.execute(ADD(1)))
        if number % 3 == 1:
            leader = next(i for i, node in enumerate(nodes) if node.peer == groups[0].leader)
            changed = groups[(leader + 1) % 3].when().leader_changed()
            world.hub.isolate(nodes[leader].peer)
            await changed
            world.hub.heal()
        await executing
    await settle(groups)
    value = await groups[1].query(Counter.Value())
    await close_all(groups)
    return int(value)


async def test_session_applies_commands_once_across_leader_changes(world: World) -> None:
    assert await run_with_leader_changes(world, 10) == 10


@pytest.mark.parametrize("replayed", [False, True])
async def test_resumed_session_returns_cached_result(
    world: World, monkeypatch: pytest.MonkeyPatch, replayed: bool
) -> None:
    """A restarted process retries the command under its saved sequence number."""
    assert await retry_after_restart(world, monkeypatch, replayed=replayed) == (1, 1)


async def retry_after_restart(
    world: World, monkeypatch: pytest.MonkeyPatch, *, replayed: bool
) -> tuple[int, int]:
    """Retry a command in a resumed session. Return its result and the counter's value."""
    node, store = await world.node(), FakeStore()
    group = join(node, store, fast(bootstrap_expect=1))
    await group.when().online()
    session = await group.session()
    id_, number = session.id, session.next_sequence
    ResultLoss(monkeypatch, times=10**9)
    with pytest.raises(OutcomeUnknown, match="Retry with sequence=1 to learn"):
        await session.execute(ADD(1), timeout=0.3)
    monkeypatch.undo()
    if replayed:
        await group.close()
        group = join(node, store, fast(bootstrap_expect=1))
        await group.when().online()
    resumed = await group.session(id_, next_sequence=number)
    applied = await resumed.execute(ADD(1), sequence=number)
    assert resumed.next_sequence > number
    value = await group.query(Counter.Value())
    await group.close()
    return applied.result, int(value)


async def test_timed_out_command_can_be_retried_after_later_ones(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its result stays cached until the client has received it."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        number = session.next_sequence
        ResultLoss(monkeypatch, times=10**9)
        with pytest.raises(OutcomeUnknown):
            await session.execute(ADD(1), timeout=0.3)
        monkeypatch.undo()
        for _ in range(3):
            await session.execute(ADD(10))
        assert (await session.execute(ADD(1), sequence=number)).result == 1
        assert (await session.execute(ADD(10))).result == 41
        with pytest.raises(OutcomeUnknown, match=f"has advanced past command {number}"):
            await session.execute(ADD(1), sequence=number)
        assert await group.query(Counter.Value()) == 41


async def test_timed_out_commands_do_not_block_session(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When the cache is full, the results that no caller awaits are discarded, and the session works."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        first = session.next_sequence
        for lost in (_MAX_CONCURRENT, 1):
            ResultLoss(monkeypatch, times=10**9)
            done = group.when().committed().reaches(group.committed + lost)
            stuck = [asyncio.create_task(session.execute(ADD(1))) for _ in range(lost)]
            await done
            for task in stuck:
                task.cancel()
            await asyncio.gather(*stuck, return_exceptions=True)
            monkeypatch.undo()
        while session.next_sequence < first + MAX_RESULTS:
            await session.execute(ADD(1))
        assert (await session.execute(ADD(1), sequence=first + 1)).result == 2, "still cached"
        assert (await session.execute(ADD(1))).result == MAX_RESULTS + 1
        with pytest.raises(OutcomeUnknown, match=f"has advanced past command {first}"):
            await session.execute(ADD(1), sequence=first)
        for _ in range(3):
            await asyncio.gather(*(session.execute(ADD(1)) for _ in range(_MAX_CONCURRENT)))
        assert await group.query(Counter.Value()) == MAX_RESULTS + 1 + 3 * _MAX_CONCURRENT


async def test_concurrent_calls_with_same_sequence_apply_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        number = session.next_sequence
        ResultLoss(monkeypatch, times=1)
        asked = [session.execute(ADD(1), sequence=number) for _ in range(2)]
        assert [answer.result for answer in await asyncio.gather(*asked)] == [1, 1]
        assert await group.query(Counter.Value()) == 1


async def test_new_command_in_resumed_session_never_gets_cached_result(world: World) -> None:
    """A process that resumes a session may not know how far the previous process got."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        await session.execute(ADD(5))
        saved = session.next_sequence
        await session.execute(ADD(6))
        resumed = await group.session(session.id, next_sequence=saved)
        assert (await resumed.execute(ADD(6), sequence=saved)).result == 11, (
            "a retry gets the cached result"
        )
        with pytest.raises(
            SequenceConflict, match=r"session \d+ used sequence number 2 for another command"
        ):
            await resumed.execute(ADD(100), sequence=saved)
        for expected in (17, 23):
            third = await group.session(session.id, next_sequence=saved)
            assert (await third.execute(ADD(6))).result == expected, (
                "an equal new command is applied"
            )
        assert await group.query(Counter.Value()) == 23


@pytest.mark.parametrize("lost", [0, 1])
async def test_two_processes_in_one_session_get_no_false_outcome(
    world: World, monkeypatch: pytest.MonkeyPatch, lost: int
) -> None:
    """A process that was presumed dead continues after its successor has discarded its results."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        other = await group.session(session.id, next_sequence=session.next_sequence)
        ResultLoss(monkeypatch, times=lost)
        executing = asyncio.ensure_future(session.execute(ADD(1)))
        await group.when().committed().changed()
        assert (await other.execute(ADD(10))).result == 11
        if lost:
            with pytest.raises(OutcomeUnknown, match="has advanced past command 1"):
                await executing
        else:
            assert (await executing).result == 1
        assert (await session.execute(ADD(100))).result == 111, "it takes an unused number"
        assert session.next_sequence > other.next_sequence
        assert await group.query(Counter.Value()) == 111


@pytest.mark.parametrize(
    ("number", "expected"), [(None, Offline), (_MAX_CONCURRENT + 1, OutcomeUnknown)]
)
async def test_command_times_out_while_session_is_at_concurrency_limit(
    world: World, monkeypatch: pytest.MonkeyPatch, number: int | None, expected: type[GroupError]
) -> None:
    """With an explicit sequence number, an earlier process may have had the command applied."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        ResultLoss(monkeypatch, times=10**9)
        stuck = [asyncio.create_task(session.execute(ADD(1))) for _ in range(_MAX_CONCURRENT)]
        await turns()  # Let each task take its slot.
        with pytest.raises(expected, match="the command was not submitted"):
            await session.execute(ADD(1), sequence=number, timeout=0.2)
        for task in stuck:
            task.cancel()
        await asyncio.gather(*stuck, return_exceptions=True)


async def test_resume_without_next_sequence_is_refused(world: World) -> None:
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        with pytest.raises(ConfigError, match="save both"):
            await group.session(7)


# -- planted bugs -----------------------------------------------------------------------------------


def plant_no_table(patch: pytest.MonkeyPatch) -> None:
    """Make the session table ignore its cached results."""
    find = SessionTable.find

    def nothing(
        table: SessionTable, header: SessionHeader, time_ms: int
    ) -> CachedResult | UnknownSession | None:
        find(table, header, time_ms)
        return None

    patch.setattr(SessionTable, "find", nothing)


async def test_planted_bug_ignoring_cache_applies_command_again(world: World) -> None:
    with pytest.MonkeyPatch.context() as bug, pytest.MonkeyPatch.context() as patch:
        plant_no_table(bug)
        _, groups = await formed(world)
        session = await groups[0].session()
        ResultLoss(patch, times=2)
        applied = await session.execute(ADD(1))
        assert applied.result == 3
        await close_all(groups)


async def test_planted_bug_not_caching_results_is_detected_after_restart(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the bug, replaying the log does not rebuild the cached results."""

    def keep(table: SessionTable, header: SessionHeader, answer: CachedResult) -> None:
        del table, header, answer

    with pytest.MonkeyPatch.context() as bug:
        bug.setattr(SessionTable, "store", keep)
        assert await retry_after_restart(world, monkeypatch, replayed=True) != (1, 1)


# -- in the log -------------------------------------------------------------------------------------


def test_session_header_round_trips_and_plain_payload_is_unchanged() -> None:
    sent = header(7, 3, first_unanswered=2)
    assert unwrap(wrap(sent, b"\x01")) == (sent, b"\x01")
    assert unwrap(b"\x01") == (None, b"\x01")
    assert unwrap(b"") == (None, b"")
    assert (
        wrap(sent, b"\x01").hex() == "c10101" + "00000000000000070000000000000003000000000000000201"
    )
    for broken in (
        b"\xc1",
        wrap(sent)[:-1],
        b"\xc1\x02" + wrap(sent)[2:],
        b"\xc1\x01\x09" + wrap(sent)[3:],
    ):
        with pytest.raises(CodecError):
            unwrap(broken)


def test_entry_exposes_session_header_and_command() -> None:
    entry = seal(EntryKind.COMMAND, 9, 1, 0, wrap(header(7, 3), b"\x05"), 0)
    entry._decode = lambda payload: payload[0]
    assert entry.session == header(7, 3)
    assert entry.command == 5
    opening = seal(EntryKind.COMMAND, 9, 1, 0, wrap(SessionHeader(SessionOp.OPEN, 7)), 0)
    opening._decode = entry._decode
    with pytest.raises(CodecError, match="entry 9 holds no command: it opens session 7"):
        _ = opening.command
    assert seal(EntryKind.COMMAND, 9, 1, 0, b"\x05", 0).session is None


async def test_session_entry_of_newer_version_ends_group(world: World) -> None:
    node = await world.node()
    group: Group[Any, Any, Any] = join(node)
    await group.when().online()
    ended = group.when().committed().advanced()
    newer = b"\xc1\x02" + wrap(header(1, 1))[2:]
    group._propose_payload(None, newer).add_done_callback(lambda pending: pending.exception())
    with pytest.raises(GroupTerminated) as error:
        await ended
    assert isinstance(error.value.__cause__, ApplyError)
    assert "a newer mosaik wrote it" in str(error.value.__cause__)
    await group.close()

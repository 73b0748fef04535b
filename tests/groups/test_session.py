"""Sessions: a command that has to be given again is applied once."""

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
from mosaik.groups.runtime.request import WriteRequest
from mosaik.groups.runtime.session_table import (
    MAX_RESULTS,
    MAX_SESSIONS,
    SESSION_MS,
    UNKNOWN_SESSION,
    CachedResult,
    ResultDiscarded,
    SessionTable,
    UnknownSession,
)
from mosaik.groups.session import _MAX_CONCURRENT
from mosaik.machines import Counter
from mosaik.primitives.entry import EntryKind, seal
from mosaik.primitives.session_header import SessionHeader, SessionOp, unwrap, wrap
from tests.groups.fakes import FakeStore, World, fast
from tests.groups.test_group import close_all, formed, join, settle
from tests.waiting import turns

ADD = Counter.Increment
CounterSession = Session[Any, Any, Any]


class Deaf:
    """The answers to a call's commands get lost, so many times: what was applied is told to be unknown."""

    def __init__(self, patch: pytest.MonkeyPatch, times: int) -> None:
        self.left = times
        self.lost = 0
        heard = WriteRequest.on_applied

        def applied(call: WriteRequest, index: int, result: Any) -> None:
            if self.left and isinstance(result, CachedResult):
                self.left -= 1
                self.lost += 1
                call.mark_unknown("the answer was lost")
            else:
                heard(call, index, result)

        patch.setattr(WriteRequest, "on_applied", applied)


# -- groups -----------------------------------------------------------------------------------------


async def test_a_session_answers_as_the_group_does(world: World) -> None:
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


async def test_a_command_whose_answer_was_lost_is_applied_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, groups = await formed(world)
    for group in groups:
        session = await group.session()
        deaf = Deaf(monkeypatch, times=2)
        before = group.committed
        applied = await session.execute(ADD(1))
        assert deaf.lost == 2
        assert int(applied) == before + 1, "where it was applied, and not where it was given again"
        assert applied.result == groups.index(group) + 1
        monkeypatch.undo()
    assert await groups[0].query(Counter.Value()) == 3
    await close_all(groups)


async def test_several_under_way_are_applied_once_each(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, groups = await formed(world)
    session = await groups[0].session()
    deaf = Deaf(monkeypatch, times=30)
    answers = await asyncio.gather(*(session.execute(ADD(1)) for _ in range(100)))
    assert deaf.lost == 30
    assert sorted(answer.result for answer in answers) == list(range(1, 101))
    assert await groups[1].query(Counter.Value()) == 100
    await close_all(groups)


async def churned(world: World, commands: int) -> int:
    """What the counter shows after so many commands of a session, while leaders are cut off."""
    nodes, groups = await formed(world)
    session = await groups[0].session()
    for number in range(commands):
        giving = asyncio.ensure_future(session.execute(ADD(1)))
        if number % 3 == 1:
            leader = next(i for i, node in enumerate(nodes) if node.peer == groups[0].leader)
            changed = groups[(leader + 1) % 3].when().leader_changed()
            world.hub.isolate(nodes[leader].peer)
            await changed
            world.hub.heal()
        await giving
    await settle(groups)
    value = await groups[1].query(Counter.Value())
    await close_all(groups)
    return int(value)


async def test_a_session_goes_on_across_changes_of_leaders(world: World) -> None:
    assert await churned(world, 10) == 10


@pytest.mark.parametrize("replayed", [False, True])
async def test_a_session_goes_on_after_restarts(
    world: World, monkeypatch: pytest.MonkeyPatch, replayed: bool
) -> None:
    """A process that is started anew gives the command again under the number that it had."""
    assert await restarted(world, monkeypatch, replayed=replayed) == (1, 1)


async def restarted(
    world: World, monkeypatch: pytest.MonkeyPatch, *, replayed: bool
) -> tuple[int, int]:
    """The answer to a command that is given again after a restart, and what the counter shows."""
    node, store = await world.node(), FakeStore()
    group = join(node, store, fast(bootstrap_expect=1))
    await group.when().online()
    session = await group.session()
    id_, number = session.id, session.next_sequence
    Deaf(monkeypatch, times=10**9)
    with pytest.raises(OutcomeUnknown, match="give it again under its number"):
        await session.execute(ADD(1), timeout=0.3)
    monkeypatch.undo()
    if replayed:
        await group.close()
        group = join(node, store, fast(bootstrap_expect=1))
        await group.when().online()
    again = await group.session(id_, next_sequence=number)
    applied = await again.execute(ADD(1), sequence=number)
    assert again.next_sequence > number
    value = await group.query(Counter.Value())
    await group.close()
    return applied.result, int(value)


async def test_what_was_given_up_can_still_be_asked_for_after_others(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its answer is kept for as long as the client has not got it."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        number = session.next_sequence
        Deaf(monkeypatch, times=10**9)
        with pytest.raises(OutcomeUnknown):
            await session.execute(ADD(1), timeout=0.3)
        monkeypatch.undo()
        for _ in range(3):
            await session.execute(ADD(10))
        assert (await session.execute(ADD(1), sequence=number)).result == 1
        assert (await session.execute(ADD(10))).result == 41
        with pytest.raises(OutcomeUnknown, match=f"has gone past command {number}"):
            await session.execute(ADD(1), sequence=number)
        assert await group.query(Counter.Value()) == 41


async def test_what_was_given_up_does_not_cost_the_session(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replicas keep so many answers; then those go that nobody waits for, and the session does not."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        first = session.next_sequence
        for lost in (_MAX_CONCURRENT, 1):
            Deaf(monkeypatch, times=10**9)
            done = group.when().committed().reaches(group.committed + lost)
            stuck = [asyncio.create_task(session.execute(ADD(1))) for _ in range(lost)]
            await done
            for task in stuck:
                task.cancel()
            await asyncio.gather(*stuck, return_exceptions=True)
            monkeypatch.undo()
        while session.next_sequence < first + MAX_RESULTS:
            await session.execute(ADD(1))
        assert (await session.execute(ADD(1), sequence=first + 1)).result == 2, "still kept"
        assert (await session.execute(ADD(1))).result == MAX_RESULTS + 1
        with pytest.raises(OutcomeUnknown, match=f"has gone past command {first}"):
            await session.execute(ADD(1), sequence=first)
        for _ in range(3):
            await asyncio.gather(*(session.execute(ADD(1)) for _ in range(_MAX_CONCURRENT)))
        assert await group.query(Counter.Value()) == MAX_RESULTS + 1 + 3 * _MAX_CONCURRENT


async def test_two_may_ask_for_one_command_at_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        number = session.next_sequence
        Deaf(monkeypatch, times=1)
        asked = [session.execute(ADD(1), sequence=number) for _ in range(2)]
        assert [answer.result for answer in await asyncio.gather(*asked)] == [1, 1]
        assert await group.query(Counter.Value()) == 1


async def test_a_new_command_never_gets_the_answer_of_another(world: World) -> None:
    """A process that goes on with a session may not know how far the one before it got."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        await session.execute(ADD(5))
        noted = session.next_sequence
        await session.execute(ADD(6))
        again = await group.session(session.id, next_sequence=noted)
        assert (await again.execute(ADD(6), sequence=noted)).result == 11, (
            "the same one: its answer"
        )
        with pytest.raises(SequenceConflict, match=r"command 2 of session \d+ was another one"):
            await again.execute(ADD(100), sequence=noted)
        for expected in (17, 23):
            third = await group.session(session.id, next_sequence=noted)
            assert (await third.execute(ADD(6))).result == expected, "a new one, though it is equal"
        assert await group.query(Counter.Value()) == 23


@pytest.mark.parametrize("lost", [0, 1])
async def test_one_of_two_who_use_a_session_is_never_told_what_is_not_so(
    world: World, monkeypatch: pytest.MonkeyPatch, lost: int
) -> None:
    """A process that was taken for dead goes on, and the other one has let its answers go."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        other = await group.session(session.id, next_sequence=session.next_sequence)
        Deaf(monkeypatch, times=lost)
        giving = asyncio.ensure_future(session.execute(ADD(1)))
        await group.when().committed().changed()
        assert (await other.execute(ADD(10))).result == 11
        if lost:
            with pytest.raises(OutcomeUnknown, match="has gone past command 1"):
                await giving
        else:
            assert (await giving).result == 1
        assert (await session.execute(ADD(100))).result == 111, "under a number that is free"
        assert session.next_sequence > other.next_sequence
        assert await group.query(Counter.Value()) == 111


@pytest.mark.parametrize(
    ("number", "told"), [(None, Offline), (_MAX_CONCURRENT + 1, OutcomeUnknown)]
)
async def test_a_command_without_room_gives_up_in_time(
    world: World, monkeypatch: pytest.MonkeyPatch, number: int | None, told: type[GroupError]
) -> None:
    """One that comes with its number may have been given before, and be done."""
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        Deaf(monkeypatch, times=10**9)
        stuck = [asyncio.create_task(session.execute(ADD(1))) for _ in range(_MAX_CONCURRENT)]
        await turns()  # each of them takes its place
        with pytest.raises(told, match="one was not given"):
            await session.execute(ADD(1), sequence=number, timeout=0.2)
        for task in stuck:
            task.cancel()
        await asyncio.gather(*stuck, return_exceptions=True)


async def test_a_session_goes_on_from_both_or_not_at_all(world: World) -> None:
    node = await world.node()
    async with join(node, config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        with pytest.raises(ConfigError, match="keep both"):
            await group.session(7)


# -- planted bugs -----------------------------------------------------------------------------------


def plant_no_table(patch: pytest.MonkeyPatch) -> None:
    """The replicas remember sessions, and never look."""
    find = SessionTable.find

    def nothing(
        table: SessionTable, header: SessionHeader, time_ms: int
    ) -> CachedResult | UnknownSession | None:
        find(table, header, time_ms)
        return None

    patch.setattr(SessionTable, "find", nothing)


async def test_the_planted_bug_that_does_not_look_is_found(world: World) -> None:
    with pytest.MonkeyPatch.context() as bug, pytest.MonkeyPatch.context() as patch:
        plant_no_table(bug)
        _, groups = await formed(world)
        session = await groups[0].session()
        Deaf(patch, times=2)
        applied = await session.execute(ADD(1))
        assert applied.result == 3
        await close_all(groups)


async def test_the_planted_bug_that_forgets_answers_at_a_restart_is_found(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was applied before the restart is not entered when the log is replayed."""

    def keep(table: SessionTable, header: SessionHeader, answer: CachedResult) -> None:
        del table, header, answer

    with pytest.MonkeyPatch.context() as bug:
        bug.setattr(SessionTable, "store", keep)
        assert await restarted(world, monkeypatch, replayed=True) != (1, 1)


# -- the table --------------------------------------------------------------------------------------


def header(session: int, number: int, first_unanswered: int = 0) -> SessionHeader:
    return SessionHeader(SessionOp.COMMAND, session, number, first_unanswered)


@pytest.fixture
def table() -> SessionTable:
    made = SessionTable()
    made.open(1, 1000)
    return made


def test_an_answer_is_kept_until_the_client_has_it(table: SessionTable) -> None:
    assert table.find(header(1, 1), 1000) is None
    table.store(header(1, 1), CachedResult(5, "five"))
    assert table.find(header(1, 1), 1000) == CachedResult(5, "five")
    assert table.find(header(1, 2, first_unanswered=2), 1000) is None
    assert table.find(header(1, 1), 1000) == ResultDiscarded(first_unanswered=2), "never applied"


def test_a_session_that_is_opened_once_more_goes_on(table: SessionTable) -> None:
    """The outcome of opening it was unknown, and it was opened."""
    table.store(header(1, 1), CachedResult(5, "five"))
    table.open(1, 1000)
    assert table.find(header(1, 1), 1000) == CachedResult(5, "five")
    assert len(table) == 1


def test_a_floor_never_falls(table: SessionTable) -> None:
    """Entries of one session may be overtaken by others of it."""
    assert table.find(header(1, 7, first_unanswered=5), 1000) is None
    assert table.find(header(1, 4, first_unanswered=1), 1000) == ResultDiscarded(first_unanswered=5)


def test_a_session_expires_by_the_log_s_time(table: SessionTable) -> None:
    assert table.find(header(1, 1), 1000 + SESSION_MS) is None, "used just in time"
    assert table.find(header(1, 2), 1000 + 2 * SESSION_MS) is None
    assert table.find(header(1, 3), 1001 + 3 * SESSION_MS) is UNKNOWN_SESSION
    assert len(table) == 0


def test_nobody_s_clock_counts(table: SessionTable, monkeypatch: pytest.MonkeyPatch) -> None:
    def forbidden() -> float:
        raise AssertionError("the table is a function of the log")

    for clock in ("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter"):
        monkeypatch.setattr(f"time.{clock}", forbidden)
    table.open(2, 2000)
    assert table.find(header(2, 1), 3000) is None
    table.store(header(2, 1), CachedResult(3, None))


def test_the_one_that_was_not_used_for_longest_makes_room(table: SessionTable) -> None:
    for index in range(2, MAX_SESSIONS + 1):
        table.open(index, 1000)
    assert table.find(header(1, 1), 1001) is None, "used: it is the youngest now"
    table.open(MAX_SESSIONS + 1, 1002)
    assert len(table) == MAX_SESSIONS
    assert table.find(header(2, 1), 1003) is UNKNOWN_SESSION
    assert table.find(header(1, 2), 1003) is None


def test_a_client_that_never_says_what_it_has_got_loses_the_lowest(table: SessionTable) -> None:
    for number in range(1, MAX_RESULTS + 1):
        assert table.find(header(1, number), 1000) is None
        table.store(header(1, number), CachedResult(number, None))
    assert table.find(header(1, 5), 1000) == CachedResult(5, None)
    assert table.find(header(1, MAX_RESULTS + 1), 1000) is None
    table.store(header(1, MAX_RESULTS + 1), CachedResult(MAX_RESULTS + 1, None))
    assert table.find(header(1, 1), 1000) == ResultDiscarded(first_unanswered=2), (
        "and it is not applied again"
    )
    for number in (2, MAX_RESULTS + 1):
        assert table.find(header(1, number), 1000) == CachedResult(number, None)


def test_an_answer_is_kept_as_it_was_given(table: SessionTable) -> None:
    """The machine goes on with what it answered, and callers do as they like with it."""
    answer = ["tea"]
    table.store(header(1, 1), CachedResult(5, answer))
    answer.append("milk")
    for _ in range(2):
        found = table.find(header(1, 1), 1000)
        assert found == CachedResult(5, ["tea"])
        assert isinstance(found, CachedResult)
        found.result.append("sugar")


def test_an_expired_session_s_command_is_not_applied(table: SessionTable) -> None:
    table.close(1)
    assert table.find(header(1, 1), 1000) is UNKNOWN_SESSION
    table.close(1)
    assert table.find(header(99, 1), 1000) is UNKNOWN_SESSION


# -- in the log -------------------------------------------------------------------------------------


def test_a_payload_says_whose_it_is_and_others_stay_as_they_were() -> None:
    said = header(7, 3, first_unanswered=2)
    assert unwrap(wrap(said, b"\x01")) == (said, b"\x01")
    assert unwrap(b"\x01") == (None, b"\x01")
    assert unwrap(b"") == (None, b"")
    assert (
        wrap(said, b"\x01").hex() == "c10101" + "00000000000000070000000000000003000000000000000201"
    )
    for broken in (
        b"\xc1",
        wrap(said)[:-1],
        b"\xc1\x02" + wrap(said)[2:],
        b"\xc1\x01\x09" + wrap(said)[3:],
    ):
        with pytest.raises(CodecError):
            unwrap(broken)


def test_an_entry_shows_its_session_and_the_command_within() -> None:
    entry = seal(EntryKind.COMMAND, 9, 1, 0, wrap(header(7, 3), b"\x05"), 0)
    entry._decode = lambda payload: payload[0]
    assert entry.session == header(7, 3)
    assert entry.command == 5
    opening = seal(EntryKind.COMMAND, 9, 1, 0, wrap(SessionHeader(SessionOp.OPEN, 7)), 0)
    opening._decode = entry._decode
    with pytest.raises(CodecError, match="entry 9 opens session 7, and carries no command"):
        _ = opening.command
    assert seal(EntryKind.COMMAND, 9, 1, 0, b"\x05", 0).session is None


async def test_a_session_s_entry_of_a_newer_version_ends_the_group(world: World) -> None:
    node = await world.node()
    group: Group[Any, Any, Any] = join(node)
    await group.when().online()
    ended = group.when().committed().advanced()
    newer = b"\xc1\x02" + wrap(header(1, 1))[2:]
    group._propose_payload(None, newer).add_done_callback(lambda given: given.exception())
    with pytest.raises(GroupTerminated) as error:
        await ended
    assert isinstance(error.value.__cause__, ApplyError)
    assert "a newer mosaik wrote it" in str(error.value.__cause__)
    await group.close()

"""Slow queries and commands hold up neither writes nor other callers. The tests count the calls that ran."""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any

import pytest

from mosaik import (
    Client,
    ConsensusConfig,
    Consistency,
    GroupKey,
    Local,
    Machine,
    command,
    query,
)
from mosaik.errors import QueryOffline, TimeLimitExceeded
from mosaik.machines import Counter
from mosaik.machines.machine.replication.leader.fairness import Fairness
from mosaik.transport.contract import CloseReason
from tests.support.members import SERVING, AnyGroup, Members
from tests.support.probes import port_of, requests_of
from tests.waiting import until

pytestmark = [pytest.mark.slow_variants, pytest.mark.time_limit]

SLOW = 0.1
#: The label of each slow call that has run. The caller chooses it.
ran: list[str] = []


def take_long(label: str) -> None:
    time.sleep(SLOW)
    ran.append(label)


class Meter(Machine, name="meter"):
    total: int = 0
    #: A query that reads it stays on the event loop.
    prefix: Local[str] = ""

    @command
    def add(self) -> int:
        self.total += 1
        return self.total

    @command
    def crunch(self, label: str) -> int:
        take_long(label)
        return self.add()

    @command
    def dawdle(self) -> int:
        time.sleep(SLOW / 10)
        return self.add()

    @query
    def value(self) -> int:
        return self.total

    @query
    def report(self, label: str) -> int:
        take_long(self.prefix + label)
        return self.total


class SlowCounter(Counter):
    def query(self, query: Any) -> Any:
        take_long("")
        return super().query(query)


async def caller_of(members: Members, kind: str, stack: AsyncExitStack) -> Any:
    """Return the handle of the leader or of a follower, or a new client of the leader."""
    leader, follower, _ = members
    if kind == "client":
        return await stack.enter_async_context(leader.client(type(leader.machine)()))
    return follower.group if kind == "follower" else leader.group


@asynccontextmanager
async def stable_group(
    members: Members,
    machine: Callable[[], Any] = Meter,
    *,
    query_timeout: float = 60,
    read_lease: float = 0,
) -> AsyncGenerator[AsyncExitStack]:
    """Form a group with the leader first, and check at the end that it has had no election.

    The stack closes the test's clients.
    """
    config = ConsensusConfig(
        bootstrap_expect=3,
        bootstrap_delay=0,
        heartbeat_interval=0.1,
        election_timeout=1,
        query_timeout=query_timeout,
        read_lease=read_lease,
    )
    members.defaults.update(SERVING)
    members[:] = await members.form(3, machine=machine, consensus=config)
    ran.clear()
    leader = members[0].group
    term = leader.log_position.term
    async with AsyncExitStack() as stack:
        yield stack
        assert leader.is_leader
        assert leader.log_position.term == term


async def until_ran(count: int) -> None:
    await until(lambda: len(ran) >= count)


async def waited_for(start: Callable[[], Awaitable[object]]) -> int:
    """Return how many slow calls have run during a call."""
    before = len(ran)
    await start()
    return len(ran) - before


async def abandon(calls: Sequence[asyncio.Future[Any]]) -> None:
    for call in calls:
        call.cancel()
    await asyncio.gather(*calls, return_exceptions=True)


@pytest.mark.slow
@pytest.mark.parametrize("writer_kind", ["client", "leader", "follower"])
@pytest.mark.parametrize("reader_kind", ["client", "leader", "follower"])
@pytest.mark.parametrize("way", ["strong", "weak", "leased"])
async def test_write_waits_for_at_most_two_slow_queries(
    way: str, reader_kind: str, writer_kind: str, members: Members
) -> None:
    async with stable_group(members, read_lease=0.5 if way == "leased" else 0) as stack:
        reader, writer = (
            await caller_of(members, reader_kind, stack),
            await caller_of(members, writer_kind, stack),
        )
        await writer.execute(Meter.add())
        assert await reader.query(Meter.value()) == 1
        consistency = "weak" if way == "weak" else "strong"
        reports = [reader.query(Meter.report(""), consistency) for _ in range(12)]
        assert len(ran) <= 1
        for count in (1, 4):
            await until_ran(count)
            assert await waited_for(lambda: writer.execute(Meter.add())) <= 2
        totals = await asyncio.gather(*reports)
        assert (totals[0], totals[-1]) == (1, 3)


@pytest.mark.slow
async def test_write_passes_the_slow_queries_of_a_plain_state_machine(members: Members) -> None:
    async with stable_group(members, SlowCounter) as stack:
        client = await caller_of(members, "client", stack)
        callers: list[Any] = [client, *members.groups]
        values = [each.query(Counter.Value()) for each in callers for _ in range(5)]
        await until_ran(1)
        assert await waited_for(lambda: client.execute(Counter.Increment(1))) <= 2
        await abandon(values)


@pytest.mark.slow
async def test_write_passes_the_slow_queries_of_other_groups_on_its_loop(members: Members) -> None:
    async with stable_group(members):
        others: list[AnyGroup] = []
        for number in range(4):
            key = GroupKey.from_secret(f"the key of another group, {number}")
            other = await members.add(SERVING, host=members[0].host)
            others.append(other.join(key=key))
            await others[-1].execute(Meter.add())
        reports = [each.query(Meter.report("")) for each in others for _ in range(5)]
        await until_ran(1)
        assert await waited_for(lambda: members[0].group.execute(Meter.add())) <= 2
        await abandon(reports)


@pytest.mark.slow
async def test_callers_take_turns_and_fast_methods_pass_all_slow_ones(members: Members) -> None:
    async with stable_group(members) as stack:
        callers: dict[str, Any] = {
            "a": await caller_of(members, "client", stack),
            "b": await caller_of(members, "client", stack),
            "c": members[0].group,
        }
        reports = [it.query(Meter.report(label)) for label, it in callers.items() for _ in range(8)]
        await until_ran(8)
        assert set(ran[2:5]) == set(ran[5:8]) == {"a", "b", "c"}
        for caller in (callers["a"], callers["c"], await caller_of(members, "client", stack)):
            assert await waited_for(partial(caller.query, Meter.value())) <= 2
        await abandon(reports)


@pytest.mark.slow
async def test_slow_queries_finish_under_steady_writes_and_see_acknowledged_ones(
    members: Members,
) -> None:
    async with stable_group(members) as stack:
        waits, acknowledged = list[int](), 0

        async def write() -> None:
            nonlocal acknowledged
            while True:
                waits.append(await waited_for(lambda: members[1].group.execute(Meter.add())))
                acknowledged += 1

        async def read(reader: Any) -> None:
            for _ in range(2):
                least = acknowledged
                assert await reader.query(Meter.report("")) >= least

        readers = [await caller_of(members, "client", stack), members[2].group]
        writer = asyncio.create_task(write())
        await asyncio.gather(*map(read, readers))
        await abandon([writer])
        assert acknowledged >= 2
        assert max(waits) <= 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "ending"),
    [
        ("client", "timeout"),
        ("client", "cancel"),
        ("client", "close"),
        ("leader", "timeout"),
        ("leader", "cancel"),
    ],
)
async def test_queries_do_not_run_once_their_caller_has_given_up(
    kind: str, ending: str, members: Members
) -> None:
    has_timeout = ending == "timeout"
    async with stable_group(members, query_timeout=0.35 if has_timeout else 60) as stack:
        reader = await caller_of(members, kind, stack)
        options = {"timeout": 0.35} if has_timeout and kind == "client" else {}
        reports = [reader.query(Meter.report(""), **options) for _ in range(40)]
        await until_ran(1)
        if ending == "cancel":
            await abandon(reports)
        elif ending == "close":
            await reader.close()
        outcomes = await asyncio.gather(*reports, return_exceptions=True)
        assert ending == "cancel" or isinstance(outcomes[-1], QueryOffline)
        await asyncio.sleep(30 * SLOW)
        assert len(ran) <= 8
        assert not requests_of(members[0].group)._reads._waiting
        assert not requests_of(members[0].group)._reads._scheduler.is_contended
        if kind == "client" and ending != "close":
            assert not reader._dispatcher()._table.sent.batches
            assert not reader._dispatcher().is_waiting()


@pytest.mark.slow
async def test_query_does_not_take_its_turn_on_a_state_that_is_being_restored(
    members: Members,
) -> None:
    async with stable_group(members):
        follower = members[1].group
        reads = requests_of(follower)._reads
        reports = [follower.query(Meter.report(""), Consistency.WEAK) for _ in range(3)]
        await until(lambda: len(reads._deferred) == 2)
        reads.is_suspended = True
        await asyncio.sleep(10 * SLOW)
        assert len(ran) == 1
        requests_of(follower).on_state_replaced()
        assert await asyncio.gather(*reports) == [0, 0, 0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("slow_kind", "other_kind"),
    [("client", "client"), ("leader", "client"), ("follower", "leader"), ("client", "follower")],
)
async def test_write_passes_the_slow_commands_of_another_caller(
    slow_kind: str, other_kind: str, members: Members
) -> None:
    async with stable_group(members) as stack:
        slow, other = (
            await caller_of(members, slow_kind, stack),
            await caller_of(members, other_kind, stack),
        )
        await other.execute(Meter.add())
        labels = [str(number) for number in range(12)]
        crunches = [slow.execute(Meter.crunch(label)) for label in labels]
        for count in (1, 5):
            await until_ran(count)
            assert await waited_for(lambda: other.execute(Meter.add())) <= 3
            assert await waited_for(lambda: other.query(Meter.value())) <= 3
        await asyncio.gather(*crunches)
        assert ran == labels
        assert await other.query(Meter.value()) == 15


@pytest.mark.slow
async def test_slow_commands_of_a_lone_caller_are_logged_once(members: Members) -> None:
    async with stable_group(members):
        leader = members[0].group
        first = await leader.execute(Meter.add())
        crunches = [leader.execute(Meter.crunch("")) for _ in range(3)]
        assert await asyncio.gather(*crunches) == [first + 1, first + 2, first + 3]


async def test_slow_commands_keep_their_place_before_a_fed_one(members: Members) -> None:
    async with stable_group(members):
        leader = members[0].group
        await leader.execute(Meter.add())
        crunches = [leader.execute(Meter.crunch("")) for _ in range(3)]
        fed = leader.feed(Meter.add())
        await members[1].group.execute(Meter.add())
        outcomes = await asyncio.gather(*crunches, return_exceptions=True)
        assert isinstance(outcomes[-1], int)
        assert outcomes[-1] < await fed


@pytest.mark.slow
async def test_first_feed_that_crosses_a_deferral_fails_no_command(members: Members) -> None:
    async with stable_group(members):
        leader, other = members.groups[:2]
        must_defer = Fairness.must_defer
        fed: list[Awaitable[int]] = []

        def feed_after_deferral(fairness: Fairness, session: int) -> bool:
            if is_deferred := must_defer(fairness, session):
                asyncio.get_running_loop().call_soon(lambda: fed.append(leader.feed(Meter.add())))
            return is_deferred

        await other.execute(Meter.add())
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Fairness, "must_defer", feed_after_deferral)
            crunches = [leader.execute(Meter.crunch("")) for _ in range(8)]
            *indices, _ = await asyncio.gather(*crunches, other.execute(Meter.add()))
        assert max(indices) < min(await asyncio.gather(*fed))
        assert await other.query(Meter.value()) == 10 + len(fed)


@pytest.mark.slow
@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize("kind", ["client", "follower"])
async def test_deferred_caller_does_not_log_its_whole_backlog_in_each_turn(
    kind: str, is_batch: bool, members: Members
) -> None:
    async with stable_group(members) as stack:
        slow, other = (
            await caller_of(members, kind, stack),
            await caller_of(members, "client", stack),
        )
        count, writes = 120, 0

        async def write() -> None:
            nonlocal writes
            while True:
                await other.execute(Meter.add())
                writes += 1
                await asyncio.sleep(SLOW / 10)

        writer = asyncio.create_task(write())
        await until(lambda: writes > 0)
        if is_batch:
            totals = (await slow.execute_many([Meter.dawdle()] * count, timeout=60)).results
        else:
            calls = [slow.execute(Meter.dawdle(), timeout=60) for _ in range(count)]
            totals = await asyncio.gather(*calls)
        await abandon([writer])
        assert totals == sorted({*totals})
        assert await other.query(Meter.value()) - writes in (count, count + 1)
        assert members[0].group.log_position.index - writes < 4 * count
        assert not any(port_of(it).activity.counters.proposals_rejected for it in members.groups)


@pytest.mark.slow
async def test_query_that_stalls_the_members_is_not_retried_but_a_new_call_runs(
    members: Members,
) -> None:
    impatient: list[Client[Any, Any, Any]] = []

    class Stalling(Counter):
        def query(self, query: Any) -> Any:
            time.sleep(0.6)
            ran.append("")
            # A client on this loop cannot notice the silence, so it is disconnected for it.
            for each in impatient:
                connection = each._dispatcher().member.connection
                assert connection is not None
                connection.link.close(CloseReason.CANCELLED, "silent")
            return super().query(query)

    async with stable_group(members, Stalling) as stack:
        client: Client[Any, Any, Any] = await caller_of(members, "client", stack)
        impatient.append(client)
        call = client.query(Counter.Value(), timeout=6)
        outcomes = await asyncio.gather(call, return_exceptions=True)
        assert isinstance(outcomes[0], TimeLimitExceeded)
        assert len(ran) <= len(members.groups)

        impatient.clear()
        assert [await client.query(Counter.Value()) for _ in range(4)] == [0] * 4

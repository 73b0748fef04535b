"""A client that makes more calls than its group can serve: what it sends, and what its errors mean."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from mosaik import Consistency, Digest, blocking
from mosaik.client.dispatch import intake
from mosaik.client.dispatch.calls import CallBatch
from mosaik.client.dispatch.in_flight import CommandsInFlight
from mosaik.client.dispatch.table import CallTable
from mosaik.config import ClientsSection
from mosaik.errors import Offline, OutcomeUnknown
from mosaik.machines import ApplyContext, StateMachine
from mosaik.replica.requests.owner import Requests
from mosaik.replica.requests.submission import Submission
from tests.client.processes import AnyClient
from tests.client.settings import serving_with
from tests.groups.lagging import hold_applying
from tests.planting import detection_test, replaces, returns
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members
from tests.support.probes import dispatcher_of

Patch = pytest.MonkeyPatch


class Journal(StateMachine[int, None, int]):
    """Records its commands. Each takes ``cost`` seconds."""

    command_type, query_type, result_type = int, None, int

    def __init__(self, cost: float = 0.0) -> None:
        self.cost = cost
        self.reset()

    def signature(self) -> Digest:
        return Digest("journal")

    def reset(self) -> None:
        self.numbers: list[int] = []

    def apply(self, command: int, context: ApplyContext) -> int:
        if self.cost:
            time.sleep(self.cost)
        self.numbers.append(command)
        return command

    def query(self, query: None) -> int:
        return len(self.numbers)


async def outcomes_of(calls: Iterable[Awaitable[Any]]) -> list[Any]:
    return await asyncio.gather(*calls, return_exceptions=True)


def having(outcomes: list[Any], kind: type) -> set[int]:
    return {number for number, each in enumerate(outcomes) if isinstance(each, kind)}


def late_from(patch: Patch, number: int) -> None:
    """Make all commands late that have the deadline of the command ``number``, or an earlier one."""
    deadlines: list[float] = []

    def is_late(_: object, batch: CallBatch, now: float) -> bool:
        if number in batch.values:
            deadlines.append(batch.started + batch.timeout)
        return bool(deadlines) and batch.started + batch.timeout <= deadlines[0]

    patch.setattr(CommandsInFlight, "is_late", is_late)


# -- the window, and late commands ------------------------------------------------------------------


@pytest.mark.slow
async def test_open_loop_gets_answers_and_its_errors_are_true(members: Members) -> None:
    machine, clock = Journal(0.002), asyncio.get_running_loop().time
    member = await members.start(SERVING, machine=machine)
    async with member.client(Journal()) as client:
        calls: list[Any] = []
        began = clock()
        while len(calls) < 3000:  # Three times the capacity.
            due = int((clock() - began) * 1500)
            calls += [client.execute(number, timeout=1) for number in range(len(calls), due)]
            await asyncio.sleep(0.01)
        outcomes = await outcomes_of(calls)
        await client.execute(len(calls), timeout=60)
    applied, answered = machine.numbers[:-1], having(outcomes, int)
    assert applied == sorted({*applied})
    assert answered <= {*applied} <= answered | having(outcomes, OutcomeUnknown)
    assert len(answered) > 0.75 * len(applied)
    assert any("faster than the group" in str(outcomes[at]) for at in having(outcomes, Offline))


async def test_query_and_renewal_pass_the_backlog_which_outlives_its_cancellation(
    members: Members,
) -> None:
    machine = Journal()
    member = await members.start(serving_with(ClientsSection(max_requests=64)), machine=machine)
    async with member.client(Journal()) as client:
        with hold_applying(member):
            calls = [client.execute(number) for number in range(300)]
            await asyncio.sleep(0.01)
            assert await client.query(None, Consistency.WEAK, timeout=1) == 0
            renewal = client._execute_urgent(-1)
            for call in calls:
                call.cancel()
            await asyncio.sleep(0.01)
        await renewal
        await client.execute(300)
    assert machine.numbers.index(-1) <= 64
    assert [each for each in machine.numbers if each >= 0] == list(range(301))


async def test_client_with_nothing_in_flight_sends_a_late_command(
    members: Members, monkeypatch: Patch
) -> None:
    member = await members.start(SERVING, machine=Journal)
    async with member.client(Journal()) as client:
        returns(CommandsInFlight.is_late, True).plant(monkeypatch)
        calls = [client.execute(number, timeout=5 + number) for number in range(3)]
        assert having(await outcomes_of(calls), int) == {0, 1, 2}


@pytest.mark.slow
async def test_idle_client_forgets_the_latency_of_its_slow_commands(members: Members) -> None:
    machine = Journal(0.3)
    member = await members.start(SERVING, machine=machine)
    async with member.client(Journal()) as client:
        for _ in range(3):
            await client.execute_many([0, 0])
        machine.cost = 0.0
        await asyncio.gather(client.execute(3, timeout=0.2), client.execute(4))
    assert machine.numbers == [0] * 6 + [3, 4]


async def test_late_part_of_execute_many_takes_all_later_parts_with_it(
    members: Members, monkeypatch: Patch
) -> None:
    machine = Journal()
    member = await members.start(SERVING, machine=machine)
    async with member.client(Journal()) as client:
        late_from(monkeypatch, 200)
        batch = client.execute_many(range(600))
        await client.execute(600, timeout=60)
        assert having(await outcomes_of([batch]), OutcomeUnknown)
    assert machine.numbers == [*range(len(machine.numbers) - 1), 600]


async def test_late_command_that_may_have_reached_a_member_has_an_unknown_outcome(
    members: Members, monkeypatch: Patch
) -> None:
    machine = Journal()
    member = await members.start(SERVING, machine=machine)
    async with member.client(Journal()) as client:
        with hold_applying(member):
            sent = client.execute(0)
            await asyncio.sleep(0.01)
            connection = dispatcher_of(client).member.connection
            assert connection is not None
            connection.link.close(0, "the test broke the link")
            late_from(monkeypatch, 0)
            unsent, timely = client.execute(1, timeout=5), client.execute(2, timeout=60)
            outcomes = await outcomes_of([sent, unsent])
        await timely
    assert machine.numbers == [0, 2]
    assert list(map(type, outcomes)) == [OutcomeUnknown, Offline]


# -- a member that refuses commands -----------------------------------------------------------------


def refuse(patch: Patch, is_full: Callable[[], bool]) -> None:
    """Let members refuse a submission of their clients whenever ``is_full`` says so."""
    submit = Requests._submit

    def submit_or_refuse(self: Requests, request: Submission) -> None:
        if is_full():
            raise Offline("the member's account for clients is full")
        submit(self, request)

    patch.setattr(Requests, "_submit", submit_or_refuse)


async def test_refused_commands_are_repeated_in_order_and_in_one_session(
    members: Members, monkeypatch: Patch
) -> None:
    machine, script = Journal(), iter([True, False, True, True, False, False, True])
    member = await members.start(SERVING, machine=machine)
    async with member.client(Journal()) as client:
        refuse(monkeypatch, lambda: next(script, False))
        calls: list[Any] = []
        for number in range(400):
            calls.append(client.execute(number))
            await asyncio.sleep(0)
        session = dispatcher_of(client)._order.session
        await asyncio.gather(*calls)
        assert dispatcher_of(client)._order.session is session
    assert machine.numbers == list(range(400))


async def test_lasting_refusal_ends_in_offline_and_does_not_open_the_window(
    members: Members, monkeypatch: Patch
) -> None:
    machine = Journal()
    member = await members.start(SERVING, machine=machine)
    async with member.client(Journal()) as client:
        pace = dispatcher_of(client)._table.sent.commands._pace
        before = pace.limit
        with monkeypatch.context() as patch:
            refuse(patch, lambda: True)
            outcomes = await outcomes_of(client.execute(each, timeout=0.3) for each in range(300))
        assert pace.limit == before
        assert "account for clients is full" in str(outcomes[-1])
        # An attempt may be on its way at the timeout.
        assert len(having(outcomes, Offline)) >= 300 - before
        await client.execute(300)
    assert machine.numbers == [300]


# -- the limits on unfinished calls -----------------------------------------------------------------


async def test_gather_beyond_the_limit_keeps_the_outcome_of_each_call(
    members: Members, monkeypatch: Patch
) -> None:
    monkeypatch.setattr(intake, "MAX_CALLS", 3)
    machine = Journal()
    member = await members.start(SERVING, machine=machine)
    async with member.client(Journal()) as client:
        outcomes = await outcomes_of(client.execute(number) for number in range(2000))
    assert machine.numbers == sorted(having(outcomes, int)) == [0, 1, 2, 3]
    assert len(having(outcomes, Offline)) == 1996
    assert outcomes[4].commands == [4]
    assert "earlier calls go on" in str(outcomes[4])


async def test_callers_that_await_and_imports_wait_beyond_the_limit(
    members: Members, monkeypatch: Patch
) -> None:
    async def call(client: AnyClient, number: int) -> None:
        await asyncio.wait_for(client.execute(number), 60)
        await client.query(None)
        await client.execute_many([number] * 4)

    monkeypatch.setattr(intake, "MAX_CALLS", 3)
    member = await members.start(SERVING, machine=Journal)
    async with member.client(Journal()) as client:
        callers = [call(client, number) for number in range(20)]
        outcomes = await outcomes_of([*callers, client.execute_each(range(50))])
        assert outcomes == [None] * 20 + [50]
        assert not dispatcher_of(client).intake._trusted.callers


async def test_tasks_that_each_abandon_one_call_are_refused_near_the_limit(
    members: Members, monkeypatch: Patch
) -> None:
    async def leave(number: int) -> list[Any]:
        return [client.execute(number)]

    machine = Journal()
    member = await members.start(SERVING, machine=machine)
    async with member.client(Journal()) as client:
        monkeypatch.setattr(intake, "MAX_CALLS", 16)
        with hold_applying(member):
            calls = [(await asyncio.create_task(leave(number)))[0] for number in range(40)]
        assert having(await outcomes_of(calls), int) == {*range(19)}
        await client.execute_many([19] * 20)
    assert machine.numbers == [*range(19), *[19] * 20]


@pytest.mark.slow
@pytest.mark.real_time
async def test_threads_of_a_blocking_client_wait_beyond_the_limit(
    members: Members, monkeypatch: Patch
) -> None:
    def work() -> list[Any]:
        with (
            blocking.Client(
                "app", bootstrap=member.addresses, key=KEY, machine=Journal()
            ) as client,
            ThreadPoolExecutor(8) as pool,
        ):
            return [each.result for each in pool.map(client.execute, range(40))]

    monkeypatch.setattr(intake, "MAX_CALLS", 1)
    member = await members.start(SERVING, machine=Journal, memory_links=False)
    assert await asyncio.to_thread(work) == list(range(40))


test_planted_bug_is_detected = detection_test(
    {
        "an earlier attempt is forgotten": (
            test_late_command_that_may_have_reached_a_member_has_an_unknown_outcome,
            replaces(
                CallTable._may_be_applied, lambda table, batch: batch.id in table.sent.batches
            ),
        ),
    }
)

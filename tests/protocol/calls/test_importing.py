"""``execute_each`` keeps the order, bounds what is in flight, and reports exactly what was applied.

The tests with faults use the simulator, which repeats their timing exactly.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Iterator
from itertools import count
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik import ConfigError, ImportStopped, Machine, Rejected, command, query
from mosaik.errors import CodecError, GroupTerminated, Offline, OutcomeUnknown, PermissionDenied
from mosaik.protocol.calls.importing import MAX_ROUND_ROWS, Import, ImportTarget
from tests.client.processes import with_clients
from tests.support.members import SERVING, Members


class Journal(Machine, name="journal"):
    rows: deque[int] = deque()

    @command
    def add(self, number: int) -> None:
        if number < 0:
            raise Rejected("negative")
        self.rows.append(number)

    @query
    def all(self) -> list[int]:
        return [*self.rows]


def adds(last: int, rejected: int = 0) -> list[Any]:
    return [Journal.add(-1 if it == rejected else it) for it in range(1, last + 1)]


@pytest.fixture(params=["group", "client"])
async def handle(request: pytest.FixtureRequest, members: Members) -> AsyncIterator[Any]:
    member = await members.start(SERVING, machine=Journal)
    async with member.client(Journal()) as client:
        yield client if request.param == "client" else member.group


async def test_rejected_row_is_named_and_skip_continues_without_repeating(handle: Any) -> None:
    with pytest.raises(ImportStopped, match=r"at row 2 .*rows 1 to 3, except row 2") as stop:
        await handle.execute_each(adds(20, rejected=2))
    assert (stop.value.failed, stop.value.in_doubt) == ({2: stop.value.__cause__}, [])
    assert await handle.query(Journal.all()) == [1, 3]
    assert await handle.execute_each(adds(20), skip=stop.value.skip) == 17
    assert await handle.query(Journal.all()) == [1, *range(3, 21)]
    with pytest.raises(ConfigError, match="only 20"):
        await handle.execute_each(adds(20), skip=21)


async def test_bad_row_or_source_stops_exactly_after_the_earlier_rows(handle: Any) -> None:
    async def broken() -> AsyncIterator[Any]:
        for each in adds(10):
            yield each
        raise OSError("gone")

    with pytest.raises(ImportStopped) as stop:
        await handle.execute_each([*adds(5), "no command", *adds(5)])
    assert (stop.value.skip, type(stop.value.failed[6])) == (5, CodecError)
    with pytest.raises(ImportStopped, match=r"row 11 \(OSError: gone.*skip=10"):
        await handle.execute_each(broken(), skip=5)
    assert await handle.query(Journal.all()) == [*range(1, 11)]


async def test_import_with_on_rejected_continues(handle: Any) -> None:
    rejected: dict[int, Rejected] = {}
    steps: list[int] = []
    applied = await handle.execute_each(
        adds(20, rejected=5), on_rejected=rejected.__setitem__, on_progress=steps.append
    )
    assert (applied, [*rejected], sum(steps)) == (19, [5], 20)


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("last", "rejected", "skip"),
    [(3, 0, 3), (15, 0, 15), (15, 12, 11)],
    ids=["rows", "pack", "failed pack"],
)
async def test_cancelled_import_waits_for_its_round_and_leaves_no_doubt(
    handle: Any, last: int, rejected: int, skip: int
) -> None:
    def endless() -> Iterator[Any]:
        for number in count(1):
            if number == last:  # the last of its round
                task.cancel()
            yield Journal.add(-1 if number == rejected else number)

    task = asyncio.create_task(handle.execute_each(endless()))
    with pytest.raises(asyncio.CancelledError) as cancelled:
        await task
    stop = cancelled.value.__cause__
    assert isinstance(stop, ImportStopped)
    assert (stop.skip, stop.failed, stop.in_doubt) == (skip, {}, [])
    assert await handle.query(Journal.all()) == [*range(1, skip + 1)]


@pytest.mark.slow
@pytest.mark.parametrize("sender", ["client", "follower"])
@pytest.mark.parametrize("entries", [9, 3, 8, 10, 20])
def test_rows_are_applied_once_and_in_order_when_the_leader_crashes(
    sender: str, entries: int
) -> None:
    """The packs start with entry 8. The third fails, so that its rows follow one by one."""

    async def work(handle: Any) -> Any:
        return await handle.execute_each(adds(200, rejected=50), on_rejected=Mock())

    with with_clients(Journal) as (cluster, clients):
        process = clients.new(timeout=60)
        leader, follower = cluster.leader, cluster.followers[0]
        before = leader.applied_index
        if sender == "client":
            task = process.start(work)
        else:
            task = cluster.start(follower, work(cluster.group(follower)))
        cluster.run_until(lambda: leader.applied_index >= before + entries)
        leader.crash()
        assert not task.done()
        assert cluster.finish(task) == 199
        rows = process.run(lambda client: client.query(Journal.all()))
        assert rows == [*range(1, 50), *range(51, 201)]


@pytest.mark.slow
@pytest.mark.parametrize("done", [1, 7], ids=["rows", "pack"])
def test_rows_whose_replies_are_lost_until_the_timeout_are_in_doubt(done: int) -> None:
    with with_clients(Journal) as (cluster, clients):
        process = clients.new()

        def deafen(count: int) -> None:
            if 2 * count > done:  # Each round has twice the rows of the last.
                members = [node.peer_id for node in cluster.nodes]
                cluster.world.network.partition(members, [process.client.peer], one_way=True)

        last = 2 * done + 1
        with pytest.raises(
            ImportStopped, match=rf" {done}\. In doubt: rows {done + 1} to {last}\."
        ):
            process.run(lambda it: it.execute_each(adds(50), timeout=2, on_progress=deafen))
        assert clients.new().run(lambda client: client.query(Journal.all())) == [
            *range(1, last + 1)
        ]


async def test_pack_with_an_unknown_outcome_is_not_followed_by_its_rows() -> None:
    sent: list[int] = []

    def submit(_command: Any, _payload: bytes, _timeout: float, rows: Any) -> asyncio.Future[Any]:
        sent.append(len(rows))
        future = asyncio.Future[Any]()
        if len(rows) > 1:
            future.set_exception(OutcomeUnknown(""))
        else:
            future.set_result(None)
        return future

    def encode(_command: object) -> bytes:
        return b""

    target = ImportTarget(encode, submit, can_pack=True)
    with pytest.raises(ImportStopped) as stop:
        await Import(target, 0, 1, None, None).run([0] * 20)
    assert (sent, stop.value.skip, stop.value.in_doubt) == ([1] * 7 + [8], 7, [*range(8, 16)])


class FakeLeader:
    """Answers at once, but moves the loop's clock. A row is its own outcome."""

    def __init__(self, patch: pytest.MonkeyPatch, latency: float = 0, per_row: float = 0) -> None:
        self.rounds: list[int] = []
        self._now = 0.0
        self._latency = latency
        self._per_row = per_row
        self._sent = 0
        self._patch = patch

    async def run(self, rows: list[Any], size: int = 1, on_rejected: Any = None) -> None:
        def encode(_row: object) -> bytes:
            return bytes(size)

        target = ImportTarget(encode, self._submit, can_pack=False)
        work = Import(target, 0, 1, self.rounds.append, on_rejected)
        with self._patch.context() as patch:
            patch.setattr(asyncio.get_running_loop(), "time", lambda: self._now)
            await work.run(rows)

    def _submit(self, row: Any, payload: bytes, timeout: float, rows: Any) -> asyncio.Future[Any]:
        self._now += self._per_row + self._latency * (self._sent == sum(self.rounds))
        self._sent += 1
        future = asyncio.Future[Any]()
        (future.set_exception if row else future.set_result)(row)
        return future


@pytest.mark.parametrize(
    ("latency", "per_row", "size", "largest"),
    [
        (0, 0, 1, MAX_ROUND_ROWS),
        (0.3, 0.0001, 1, MAX_ROUND_ROWS),
        (0, 0.01, 1, 7),
        (0, 0, 65536, 8),
    ],
    ids=["fast", "distant", "slow rows", "large rows"],
)
async def test_size_of_a_round_follows_the_cost_of_its_rows(
    monkeypatch: pytest.MonkeyPatch, latency: float, per_row: float, size: int, largest: int
) -> None:
    leader = FakeLeader(monkeypatch, latency, per_row)
    await leader.run([None] * 4 * largest, size)
    assert max(leader.rounds) == largest


@pytest.mark.parametrize(
    ("outcomes", "skip", "failed", "in_doubt"),
    [
        ([None, OutcomeUnknown(""), GroupTerminated(""), Offline("")], 4, [], [5, 6]),
        ([Offline(""), OutcomeUnknown(""), None, Rejected("")], 6, [4, 7], [5]),
        ([None, None, PermissionDenied(""), PermissionDenied("")], 5, [6, 7], []),
    ],
)
async def test_report_is_true_of_each_row_of_a_mixed_round(
    monkeypatch: pytest.MonkeyPatch,
    outcomes: list[Any],
    skip: int,
    failed: list[int],
    in_doubt: list[int],
) -> None:
    with pytest.raises(ImportStopped) as stop:
        await FakeLeader(monkeypatch).run([None] * 3 + outcomes + [None], on_rejected=print)
    assert (stop.value.skip, [*stop.value.failed], stop.value.in_doubt) == (skip, failed, in_doubt)

"""Clients share submissions and read barriers, but not their outcomes."""

import asyncio
from typing import Any

import pytest
from msgspec.msgpack import encode

from mosaik.encoding.codec import Codec
from mosaik.machines import Counter, KeyValue
from mosaik.machines.key_value.requests import Delete, Expire, Put
from mosaik.primitives.session_header import SessionId, stamp
from mosaik.protocol.calls.results import Pending
from mosaik.protocol.clients.wire import Kind, Outcome, Request
from mosaik.replica.requests.owner import Requests
from mosaik.replica.requests.reads import ReadQueue
from mosaik.replica.requests.submission import Outcomes
from mosaik.services.server.gathering import Gathering
from mosaik.transport import CloseReason
from tests.client.raw_links import LIMITS, close_code, frame, raw_link, receive
from tests.client.settings import serving_with
from tests.planting import returns
from tests.support.members import SERVING, Members
from tests.support.probes import applier_of, requests_of
from tests.waiting import until

ADD = Codec[Any](Counter().command_type).encode(Counter.Increment(1))


@pytest.mark.parametrize("has_bug", [False, True])
async def test_read_shares_a_barrier_only_until_its_round_starts(
    monkeypatch: pytest.MonkeyPatch, has_bug: bool, members: Members
) -> None:
    if has_bug:
        returns(Requests.may_join, True).plant(monkeypatch)
    member = await members.start(SERVING)
    gathering = Gathering(requests_of(member.group))
    held, barriers = list[tuple[Any, ...]](), list[asyncio.Future[int]]()

    def hold(*arguments: Any) -> None:
        held.append(arguments)

    with monkeypatch.context() as patch:
        patch.setattr(ReadQueue, "on_confirmed", hold)
        gathering.after_barrier(barriers.append)
        gathering.after_barrier(barriers.append)
        await until(lambda: held)
    written = await member.group.execute(Counter.Increment(1))
    gathering.after_barrier(barriers.append)
    ReadQueue.on_confirmed(*held[0])  # As on a member that has not yet applied the write.
    await until(lambda: len(barriers) == 3)
    assert barriers[0] is barriers[1]
    is_stale = barriers[2].result() < written
    assert is_stale == has_bug


async def test_unanswered_round_delays_the_next_only_briefly() -> None:
    reads = ReadQueue(repr, 5, asyncio.get_running_loop().call_soon)
    reads.catch_up(Pending())
    reads.start_round(1, 100, "leader")
    reads.catch_up(Pending())
    assert 100 < reads.due("leader") <= 100.01
    reads.on_confirmed(1, 0, 0)
    assert reads.due("leader") < 100


async def test_outcomes_that_split_parts_reach_their_own_calls(members: Members) -> None:
    member = await members.start(SERVING)
    gathering, results = Gathering(requests_of(member.group)), list[tuple[int, int]]()

    def report(ids: list[int], outcomes: Outcomes, offset: int) -> None:
        results.extend(zip(ids, outcomes.results[offset:], strict=False))

    for start, stop in [(1, 2), (2, 700), (700, 701), (701, 1200)]:
        gathering.add_commands([*range(start, stop)], [ADD] * (stop - start), report)
    gathering.submit()
    await until(lambda: len(results) >= 1199)
    assert results == [(each, each) for each in range(1, 1200)]


async def test_bad_clients_in_a_turn_do_not_affect_the_shared_submission(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    sizes, submit_each = list[int](), Requests.submit_each

    def counted(requests: Requests, payloads: list[bytes], report: Any) -> None:
        sizes.append(len(payloads))
        submit_each(requests, payloads, report)

    monkeypatch.setattr(Requests, "submit_each", counted)
    monkeypatch.setattr("mosaik.services.server.service.SLICE", 60)
    monkeypatch.setattr("mosaik.services.server.service._REPLY_DELAY", 60)
    calls = [[ADD], [ADD], [b"\xa3bad"], [stamp("root") + ADD], [ADD] * 5, [ADD]]
    member = await members.start(serving_with(LIMITS))
    links = [await raw_link(member) for _ in calls]
    for link, payloads in zip(links, calls, strict=True):
        link.send(frame(Request(1, Kind.COMMAND, payloads)))
    assert await close_code(links.pop(4)) == CloseReason.PROTOCOL_VIOLATION
    replies = [(await receive(link))[0] for link in links]
    good, bad = Outcome.RESULT, Outcome.ERROR
    assert [each.outcome for each in replies] == [good, good, bad, bad, good]
    assert [each.data for each in replies if each.outcome is good] == [b"\1", b"\2", b"\3"]
    assert sizes == [1, 2]


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (encode(Delete("key")), Outcome.RESULT),
        (encode(Expire(1, 1, 1)), Outcome.ERROR),
        (encode("no command"), Outcome.ERROR),
        (stamp("root") + encode(Put("key", b"value")), Outcome.ERROR),
        (b"", Outcome.ERROR),
    ],
    ids=["valid", "internal", "invalid", "stamped", "empty"],
)
async def test_single_command_is_checked_like_one_of_many(
    monkeypatch: pytest.MonkeyPatch, command: bytes, expected: Outcome, members: Members
) -> None:
    async def send() -> tuple[Outcome, bytes]:
        member = await members.start(SERVING, machine=KeyValue)
        epoch = applier_of(member.group).sessions.epoch
        header = SessionId.generate(epoch, is_member=False).header(1, 1, b"")
        link = await raw_link(member, KeyValue())
        link.send(frame(Request(1, Kind.COMMAND, [header + command])))
        (reply,) = await receive(link)
        await member.stop()
        return reply.outcome, reply.data

    def never_plain(payload: bytes) -> bytes:
        return b""

    alone = await send()
    monkeypatch.setattr("mosaik.services.server.calls.checker.plain_command_of", never_plain)
    assert alone == await send()
    assert alone[0] is expected

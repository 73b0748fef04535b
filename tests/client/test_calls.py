"""A client's batches: their sequence numbers, and the outcomes and timeouts of their calls."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from mosaik import Machine, Rejected, command, query
from mosaik.client.dispatch import dispatcher, intake
from mosaik.client.dispatch.calls import CallBatch, ClientSession
from mosaik.config import ClientsSection
from mosaik.errors import (
    CommandFailed,
    ConfigError,
    GroupError,
    Offline,
    OutcomeUnknown,
    PermissionDenied,
)
from mosaik.machines import KeyValue
from mosaik.machines.key_value import Put
from mosaik.primitives.session_header import unwrap
from mosaik.protocol.calls.results import Pending
from mosaik.protocol.clients.wire import Kind
from tests.client.settings import serving_with
from tests.support.fakes import KEY
from tests.support.members import SERVING, Members


class Echo(Machine, name="echo"):
    seen: list[str] = []

    @command
    def write(self, text: str) -> Any:
        if text == "refuse":
            raise Rejected(text)
        self.seen.append(text)
        return object() if text == "opaque" else text

    @query
    def read(self, text: str) -> str:
        if text == "fail":
            raise KeyError(text)
        return text


@pytest.fixture(autouse=True)
def join_calls_on_a_slow_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(intake, "_BATCH_TIME", 60)


def batch_of(id_: int, calls: int) -> CallBatch:
    futures = [Pending[Any]() for _ in range(calls)]
    return CallBatch(id_, Kind.COMMAND, [None] * calls, [b"x"] * calls, futures, 1, 0, 1)


def numbers(session: ClientSession, batch: CallBatch) -> list[tuple[int, int]]:
    headers, commands = zip(
        *map(unwrap, session.wrap(batch, batch.payloads, batch.key)), strict=True
    )
    assert list(commands) == batch.payloads
    return [(header.sequence, header.first_unanswered) for header in headers]


async def test_session_keeps_the_numbers_of_a_retry_and_acknowledges_finished_commands() -> None:
    session, first, second, extra = (
        ClientSession(0),
        batch_of(0, 1),
        batch_of(10, 3),
        batch_of(20, 1),
    )
    assert numbers(session, first) == [(1, 1)]
    assert numbers(session, second) == [(2, 1), (3, 1), (4, 1)]

    session.acknowledge({first.id, extra.id})
    assert numbers(session, first) == [(1, 1)]

    rest = second.split(1)
    session.acknowledge({rest.id, extra.id})
    assert numbers(session, extra) == [(5, 3)]
    assert numbers(session, rest) == [(3, 3), (4, 3)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "limits", [None, ClientsSection(max_requests=7), ClientsSection(max_bytes=1000)]
)
async def test_commands_of_a_batch_have_their_own_outcomes(
    limits: ClientsSection | None, members: Members
) -> None:
    texts, machine = [str(number) for number in range(300)], Echo()
    texts[5], texts[140] = "refuse", "opaque"
    member = await members.start(serving_with(limits or ClientsSection()), machine=machine)
    async with member.client(Echo()) as client:
        calls = [client.execute(Echo.write(text)) for text in texts]
        calls[7].cancel()
        outcomes: list[Any] = await asyncio.gather(*calls, return_exceptions=True)
        assert machine.seen == texts[:5] + texts[6:140] + texts[141:]
        errors = {n: type(it) for n, it in enumerate(outcomes) if isinstance(it, BaseException)}
        assert errors == {5: Rejected, 7: asyncio.CancelledError, 140: CommandFailed}
        for number in set(range(300)) - errors.keys():
            assert outcomes[number] == outcomes[0] + number
            assert outcomes[number].result == texts[number]
        # No later query may read an older state.
        assert client._dispatcher().member.seen == outcomes[-1]


async def test_queries_of_a_batch_have_their_own_outcomes(members: Members) -> None:
    texts = ["a", "b", "fail", "c" * 200_000, "d" * 200_000, "fail", "e", "f"]
    member = await members.start(SERVING, machine=Echo)
    async with member.client(Echo()) as client:
        calls = [client.query(Echo.read(text)) for text in texts]
        last = client.query_at(Echo.read("g"))
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert ["fail" if type(it) is GroupError else it for it in outcomes] == texts
        assert (await last).state_position == member.group.applied


async def test_at_the_timeout_only_the_sent_part_of_a_batch_is_in_doubt(
    monkeypatch: pytest.MonkeyPatch, members: Members
) -> None:
    monkeypatch.setattr(dispatcher, "_CLOSE_TIMEOUT", 0)
    monkeypatch.setattr(dispatcher, "_CLOSE_SESSION_TIMEOUT", 0)
    member = await members.start(serving_with(ClientsSection(max_requests=2)), machine=Echo)
    async with member.client(Echo()) as client:
        assert client.member is not None
        members.world.hub.separate(client.peer, client.member)
        commands = [Echo.write(text) for text in "abc"]
        calls = [client.execute(each, timeout=0.05) for each in commands]
        patient = client.execute(Echo.write("d"), timeout=600)
        errors: list[Any] = await asyncio.gather(*calls, return_exceptions=True)
        assert list(map(type, errors)) == [OutcomeUnknown, OutcomeUnknown, Offline]
        assert [error.commands for error in errors] == [[each] for each in commands]
        assert not patient.done()
        patient.cancel()


async def test_call_from_another_thread_does_not_join_a_batch(members: Members) -> None:
    member = await members.start(SERVING, machine=Echo)
    async with member.client(Echo()) as client:
        first = client.execute(Echo.write("a"))
        with (
            ThreadPoolExecutor() as pool,
            pytest.raises(ConfigError, match="outside the event loop"),
        ):
            pool.submit(lambda: client.execute(Echo.write("b"))).result()
        assert (await first).result == "a"


@pytest.mark.slow
async def test_commands_between_many_denied_ones_enter_the_log_at_most_twice(
    members: Members,
) -> None:
    credential = KEY.issue("web", role="write", prefixes=["own/"])
    keys = [f"{'other' if number % 3 == 1 else 'own'}/{number}" for number in range(90)]
    member = await members.start(SERVING, machine=KeyValue)
    async with member.client(KeyValue(), key=credential) as client:
        first = await client.execute(Put("own/first", b""))
        calls = [client.execute(Put(key, b""), timeout=60) for key in keys]
        outcomes: list[Any] = await asyncio.gather(*calls, return_exceptions=True)
        assert {type(each) for each in outcomes[1::3]} == {PermissionDenied}
        del outcomes[1::3]
        assert [each.result - first.result for each in outcomes] == list(range(1, 61))
        assert outcomes[-1] - first <= 2 * 60

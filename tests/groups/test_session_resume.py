"""Resumed sessions, reserved sequence numbers, and calls that wait while the group ends."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest

from mosaik.errors import (
    ClusterLost,
    ConfigError,
    GroupError,
    GroupTerminated,
    OutcomeUnknown,
)
from mosaik.groups.runtime.machine.session_table import MAX_RESULTS
from mosaik.machines import Counter
from mosaik.primitives.encoding.codec import Codec
from tests.groups.fakes import FakeStore, World, fast
from tests.groups.test_group import close_all, formed, join, settle
from tests.groups.test_session import ResultLoss
from tests.waiting import until

ADD = Counter.Increment


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
async def test_resumed_session_returns_cached_results_in_any_order(
    world: World, monkeypatch: pytest.MonkeyPatch, order: tuple[int, int]
) -> None:
    """Two tasks save their sequence numbers and submit their commands, but get no result."""
    async with join(await world.node(), config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        commands = [ADD(1), ADD(100)]
        numbers = [session.reserve() for _ in commands]
        ResultLoss(monkeypatch, times=10**9)
        outcomes = await asyncio.gather(
            *(
                session.execute(command, sequence=number, timeout=0.2)
                for command, number in zip(commands, numbers, strict=True)
            ),
            return_exceptions=True,
        )
        assert [type(each) for each in outcomes] == [OutcomeUnknown, OutcomeUnknown]
        monkeypatch.undo()
        resumed_session = await group.session(session.id, next_sequence=max(numbers) + 1)
        for each in order:
            answer = await resumed_session.execute(commands[each], sequence=numbers[each])
            assert answer.result == (1, 101)[each]
        assert await group.query(Counter.Value()) == 101


async def test_invalid_sequence_is_refused_and_session_stays_usable(world: World) -> None:
    async with join(await world.node(), config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        for number in (-1, 0, 1 << 64):
            with pytest.raises(ConfigError, match="a sequence number must be from 1"):
                await session.execute(ADD(1), sequence=number)
        assert (await session.execute(ADD(1))).result == 1


@pytest.mark.slow
async def test_waiting_session_call_raises_cluster_lost_after_majority_restart(
    world: World,
) -> None:
    """Two of three volatile nodes lose their logs while the third has commands in progress."""
    nodes = [await world.node(durable=False) for _ in range(3)]
    config = fast(bootstrap_expect=3)
    groups = [join(node, FakeStore(durable=False), config) for node in nodes]
    await settle(groups)
    first = groups[0]
    await first.execute(ADD(1))
    session = await first.session()
    for node in nodes[1:]:
        world.hub.isolate(node.peer)
    await close_all(groups[1:])
    waiting = [
        asyncio.ensure_future(session.execute(ADD(1))),
        asyncio.ensure_future(first.session()),
    ]
    world.hub.heal()
    restarted = [join(node, FakeStore(durable=False), config) for node in nodes[1:]]
    for each in waiting:
        with pytest.raises(ClusterLost):
            await each
    await close_all([first, *restarted])


@pytest.mark.slow
async def test_waiting_session_call_raises_cluster_lost_after_store_rollback(world: World) -> None:
    nodes, stores = [await world.node() for _ in range(3)], [FakeStore() for _ in range(3)]
    config = fast(bootstrap_expect=3)
    groups = [join(node, store, config) for node, store in zip(nodes, stores, strict=True)]
    await settle(groups)
    old = next(i for i, group in enumerate(groups) if not group.is_leader)
    session = await groups[old].session()
    restore = stores[old].back_up()
    for _ in range(5):
        await groups[old].execute(ADD(1))
    await groups[old].close()
    restore()
    groups[old] = restored = join(nodes[old], stores[old], config)
    resumed = await restored.session(session.id, next_sequence=session.next_sequence)
    for call in (resumed.execute(ADD(1)), restored.session()):
        with pytest.raises(ClusterLost, match="rolled back"):
            async with asyncio.timeout(10):
                await call
    await close_all(groups)


async def test_resumed_session_executes_backlog_larger_than_result_cache(world: World) -> None:
    """A process reserved more numbers than the cache holds, and died before it used any."""
    async with join(await world.node(), config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        numbers = [session.reserve() for _ in range(MAX_RESULTS + 100)]
        resumed_session = await group.session(session.id, next_sequence=numbers[-1] + 1)
        answers = await asyncio.gather(
            *(resumed_session.execute(ADD(1), sequence=n) for n in numbers)
        )
        assert [answer.result for answer in answers] == [*range(1, len(numbers) + 1)]
        assert (await resumed_session.execute(ADD(1), sequence=numbers[-1])).result == len(numbers)
        assert (await resumed_session.execute(ADD(1))).result == len(numbers) + 1


async def test_unused_reserved_sequence_limits_later_commands(world: World) -> None:
    async with join(await world.node(), config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        numbers = [session.reserve() for _ in range(MAX_RESULTS + 1)]
        assert (await session.execute(ADD(1), sequence=numbers[-2])).result == 1
        for number in (numbers[-1], None):
            with pytest.raises(
                GroupError, match=f"sequence number {numbers[0]} is reserved but unused"
            ):
                await session.execute(ADD(1), sequence=number)
        assert (await session.execute(ADD(1), sequence=numbers[0])).result == 2
        assert (await session.execute(ADD(1), sequence=numbers[-1])).result == 3
        assert await group.query(Counter.Value()) == 3


async def test_resumed_session_may_reserve_before_retrying_old_commands(world: World) -> None:
    async with join(await world.node(), config=fast(bootstrap_expect=1)) as group:
        await group.when().online()
        session = await group.session()
        old = [session.reserve() for _ in range(2)]
        resumed_session = await group.session(session.id, next_sequence=old[-1] + 1)
        new = resumed_session.reserve()
        for expected, number in enumerate([*reversed(old), new], 1):
            assert (await resumed_session.execute(ADD(1), sequence=number)).result == expected


async def test_pending_remove_and_leave_fail_when_group_closes(world: World) -> None:
    nodes, groups = await formed(world)
    world.hub.isolate(nodes[0].peer)
    requests = groups[0]._requests
    removal = asyncio.ensure_future(groups[0].remove(nodes[1].peer))
    await until(lambda: bool(requests._reads._batches))
    leaving = asyncio.ensure_future(groups[0].leave())
    await until(lambda: bool(requests._changes))
    await groups[0].close()
    for asked in (removal, leaving):
        with pytest.raises(GroupTerminated):
            await asked
    world.hub.heal()
    await close_all(groups[1:])


def test_canonical_encoding_is_equal_in_every_process() -> None:
    """The iteration order of a set depends on the process's hash seed."""
    program = """
import enum, msgspec, os
from dataclasses import dataclass
from typing import ClassVar
from mosaik.primitives.encoding.codec import Codec

Right = enum.Enum("Right", {name: name for name in "abcdefgh"})
class Name(msgspec.Struct, frozen=True, array_like=True):
    text: str
@dataclass(frozen=True, slots=True)
class Grant:
    known: ClassVar[set[int]] = {os.getpid()}
    rights: frozenset[Right]
class Command(msgspec.Struct, rename="camel", tag="command"):
    by_number: dict[int, frozenset[str]]
    grants: list[Grant]

texts = [str(number) for number in range(50)]
words = set(texts)
values = {
    tuple[set[str], dict[str, int]]: (words, dict.fromkeys(words, 1)),
    frozenset[Right]: frozenset(Right),
    frozenset[Name]: frozenset(map(Name, words)),
    frozenset[str | int]: frozenset([*words, 1, 2, 3]),
    frozenset[frozenset[str]]: frozenset(frozenset([word]) for word in words),
    dict[Right, int]: dict.fromkeys(frozenset(Right), 1),
    tuple[dict[int, int], frozenset[str]]: ({1: 1}, frozenset(words)),
    dict[frozenset[str], int]: {frozenset(texts[at : at + 5]): at for at in range(0, 50, 5)},
    list[str]: words,
    Command: Command({2: frozenset(words), 1: frozenset()}, [Grant(frozenset(Right))]),
}
for of, value in values.items():
    codec = Codec(of)
    encoded = codec.encode_canonical(value)
    assert of == list[str] or codec.decode(encoded) == value
    print(encoded.hex())
"""
    found = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": seed},
            capture_output=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    }
    assert len(found) == 1
    numbered: Codec[dict[int, int]] = Codec(dict[int, int])
    assert numbered.encode_canonical({2: 1, 1: 2}) == numbered.encode_canonical({1: 2, 2: 1})
    for count in (15, 16, 1 << 16):
        many = {number: number for number in range(count)}
        assert numbered.decode(numbered.encode_canonical(many)) == many

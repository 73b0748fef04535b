"""Commands wait for a `snapshot` method that reads the live state, and for nothing else."""

import asyncio
import functools
import hashlib
import itertools
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConfigError, Consistency, GroupTerminated, Machine
from mosaik.errors import SnapshotUnavailable
from mosaik.machines import ApplyContext, Counter, KeyValue, Map, NoOp, copies_state
from mosaik.replica.snapshots import digests, drain
from mosaik.state_machine.protocol.concurrent_snapshots import is_concurrent
from tests.replica.snapshots.sole_voter import ONE, VALUE, FlakyStore, Gate, fail, files, running
from tests.support.members import STABLE, Members
from tests.support.probes import replica_of, snapshots_of
from tests.waiting import until


class Live(Counter):
    """Reads its value only after the first chunk and a hook. `Counter`'s declaration does not cover that."""

    def __init__(self) -> None:
        super().__init__()
        self.in_snapshot = lambda: None

    def snapshot(self) -> Iterable[Any]:
        yield b"first"
        self.in_snapshot()
        yield from super().snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(list(chunks)[1:])

    def state_digest(self):
        return hashlib.sha256()


def gated() -> tuple[Live, Gate]:
    machine = Live()
    machine.in_snapshot = gate = Gate()
    return machine, gate


async def commit_unapplied(group) -> asyncio.Future:
    """Submit a command, and check that it is committed but not applied."""
    state, before = replica_of(group).state, group.applied
    command = asyncio.ensure_future(group.execute(ONE))
    await until(lambda: state.commit_index > before)
    await asyncio.sleep(0.1)
    assert (command.done(), group.applied) == (False, before)
    return command


async def value_after_restart(directory: Path) -> int:
    async with running(directory, Live()) as group:
        assert snapshots_of(group).restored_index
        return await group.query(VALUE)


@pytest.mark.slow
async def test_commands_wait_for_the_generator_while_the_log_and_queries_go_on(tmp_path) -> None:
    machine, gate = gated()
    async with running(tmp_path, machine) as group:
        await group.execute(ONE)
        taking = asyncio.create_task(group.snapshot())
        await gate.reached.wait()
        assert await group.query(VALUE) == 1
        command = await commit_unapplied(group)
        assert await group.query(VALUE, Consistency.WEAK) == 1
        strong = asyncio.ensure_future(group.query(VALUE))
        gate.open()
        assert ((await command).result, await strong) == (2, 2)
        await taking
    assert await value_after_restart(tmp_path) == 2


@pytest.mark.slow
async def test_commands_do_not_wait_for_the_store_or_change_a_yielded_buffer(tmp_path) -> None:
    class Buffered(Live):
        def __init__(self) -> None:
            super().__init__()
            self.buffer = bytearray(1)

        def apply(self, command: Any, context: ApplyContext) -> int:
            self.buffer[0] += 1  # MessagePack encodes a small number as that byte.
            return super().apply(command, context)

        def snapshot(self) -> Iterable[Any]:
            yield b"first"
            yield self.buffer

    store = FlakyStore(tmp_path / "snapshots")
    store.before_put = gate = Gate()
    async with running(tmp_path, Buffered(), store=store) as group:
        await group.execute(ONE)
        taking = asyncio.create_task(group.snapshot())
        await gate.reached.wait()
        assert (await group.execute(ONE)).result == 2
        gate.open()
        await taking
    assert await value_after_restart(tmp_path) == 2


@pytest.mark.parametrize("error", [ValueError("broken"), StopIteration("broken")])
async def test_generator_that_raises_ends_the_pause(tmp_path, error) -> None:
    machine = Live()
    machine.in_snapshot = fail(error)
    async with running(tmp_path, machine) as group:
        await group.execute(ONE)
        with pytest.raises(SnapshotUnavailable, match=r"Live.snapshot\(\) raised"):
            await group.snapshot()
        assert (await group.execute(ONE)).result == 2
    assert files(tmp_path) == []


async def test_generator_that_hangs_loses_its_snapshot_and_then_gets_more_time(
    tmp_path, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(drain, "_FIRST_LIMIT", 0.25)
    machine = Live()
    async with running(tmp_path, machine) as group:
        for limit in (0.25, 0.5):
            await group.execute(ONE)
            machine.in_snapshot = gate = Gate()
            taking = asyncio.create_task(group.snapshot())
            await gate.reached.wait()
            await group.execute(ONE)
            assert f"has not ended after {limit} s" in caplog.text
            gate.open()
            with pytest.raises(SnapshotUnavailable, match=f"more than {limit} s.*@copies_state"):
                await taking
    assert files(tmp_path) == []


@pytest.mark.slow
async def test_slow_generator_keeps_its_snapshot_if_no_command_has_come(
    tmp_path, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(drain, "_FIRST_LIMIT", 0.01)
    machine, gate = gated()
    async with running(tmp_path, machine) as group:
        await group.execute(ONE)
        taking = asyncio.create_task(group.snapshot())
        await until(lambda: "has not ended" in caplog.text)
        gate.open()
        await taking
    assert await value_after_restart(tmp_path) == 1


async def test_close_ends_an_endless_generator(tmp_path) -> None:
    class Endless(Live):
        is_closed = False

        def snapshot(self) -> Iterator[bytes]:
            try:
                yield b""
                self.in_snapshot()
                yield from itertools.repeat(b"")
            finally:
                self.is_closed = True

    machine = Endless()
    machine.in_snapshot = gate = Gate()
    async with running(tmp_path, machine) as group:
        taking = asyncio.create_task(group.snapshot())
        await gate.reached.wait()
        closing = asyncio.create_task(group.close())
        with pytest.raises(GroupTerminated):
            await taking
        assert not (await asyncio.wait([closing], timeout=0.05))[0]
        gate.open()
        await closing
    assert (machine.is_closed, files(tmp_path)) == (True, [])


async def test_machine_is_not_reset_under_its_generator(tmp_path) -> None:
    machine, gate = gated()
    async with running(tmp_path, machine) as group:
        await group.execute(ONE)
        taking = asyncio.create_task(group.snapshot())
        await gate.reached.wait()
        replica_of(group).host.reset()
        await asyncio.sleep(0.05)
        assert machine.query(VALUE) == 1
        gate.open()
        assert (await group.execute(ONE)).result == 2
        await taking
    assert await value_after_restart(tmp_path) == 2


async def test_commands_wait_while_the_state_is_hashed(members: Members, monkeypatch) -> None:
    monkeypatch.setattr(digests, "CHECK_INTERVAL", 0.5)
    leader, follower = await members.form(2, STABLE, machine=Live)
    leader.machine.in_snapshot = gate = Gate()
    await leader.group.execute(ONE)
    await gate.reached.wait()
    command = await commit_unapplied(leader.group)
    gate.open()
    await command
    compared = snapshots_of(follower.group).digests
    await until(
        lambda: compared._own and compared._own[-1] in compared._received.get(leader.peer, ())
    )
    assert not compared.diverged


def test_declaration_covers_only_its_own_method() -> None:
    class Wrapping(Counter):
        @functools.wraps(Counter.snapshot)
        def snapshot(self) -> Iterable[bytes]:
            yield from super().snapshot()

    class Shop(Machine, name="shop"):
        count: int = 0

    inheriting = type("Inheriting", (Counter,), {})
    for machine in (NoOp(), Counter(), Map(str, int), KeyValue(), Shop(), inheriting()):
        assert is_concurrent(machine.snapshot)
    assert not is_concurrent(Live().snapshot)
    assert not is_concurrent(Wrapping().snapshot)
    with pytest.raises(ConfigError, match="on the method snapshot"):
        copies_state(Live)

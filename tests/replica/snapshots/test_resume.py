"""A machine with its own durable state is resumed, rebuilt or refused at the start."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import msgspec
import pytest

from mosaik import Consistency
from mosaik.errors import ApplyError, GroupTerminated, StorageMismatch
from mosaik.machines import LogId
from mosaik.primitives.session_header import SessionHeader, SessionOp, wrap
from mosaik.replica.log import open as opening
from mosaik.replica.sessions.session_table import CachedResult, Session, SessionTable
from tests.replica.snapshots.durable_counter import Durable
from tests.replica.snapshots.sole_voter import (
    ONE,
    VALUE,
    corrupt,
    files,
    force_new_cluster,
    running,
)
from tests.support.members import AnyGroup
from tests.support.probes import applier_of


async def count(directory: Path, machine: Durable, *steps: int, **policy: Any) -> Durable:
    """Increment by each step, with a snapshot between two steps. Return the machine after a restart."""
    async with running(directory, machine, **policy) as group:
        for number, step in enumerate(steps):
            if number:
                await group.snapshot()
            for _ in range(step):
                await group.execute(ONE)
    return machine.restarted()


async def value_after_start(directory: Path, machine: Durable) -> int:
    async with running(directory, machine) as group:
        value: int = await group.query(VALUE)
        return value


async def assert_refused(directory: Path, machine: Durable, reason: str) -> None:
    async with running(directory, machine, online=False) as group:
        early = group.query(VALUE, Consistency.WEAK)
        with pytest.raises(GroupTerminated, match=reason) as raised:
            await group.when().online()
        assert isinstance(raised.value.__cause__, StorageMismatch)
        with pytest.raises(GroupTerminated):
            await early
    assert machine.calls == []


def as_stored(table: SessionTable) -> list[Any]:
    """Return the rows of a table without their results, which a resumed replica may lack."""
    replace = msgspec.structs.replace
    return [
        replace(row, results=[], size=0) if isinstance(row, Session) else row
        for row in table.export().rows
    ]


async def in_session(group: AnyGroup, sequence: int, first_unanswered: int) -> Any:
    """Increment in the session of a client, and return the result."""
    epoch = applier_of(group).sessions.epoch
    header = SessionHeader(SessionOp.COMMAND, 8, epoch, first_unanswered, sequence)
    payload = wrap(header, group._requests.codec.encode_checked(ONE))
    outcome = (await group._requests.execute(ONE, payload)).result
    return outcome.result if isinstance(outcome, CachedResult) else outcome


@pytest.mark.slow_variants
@pytest.mark.parametrize("steps", [(5,), (3, 2), (5, 0)], ids=["log", "both", "snapshot"])
async def test_machine_continues_without_reset_restore_or_replay(
    tmp_path: Path, steps: tuple[int, ...]
) -> None:
    machine = await count(tmp_path, Durable(), *steps, keep=1)
    async with running(tmp_path, machine, online=False) as group:
        assert await group.query(VALUE, Consistency.WEAK) == 5
        assert machine.last is not None
        assert group.commit_index >= group.applied >= machine.last.index
        await group.when().online()
        assert await group.query(VALUE) == 5
        assert (await group.execute(ONE)).result == 6
    assert machine.calls == ["apply"]


@pytest.mark.slow
async def test_machine_that_lost_its_last_writes_gets_only_those_commands(tmp_path: Path) -> None:
    stale = await count(tmp_path, Durable(), 3, 2)
    await count(tmp_path, stale.restarted(), 4)
    assert await value_after_start(tmp_path, stale) == 9
    assert stale.calls == ["apply"] * 4


@pytest.mark.slow
@pytest.mark.parametrize("keep", [1, 2], ids=["pruned", "unpruned"])
async def test_machine_behind_the_snapshot_is_restored(tmp_path: Path, keep: int) -> None:
    stale = await count(tmp_path, Durable(), 2)
    await count(tmp_path, stale.restarted(), 3, 1, keep=keep)
    assert await value_after_start(tmp_path, stale) == 6
    assert stale.calls == ["restore", "apply"]


@pytest.mark.slow
async def test_machine_is_not_restored_from_a_snapshot_that_adds_no_command(tmp_path: Path) -> None:
    machine = await count(tmp_path, Durable(), 2)
    async with running(tmp_path, machine) as group:
        await group.execute(ONE)
        await group._requests.execute(None, wrap(SessionHeader(SessionOp.CLOSE, 8)))
        await group.snapshot()
    machine = machine.restarted()
    assert await value_after_start(tmp_path, machine) == 3
    assert machine.calls == []


@pytest.mark.slow
async def test_machine_without_an_id_after_an_interrupted_restore_is_rebuilt(
    tmp_path: Path,
) -> None:
    await count(tmp_path, Durable(), 3, 1)
    halfway = Durable(-1, None)
    assert await value_after_start(tmp_path, halfway) == 4
    assert halfway.calls == ["reset", "restore", "apply"]


@pytest.mark.slow
async def test_machine_is_rebuilt_if_the_snapshot_with_the_sessions_is_corrupt(
    tmp_path: Path,
) -> None:
    machine = await count(tmp_path, Durable(), 2, 2, 1)
    corrupt(files(tmp_path)[-1])
    assert await value_after_start(tmp_path, machine) == 5
    assert machine.calls == ["restore", *["apply"] * 3]


@pytest.mark.slow
async def test_machine_ahead_of_the_log_is_refused_and_untouched(tmp_path: Path) -> None:
    node, backup = tmp_path / "node", tmp_path / "backup"
    machine = await count(node, Durable(), 2)
    shutil.copytree(node, backup)
    machine = await count(node, machine, 3)
    await assert_refused(backup, machine, "the log ends at index")
    await assert_refused(tmp_path / "empty", machine, "the log ends at index 0")
    assert await value_after_start(node, machine) == 5


@pytest.mark.slow
@pytest.mark.parametrize("steps", [(3,), (5,), (5, 0)], ids=["equal", "longer", "snapshot"])
async def test_machine_of_another_cluster_with_equal_term_and_index_is_refused(
    tmp_path: Path, steps: tuple[int, ...]
) -> None:
    foreign = await count(tmp_path / "a", Durable(), 3)
    own = await count(tmp_path / "b", Durable(), *steps)
    assert own.last is not None
    assert foreign.last is not None
    assert foreign.last.term == own.last.term
    await assert_refused(tmp_path / "b", foreign, "a different entry")


@pytest.mark.slow
async def test_machine_whose_command_is_in_a_corrupt_tail_is_not_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await count(tmp_path, Durable(), 2)
    recover = opening.recover

    def recover_with_corrupt_tail(log: Any, peer: bytes) -> Any:
        return msgspec.structs.replace(recover(log, peer), suspect=99)

    monkeypatch.setattr(opening, "recover", recover_with_corrupt_tail)
    machine = Durable(50, LogId(1, 99, 1))
    async with running(tmp_path, machine, online=False) as group:
        assert await group.query(VALUE, Consistency.WEAK) <= 2
    assert machine.calls[0] == "reset"


@pytest.mark.slow
async def test_resumed_replica_has_the_sessions_and_metadata_of_one_that_replayed(
    tmp_path: Path,
) -> None:
    machine = Durable()
    async with running(tmp_path, machine) as group:
        assert await in_session(group, 1, 0) == 1
        await group.snapshot()
        await group.execute(ONE)
        assert await in_session(group, 1, 0) == 1  # A duplicate renews the session.
        await group.execute(ONE)
        sessions = as_stored(applier_of(group).sessions)
    machine = machine.restarted()
    async with running(tmp_path, machine) as group:
        assert as_stored(applier_of(group).sessions) == sessions
        assert await in_session(group, 1, 0) == 1
    assert machine.calls == []


@pytest.mark.slow
async def test_resumed_replica_has_no_session_of_an_earlier_cluster(tmp_path: Path) -> None:
    machine = Durable()
    async with running(tmp_path, machine) as group:
        await in_session(group, 1, 0)
    force_new_cluster(tmp_path)
    machine = await count(tmp_path, machine.restarted(), 1)
    async with running(tmp_path, machine) as group:
        assert len(applier_of(group).sessions) == 1
    assert machine.calls == []


@pytest.mark.slow
async def test_machine_that_missed_the_start_of_a_cluster_is_restored(tmp_path: Path) -> None:
    stale = await count(tmp_path, Durable(), 1, 0)
    force_new_cluster(tmp_path)
    await count(tmp_path, stale.restarted(), 0, 0)
    assert await value_after_start(tmp_path, stale) == 1
    assert stale.calls == ["restore"]


@pytest.mark.slow
async def test_resumed_replica_rebuilds_the_snapshot_metadata(tmp_path: Path) -> None:
    machine = Durable()
    async with running(tmp_path, machine) as group:
        await group.execute(ONE)
        before = applier_of(group).metadata(b"")
    async with running(tmp_path, machine.restarted()) as group:
        after = applier_of(group).metadata(b"")
        await asyncio.wait_for(group.snapshot(), 20)
    assert msgspec.structs.replace(after, time_ms=before.time_ms) == before


@pytest.mark.slow
@pytest.mark.parametrize("first_call", ["reset", "restore"])
async def test_unacknowledged_session_result_is_computed_by_a_replay(
    tmp_path: Path, first_call: str
) -> None:
    machine = Durable()
    async with running(tmp_path, machine) as group:
        if first_call == "restore":
            await group.snapshot()
        assert await in_session(group, 1, 0) == 1
        await group.execute(ONE)
    machine = machine.restarted()
    async with running(tmp_path, machine) as group:
        assert await in_session(group, 1, 0) == 1
        assert await group.query(VALUE) == 2
    assert machine.calls == [first_call, "apply", "apply"]


@pytest.mark.parametrize("reported", [7, (1, -2, 3), ("a", "b", "c")])
async def test_invalid_last_applied_ends_the_group(tmp_path: Path, reported: Any) -> None:
    machine = Durable(1, reported)
    async with running(tmp_path, machine, online=False) as group:
        with pytest.raises(GroupTerminated, match=r"context\.log_id") as raised:
            await group.when().online()
    assert isinstance(raised.value.__cause__, ApplyError)
    assert machine.calls == []

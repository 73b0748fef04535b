"""Idempotency keys in the page file, for each kind of machine."""

import asyncio
import errno
import os
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import Mock

import pytest

from mosaik import Machine, command
from mosaik.admin.reset import apply_reset, plan_reset
from mosaik.cli import main
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.config import MIN_ROW_MEMORY
from mosaik.errors import GroupTerminated, OutcomeUnknown, ResultUnavailable, TooManyKeys
from mosaik.machines import ApplyContext, Counter, KeyValue, copies_state
from mosaik.machines.key_value import Put
from mosaik.primitives import page_file
from mosaik.primitives.encryption import EncryptionKey
from mosaik.primitives.hard_state import LogId
from mosaik.primitives.page_file import PageFile
from mosaik.replica.sessions.keys import pages, results, table
from mosaik.replica.sessions.session_table import SessionImage
from mosaik.replica.snapshots.page_files import PageFiles
from tests.planting import detection_test, returns, skips
from tests.replica.snapshots.paged_shop import flip_bits
from tests.services.purge.people import MARK, holders
from tests.support.members import Member, Members, Settings
from tests.support.probes import applier_of, replica_of
from tests.waiting import until


class Tally(Machine, name="tally"):
    count: int = 0
    ballast: bytes = b""

    @command
    def add(self) -> tuple[int, str]:
        self.count += 1
        return self.count, MARK

    @command
    def grow(self, size: int) -> None:
        self.ballast = bytes(size)


class DurableCounter(Counter):
    """A counter whose state outlives its node."""

    saved: ClassVar[list[tuple[int, LogId | None]]] = []

    def last_applied(self) -> LogId | None:
        self._value, last = self.saved[-1] if self.saved else (0, None)
        return last

    def apply(self, command: Any, context: ApplyContext) -> int:
        self.saved.append((super().apply(command, context), context.log_id))
        return self._value

    def reset(self) -> None:
        super().reset()
        self.saved.clear()

    def snapshot(self) -> Iterator[bytes]:
        yield ",".join(map(str, [self._value, *(self.saved[-1][1] or ())])).encode()

    def restore(self, chunks: Iterable[bytes]) -> None:
        self._value, *last = map(int, b"".join(chunks).split(b","))
        self.saved.append((self._value, LogId(*last)))


class CounterWithoutSnapshots(Counter):
    @property
    def supports_snapshots(self) -> bool:
        return False


#: The class of each kind of machine, where it keeps rows, and a command whose results all differ.
KINDS: dict[str, tuple[Any, Any, Any]] = {
    "Machine": (Tally, "memory", Tally.add()),
    "Machine with rows": (Tally, "file", Tally.add()),
    "StateMachine": (Counter, "memory", Counter.Increment()),
    "KeyValue": (KeyValue, "memory", Put("key", b"value")),
    "durable": (DurableCounter, "memory", Counter.Increment()),
    "no snapshots": (CounterWithoutSnapshots, "memory", Counter.Increment()),
}
WITH_SNAPSHOTS = [*KINDS][:-1]
TIMEOUTS = {"election_timeout": 1, "query_timeout": 20}


def of_kind(kind: str) -> Settings:
    cls, rows, _ = KINDS[kind]
    return Settings(machine=cls, steps=lambda it: it.with_row_storage(rows, memory=MIN_ROW_MEMORY))


@pytest.fixture(autouse=True)
def kind(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, members: Members) -> None:
    """Give the members a kind of machine, and pages that a few keys fill."""
    monkeypatch.setattr(table, "PAGE_KEYS", 4)
    monkeypatch.setattr(results, "RESULT_PAGE_BYTES", 256)
    monkeypatch.setattr(pages, "FILE_THRESHOLD", 400)
    monkeypatch.setattr(DurableCounter, "saved", [])
    members.defaults.update(Settings(network={}, consensus=TIMEOUTS, snapshots={"keep": 1}))
    members.defaults.update(of_kind(getattr(request, "param", "Machine")))


async def send(member: Member, key: str) -> Any:
    call = next(call for cls, _, call in KINDS.values() if type(member.machine) is cls)
    return (await member.group.execute(call, idempotency_key=key, timeout=60)).result


class Caller:
    """Sends keys, and remembers their first results."""

    def __init__(self) -> None:
        self.results: dict[str, Any] = {}

    async def write(self, member: Member, count: int) -> None:
        keys = [f"key {len(self.results) + number}" for number in range(count)]
        first = await asyncio.gather(*(send(member, key) for key in keys))
        self.results.update(zip(keys, first, strict=True))

    async def repeat(self, member: Member, *events: str) -> None:
        """Repeat each key, and check what has happened to the member's file since its start."""
        again = await asyncio.gather(*(send(member, key) for key in self.results))
        assert again == [*self.results.values()]
        kinds = [each.kind for each in (await member.group.inspect()).events]
        assert [each for each in kinds if each.startswith("pages_")] == [*events]


@pytest.fixture
def caller() -> Caller:
    return Caller()


async def settle(member: Member) -> None:
    running: Any = replica_of(member.group)
    await until(lambda: not running.page_files._is_wanted and running.snapshots._job is None)
    await until(lambda: not running.page_files._job or running.page_files._job.done())


async def checkpoint(member: Member) -> None:
    running: Any = replica_of(member.group)
    running.page_files.want_checkpoint()
    await settle(member)


def files(member: Member, pattern: str = "*") -> list[Path]:
    return [*member.directory.glob(f"pages/*/*/{pattern}")]


async def problems(member: Member) -> list[str]:
    return [each.code for each in (await member.group.inspect()).problems]


async def test_group_with_few_keys_has_no_file_and_no_checkpoint(
    members: Members, caller: Caller
) -> None:
    member = await members.start(snapshots={"entries": 2})
    await caller.write(member, 3)
    await member.group.snapshot()
    await member.restart()
    await caller.repeat(member)
    assert not (member.directory / "pages").exists()
    assert (await member.group.inspect()).page_file_bytes is None


@pytest.mark.slow
@pytest.mark.parametrize("kind", WITH_SNAPSHOTS, indirect=True)
async def test_restart_resumes_keys_from_a_checkpoint(members: Members, caller: Caller) -> None:
    member = await members.start()
    await caller.write(member, 40)
    await member.group.snapshot()
    await settle(member)
    await caller.write(member, 10)
    await member.restart()
    await caller.write(member, 10)  # They would overwrite a page that was taken for free.
    await caller.repeat(member, "pages_resumed")
    assert not (await member.group.inspect()).activity.counters.snapshots_restored
    assert len(set(map(repr, caller.results.values()))) == len(caller.results)


@pytest.mark.slow
async def test_checkpoints_follow_the_log_without_a_snapshot(
    members: Members, caller: Caller
) -> None:
    member = await members.start(snapshots={"entries": 100})
    await caller.write(member, 60)
    await settle(member)
    assert files(member, "*.snap")
    assert (await member.group.inspect()).snapshot is None


@pytest.mark.slow
async def test_large_state_in_memory_is_not_rewritten_more_often_than_without_keys(
    members: Members, caller: Caller
) -> None:
    member = await members.start(snapshots={"entries": 200, "size": 400_000})
    await member.group.execute(Tally.grow(8500))
    await caller.write(member, 45)
    await checkpoint(member)
    before = files(member, "*.snap")
    await caller.write(member, 120)
    await settle(member)
    assert files(member, "*.snap") == before != []


@pytest.mark.slow
async def test_checkpoint_is_deleted_once_the_state_outweighs_the_keys(
    members: Members, caller: Caller
) -> None:
    member = await members.start()
    await caller.write(member, 20)
    await checkpoint(member)
    assert files(member, "*.snap")
    await member.group.execute(Tally.grow(500_000))
    await member.group.snapshot()
    await settle(member)
    assert not files(member, "*.snap")
    await member.restart()
    await caller.repeat(member)


@pytest.mark.slow
async def test_checkpoint_never_overlaps_a_snapshot_of_the_machine(
    members: Members, caller: Caller
) -> None:
    member = await members.start(of_kind("StateMachine"))
    await caller.write(member, 20)
    snapshot, running, overlaps = Counter.snapshot, list[Counter](), list[bool]()

    @copies_state
    def alone(machine: Counter) -> Iterator[bytes]:
        overlaps.append(bool(running))
        running.append(machine)
        yield from snapshot(machine)
        running.pop()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Counter, "snapshot", alone)
        await member.group.snapshot()
        await settle(member)
    assert overlaps == [False, False]


@pytest.mark.slow
async def test_commands_wait_for_a_checkpoint_that_reads_the_live_state(
    members: Members, caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(of_kind("StateMachine"))
    await caller.write(member, 20)
    snapshot, paused = Counter.snapshot, list[bool]()

    def undeclared(machine: Counter) -> Iterator[bytes]:
        yield from snapshot(machine)
        paused.append(applier_of(member.group).is_paused)

    monkeypatch.setattr(Counter, "snapshot", undeclared)
    await checkpoint(member)
    assert set(paused) == {True}


@pytest.mark.slow
async def test_durable_machine_resumes_with_the_keys_of_a_checkpoint(
    members: Members, caller: Caller
) -> None:
    member = await members.start(of_kind("durable"))
    await caller.write(member, 20)
    await checkpoint(member)
    await member.group.execute(Counter.Increment())
    saved = DurableCounter.saved.copy()
    await member.restart()
    assert DurableCounter.saved == saved
    await caller.write(member, 10)
    await caller.repeat(member)


async def test_durable_machine_replays_a_key_that_follows_its_checkpoint(
    members: Members, caller: Caller
) -> None:
    member = await members.start(of_kind("durable"))
    await caller.write(member, 20)
    await checkpoint(member)
    await caller.write(member, 1)
    await member.restart()
    await caller.repeat(member, "pages_resumed")


@pytest.mark.slow
async def test_changed_place_of_rows_replaces_the_checkpoint(
    members: Members, caller: Caller
) -> None:
    member = await members.add()
    for kind in ("Machine", "Machine with rows", "Machine"):
        await member.restart(of_kind(kind))
        await caller.write(member, 20)
        await caller.repeat(member)
        await checkpoint(member)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, indirect=True)
async def test_unreadable_page_is_rebuilt_and_makes_no_key_new(
    members: Members, caller: Caller
) -> None:
    member = await members.start()
    await caller.write(member, 30)
    flip_bits(member.directory)
    await caller.repeat(member, "pages_corrupt")
    await until(lambda: len(files(member, "pages")) == 1)


@pytest.mark.slow
async def test_snapshot_that_meets_an_unreadable_page_is_not_recorded(
    members: Members, caller: Caller
) -> None:
    member = await members.start()
    await caller.write(member, 30)
    flip_bits(member.directory)
    with pytest.raises(Exception, match=r"corrupt|store failed"):
        await member.group.snapshot()
    await caller.repeat(member, "pages_corrupt")
    await member.group.snapshot()
    await member.stop()
    shutil.rmtree(member.directory / "pages")
    await member.start()
    await caller.repeat(member)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["Machine", "StateMachine"], indirect=True)
async def test_follower_rebuilds_an_unreadable_page_and_a_late_one_streams_a_snapshot(
    members: Members, caller: Caller
) -> None:
    leader, follower, late = await members.form(3)
    await late.stop()
    await caller.write(leader, 30)
    await caller.repeat(follower)
    flip_bits(follower.directory)
    await caller.repeat(follower, "pages_corrupt")
    for each in leader, follower:
        await each.group.snapshot()
    await late.start()
    await caller.repeat(late)
    report = await late.group.inspect()
    assert report.activity.counters.snapshots_restored == 1
    assert report.page_file_bytes


@pytest.mark.slow
async def test_full_disk_keeps_pages_in_memory(members: Members, caller: Caller) -> None:
    member = await members.start()
    with pytest.MonkeyPatch.context() as patch:
        full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        patch.setattr(page_file, "write_at", Mock(side_effect=full))
        await caller.write(member, 30)
        await caller.repeat(member)
        assert await problems(member) == ["pages_not_written"]
    await caller.write(member, 10)
    assert not await problems(member)
    await checkpoint(member)
    await member.restart()
    await caller.repeat(member, "pages_resumed")


@pytest.mark.slow
async def test_pages_are_encrypted_and_a_new_key_replaces_them(
    members: Members, caller: Caller
) -> None:
    old, new = EncryptionKey.generate(), EncryptionKey.generate()
    member = await members.start(network={"encryption_key": old})
    await caller.write(member, 30)
    await checkpoint(member)
    [before] = files(member, "pages")
    assert not holders(member.directory)
    await member.restart(network={"encryption_key": new, "previous_encryption_keys": [old]})
    assert not before.exists()
    await caller.repeat(member)
    await checkpoint(member)
    await member.restart(network={"encryption_key": new})
    await caller.repeat(member, "pages_resumed")


@pytest.mark.slow
async def test_purge_erases_results_from_the_file_and_its_checkpoint(
    members: Members, caller: Caller
) -> None:
    member = await members.start()
    await caller.write(member, 31)
    await checkpoint(member)
    assert len(holders(member.directory / "pages")) == 2
    await member.group.purge()
    assert not holders(member.directory)
    for key in caller.results:
        with pytest.raises(ResultUnavailable):
            await send(member, key)
    assert member.machine.count == len(caller.results)


@pytest.mark.slow
async def test_purge_erases_the_file_of_an_earlier_run_that_no_checkpoint_names(
    members: Members, caller: Caller
) -> None:
    member = await members.start()
    await caller.write(member, 31)
    await member.group.reconfigure(idempotency_period=1)
    while applier_of(member.group).sessions.keys.uses_file:
        await asyncio.sleep(0.1)
        await member.group.execute(Tally.grow(0))  # Only an entry lets keys expire.
    with pytest.MonkeyPatch.context() as patch:  # As if a few keys had kept the table in use.
        patch.setattr(PageFiles, "_is_worthwhile", Mock(return_value=True))
        await checkpoint(member)
    await member.restart()
    await member.group.snapshot()
    await settle(member)
    assert holders(member.directory / "pages")
    await member.group.purge()
    assert not holders(member.directory)


@pytest.mark.slow
async def test_reset_deletes_the_pages_of_keys(members: Members, caller: Caller) -> None:
    member = await members.start()
    await caller.write(member, 20)
    await member.stop()
    assert files(member)
    await asyncio.to_thread(lambda: [*apply_reset(plan_reset("sqlite", data_dir=member.directory))])
    assert not files(member)


@pytest.mark.slow
async def test_restored_backup_has_the_keys_and_their_results(
    members: Members, caller: Caller
) -> None:
    member = await members.start()
    await caller.write(member, 30)
    await member.group.snapshot()
    await caller.write(member, 5)
    await member.group.backup(path := member.directory.with_name("backup"))
    await member.stop()
    restored = member.directory.with_name("restored")
    target = ["sqlite", "--data-dir", str(restored), "--new-cluster", "--yes"]
    assert await asyncio.to_thread(main, ["log", "restore", str(path), *target]) == 0
    await member.start(directory=restored)
    await caller.repeat(member)
    assert files(member, "pages")


async def test_status_warns_before_a_result_is_dropped_and_while_one_is(
    members: Members, caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = Mock(total=600_000, free=1 << 40)
    monkeypatch.setattr(shutil, "disk_usage", Mock(return_value=volume))
    member = await members.start()
    assert (await member.group.inspect()).idempotency_result_budget_bytes == 60_000
    while not await problems(member):
        await caller.write(member, 2)
    assert await problems(member) == ["idempotency_results_nearly_full"]
    await caller.repeat(member)
    await caller.write(member, 30)
    assert await problems(member) == ["idempotency_results_dropped"]
    report = await member.group.inspect()
    assert report.idempotency_results_dropped
    assert _find_obstacle(report, 1, 0) is None
    assert 48_000 <= report.idempotency_result_bytes <= 60_000
    with pytest.raises(ResultUnavailable):
        await send(member, "key 0")


async def test_log_in_memory_has_no_file_and_reports_many_keys(
    members: Members, caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.services.status.problems.idempotency._MANY_KEY_BYTES", 1000)
    member = await members.start(storage="memory")
    assert "idempotency_keys_in_memory" not in await problems(member)
    await caller.write(member, 30)
    await caller.repeat(member)
    assert "idempotency_keys_in_memory" in await problems(member)
    assert (await member.group.inspect()).idempotency_result_budget_bytes == pages.MEMORY_BUDGET
    assert not files(member)


async def test_status_names_the_share_that_is_nearly_full(members: Members, caller: Caller) -> None:
    member = await members.start(consensus=TIMEOUTS | {"max_idempotency_keys": 100})
    await caller.write(member, 23)
    assert not await problems(member)
    await caller.write(member, 1)
    [problem] = (await member.group.inspect()).problems
    assert problem.message.startswith("A caller that passes no scope has 24 ")
    await caller.write(member, 6)
    assert await problems(member) == ["idempotency_keys_full"]
    with pytest.raises(TooManyKeys, match=r"share of 30 .* \(30% of max_idempotency_keys = 100\)"):
        await caller.write(member, 1)


async def test_full_scope_only_warns_hides_no_wider_limit_and_holds_up_no_restart(
    members: Members,
) -> None:
    async def use(scope: str, count: int) -> list[tuple[str, str]]:
        for number in range(count):
            await member.group.execute(Tally.add(), idempotency_key=(scope, number))
        report = await member.group.inspect()
        assert _find_obstacle(report, 1, 0) is None
        return [(each.code, each.severity) for each in report.problems]

    member = await members.start(consensus=TIMEOUTS | {"max_idempotency_keys": 30})
    scope_full = "idempotency_scope_full", "warning"
    assert await use("eve", 9) == [scope_full]
    assert await use("ann", 7) == [scope_full, ("idempotency_keys_nearly_full", "warning")]
    assert await use("bob", 4) == [("idempotency_keys_full", "critical"), scope_full]


test_planted_bug_is_detected = detection_test(
    {
        "a restart takes used blocks for free": (
            test_restart_resumes_keys_from_a_checkpoint,
            skips(PageFile.keep_only),
        ),
        "a key after the checkpoint is not replayed": (
            test_durable_machine_replays_a_key_that_follows_its_checkpoint,
            returns(SessionImage.needs_result_after, False),
        ),
        "pages have no checksum": (
            test_unreadable_page_is_rebuilt_and_makes_no_key_new,
            returns(PageFile._checksum, b""),
        ),
    },
    GroupTerminated,
    OutcomeUnknown,
    ResultUnavailable,
    TimeoutError,
)

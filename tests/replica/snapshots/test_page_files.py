"""A sole member with its rows in a file: restarts, rebuilds, and a planted bug for each rule."""

import asyncio
import errno
import os
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik import Network, SnapshotPolicy
from mosaik.admin.reset import apply_reset, plan_reset
from mosaik.config import MIN_ROW_MEMORY
from mosaik.errors import (
    CommandFailed,
    ConfigError,
    GroupTerminated,
    QueryOffline,
    TimeLimitExceeded,
)
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.replication.leader.evaluator import Evaluator
from mosaik.machines.machine.replication.leader.tip import Tip
from mosaik.machines.machine.replication.paging import RunnerPaging
from mosaik.machines.machine.rows import paged
from mosaik.primitives.encryption import EncryptionKey
from mosaik.replica.snapshots import page_files
from mosaik.replica.snapshots.page_files import PageFiles
from mosaik.storage import page_file
from mosaik.storage.page_file import PageFile
from tests.planting import Change, edits, skips
from tests.replica.snapshots.paged_shop import Shop, flip_bits
from tests.support.fakes import KEY, fast
from tests.support.probes import replica_of
from tests.waiting import until


class Node:
    """A node with a model. It takes snapshots and checkpoints only on request."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.pages = directory / "pages"
        self.model = Shop()
        self.network: Network | None = None

    async def start(self, rows: Any = "file", cls: type[Shop] = Shop, **options: Any) -> None:
        await self.stop()
        self.network = Network("rows", data_dir=self.directory, listen="127.0.0.1:0", **options)
        await self.network.start()
        self.machine = cls()
        config = fast(bootstrap_expect=1, election_timeout=4, forward_timeout=20, query_timeout=20)
        self.group: Any = (
            self.network.groups()
            .with_key(KEY)
            .with_row_storage(rows, memory=MIN_ROW_MEMORY)
            .with_snapshots(SnapshotPolicy(keep=1))
            .with_consensus_config(config)
            .with_state_machine(self.machine)
            .with_log_storage("sqlite")
            .join()
        )
        await self.group.when().online()

    async def stop(self) -> None:
        if self.network is not None:
            await self.network.close()

    async def write(self, count: int) -> None:
        for _ in range(count):
            await self.group.execute(Shop.step())
            self.model.step()

    async def checkpoint(self) -> None:
        files = replica_of(self.group).page_files
        files.want_checkpoint()
        await files._job

    def corrupt_and_report_late(self) -> None:
        """Let the leader go on for a while after the fault, so that only its own checks protect it."""
        file, loop = replica_of(self.group).page_files.file, replica_of(self.group)._loop
        file.on_fault = partial(loop.call_soon_threadsafe, loop.call_later, 0.5, file.on_fault)
        flip_bits(self.directory)

    async def compare(self, *events: str) -> None:
        """Check the state, and what has happened to the file since the start."""
        assert await self.group.query(Shop.digest()) == self.model.digest()
        kinds = [each.kind for each in (await self.group.inspect()).events]
        assert [each for each in kinds if each.startswith("pages_")] == [*events]

    async def problems(self) -> list[str]:
        return [each.code for each in (await self.group.inspect()).problems]


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr(paged, "_PAGE_BYTES", 1000)
    node = Node(tmp_path / "node")
    await node.start()
    await node.write(20)
    yield node
    await node.stop()


async def test_deleted_directory_loses_nothing(node: Node) -> None:
    await node.checkpoint()
    await node.write(2)
    assert not (await node.group.inspect()).log.pruned_index
    await node.stop()
    shutil.rmtree(node.pages)
    await node.start()
    await node.compare()


@pytest.mark.slow
async def test_checkpoint_of_another_history_is_deleted(node: Node) -> None:
    await node.stop()
    copy = shutil.copytree(node.directory, node.directory.with_name("copy"))
    await node.start()
    await node.group.execute(Shop.step())
    await node.checkpoint()
    await node.stop()
    other = node.directory.rename(node.directory.with_name("other"))
    copy.rename(node.directory)
    await node.start("memory")
    assert not [*node.pages.iterdir()]
    await node.group.execute(Shop.visit_all())
    await node.stop()
    shutil.copytree(other / "pages", node.pages, dirs_exist_ok=True)
    await node.start()
    await node.compare()
    assert not [*node.pages.rglob("*.snap")]


async def test_checkpoint_outlives_later_writes(node: Node) -> None:
    await node.checkpoint()
    await node.write(10)
    await node.start()
    await node.compare("pages_resumed")


async def test_checkpoint_outlives_a_power_loss(node: Node) -> None:
    [path] = node.pages.rglob("pages")
    synced = [b""]

    def sync(_descriptor: int) -> None:
        assert not [*node.pages.rglob("*.snap")]
        synced.append(path.read_bytes())

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(page_file, "sync_data", sync)
        await node.checkpoint()
    await node.stop()
    path.write_bytes(synced[-1])
    await node.start()
    await node.compare("pages_resumed")


@pytest.mark.slow
async def test_command_that_swallows_a_bad_page_runs_again(node: Node) -> None:
    await node.group.snapshot()
    await node.write(2)
    node.corrupt_and_report_late()
    await node.write(3)
    await node.compare("pages_corrupt")
    assert not (await node.group.inspect()).activity.counters.commands_failed
    await until(lambda: len([*node.pages.glob("*/*")]) == 1)


@pytest.mark.slow
async def test_bad_page_during_the_replay_is_rebuilt(node: Node) -> None:
    await node.checkpoint()
    await node.write(3)
    resume = RunnerPaging.resume

    def resume_and_corrupt(*arguments: Any) -> None:
        resume(*arguments)
        flip_bits(node.directory)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RunnerPaging, "resume", resume_and_corrupt)
        await node.start()
    await node.compare("pages_resumed", "pages_corrupt")


async def test_query_that_swallows_a_bad_page_is_refused(node: Node) -> None:
    flip_bits(node.directory)
    with pytest.raises(QueryOffline, match="rebuilding its rows"):
        await node.group.query(Shop.digest())
    await node.group.when().online()
    await node.compare("pages_corrupt")


@pytest.mark.slow
async def test_weak_query_sees_no_earlier_state_during_a_rebuild(node: Node) -> None:
    flip_bits(node.directory)
    with suppress(QueryOffline):
        await node.group.query(Shop.digest())
    assert await node.group.query(Shop.digest(), consistency="weak") == node.model.digest()


@pytest.mark.slow
async def test_migration_that_swallows_a_bad_page_runs_again(node: Node) -> None:
    faults = [node.corrupt_and_report_late]

    class Migrating(Shop, version=2):
        def migrate(self, version: int) -> None:
            if faults:
                faults.pop()()
            with suppress(BaseException):
                self.visited = sum(1 for _ in self.orders.values())

    await node.start(cls=Migrating)
    await until(lambda: node.group.machine_version == 2)
    assert node.machine.visited == len(node.model.orders)
    await node.compare("pages_corrupt")


BUGS: dict[Any, Change] = {
    test_migration_that_swallows_a_bad_page_runs_again: edits(
        Evaluator._must_wait, "pool.file.fault", "False"
    ),
    test_deleted_directory_loses_nothing: edits(
        PageFiles._take,
        "self._last_size = capture.size",
        "self._snapshots._compact(checkpoint, last.index)",
    ),
    test_checkpoint_of_another_history_is_deleted: edits(
        page_files._require_of_log, "!= last.checksum", "== 0"
    ),
    test_checkpoint_outlives_later_writes: edits(PageFiles._pin, "self._pins, pins", "pins, []"),
    test_checkpoint_outlives_a_power_loss: skips(PageFile.sync),
    test_command_that_swallows_a_bad_page_runs_again: edits(
        Tip._finish_run, "self._pool.require_intact()", "pass"
    ),
    test_query_that_swallows_a_bad_page_is_refused: edits(
        Runner.query, "self.rows.pool.require_intact()", "pass"
    ),
    test_weak_query_sees_no_earlier_state_during_a_rebuild: edits(
        PageFiles.rebuild, "= max(", "= min("
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("check", BUGS)
async def test_planted_bug_is_found(
    check: Any, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    BUGS[check].plant(monkeypatch)
    with pytest.raises(
        (AssertionError, CommandFailed, GroupTerminated, QueryOffline, pytest.fail.Exception)
    ):
        await check(node)


@pytest.mark.slow
async def test_restart_after_a_snapshot_reads_only_the_pages_of_a_dict(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    await node.group.snapshot()
    monkeypatch.setattr(page_file, "read_at", read := Mock(wraps=vars(page_file)["read_at"]))
    await node.start()
    assert read.call_count == len(node.machine._mosaik_runner.rows.collections["recent"]._leaves)
    await node.compare("pages_resumed")
    report = await node.group.inspect()
    assert 0 < report.row_memory_bytes <= MIN_ROW_MEMORY < report.page_file_bytes


async def test_backfill_events_and_keys_continue_from_a_checkpoint(node: Node) -> None:
    await node.group.execute(Shop.visit_all(), idempotency_key="once")
    await until(lambda: node.machine.visited)
    await node.checkpoint()
    await node.start()
    await node.group.execute(Shop.visit_all(), idempotency_key="once")
    await until(lambda: node.machine.visited == len(node.model.recent))
    assert node.machine.event_revision == 1
    await node.compare("pages_resumed")


@pytest.mark.slow
async def test_new_encryption_key_replaces_the_file(node: Node) -> None:
    await node.stop()
    shutil.rmtree(node.directory)
    old, new, node.model = EncryptionKey.generate(), EncryptionKey.generate(), Shop()
    await node.start(encryption_key=old)
    await node.write(20)
    await node.checkpoint()
    [before] = node.pages.rglob("pages")
    assert b"SECRET" not in before.read_bytes()
    await node.start(encryption_key=new, previous_encryption_keys=[old])
    assert not before.exists()
    await node.checkpoint()
    await node.start(encryption_key=new)
    await node.compare("pages_resumed")


async def test_full_disk_is_reported_and_fails_no_command(node: Node) -> None:
    with pytest.MonkeyPatch.context() as patch:
        full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        patch.setattr(page_file, "write_at", Mock(side_effect=full))
        await node.write(3)
        await node.checkpoint()
        assert "pages_not_written" in await node.problems()
    await node.write(3)
    assert "pages_not_written" not in await node.problems()
    await node.compare()


async def test_query_that_waits_for_a_slow_disk_meets_its_time_limit(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_at = vars(page_file)["read_at"]

    def read_slowly(*arguments: int) -> Any:
        time.sleep(0.02)
        return read_at(*arguments)

    monkeypatch.setattr(page_file, "read_at", read_slowly)
    monkeypatch.setattr(node.machine._mosaik_runner, "_query_budget", partial(Budget, 0.4))
    with pytest.raises(TimeLimitExceeded):
        await node.group.query(Shop.digest())


async def test_corrupt_file_that_is_still_open_takes_no_room(node: Node) -> None:
    [path] = node.pages.rglob("pages")
    file = replica_of(node.group).page_files.file
    flip_bits(node.directory)
    with suppress(QueryOffline):
        await node.group.query(Shop.digest())
    await until(lambda: not path.exists())
    assert not os.fstat(file._descriptor).st_size


@pytest.mark.slow
async def test_leader_that_replays_its_log_after_a_bad_page_hands_over(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = replica_of(node.group)
    applier, leader = running.host.applier, running.host.leader
    monkeypatch.setattr(applier, "_fill_buffer", lambda: False)
    monkeypatch.setattr(running.port, "resign", resign := Mock())
    flip_bits(node.directory)
    with suppress(QueryOffline):
        await node.group.query(Shop.digest())
    await until(lambda: not applier.applied and running.view and running.view.is_leader)
    leader.submit([b""], Mock(), is_forwarded=True)
    running.port.wake()
    await until(lambda: resign.called)


async def test_reset_deletes_the_directory(node: Node) -> None:
    await node.stop()
    await asyncio.to_thread(lambda: [*apply_reset(plan_reset("sqlite", data_dir=node.directory))])
    assert not [*node.pages.iterdir()]


async def test_builder_refuses_an_unknown_storage_and_megabytes() -> None:
    async with Network("rows", listen="127.0.0.1:0") as network:
        stage: Any = network.groups().with_key(KEY)
        with pytest.raises(ConfigError, match='"memory" or "file"'):
            stage.with_row_storage("disk")
        with pytest.raises(ConfigError, match="in bytes"):
            stage.with_row_storage("file", memory=64)

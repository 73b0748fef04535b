"""Idempotency keys in the page file, for each kind of machine, and a planted bug for each rule."""

import asyncio
import errno
import os
import shutil
from collections.abc import AsyncIterator, Iterable, Iterator
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import Mock

import pytest

from mosaik import Machine, Network, SnapshotPolicy, command
from mosaik.admin.reset import apply_reset, plan_reset
from mosaik.cli import main
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.config import MIN_ROW_MEMORY
from mosaik.errors import GroupTerminated, OutcomeUnknown, ResultUnavailable, TooManyKeys
from mosaik.machines import ApplyContext, Counter, KeyValue
from mosaik.machines.key_value import Put
from mosaik.primitives.encryption import EncryptionKey
from mosaik.primitives.hard_state import LogId
from mosaik.replica.sessions.keys import pages, results, table
from mosaik.replica.sessions.session_table import SessionImage
from mosaik.replica.snapshots.manager import SnapshotManager
from mosaik.replica.snapshots.page_files import PageFiles
from mosaik.services.purge.member import Purger
from mosaik.storage import page_file
from mosaik.storage.page_file import PageFile
from tests.planting import Change, edits, returns, skips
from tests.replica.snapshots.paged_shop import flip_bits
from tests.services.purge.people import MARK, holders
from tests.support.fakes import KEY, fast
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


class Node:
    """A member, and the first results of the keys that it was sent."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.kind = "Machine"
        self.storage = "sqlite"
        self.policy = SnapshotPolicy(keep=1)
        self.settings: dict[str, Any] = {"bootstrap_expect": 1}
        self.results: dict[str, Any] = {}
        self.network: Network | None = None

    async def join(self, **options: Any) -> None:
        await self.stop()
        self.network = Network("keys", data_dir=self.directory, listen="127.0.0.1:0", **options)
        await self.network.start()
        cls, rows, self.command = KINDS[self.kind]
        self.machine = cls()
        config = fast(election_timeout=1, forward_timeout=20, query_timeout=20, **self.settings)
        self.group: Any = (
            self.network.groups()
            .with_key(KEY)
            .with_row_storage(rows, memory=MIN_ROW_MEMORY)
            .with_snapshots(self.policy)
            .with_consensus_config(config)
            .with_state_machine(self.machine)
            .with_log_storage(self.storage)
            .join()
        )

    async def start(self, **options: Any) -> None:
        await self.join(**options)
        await self.group.when().online()

    async def stop(self) -> None:
        if self.network is not None:
            await self.network.close()

    async def send(self, key: str) -> Any:
        return (await self.group.execute(self.command, idempotency_key=key, timeout=60)).result

    async def write(self, count: int) -> None:
        keys = [f"key {len(self.results) + number}" for number in range(count)]
        self.results.update(zip(keys, await asyncio.gather(*map(self.send, keys)), strict=True))

    async def repeat(self, *events: str) -> None:
        """Repeat each key, and check what has happened to the file since the start."""
        assert await asyncio.gather(*map(self.send, self.results)) == [*self.results.values()]
        kinds = [each.kind for each in (await self.group.inspect()).events]
        assert [each for each in kinds if each.startswith("pages_")] == [*events]

    async def settle(self) -> None:
        running = replica_of(self.group)
        await until(lambda: not running.page_files._is_wanted and running.snapshots._job is None)
        await until(lambda: not running.page_files._job or running.page_files._job.done())

    async def checkpoint(self) -> None:
        replica_of(self.group).page_files.want_checkpoint()
        await self.settle()

    def files(self, pattern: str = "*") -> list[Path]:
        return [*self.directory.glob(f"pages/*/*/{pattern}")]

    async def problems(self) -> list[str]:
        return [each.code for each in (await self.group.inspect()).problems]


@pytest.fixture
async def node(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Node]:
    monkeypatch.setattr(table, "PAGE_KEYS", 4)
    monkeypatch.setattr(results, "RESULT_PAGE_BYTES", 256)
    monkeypatch.setattr(pages, "FILE_THRESHOLD", 400)
    monkeypatch.setattr(DurableCounter, "saved", [])
    node = Node(tmp_path / "node")
    node.kind = getattr(request, "param", node.kind)
    yield node
    await node.stop()


@pytest.fixture
async def trio(node: Node) -> AsyncIterator[list[Node]]:
    """Three members that share their model. None is started."""
    nodes = [node, *(Node(node.directory.with_name(name)) for name in ("second", "third"))]
    for each in nodes:
        each.results, each.settings = node.results, {"bootstrap_expect": 3}
    yield nodes
    for each in nodes[1:]:
        await each.stop()


async def start_all(nodes: list[Node], kind: str) -> None:
    addresses: list[str] = []
    for each in nodes:
        each.kind = kind
        await each.join(bootstrap=addresses.copy())
        addresses += addresses_of(each)
    await asyncio.gather(*(each.group.when().online() for each in nodes))


def addresses_of(node: Node) -> list[str]:
    assert node.network is not None
    return [node.network.addresses[0]]


async def test_group_with_few_keys_has_no_file_and_no_checkpoint(node: Node) -> None:
    node.policy = SnapshotPolicy(entries=2)
    await node.start()
    await node.write(3)
    await node.group.snapshot()
    await node.start()
    await node.repeat()
    assert not (node.directory / "pages").exists()
    assert (await node.group.inspect()).page_file_bytes is None


@pytest.mark.slow_variants
@pytest.mark.parametrize("node", WITH_SNAPSHOTS, indirect=True)
async def test_restart_resumes_keys_from_a_checkpoint(node: Node) -> None:
    await node.start()
    await node.write(40)
    await node.group.snapshot()
    await node.settle()
    await node.write(10)
    await node.start()
    await node.write(10)  # They would overwrite a page that was taken for free.
    await node.repeat("pages_resumed")
    assert not (await node.group.inspect()).activity.counters.snapshots_restored
    assert len(set(map(repr, node.results.values()))) == len(node.results)


async def test_checkpoints_follow_the_log_without_a_snapshot(node: Node) -> None:
    node.policy = SnapshotPolicy(entries=100)
    await node.start()
    await node.write(60)
    await node.settle()
    assert node.files("*.snap")
    assert (await node.group.inspect()).snapshot is None


async def test_large_state_in_memory_is_not_rewritten_more_often_than_without_keys(
    node: Node,
) -> None:
    node.policy = SnapshotPolicy(entries=200, size=400_000)
    await node.start()
    await node.group.execute(Tally.grow(8500))
    await node.write(45)
    await node.checkpoint()
    before = node.files("*.snap")
    await node.write(120)
    await node.settle()
    assert node.files("*.snap") == before != []


async def test_checkpoint_is_deleted_once_the_state_outweighs_the_keys(node: Node) -> None:
    await node.start()
    await node.write(20)
    await node.checkpoint()
    assert node.files("*.snap")
    await node.group.execute(Tally.grow(500_000))
    await node.group.snapshot()
    await node.settle()
    assert not node.files("*.snap")
    await node.start()
    await node.repeat()


async def test_checkpoint_never_overlaps_a_snapshot_of_the_machine(node: Node) -> None:
    node.kind = "StateMachine"
    await node.start()
    await node.write(20)
    snapshot, running, overlaps = Counter.snapshot, list[Counter](), list[bool]()

    def alone(machine: Counter) -> Iterator[bytes]:
        overlaps.append(bool(running))
        running.append(machine)
        yield from snapshot(machine)
        running.pop()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Counter, "snapshot", alone)
        await node.group.snapshot()
        await node.settle()
    assert overlaps == [False, False]


async def test_durable_machine_resumes_with_the_keys_of_a_checkpoint(node: Node) -> None:
    node.kind = "durable"
    await node.start()
    await node.write(20)
    await node.checkpoint()
    await node.group.execute(Counter.Increment())
    saved = DurableCounter.saved.copy()
    await node.start()
    assert DurableCounter.saved == saved
    await node.write(10)
    await node.repeat()


async def test_durable_machine_replays_a_key_that_follows_its_checkpoint(node: Node) -> None:
    node.kind = "durable"
    await node.start()
    await node.write(20)
    await node.checkpoint()
    await node.write(1)
    await node.start()
    await node.repeat("pages_resumed")


@pytest.mark.slow
async def test_changed_place_of_rows_replaces_the_checkpoint(node: Node) -> None:
    for kind in ("Machine", "Machine with rows", "Machine"):
        node.kind = kind
        await node.start()
        await node.write(20)
        await node.repeat()
        await node.checkpoint()


@pytest.mark.slow
@pytest.mark.parametrize("node", KINDS, indirect=True)
async def test_unreadable_page_is_rebuilt_and_makes_no_key_new(node: Node) -> None:
    await node.start()
    await node.write(30)
    flip_bits(node.directory)
    await node.repeat("pages_corrupt")
    await until(lambda: len(node.files("pages")) == 1)


async def test_snapshot_that_meets_an_unreadable_page_is_not_recorded(node: Node) -> None:
    await node.start()
    await node.write(30)
    flip_bits(node.directory)
    with pytest.raises(Exception, match=r"corrupt|store failed"):
        await node.group.snapshot()
    await node.repeat("pages_corrupt")
    await node.group.snapshot()
    await node.stop()
    shutil.rmtree(node.directory / "pages")
    await node.start()
    await node.repeat()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["Machine", "StateMachine"])
async def test_follower_rebuilds_an_unreadable_page_and_a_late_one_streams_a_snapshot(
    trio: list[Node], kind: str
) -> None:
    await start_all(trio, kind)
    leader, follower, late = sorted(trio, key=lambda each: not each.group.is_leader)
    await late.stop()
    await leader.write(30)
    await follower.repeat()
    flip_bits(follower.directory)
    await follower.repeat("pages_corrupt")
    for each in leader, follower:
        await each.group.snapshot()
    await late.start(bootstrap=addresses_of(leader))
    await late.repeat()
    report = await late.group.inspect()
    assert report.activity.counters.snapshots_restored == 1
    assert report.page_file_bytes


async def test_full_disk_keeps_pages_in_memory(node: Node) -> None:
    await node.start()
    with pytest.MonkeyPatch.context() as patch:
        full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        patch.setattr(page_file, "write_at", Mock(side_effect=full))
        await node.write(30)
        await node.repeat()
        assert await node.problems() == ["pages_not_written"]
    await node.write(10)
    assert not await node.problems()
    await node.checkpoint()
    await node.start()
    await node.repeat("pages_resumed")


async def test_pages_are_encrypted_and_a_new_key_replaces_them(node: Node) -> None:
    old, new = EncryptionKey.generate(), EncryptionKey.generate()
    await node.start(encryption_key=old)
    await node.write(30)
    await node.checkpoint()
    [before] = node.files("pages")
    assert not holders(node.directory)
    await node.start(encryption_key=new, previous_encryption_keys=[old])
    assert not before.exists()
    await node.repeat()
    await node.checkpoint()
    await node.start(encryption_key=new)
    await node.repeat("pages_resumed")


@pytest.mark.slow
async def test_purge_erases_results_from_the_file_and_its_checkpoint(node: Node) -> None:
    await node.start()
    await node.write(31)
    await node.checkpoint()
    assert len(holders(node.directory / "pages")) == 2
    await node.group.purge()
    assert not holders(node.directory)
    for key in node.results:
        with pytest.raises(ResultUnavailable):
            await node.send(key)
    assert node.machine.count == len(node.results)


@pytest.mark.slow
async def test_purge_erases_the_file_of_an_earlier_run_that_no_checkpoint_names(node: Node) -> None:
    await node.start()
    await node.write(31)
    await node.group.reconfigure(idempotency_period=1)
    while applier_of(node.group).sessions.keys.uses_file:
        await asyncio.sleep(0.1)
        await node.group.execute(Tally.grow(0))  # Only an entry lets keys expire.
    with pytest.MonkeyPatch.context() as patch:  # As if a few keys had kept the table in use.
        patch.setattr(PageFiles, "_is_worthwhile", Mock(return_value=True))
        await node.checkpoint()
    await node.start()
    await node.group.snapshot()
    await node.settle()
    assert holders(node.directory / "pages")
    await node.group.purge()
    assert not holders(node.directory)


async def test_reset_deletes_the_pages_of_keys(node: Node) -> None:
    await node.start()
    await node.write(20)
    await node.stop()
    assert node.files()
    await asyncio.to_thread(lambda: [*apply_reset(plan_reset("sqlite", data_dir=node.directory))])
    assert not node.files()


async def test_restored_backup_has_the_keys_and_their_results(node: Node) -> None:
    await node.start()
    await node.write(30)
    await node.group.snapshot()
    await node.write(5)
    await node.group.backup(path := node.directory.with_name("backup"))
    await node.stop()
    node.directory = node.directory.with_name("restored")
    target = ["sqlite", "--data-dir", str(node.directory), "--new-cluster", "--yes"]
    assert await asyncio.to_thread(main, ["log", "restore", str(path), *target]) == 0
    await node.start()
    await node.repeat()
    assert node.files("pages")


async def test_status_warns_before_a_result_is_dropped_and_while_one_is(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = Mock(total=600_000, free=1 << 40)
    monkeypatch.setattr(shutil, "disk_usage", Mock(return_value=volume))
    await node.start()
    assert (await node.group.inspect()).idempotency_result_budget_bytes == 60_000
    while not await node.problems():
        await node.write(2)
    assert await node.problems() == ["idempotency_results_nearly_full"]
    await node.repeat()
    await node.write(30)
    assert await node.problems() == ["idempotency_results_dropped"]
    report = await node.group.inspect()
    assert report.idempotency_results_dropped
    assert _find_obstacle(report, 1, 0) is None
    assert 48_000 <= report.idempotency_result_bytes <= 60_000
    with pytest.raises(ResultUnavailable):
        await node.send("key 0")


async def test_log_in_memory_has_no_file_and_reports_many_keys(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mosaik.services.status.problems.idempotency._MANY_KEY_BYTES", 1000)
    node.storage = "memory"
    await node.start()
    assert "idempotency_keys_in_memory" not in await node.problems()
    await node.write(30)
    await node.repeat()
    assert "idempotency_keys_in_memory" in await node.problems()
    assert (await node.group.inspect()).idempotency_result_budget_bytes == pages.MEMORY_BUDGET
    assert not node.files()


async def test_status_names_the_share_that_is_nearly_full(node: Node) -> None:
    node.settings["max_idempotency_keys"] = 100
    await node.start()
    await node.write(23)
    assert not await node.problems()
    await node.write(1)
    [problem] = (await node.group.inspect()).problems
    assert problem.message.startswith("A caller that passes no scope has 24 ")
    await node.write(6)
    assert await node.problems() == ["idempotency_keys_full"]
    with pytest.raises(TooManyKeys, match=r"share of 30 .* \(30% of max_idempotency_keys = 100\)"):
        await node.write(1)


async def test_full_scope_only_warns_hides_no_wider_limit_and_holds_up_no_restart(
    node: Node,
) -> None:
    async def use(scope: str, count: int) -> list[tuple[str, str]]:
        for number in range(count):
            await node.group.execute(node.command, idempotency_key=(scope, number))
        report = await node.group.inspect()
        assert _find_obstacle(report, 1, 0) is None
        return [(each.code, each.severity) for each in report.problems]

    node.settings["max_idempotency_keys"] = 30
    await node.start()
    scope_full = "idempotency_scope_full", "warning"
    assert await use("eve", 9) == [scope_full]
    assert await use("ann", 7) == [scope_full, ("idempotency_keys_nearly_full", "warning")]
    assert await use("bob", 4) == [("idempotency_keys_full", "critical"), scope_full]


BUGS: dict[Any, Change] = {
    test_group_with_few_keys_has_no_file_and_no_checkpoint: returns(PageFiles._is_worthwhile, True),
    test_restart_resumes_keys_from_a_checkpoint: edits(
        PageFile.keep_only, "self._end = block + (1 << _order_of(size))", "self._end = 1"
    ),
    test_checkpoints_follow_the_log_without_a_snapshot: skips(PageFiles.on_applied),
    test_checkpoint_never_overlaps_a_snapshot_of_the_machine: edits(
        SnapshotManager._write_and_record,
        "self.page_files.want_checkpoint()",
        "asyncio.ensure_future(self.page_files.take_checkpoint())",
    ),
    test_large_state_in_memory_is_not_rewritten_more_often_than_without_keys: edits(
        PageFiles._take, "capture.machine_size", "0"
    ),
    test_durable_machine_resumes_with_the_keys_of_a_checkpoint: edits(
        PageFiles.read_sessions, "await self._read(opened, None)", "None"
    ),
    test_durable_machine_replays_a_key_that_follows_its_checkpoint: returns(
        SessionImage.needs_result_after, False
    ),
    test_unreadable_page_is_rebuilt_and_makes_no_key_new: edits(
        PageFile.read, 'raise self._condemn(f"block {block} fails its checksum")', "pass"
    ),
    test_purge_erases_results_from_the_file_and_its_checkpoint: edits(
        Purger._rebuild_pages, "files.is_used", "files.has_rows"
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("check", BUGS)
async def test_planted_bug_is_found(
    check: Any, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    BUGS[check].plant(monkeypatch)
    failures = AssertionError, GroupTerminated, OutcomeUnknown, ResultUnavailable, TimeoutError
    with pytest.raises(failures):
        await check(node)

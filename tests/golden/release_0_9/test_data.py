"""Data that needs the conversion of 0.10.0 is refused unchanged, and all other data of 0.9.0 works.

``prepared`` has the nodes as 0.9.0 left them, and `record` says what 0.10.0 then did in ``pinned-0.9``.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import chdir
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from mosaik import GroupTerminated, Operator
from mosaik.admin.backup import back_up_store
from mosaik.admin.copy import copy_store
from mosaik.admin.force_new.plan import make_plan
from mosaik.admin.rebind import rebind_store
from mosaik.admin.repair import repair_stores
from mosaik.admin.restore import restore_store
from mosaik.admin.snapshots import SnapshotFiles
from mosaik.cli import main as mosaik
from mosaik.errors import NotRetained, StorageMismatch
from mosaik.groups.runtime import lifecycle
from mosaik.groups.runtime.machine import apply
from mosaik.machines import Counter
from mosaik.state import StateReader
from mosaik.storage.backup.format import check_backup, read_snapshot
from mosaik.storage.contract import LogIdentity
from mosaik.storage.offline import open_offline
from tests.admin.test_rewind import restore
from tests.golden import unpack
from tests.golden.release_0_9.machines import Depot
from tests.golden.release_0_9.record import running
from tests.groups.runtime.snapshots.harness import corrupt, files
from tests.waiting import until

STEPS = r"written by mosaik 0\.9.*with 0\.10\.0.*`mosaik snapshot`"
#: A `Machine` and a `Counter` that 0.10.0 never ran, and a `Machine` of which it took no snapshot.
OLD = ("old/depot", "old/counter", "opened")
#: The indices of the two snapshots of ``depot``.
OLD_INDEX, NEW_INDEX = 10, 18


@pytest.fixture(autouse=True)
def unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    unpack("pinned-0.9")
    Path("old").mkdir()
    with chdir("old"):
        unpack("prepared")


def stored(name: str) -> list[Any]:
    with open_offline("sqlite", data_dir=Path(name)) as store:
        log = store.log(store.logs()[0])
        snapshots = [each.read_bytes() for each in files(Path(name))]
        return [log.identity, log.hard_state, log.last_pruned, log.last_id, log.snapshot, snapshots]


def url_of(name: str) -> str:
    return f"sqlite:///{Path(name, 'sqlite.db').absolute()}"


def copy(name: str) -> object:
    return copy_store("sqlite", url_of("."), data_dir=Path(name))


def repair(name: str) -> object:
    return repair_stores([url_of(name)], lambda _: None)


def recover(name: str) -> object:
    return make_plan([url_of(name)])


def rebind(name: str) -> object:
    old: LogIdentity = stored(name)[0]
    new = replace(old, group=bytes(len(old.group)))
    return rebind_store("sqlite", Path(name), new, Depot() if "counter" not in name else Counter())


@pytest.mark.parametrize("name", [*OLD, "old/voided", "old/bootstrapped"])
async def test_node_refuses_old_data_unchanged(name: str) -> None:
    before = stored(name)
    with pytest.raises(GroupTerminated, match=STEPS) as error:
        async with running(name, Counter() if name in ("old/counter", "old/voided") else Depot()):
            pass
    assert isinstance(error.value.__cause__, StorageMismatch)
    assert stored(name) == before


async def test_restore_refuses_old_snapshot_that_was_unreadable_at_the_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lifecycle, "refuse_old_data", AsyncMock())
    monkeypatch.setattr(lifecycle, "refuse_unpinned", AsyncMock())
    with pytest.raises(GroupTerminated, match=STEPS):
        async with running("opened", Depot()):
            pass


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", OLD)
@pytest.mark.parametrize("tool", [copy, repair, recover, rebind])
def test_tool_refuses_old_data_unchanged(tool: Callable[[str], object], name: str) -> None:
    before = stored(name)
    with pytest.raises(StorageMismatch, match=STEPS):
        tool(name)
    assert stored(name) == before
    assert not Path("sqlite.db").exists()


@pytest.mark.parametrize("name", OLD)
def test_old_data_can_be_inspected_and_is_backed_up_as_it_is(name: str) -> None:
    for command in ("inspect", "verify", "dump"):
        assert mosaik(["log", command, "sqlite", "--data-dir", name]) == 0
    backup, _, (log,) = back_up_store("sqlite", Path("backup"), data_dir=Path(name), history=True)
    _, hard_state, *_, snapshots = stored(name)
    assert log.hard_state == hard_state
    assert b"".join(read_snapshot(backup, log)) == snapshots[-1]
    with pytest.raises(StorageMismatch, match=STEPS):
        restore_store(backup, check_backup(backup), "sqlite", data_dir=Path("new"))
    assert not Path("new").exists()


@pytest.mark.parametrize("backup", ["opened.backup", "history.backup"])
async def test_backup_that_starts_at_an_old_snapshot_is_neither_rewound_nor_read(
    backup: str,
) -> None:
    with pytest.raises(StorageMismatch, match=STEPS):
        await restore(Path(backup), Path("new"), OLD_INDEX, dry_run=True)
    with pytest.raises(StorageMismatch, match=STEPS):
        StateReader(backup)


async def test_new_member_catches_up_through_unpinned_records() -> None:
    async with running("depot", Depot()) as (network, group):
        state = await group.query(Depot.describe())
        async with running("new", Depot(), network) as (_, joined):
            assert await joined.query(Depot.describe()) == state


async def test_plain_machine_starts_from_its_snapshot_of_0_9() -> None:
    async with running("counter", Counter()) as (_, group):
        assert await group.query(Counter.Value()) == 2


@pytest.mark.slow
@pytest.mark.parametrize("is_online", [True, False])
async def test_history_begins_after_a_retained_old_snapshot_and_says_so(
    is_online: bool, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The conversion of the schema would add a third snapshot.
    monkeypatch.setattr(apply, "is_conversion", Mock(return_value=False))
    async with running("depot", Depot()) as (_, group):
        state = await group.query(Depot.describe())
        assert "pear" in state
        await group.backup("online", history=True)
    assert len(files(Path("depot"))) == 2
    if not is_online:
        caplog.clear()
        back_up_store("sqlite", Path("offline"), data_dir=Path("depot"), history=True)
    assert "at the next snapshot" in caplog.text
    backup = Path("online" if is_online else "offline")
    assert StateReader(backup).first_index == NEW_INDEX
    with pytest.raises(NotRetained, match=f"from index {NEW_INDEX}"):
        await restore(backup, Path("new"), NEW_INDEX - 1)
    await Operator.restore(backup, "sqlite", data_dir="new", new_cluster=True)
    async with running("new", Depot()) as (_, group):
        assert await group.query(Depot.describe()) == state


def test_tools_skip_a_retained_old_snapshot_of_a_machine_without_attributes() -> None:
    snapshots, identity = SnapshotFiles("sqlite", Path("depot")), stored("depot")[0]
    old, _ = snapshots.list_valid(identity)
    old_file, new_file = files(Path("depot"))
    # This is what 0.9 recorded of such a machine, and also of a plain `StateMachine`.
    record = replace(old.metadata.machine, defaults=(), types=())
    snapshots.rewrite(identity, old, identity, replace(old.metadata, machine=record))
    old_file.unlink()
    _, _, (log,) = back_up_store("sqlite", Path("backup"), data_dir=Path("depot"), history=True)
    assert log.snapshot is not None
    assert log.snapshot.last_included.index == NEW_INDEX
    corrupt(new_file)
    before = stored("depot")
    with pytest.raises(StorageMismatch, match=STEPS):
        copy("depot")
    repair("depot")
    assert stored("depot") == before


async def test_retained_old_snapshot_is_deleted_once_the_log_is_pruned_beyond_it() -> None:
    oldest = files(Path("depot"))[0]
    async with running("depot", Depot()) as (_, group):
        for name in "ab":
            await group.execute(Depot.add(name))
            await group.snapshot()
    assert not oldest.exists()


async def test_corrupt_snapshot_is_not_replaced_by_a_retained_old_one(
    caplog: pytest.LogCaptureFixture,
) -> None:
    corrupt(files(Path("depot"))[-1])
    before = stored("depot")
    for tool in (copy, recover, rebind):
        with pytest.raises(StorageMismatch, match=STEPS):
            tool("depot")
    repair("depot")
    assert stored("depot") == before
    with pytest.raises(GroupTerminated, match="no snapshot can replace"):
        async with running("depot", Depot()):
            pass
    assert "only 0.10.0 can start from it" in caplog.text
    assert stored("depot")[-2:] == before[-2:]


async def test_member_declines_an_old_snapshot_from_a_peer() -> None:
    backup = Path("opened.backup")
    (log,) = check_backup(backup).logs
    assert log.snapshot is not None

    async def blocks() -> AsyncIterator[bytes]:
        for block in read_snapshot(backup, log):
            yield block

    async with running("new", Depot()) as (_, group):
        with pytest.raises(StorageMismatch, match=STEPS):
            await group._running.snapshots.receive(log.snapshot, blocks())
        await group.execute(Depot.add("kiwi"))
        assert not group._running.snapshots.require_inventory().valid
        await until(lambda: not files(Path("new")))


async def test_converted_history_may_hold_old_events_until_it_has_dropped_them() -> None:
    async with running("depot", Depot()) as (_, group):
        await group.query(Depot.describe())
        machine: Any = group._running.machine
        runner = machine._mosaik_runner
        runner.history.drop_before(3)  # The third and last event of 0.9 remains.
        assert runner.may_hold_old_events()
        runner.history.drop_before(4)
        assert not runner.may_hold_old_events()

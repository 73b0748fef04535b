"""Data that 0.9.0 wrote is converted, or refused unchanged. `record` says what each node did."""

import asyncio
import decimal
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from mosaik import GroupTerminated, Operator
from mosaik.admin.backup import back_up_store
from mosaik.coordination import watch
from mosaik.errors import CodecError, ConfigError, GroupMismatch, StorageMismatch
from mosaik.groups.runtime import old_log
from mosaik.machines import Counter
from mosaik.machines.machine.evaluation.old_snapshot import convert
from mosaik.primitives.hard_state import WriteBatch
from mosaik.state import StateReader
from mosaik.storage.backup.format import check_backup
from mosaik.storage.offline import open_offline
from mosaik.testing import MachineHarness
from tests.admin.test_rewind import restore
from tests.golden import unpack
from tests.golden.nodes import check_node
from tests.golden.release_0_9.machines import Brittle, Depot
from tests.golden.release_0_9.record import NAMES, running
from tests.groups.runtime.snapshots.harness import corrupt, files
from tests.waiting import until


@pytest.fixture(autouse=True)
def unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    unpack("prepared")


def stored(name: str) -> list[Any]:
    with open_offline("sqlite", data_dir=Path(name)) as store:
        log = store.log(store.logs()[0])
        snapshots = [each.read_bytes() for each in files(Path(name))]
        return [log.hard_state, log.last_pruned, log.last_id, log.snapshot, snapshots]


def mark_as_old(name: str) -> None:
    with open_offline("sqlite", data_dir=Path(name)) as store:
        log = store.log(store.logs()[0])
        log.write(WriteBatch(hard_state=replace(log.hard_state, log_format=0)))


async def assert_refused(name: str, machine: Any, reason: str) -> None:
    before = stored(name)
    with pytest.raises(GroupTerminated, match=reason) as error:
        async with running(name, machine):
            pass
    assert isinstance(error.value.__cause__, StorageMismatch)
    assert stored(name) == before


async def test_snapshot_of_a_machine_keeps_state_events_and_timers_and_runs_no_hook() -> None:
    model = MachineHarness(Depot)
    for name in NAMES:
        model.execute(Depot.add(name))
    async with running("depot", Depot()) as (_, group):
        assert await group.query(Depot.describe()) == model.query(Depot.describe())
        events = watch(group, "added", type=str, since=0)
        assert tuple([(await anext(events)).value for _ in NAMES]) == NAMES
        await asyncio.sleep(6)
        hooks, ticks = await group.query(Depot.progress())
        assert hooks == ["migrate", "new cluster"]
        assert ticks > 1
        await until(lambda: group._running.activity.counters.snapshots_taken)


async def test_converted_machine_refuses_code_that_would_hide_an_attribute() -> None:
    async with running("depot", Depot()) as (_, group):
        await asyncio.sleep(1)
        await group.snapshot()
    with patch.dict(Depot.__annotations__):
        del Depot.__annotations__["names"]

        class Edited(Depot):
            pass

    with pytest.raises(GroupTerminated, match="names was removed or renamed") as error:
        async with running("depot", Edited()):
            pass
    assert isinstance(error.value.__cause__, GroupMismatch)


@pytest.mark.parametrize(
    ("name", "machine", "reason"),
    [
        ("bootstrapped", Depot, "entry 2 depends on the code of a Machine"),
        ("migrated", Depot, "depends on the code of a Machine"),
        ("shared", Depot, r"both Depot.items\['fig'\] and Depot.items\['alias'\]"),
        ("voided", Counter, "voids a failed command"),
    ],
)
async def test_log_that_needs_the_old_release_is_refused_unchanged(
    name: str, machine: Any, reason: str
) -> None:
    await assert_refused(name, machine(), reason)


async def test_commands_are_not_replayed_until_the_decimal_contexts_agree() -> None:
    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        await assert_refused(
            "counter", Brittle(), r"rounding of decimal\.getcontext.*DefaultContext"
        )
        with patch.object(decimal, "DefaultContext", decimal.getcontext()):
            async with running("counter", Brittle()) as (_, group):
                assert await group.query(Counter.Value()) == 2


async def test_log_of_a_built_in_machine_opens_in_any_decimal_context() -> None:
    with decimal.localcontext(prec=2):
        async with running("counter", Counter()) as (_, group):
            assert await group.query(Counter.Value()) == 2


async def test_covered_commands_are_pruned_if_the_decimal_contexts_differ() -> None:
    async with running("new", Brittle()) as (_, group):
        await group.execute(Counter.Increment(1))
        await group.snapshot()
    mark_as_old("new")
    with decimal.localcontext(prec=2):
        async with running("new", Brittle()) as (_, group):
            assert await group.query(Counter.Value()) == 1
    hard_state, last_pruned, *_ = stored("new")
    assert last_pruned.index >= hard_state.first_command > 0


async def test_refusal_advises_a_reset_of_one_log_and_only_under_a_leader() -> None:
    await assert_refused("migrated", Depot(), "Only if .* shows a leader .* log reset .*--group")


@pytest.mark.parametrize(("name", "machine"), [("depot", Depot), ("counter", Counter)])
async def test_log_with_corrupt_snapshot_is_neither_pruned_nor_replayed(
    name: str, machine: Any
) -> None:
    corrupt(files(Path(name))[-1])
    await assert_refused(name, machine(), "its snapshot cannot be used")


async def test_new_member_with_fixed_code_does_not_apply_a_voided_command() -> None:
    async with (
        running("counter", Counter()) as (network, old),
        running("new", Counter(), network) as (_, new),
    ):
        assert [await each.query(Counter.Value()) for each in (old, new)] == [2, 2]


async def test_point_between_a_failed_command_and_its_void_is_refused() -> None:
    backup = back_up_store("sqlite", Path("backup"), data_dir=Path("voided")).path
    with pytest.raises(ConfigError, match="--until 3"):
        await restore(backup, Path("new"), 4)
    await restore(backup, Path("new"), 3)
    async with running("new", Counter()) as (_, group):
        assert await group.query(Counter.Value()) == 1


@pytest.mark.slow
async def test_backup_of_the_old_release_is_restored_to_a_point() -> None:
    await Operator.restore(
        "plain.backup",
        "sqlite",
        data_dir="new",
        new_cluster=True,
        groups=[log.identity.group.hex() for log in check_backup(Path("plain.backup")).logs],
        until="2100-01-01T00:00Z",
    )
    await check_node(Path("keys"), Path("new"), "plain", is_new_cluster=True)


async def test_backup_with_history_keeps_the_snapshot_that_an_old_log_needs() -> None:
    backup, _, (log,) = back_up_store(
        "sqlite", Path("backup"), data_dir=Path("depot"), history=True
    )
    await restore(backup, Path("new"), log.last_id.index - 1)
    async with running("new", Depot()) as (_, group):
        assert "plum" in await group.query(Depot.describe())


async def test_history_that_starts_at_an_old_snapshot_is_refused_with_a_remedy() -> None:
    async with running("depot", Depot()) as (_, group):
        await group.snapshot()
        await group.execute(Depot.add("kiwi"))
        await group.backup("whole", history=True)
        await group.backup("newest")
    with pytest.raises(GroupMismatch, match="without --history"):
        StateReader("whole").state()
    assert [each.key for each in StateReader("newest").history("items")] == ["kiwi"]


async def test_log_is_searched_only_at_the_first_start() -> None:
    with patch.object(old_log, "adopt", wraps=old_log.adopt) as adopt:
        for name in ("counter", "counter", "new", "new"):
            async with running(name, Counter()):
                assert adopt.call_count == 1


async def test_upgraded_log_opens_after_the_old_release_has_rewritten_its_hard_state() -> None:
    async with running("new", Depot()) as (_, group):
        await group.execute(Depot.add("kiwi"))
    mark_as_old("new")
    async with running("new", Depot()) as (_, group):
        assert "kiwi" in await group.query(Depot.describe())


@pytest.mark.parametrize(
    ("chunks", "reason"), [([b"\0", b"more"], "an override"), ([b"gone\0"], "attribute 'gone'")]
)
def test_conversion_refuses_state_that_it_would_drop(chunks: list[bytes], reason: str) -> None:
    with pytest.raises(CodecError, match=reason):
        convert(Depot()._mosaik_runner, iter(chunks), 1)

"""The warnings of a node whose memory or disk is running out."""

import asyncio
import threading
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConsensusConfig, GroupKey
from mosaik._system.disk_space import Volume, measure_volume
from mosaik._system.memory import MemoryLimit
from mosaik.cli.cluster.status import _find_obstacle
from mosaik.groups import ResourceReport
from mosaik.machines import KeyValue, Map
from mosaik.machines.key_value import Put
from mosaik.services.leadership import _is_ready
from mosaik.services.status import resources
from mosaik.services.status.build import describe_to_peer
from tests.monitoring.endpoint import Vault
from tests.replica.snapshots.sole_voter import QUICK, running
from tests.services.status.reports import codes, report_with
from tests.support.members import STABLE, AnyGroup, Members, Settings
from tests.support.probes import replica_of
from tests.waiting import until

MIB = 1 << 20
#: Each has 3 MiB more than its margin.
LIMITS = [MemoryLimit("machine", 9000 * MIB, 0), MemoryLimit("control group", 100 * MIB, 77 * MIB)]
VOLUME = Volume(1, 100 * MIB, 23 * MIB, 1000, 900)


@pytest.fixture(autouse=True)
def small_computer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resources, "_MEMORY_INTERVAL", 0.05)
    monkeypatch.setattr(resources, "_DISK_INTERVAL", 0.05)
    monkeypatch.setattr(resources, "memory_limits", lambda: LIMITS)
    use_volume(monkeypatch, VOLUME)


def use_volume(monkeypatch: pytest.MonkeyPatch, volume: Volume) -> None:
    def measure(_: Path) -> Volume:
        return volume

    monkeypatch.setattr(resources, "measure_volume", measure)


def measured(group: AnyGroup) -> dict[str, ResourceReport]:
    return {each.kind: each for each in replica_of(group).state.resources()}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["Machine", "KeyValue", "StateMachine"])
async def test_state_that_leaves_no_room_for_its_snapshot_is_reported(
    kind: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    machines: dict[str, tuple[Any, list[Any]]] = {
        "Machine": (Vault(), [Vault.store(key, MIB // 2) for key in "abcdefgh"]),
        "KeyValue": (KeyValue(), [Put(key, bytes(MIB)) for key in "abcd"]),
        "StateMachine": (Map(str, bytes), [Map.Insert(key, bytes(MIB)) for key in "abcd"]),
    }
    machine, commands = machines[kind]
    async with running(tmp_path, machine) as group:
        await until(lambda: len(measured(group)) == 3)
        assert codes(await group.inspect()) == []
        for each in commands:
            await group.execute(each)
        report = await report_with(group, lambda each: len(each.problems) == 2)
        assert codes(report) == ["memory_low", "disk_low"]
        assert "the control group has 23 of 100 MiB left, and a" in report.problems[0].message
        assert ('rows = "file"' in report.problems[0].remedy) == (kind == "Machine")
        assert str(tmp_path) in report.problems[1].message
    assert caplog.text.count("Memory is low") == 1


async def room_after_overwrites(groups: list[AnyGroup]) -> int:
    """Overwrite one value with 2 MiB in each group, and return the MiB of disk that snapshots need."""
    for group in groups:
        await group.when().online()
        await group.execute_many([Map.Insert("key", bytes(MIB // 8))] * 16)
    for _ in range(2):  # The first measurement may have begun too early.
        await measured_anew(groups[0])
    return measured(groups[0])["disk"].snapshot_room // MIB


async def measured_anew(group: AnyGroup) -> None:
    earlier = measured(group).get("disk")
    await until(lambda: measured(group).get("disk") is not earlier)


@pytest.mark.slow
async def test_log_that_no_snapshot_will_follow_needs_no_room(tmp_path: Path) -> None:
    async with running(tmp_path, Map(str, bytes), enabled=False) as group:
        assert await room_after_overwrites([group]) == 0


@pytest.mark.slow
async def test_logs_of_many_small_groups_do_not_add_up(members: Members) -> None:
    members.defaults.update(Settings(machine=lambda: Map(str, bytes), consensus=QUICK))
    first = await members.join(network={})
    for _ in range(2):
        await members.join(host=first.host, key=GroupKey.generate())
    assert await room_after_overwrites(members.groups) == 2


async def test_volume_without_inodes_is_reported_until_it_has_some(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_volume(monkeypatch, VOLUME._replace(available_inodes=150))
    async with running(tmp_path) as group:
        (problem,) = (await report_with(group, codes)).problems
        assert (problem.code, "150 of 1,000" in problem.message) == ("disk_low", True)
        use_volume(monkeypatch, VOLUME._replace(inodes=0, available_inodes=0))
        await report_with(group, lambda each: not each.problems)


async def test_disks_are_still_measured_while_the_share_of_the_backup_hangs(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = threading.Event()

    def measure(directory: Path) -> Volume:
        if directory != tmp_path:
            return VOLUME
        answers.wait()
        return VOLUME._replace(device=2)

    monkeypatch.setattr(resources, "measure_volume", measure)
    member = await members.join(
        network={},
        machine=KeyValue,
        consensus=ConsensusConfig(),
        steps=lambda builder: builder.with_backup(tmp_path.as_uri()),
    )
    group = member.group
    try:
        await measured_anew(group)
    finally:
        answers.set()
    await until(lambda: measured(group)["disk"].name == str(tmp_path))


async def test_lmdb_map_is_reported_before_it_is_full(tmp_path: Path) -> None:
    pytest.importorskip("lmdb")
    async with running(tmp_path, KeyValue(), "lmdb://?map_size=2MiB&max_map_size=2MiB") as group:
        for _ in range(8):
            await group.execute(Put("key", bytes(200_000)))
        (problem,) = (await report_with(group, codes)).problems
        assert (problem.code, "max_map_size" in problem.remedy) == ("disk_low", True)


async def test_each_volume_is_measured_and_only_that_of_the_snapshots_needs_room(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def measure(directory: Path) -> Volume:
        return VOLUME._replace(device=hash(directory.relative_to(tmp_path).parts[0]))

    monkeypatch.setattr(resources, "measure_volume", measure)
    (tmp_path / "log").mkdir()
    store, snapshots = f"sqlite://{tmp_path.as_uri()[7:]}/log/a.db", (tmp_path / "saved").as_uri()
    member = await members.start(
        network={},
        directory=tmp_path / "data",
        machine=KeyValue,
        storage=store,
        consensus=QUICK,
        snapshots={"url": snapshots},
    )
    await member.group.execute(Put("key", bytes(MIB)))

    def rooms() -> dict[str, int]:
        found = [
            each for each in member.network.monitor().status().resources if each.kind == "disk"
        ]
        return {Path(each.name).name: each.snapshot_room // MIB for each in found}

    await until(lambda: rooms() == {"data": 0, "log": 0, "saved": 1})


async def test_volume_that_hangs_stops_neither_the_group_nor_the_watch_of_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, released = threading.Event(), threading.Event()

    def hang(_: Path) -> Volume:
        asked.set()
        released.wait(60)
        return VOLUME

    monkeypatch.setattr(resources, "measure_volume", hang)
    try:
        async with running(tmp_path) as group:
            await until(asked.is_set)
            monkeypatch.setattr(resources, "memory_limits", lambda: [MemoryLimit("machine", 9, 9)])
            assert codes(await report_with(group, codes)) == ["memory_low"]
            assert "disk" not in measured(group)
    finally:
        released.set()


async def test_shortage_of_another_member_is_reported_but_holds_up_no_restart(
    members: Members,
) -> None:
    leader, short, _ = await members.form(3, STABLE)
    low = ResourceReport(kind="memory", name="machine", size=9, available=1, is_low=True)
    replica_of(short.group).state.resources = lambda: (low,)
    report = await report_with(leader.group, codes)
    assert [(each.code, each.peer) for each in report.problems] == [
        ("member_resources_low", short.peer.hex())
    ]
    assert _find_obstacle(report, 3, 0) is None
    assert _is_ready(describe_to_peer(replica_of(short.group)), 0), "leaders are still spread"


def test_warning_lasts_until_more_than_the_margin_is_back() -> None:
    latest: list[ResourceReport] = []
    verdicts: list[bool] = []
    for available in (21, 19, 21, 26):
        found = ResourceReport(kind="disk", name="a", size=100, available=available)
        latest = resources.judge([found], latest)
        verdicts.append(latest[0].is_low)
    assert verdicts == [False, True, True, False]


async def test_directory_that_does_not_exist_yet_is_on_the_volume_of_its_parent(
    tmp_path: Path,
) -> None:
    volume = await asyncio.to_thread(measure_volume, tmp_path / "a" / "b")
    assert volume.device == (await asyncio.to_thread(tmp_path.stat)).st_dev
    assert 0 < volume.available <= volume.size

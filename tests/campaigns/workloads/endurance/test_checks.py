"""The checks of the endurance run fail when they should."""

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from mosaik.primitives.ids import PeerId
from mosaik.state_machine.protocol.events import Event
from mosaik.streams import Gap
from mosaik.testing import Cluster
from tests.campaigns.workloads.endurance import clients, workload
from tests.campaigns.workloads.endurance.clients import Mirror
from tests.campaigns.workloads.endurance.member import Listener, Tick, fail_on_unhandled_error
from tests.campaigns.workloads.endurance.usage import Children, Usage, measure, trends
from tests.platforms import needs_linux


@pytest.mark.parametrize(
    ("resource", "leak"), [("memory", 0.03), ("descriptors", 0.05), ("disk", 0.01), (None, 0)]
)
def test_trends_find_a_small_leak_per_round_under_a_sawtooth(
    resource: str | None, leak: float
) -> None:
    samples: list[Usage] = []
    for number in range(300):
        usage = Usage(65 + number % 5, 28 + number % 7, 4 + number % 5)._asdict()
        samples.append(Usage(*(usage[name] + number * leak * (name == resource) for name in usage)))
    growing = [each.resource for each in trends({"node": samples}) if not each.is_flat]
    assert growing == ([resource] if resource else [])


@needs_linux("/proc")
def test_measure_counts_the_files_in_the_data_directory(tmp_path: Path) -> None:
    (tmp_path / "snapshots").mkdir()
    with (tmp_path / "snapshots" / "one").open("wb") as file:
        file.write(os.urandom(2 << 20))
        os.fsync(file)
    usage = measure(os.getpid(), tmp_path)
    assert usage.disk > 1
    assert usage.memory > 1
    assert usage.descriptors >= 3


@needs_linux("sh and ps")
def test_child_is_surplus_once_it_outlives_its_member() -> None:
    children, pipe = Children(), subprocess.PIPE
    with subprocess.Popen(["sh", "-c", "(echo; read _); true"], stdin=pipe, stdout=pipe) as member:
        assert member.stdout is not None
        member.stdout.readline()
        assert children.surplus([member.pid]) == 0
        member.kill()
        member.wait()
        assert children.surplus([member.pid]) == 1


@pytest.mark.parametrize("order", [(0, 2), (0, 1, 1), (1,), (0, 1, 2, 3)], ids=str)
def test_mirror_refuses_a_lost_or_repeated_event_and_a_falling_token(
    order: tuple[int, ...],
) -> None:
    events: list[Event[bytes | None]] = []
    for revision, token in enumerate((b"9", b"10", b"10", b"9"), 2):
        events.append(Event(revision, "data/fence", token, events[-1].item if events else None, 0))
    mirror = Mirror()
    for position in order[:-1]:
        mirror.apply(events[position])
    with pytest.raises(AssertionError):
        mirror.apply(events[order[-1]])


def test_listener_accepts_missing_items_only_after_a_gap() -> None:
    listener, producer = Listener(), PeerId("07" * 32)
    listener.on_tick(Tick(str(producer), 0, 1, 0))
    listener.on_gap(Gap(producer, 2))
    listener.on_tick(Tick(str(producer), 0, 4, 0))
    with pytest.raises(AssertionError):
        listener.on_tick(Tick(str(producer), 0, 6, 0))


def test_members_use_the_backend_without_a_fault_wrapper(tmp_path: Path) -> None:
    workload.configure(cluster := Cluster(tmp_path, storage="lmdb", instrumented=True))
    assert {node.settings["storage"]["url"] for node in cluster} == {"lmdb"}


async def test_error_in_a_callback_ends_the_run() -> None:
    asyncio.get_running_loop().call_soon(int, "not a number")
    with pytest.raises(AssertionError, match="Exception in callback"):
        async with asyncio.timeout(5):
            await fail_on_unhandled_error()


async def test_workload_that_stalls_without_an_error_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients, "TIMEOUT", 0.1)
    with pytest.raises(AssertionError, match="there are new reads"):
        await clients.Clients(3, 0).check_progress()

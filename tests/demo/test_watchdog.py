"""The demo waits for nodes that are slow, and gives up on nodes that are stuck."""

import asyncio
import os
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from examples.demo import watchdog as module
from examples.demo.watchdog import Activity, DemoStalled, Watchdog, activity_of
from tests.platforms import needs_linux

MAX_IDLE = 2


def watching(
    monkeypatch: pytest.MonkeyPatch, activity: Callable[[int], Activity], said: list[str]
) -> Watchdog:
    monkeypatch.setattr(module, "activity_of", activity)
    monkeypatch.setattr(module, "MAX_IDLE", MAX_IDLE)
    node = SimpleNamespace(name="node-1", is_running=True, process=SimpleNamespace(pid=1))
    cluster = MagicMock(directory=Path("here"))
    cluster.__iter__.return_value = [node]
    return Watchdog(cluster, said.append)


def computes(_pid: int) -> Activity:
    return Activity(cpu_seconds=time.monotonic() * 0.05)


def waits_for_the_disk(_pid: int) -> Activity:
    return Activity(is_busy=True)


def sends_heartbeats(_pid: int) -> Activity:
    return Activity(cpu_seconds=time.monotonic() * 0.01)


@pytest.mark.slow_variants
@pytest.mark.parametrize("activity", [computes, waits_for_the_disk])
async def test_watchdog_waits_for_a_busy_node_and_says_so(
    monkeypatch: pytest.MonkeyPatch, activity: Callable[[int], Activity]
) -> None:
    said: list[str] = []
    watchdog = watching(monkeypatch, activity, said)
    assert await watchdog.wait_for(asyncio.sleep(2 * MAX_IDLE, "online")) == "online"
    assert "still waiting" in said[0]


@pytest.mark.slow
async def test_acknowledgements_are_progress_of_the_group_but_not_of_one_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    watchdog = watching(monkeypatch, sends_heartbeats, [])

    async def acknowledge() -> None:
        for _ in range(3 * MAX_IDLE):
            await asyncio.sleep(0.9)
            watchdog.on_acknowledged()

    await watchdog.wait_for(acknowledge())
    (node,) = watchdog._cluster
    with pytest.raises(DemoStalled):
        await watchdog.wait_for(acknowledge(), node)


async def test_watchdog_names_the_step_when_all_nodes_are_idle(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    watchdog = watching(monkeypatch, sends_heartbeats, [])
    watchdog.report("waiting for a leader")
    with pytest.raises(DemoStalled, match=r"node-1.*for 2 s .*waiting for a leader.*logs in here"):
        await watchdog.wait_for(asyncio.sleep(2 * MAX_IDLE))


@needs_linux("/proc")
def test_activity_of_this_process_is_its_cpu_time() -> None:
    before = sum(os.times()[:2])
    activity = activity_of(os.getpid())
    assert before - 0.001 <= activity.cpu_seconds <= sum(os.times()[:2]) + 0.001
    assert activity.is_busy

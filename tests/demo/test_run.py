"""The demo's timeout for acknowledgements, tested on virtual time."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from examples.demo.run import TIMEOUT, DemoOptions, DemoReport, DemoStalled, _Killer
from tests.simulation.world.loop import VirtualLoop
from tests.simulation.world.scheduler import Scheduler

COUNT = 40


class KillerHarness:
    """A killer that waits for forty commands on a virtual-time event loop."""

    def __init__(self) -> None:
        self.scheduler = Scheduler()
        loop = VirtualLoop(  # type: ignore[abstract]  # it has no sockets and no processes
            self.scheduler, None, on_error=self._failed
        )
        cluster: Any = SimpleNamespace(nodes=[], directory=Path("here"))
        group: Any = SimpleNamespace(leader=None)
        report = DemoReport(backend="sqlite", nodes=3)
        with loop.as_running():
            self.killer = _Killer(DemoOptions(), cluster, group, report, cast("Any", None))
            self.waiting: asyncio.Task[None] = loop.create_task(
                self.killer._until("forty commands", lambda: self.killer._acknowledged >= COUNT)
            )

    def _failed(self, error: BaseException | None, message: str) -> None:
        raise AssertionError(message) from error


def test_each_acknowledgement_restarts_timeout() -> None:
    """Large commands on a slow disk are slow, but they are not a stall."""
    harness = KillerHarness()
    for number in range(1, COUNT + 1):
        harness.scheduler.at(number * 0.9 * TIMEOUT, harness.killer.on_acknowledged)
    harness.scheduler.run_until(COUNT * TIMEOUT)
    assert harness.waiting.result() is None


def test_wait_times_out_without_acknowledgement() -> None:
    harness = KillerHarness()
    harness.scheduler.at(5.0, harness.killer.on_acknowledged)
    harness.scheduler.run_until(5.0 + 0.99 * TIMEOUT)
    assert not harness.waiting.done()
    harness.scheduler.run_until(5.0 + 1.01 * TIMEOUT)
    with pytest.raises(
        DemoStalled, match=r"no command was acknowledged for 10 s while waiting for forty commands"
    ):
        harness.waiting.result()

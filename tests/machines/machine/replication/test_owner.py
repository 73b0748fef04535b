"""When `MachineLeader` lets the evaluator work."""

import asyncio
from math import inf
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from mosaik import Machine, command
from mosaik.machines.machine.replication.leader import owner, tip
from mosaik.machines.machine.replication.leader.owner import MachineLeader
from tests.replica.snapshots.sole_voter import running
from tests.support.fakes import FakeStore


@pytest.mark.parametrize(("seconds", "steps"), [(0.02, 2), (0.4, 1)])
def test_only_a_long_slice_is_followed_by_a_pause(seconds: float, steps: int) -> None:
    port = Mock(core=Mock(is_holding_messages=False))
    port.core.view.configuration.awaited_members = 0
    evaluator = Mock(deadline=-inf, queued_commands=1)
    runner = Mock(definition=Mock(code_files=None))  # It has no task that runs in a process.
    with (
        patch("asyncio.get_running_loop", return_value=Mock(time=lambda: seconds)),
        patch(f"{MachineLeader.__module__}.Evaluator", return_value=evaluator),
    ):
        leader = MachineLeader(port, Mock(), runner, Mock(is_readable=False), Mock(), Mock())
    for now in 0, seconds:
        leader.evaluate(port.core, now, 0)
    leader.schedule_work()
    assert evaluator.step.call_count == steps
    assert port.turns.request_by.called == (steps == 1)
    leader.evaluate(port.core, 1, 0)
    assert evaluator.step.call_count == steps + 1


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1


@pytest.mark.slow
async def test_slow_commands_wait_for_a_write_only_if_the_heartbeats_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the first command of a cluster changes the hard state."""
    monkeypatch.setattr(tip, "_SLICE_SECONDS", -1)
    monkeypatch.setattr(owner, "_LONG_SLICE", -1)
    store = FakeStore()
    async with running(tmp_path, Tally(), store) as group:
        for appended in (1, 3):
            last = group.log_position.index + appended
            store.gate.clear()
            try:
                batch = group.execute_many([Tally.add()] * 3)
                await group.when().log().reaches(last)
                await asyncio.sleep(5 * owner._PAUSE)
                assert group.log_position.index == last
            finally:
                store.gate.set()
            await batch

"""When `MachineLeader` lets the evaluator work."""

from math import inf
from unittest.mock import Mock, patch

import pytest

from mosaik.machines.machine.replication.leader.owner import MachineLeader


@pytest.mark.parametrize(("seconds", "steps"), [(0.02, 2), (0.4, 1)])
def test_only_a_long_slice_is_followed_by_a_pause(seconds: float, steps: int) -> None:
    port = Mock()
    evaluator = Mock(deadline=-inf)
    with (
        patch("asyncio.get_running_loop", return_value=Mock(time=lambda: seconds)),
        patch(f"{MachineLeader.__module__}.Evaluator", return_value=evaluator),
    ):
        leader = MachineLeader(port, Mock(), Mock(), Mock(is_readable=False), Mock())
    for now in 0, seconds:
        leader.evaluate(port.core, now, 0)
    leader.schedule_work()
    assert evaluator.step.call_count == steps
    assert port.turns.request_by.called == (steps == 1)
    leader.evaluate(port.core, 1, 0)
    assert evaluator.step.call_count == steps + 1

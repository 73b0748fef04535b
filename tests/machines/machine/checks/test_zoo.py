"""Each kind of type allows the values that are stored under it, and a restart returns them."""

from typing import Any

import pytest

from mosaik.machines.machine.checks.difference import Difference
from mosaik.testing import MachineHarness
from tests.machines.machine.checks import zoo

pytestmark = pytest.mark.slow


def test_values_of_every_kind_fit_their_schema_and_outlast_a_restart() -> None:
    machine = zoo.make_machine()
    harness: Any = MachineHarness(machine)
    harness.execute(machine.use())
    runner = harness.machine._mosaik_runner
    schema = runner.definition.description.state
    outside = Difference(None, schema, {})
    misfits = (outside.find_in_rows(name, runner.rows, lambda: None) for name in schema.attributes)
    assert [each for each in misfits if each is not None] == []
    before = harness.query(machine.everything())
    harness.restart()
    assert harness.query(machine.everything()) == before

"""Drives a `MachineHarness` that runs one of the `releases`."""

from typing import Any

from mosaik.testing import MachineHarness
from tests.groups.upgrades.releases import Edit, release

Harness = MachineHarness[Any]


def run(harness: Harness, statement: str) -> None:
    harness.execute(harness.machine.__class__.run(statement))


def read(harness: Harness, expression: str) -> Any:
    return harness.query(harness.machine.__class__.read(expression))


IMPORTS = "import deque", "import defaultdict, deque\nimport enum, pydantic"


def started(statement: str, *changes: Edit) -> Harness:
    harness: Harness = MachineHarness(release(IMPORTS, *changes))
    run(harness, statement)
    return harness


def deploy(harness: Harness, *changes: Edit, rollout: bool = False) -> None:
    harness.restart(release(IMPORTS, *changes), rollout=rollout)

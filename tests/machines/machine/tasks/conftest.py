"""Fixtures of the tests of tasks."""

from pathlib import Path

import pytest

from tests.groups.upgrades.support import Nodes
from tests.machines.machine.tasks.support import SCRIPT
from tests.support.fakes import World


@pytest.fixture(autouse=True)
def empty_script() -> None:
    SCRIPT.clear()


@pytest.fixture
def nodes(world: World, tmp_path: Path) -> Nodes:
    return Nodes(world, tmp_path)

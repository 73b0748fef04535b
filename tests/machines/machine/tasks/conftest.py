"""Fixtures of the tests of tasks."""

import pytest

from tests.groups.conftest import world
from tests.machines.machine.tasks.support import SCRIPT

__all__ = ["world"]


@pytest.fixture(autouse=True)
def empty_script() -> None:
    SCRIPT.clear()

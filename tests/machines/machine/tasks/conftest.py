"""Fixtures of the tests of tasks."""

from pathlib import Path

import pytest

from tests.groups.upgrades.support import on_sqlite
from tests.machines.machine.tasks.support import SCRIPT
from tests.support.members import Members


@pytest.fixture(autouse=True)
def empty_script() -> None:
    SCRIPT.clear()


@pytest.fixture
def members(members: Members, tmp_path: Path) -> Members:
    members.defaults.update(on_sqlite(tmp_path))
    return members

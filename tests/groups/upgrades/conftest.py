"""The settings of members that restart with other code."""

from pathlib import Path

import pytest

from tests.groups.upgrades.support import on_sqlite
from tests.support.members import Members


@pytest.fixture
def members(members: Members, tmp_path: Path) -> Members:
    members.defaults.update(on_sqlite(tmp_path))
    return members

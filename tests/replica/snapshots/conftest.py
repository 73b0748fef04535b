"""The fixture for tests with several members."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.replica.snapshots.members import Members
from tests.support.fakes import World


@pytest.fixture
def members(world: World, tmp_path: Path) -> Members:
    return Members(world, tmp_path)

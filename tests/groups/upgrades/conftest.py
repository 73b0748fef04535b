"""The fixture for a group whose nodes restart with other code."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.groups.upgrades.support import Nodes
from tests.support.fakes import World


@pytest.fixture
def nodes(world: World, tmp_path: Path) -> Nodes:
    return Nodes(world, tmp_path)

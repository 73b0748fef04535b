from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.services.purge.nodes import Nodes


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[Nodes]:
    nodes = Nodes(tmp_path)
    yield nodes
    for name in [*nodes.networks]:
        await nodes.stop(name)

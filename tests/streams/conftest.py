"""Nodes on an in-memory hub."""

from collections.abc import AsyncIterator

import pytest

from mosaik.streams import endpoint
from tests.streams.support import Nodes


@pytest.fixture
async def nodes(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Nodes]:
    monkeypatch.setattr(endpoint, "HEARTBEAT", 0.02)
    monkeypatch.setattr(endpoint, "MAX_SILENT", 10_000)
    nodes = Nodes()
    yield nodes
    await nodes.close()

"""Fixtures that several modules of group tests share."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from mosaik.groups.bonds import bootstrap_guard
from tests.groups.fakes import World


@pytest.fixture
def short_claim_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a node bootstrap soon although unreachable peers list its group."""
    monkeypatch.setattr(bootstrap_guard, "CLAIM_TIMEOUT", 0.1)


@pytest_asyncio.fixture
async def world() -> AsyncIterator[World]:
    """The shared transport and catalog of a test's nodes, which are closed afterwards."""
    world = World()
    yield world
    await world.close()

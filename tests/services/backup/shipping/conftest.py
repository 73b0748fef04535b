from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from tests.services.backup.shipping.members import Members


@pytest_asyncio.fixture
async def members(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Members]:
    started = Members(monkeypatch)
    yield started
    await started.world.close()

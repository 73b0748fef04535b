from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest_asyncio

from tests.etcd.support import GrpcClient, Member, connect, members


@pytest_asyncio.fixture
async def member(tmp_path: Path) -> AsyncIterator[Member]:
    async with members(tmp_path) as (member,):
        yield member


@pytest_asyncio.fixture
async def client(member: Member) -> AsyncIterator[GrpcClient]:
    async with connect(member.address) as client:
        yield client

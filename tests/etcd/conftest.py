from collections.abc import AsyncIterator

import pytest_asyncio

from tests.etcd.support import GrpcClient, connect, etcd_address, with_front
from tests.support.members import Member, Members


@pytest_asyncio.fixture
async def member(members: Members) -> Member:
    return await members.start(with_front())


@pytest_asyncio.fixture
async def client(member: Member) -> AsyncIterator[GrpcClient]:
    async with connect(etcd_address(member)) as client:
        yield client

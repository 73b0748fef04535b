"""A credential for each role, and their revocation."""

from tests.support.fakes import KEY
from tests.support.members import Member
from tests.support.probes import requests_of

READER = KEY.issue("reader", role="read")
WEB = KEY.issue("web", role="write")
OTHER = KEY.issue("other", role="write")
OPS = KEY.issue("ops", role="operator")


async def settled(member: Member) -> int:
    return await requests_of(member.group).catch_up()


async def revoke(member: Member, name: str) -> None:
    async with member.operator() as operator:
        await operator.revoke(name)

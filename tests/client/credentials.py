"""A credential for each role, and their revocation."""

from __future__ import annotations

from tests.client.member import KEY, Member, operator_of
from tests.support.probes import requests_of

READER = KEY.issue("reader", role="read")
WEB = KEY.issue("web", role="write")
OTHER = KEY.issue("other", role="write")
OPS = KEY.issue("ops", role="operator")


async def settled(node: Member) -> int:
    return await requests_of(node.group).catch_up()


async def revoke(node: Member, name: str) -> None:
    async with operator_of(node) as operator:
        await operator.revoke(name)

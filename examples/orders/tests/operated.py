"""The application, with endpoints through which the tests watch and upgrade a node."""

from typing import Any

import msgspec
from api import app, member
from fastapi import Response
from shop import Shop

from mosaik import Group


def embedded() -> Group[Any, Any, Any]:
    assert isinstance(member.group, Group)
    return member.group


@app.get("/status")
async def status() -> Response:
    report = await embedded().inspect()
    return Response(msgspec.json.encode(report), 200 if report.online else 503)


@app.get("/backlog")
async def backlog() -> int:
    return await member.group.query(Shop.backlog())


@app.post("/upgrade")
async def upgrade() -> int:
    return await embedded().upgrade()

"""The application, with endpoints through which the tests watch and upgrade a node."""

import msgspec
from api import app, member
from fastapi import Response
from shop import Shop


@app.get("/status")
async def status() -> Response:
    report = await member.group.inspect()
    return Response(msgspec.json.encode(report), 200 if report.online else 503)


@app.get("/backlog")
async def backlog() -> int:
    return await member.group.query(Shop.backlog())


@app.post("/upgrade")
async def upgrade() -> int:
    return await member.group.upgrade()

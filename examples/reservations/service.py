"""What both versions share: joining the group, HTTP statuses for errors, and operator endpoints."""

import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Annotated, Any

import msgspec
from fastapi import APIRouter, Depends, FastAPI, HTTPException, Request, Response
from fastapi.responses import JSONResponse

from mosaik import CommandFailed, Group, GroupKey, Machine, MosaikError, Network, Rejected
from mosaik.errors import VersionNotInForce


async def _replica(request: Request) -> Any:
    return request.app.state.group


#: An endpoint's parameter of this type receives the node's handle to the group.
Replica = Annotated[Group[Any, Any, Any], Depends(_replica)]
operations = APIRouter()


@operations.get("/status")
async def status(group: Replica) -> Response:
    """Describe this node. The status is 200 while it is online, so this is also a readiness check."""
    report = await group.inspect()
    body = msgspec.json.encode(report)
    return Response(body, 200 if report.online else 503, media_type="application/json")


@operations.post("/upgrade")
async def upgrade(group: Replica) -> int:
    """Put the version that all nodes run in force, and return it. This cannot be undone."""
    try:
        return await group.upgrade()
    except VersionNotInForce as error:  # Some node still runs older code.
        raise HTTPException(409, str(error)) from error


async def _error_response(_: Request, error: Exception) -> Response:
    match error:
        case Rejected():
            code = 409
        case VersionNotInForce():  # An addition that is not in force is also a `CommandFailed`.
            code = 422
        case CommandFailed():  # a bug in the machine, or a command that took too long
            code = 500
        case _:  # There is no quorum, or this node has stopped.
            code = 503
    return JSONResponse({"detail": str(error)}, code)


def create_app(machine: Machine) -> FastAPI:
    """Return an application that runs one replica of `machine` for as long as it serves."""

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
        key = GroupKey.from_file(os.environ["RESERVATIONS_KEY_FILE"])
        async with Network.from_config() as network:
            builder = network.groups().with_key(key).with_state_machine(machine)
            async with builder.join() as app.state.group:
                yield

    app = FastAPI(title="Reservations", lifespan=lifespan)
    app.add_exception_handler(MosaikError, _error_response)
    app.include_router(operations)
    return app

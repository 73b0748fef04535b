"""The web front. It keeps no state, so any number of copies can run."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import BackgroundTasks, FastAPI, Header, HTTPException
from jobs import Channel, Job, Jobs
from pydantic import BaseModel, Field
from worker import drain

from mosaik import Client, MosaikError
from mosaik.web import error_handler

client = Client.from_config("client.toml", machine=Jobs())


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncGenerator[None]:
    """Connect at startup, so that a wrong address or key shows at once."""
    async with client:
        yield


app = FastAPI(title="Job queue", lifespan=lifespan, exception_handlers={MosaikError: error_handler})


class Notification(BaseModel, extra="forbid"):
    """The body of `POST /jobs`."""

    channel: Channel
    text: str = Field(max_length=1000)
    priority: int = Field(default=0, ge=0, le=9)


@app.post("/jobs", status_code=202)
async def submit(
    body: Notification,
    x_user: Annotated[str, Header(min_length=1, max_length=200)],
    idempotency_key: Annotated[str, Header(min_length=1, max_length=200)],
    background: BackgroundTasks,
) -> dict[str, int]:
    """Add a job. A repeat with the same `Idempotency-Key` header adds none, and gets the same id.

    The proxy that authenticates the caller sets `X-User`. Each user has its own keys.
    """
    command = Jobs.submit(body.channel, body.text, body.priority)
    applied = await client.execute(command, idempotency_key=(x_user, idempotency_key))
    background.add_task(drain.delay)  # After the response: the job is safe even if Redis is down.
    return {"id": applied.result}


@app.get("/jobs/{job_id}")
async def read(job_id: int) -> Job:
    """Return a job. One that has ended is kept for a day."""
    job = await client.query(Jobs.job(job_id))
    if job is None:
        raise HTTPException(404, f"there is no job {job_id}")
    return job

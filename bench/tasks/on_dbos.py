"""A DBOS queue on a local PostgreSQL server, with one process for the worker and one for the callers."""

import json
import shutil
from collections.abc import AsyncGenerator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from psycopg import AsyncConnection

from bench.postgres import temporary_database
from bench.processes import NotRun
from bench.tasks.system import TaskSystem
from mosaik.testing import Process


@dataclass
class _Dbos:
    worker: Process
    callers: Process
    database: AsyncConnection[Any]

    async def enqueue(self, port: int) -> tuple[float, float]:
        called, acknowledged = await self.callers.request("enqueue", port=port)
        return called, acknowledged

    async def load(self, callers: int, until: float) -> int:
        return int(await self.callers.request("load", callers=callers, until=until, timeout=600))

    async def is_idle(self) -> bool:
        rows = await self.database.execute(
            "SELECT 1 FROM dbos.workflow_status WHERE status <> 'SUCCESS' LIMIT 1"
        )
        return not rows.rowcount

    async def pids(self) -> list[int]:
        rows = await self.database.execute(
            "SELECT pid FROM pg_stat_activity WHERE datname = current_database() "
            "AND backend_type = 'client backend' AND pid <> pg_backend_pid()"
        )
        return [self.worker.pid, self.callers.pid, *(pid for (pid,) in await rows.fetchall())]


@asynccontextmanager
async def running(
    directory: Path, *, python: str, server: str | None, options: Mapping[str, float]
) -> AsyncGenerator[TaskSystem]:
    """Run a queue with these options in a new database, or raise `NotRun`."""
    missing = NotRun("pass a Python that has the package `dbos` as --dbos-python")

    async def start(role: str) -> Process:
        command = [python, "-m", "bench.tasks.dbos_process", role, url, json.dumps(options)]
        process = Process(command, log=directory / f"{role}.log")
        stack.push_async_callback(process.kill)
        await process.start()
        if (await process.wait_for_event(lambda _: True, timeout=120))["event"] != "ready":
            raise missing
        return process

    if shutil.which(python) is None:
        raise missing
    async with AsyncExitStack() as stack:
        url = stack.enter_context(temporary_database(server))
        database = await AsyncConnection.connect(url, autocommit=True)
        stack.push_async_callback(database.close)
        if not _is_local_postgres(database.info.backend_pid):
            raise NotRun(
                "the server's processes are not visible, so pass a local one as --postgres"
            )
        yield _Dbos(await start("worker"), await start("callers"), database)


def _is_local_postgres(pid: int) -> bool:
    name = Path(f"/proc/{pid}/comm")
    return name.exists() and name.read_text().startswith("post")

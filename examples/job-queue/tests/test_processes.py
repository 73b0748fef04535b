"""Three nodes, Redis, the web front and a Celery worker, as real processes."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from mosaik.testing import Cluster, free_ports

EXAMPLE = Path(__file__).resolve().parents[1]
#: The edits of the README that make version 2.
VERSION_2 = {
    'PUSH = "push"\n': 'PUSH = "push"\n    SMS = "sms"\n\n    __since__ = {"SMS": 2}\n',
    'name="jobs"': 'name="jobs", version=2',
}


class Service:
    """The processes around the cluster. They run in `directory`, with the code of one release.

    Release 1 is the example itself. A later one is a directory with its own `jobs.py`.
    """

    def __init__(self, directory: Path, cluster: Cluster) -> None:
        self.directory, self.cluster = directory, cluster
        self.outbox = directory / "outbox"
        self.redis_port, self.web_port = free_ports(2)
        self.http = httpx.AsyncClient(base_url=f"http://127.0.0.1:{self.web_port}", trust_env=False)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, release: str = "release1") -> None:
        """Start a process, in place of an earlier one with that name."""
        self.kill(name)
        celery = [sys.executable, "-m", "celery", "--app=worker"]
        command = {
            "redis": ["redis-server", "--bind", "127.0.0.1", "--port", str(self.redis_port)],
            "web": [sys.executable, "-m", "uvicorn", "web:app", f"--port={self.web_port}"],
            "worker": [*celery, "worker", "--beat", "--concurrency=1", "--without-mingle"],
        }[name]
        environ = os.environ | {
            "PYTHONPATH": os.pathsep.join([str(self.directory / release), *sys.path]),
            "CELERY_BROKER_URL": f"redis://127.0.0.1:{self.redis_port}",
            "JOBS_VISIBILITY_TIMEOUT": "10",
            "MOSAIK_NETWORK__BOOTSTRAP": ",".join(str(node.address) for node in self.cluster),
        }
        self.processes[name] = subprocess.Popen(
            command, cwd=self.directory, env=environ, process_group=0
        )

    def kill(self, name: str) -> None:
        if process := self.processes.pop(name, None):
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    async def request(self, method: str, path: str, **options: Any) -> httpx.Response:
        """Repeat a request until it gets an answer other than 503, as a real caller would."""
        while True:
            with suppress(httpx.TransportError):
                response = await self.http.request(method, path, **options)
                if response.status_code != 503:
                    return response
            await asyncio.sleep(0.2)

    async def post(self, key: str, channel: str = "email", priority: int = 0) -> httpx.Response:
        body = {"channel": channel, "text": key, "priority": priority}
        headers = {"X-User": "ann", "Idempotency-Key": key}
        return await self.request("POST", "/jobs", json=body, headers=headers)

    async def submit(self, key: str, channel: str = "email", priority: int = 0) -> int:
        return int((await self.post(key, channel, priority)).raise_for_status().json()["id"])

    async def wait_for(self, job_id: int, state: str) -> Any:
        while True:
            job = (await self.request("GET", f"/jobs/{job_id}")).raise_for_status().json()
            if job["state"] == state:
                return job
            await asyncio.sleep(0.2)

    def delivered(self, channel: str) -> list[int]:
        return [int(line.split()[0]) for line in (self.outbox / channel).read_text().splitlines()]


@pytest.fixture
async def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Service]:
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    source = (EXAMPLE / "jobs.py").read_text()
    for old, new in VERSION_2.items():
        source = source.replace(old, new)
    for name in ("release2", "outbox"):
        (tmp_path / name).mkdir()
    (tmp_path / "release2" / "jobs.py").write_text(source)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    shutil.copy(EXAMPLE / "client.toml", tmp_path)

    cluster = Cluster(
        tmp_path / "data", machine="jobs:Jobs", network="job-queue", path=[EXAMPLE, tmp_path]
    )
    cluster.key.issue("app", role="write").write_file(tmp_path / "app.key")
    async with cluster:
        service = Service(tmp_path, cluster)
        try:
            await cluster.wait_online()
            service.start("redis")
            service.start("web")
            async with service.http:
                yield service
        finally:
            for name in list(service.processes):
                service.kill(name)


async def test_every_job_is_delivered_through_kills_and_an_upgrade(service: Service) -> None:
    async with asyncio.timeout(200):
        await submit_through_a_failover(service)
        await lose_a_worker_and_the_leader(service)
        await add_a_channel(service)


async def submit_through_a_failover(service: Service) -> None:
    async def submit_all() -> list[int]:
        return await asyncio.gather(
            *(service.submit(f"job {n}", priority=n % 3) for n in range(30))
        )

    await service.submit("job 0")
    leader = await service.cluster.leader()
    ids, _ = await asyncio.gather(submit_all(), leader.kill())
    await leader.start()
    assert sorted(ids) == list(range(1, 31))

    service.start("web")  # Another process gives the same results.
    assert await submit_all() == ids
    assert (await service.post("job 0", "push")).status_code == 409
    assert (await service.request("GET", f"/jobs/{2**64}")).status_code == 422

    service.start("worker")
    expected = [job_id for priority in (2, 1, 0) for job_id in sorted(ids[priority::3])]
    await service.wait_for(expected[-1], "done")
    assert service.delivered("email") == expected


async def lose_a_worker_and_the_leader(service: Service) -> None:
    os.mkfifo(service.outbox / "push")  # Nothing reads it, so the worker hangs.
    job_id = await service.submit("stuck", "push")
    await service.wait_for(job_id, "running")
    leader = await service.cluster.leader()
    await leader.kill()
    service.kill("worker")
    (service.outbox / "push").unlink()

    service.start("worker")
    job = await service.wait_for(job_id, "done")
    assert (job["attempt"], job["error"]) == (2, "timed out")
    assert service.delivered("push") == [job_id]
    await leader.start()


async def add_a_channel(service: Service) -> None:
    assert await service.cluster.rolling_upgrade("release2.jobs:Jobs") == 2
    service.start("web", "release2")
    job_id = await service.submit("new", "sms")

    # The old worker sees the job and gives it back, and still delivers what it knows.
    assert "too old" in (await service.wait_for(job_id, "waiting"))["error"]
    await service.wait_for(await service.submit("old"), "done")

    service.start("worker", "release2")
    await service.wait_for(job_id, "done")
    assert service.delivered("sms") == [job_id]

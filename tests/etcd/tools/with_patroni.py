"""Follows the guides: PostgreSQL fails over after an election in the group, and after a move from etcd."""

import os
import shutil
import sys
import tempfile
from asyncio.subprocess import Process
from base64 import b64encode
from collections.abc import AsyncGenerator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import psycopg
import pytest
import yaml

from mosaik.testing import free_ports
from tests.docs.pages import DOCS, files, section_commands
from tests.etcd.servers import address_of, config_of, mosaik_members, real_etcd
from tests.etcd.tools.programs import eventually, needs, output_of, running

pytestmark = [needs("patroni"), needs("initdb"), pytest.mark.timeout(600)]

GUIDE = DOCS / "how-to" / "move-from-etcd.md"
#: PostgreSQL refuses to run as root. This user must be able to run `patroni`.
USER: dict[str, Any] = {"user": "nobody"} if os.geteuid() == 0 else {}


class Database(NamedTuple):
    patroni: Process
    data: Path
    rest_port: int
    port: int

    async def answers(self, check: str) -> bool:
        """Return whether one of Patroni's health checks passes."""
        async with httpx.AsyncClient(trust_env=False, verify=False) as http:
            return (await http.get(f"http://127.0.0.1:{self.rest_port}/{check}")).is_success

    async def changes_configuration(self) -> bool:
        """Return whether Patroni can write to the group."""
        async with httpx.AsyncClient(trust_env=False, verify=False) as http:
            url = f"http://127.0.0.1:{self.rest_port}/config"
            return (await http.patch(url, json={"loop_wait": 1})).is_success

    async def run(self, statement: str) -> list[Any]:
        address = f"postgresql://postgres:change-me@127.0.0.1:{self.port}"
        async with await psycopg.AsyncConnection.connect(address) as connection:
            cursor = await connection.execute(statement.encode())
            return await cursor.fetchall() if cursor.description else []

    async def crash(self) -> None:
        with suppress(ProcessLookupError):
            self.patroni.kill()
        if (self.data / "postmaster.pid").exists():
            stop = ("pg_ctl", "stop", "--mode=immediate", f"--pgdata={self.data}")
            await output_of(*stop, cwd=self.data, **USER)


async def leader_key(address: str) -> Any:
    """Return Patroni's leader key, with its revisions and its lease."""
    url = f"http://{address}/v3/kv/range"
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=30) as http:
        reply = await http.post(url, json={"key": b64encode(b"/service/shop/leader").decode()})
    return reply.json()["kvs"][0]


@pytest.fixture(autouse=True)
async def patroni_is_reachable() -> None:
    try:
        await output_of("patroni", "--version", cwd="/", **USER)
    except PermissionError:
        pytest.skip("the user nobody cannot run patroni: run the tests as another user than root")


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory that `USER` can reach, unlike pytest's."""
    with tempfile.TemporaryDirectory() as name:
        if USER:
            shutil.chown(name, **USER)
        yield Path(name)


@asynccontextmanager
async def database(directory: Path, name: str, address: str) -> AsyncGenerator[Database]:
    """Run Patroni with the guide's configuration, on free ports."""
    rest_port, port = free_ports(2)
    text = files(GUIDE)["pg1.yml"].replace("pg1", name)
    config = yaml.safe_load(text.replace(":8008", f":{rest_port}").replace(":5441", f":{port}"))
    config["etcd3"]["hosts"] = address
    (directory / f"{name}.yml").write_text(yaml.safe_dump(config))
    async with running(directory / f"{name}.log", "patroni", f"{name}.yml", **USER) as process:
        started = Database(process, directory / name, rest_port, port)
        try:
            yield started
        finally:
            await started.crash()


async def test_replica_is_promoted_only_when_the_primary_fails(
    tmp_path: Path, directory: Path
) -> None:
    async with (
        mosaik_members(tmp_path, 3) as cluster,
        database(directory, "pg1", address_of(await cluster.leader())) as first,
    ):
        await eventually(lambda: first.answers("primary"))
        await first.run("create table orders as select 42")
        async with database(directory, "pg2", address_of(await cluster.leader())) as second:
            await eventually(lambda: second.answers("replica"))

            held = await leader_key(address_of(await cluster.leader()))
            await (await cluster.leader()).kill()
            await eventually(first.changes_configuration)
            assert await leader_key(address_of(await cluster.leader())) == held
            assert await first.answers("primary")
            assert not await second.answers("primary")

            await first.crash()
            await eventually(lambda: second.answers("primary"))
            assert await second.run("select * from orders") == [(42,)]


@needs("etcd")
async def test_cluster_moves_from_etcd_without_a_restart_and_then_fails_over(
    tmp_path: Path, directory: Path
) -> None:
    pause, move, resume = section_commands(GUIDE, "Move a Patroni cluster")
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        cluster = await enter(mosaik_members(tmp_path / "group", 3))
        new = address_of(await cluster.leader())

        async def follow(lines: list[str]) -> None:
            for line in lines:
                line = line.replace("mosaik", f"{sys.executable} -m mosaik")
                line = line.replace("node.toml", str(config_of(cluster)))
                print(await output_of(*line.replace("127.0.0.1:2379", old).split(), cwd=directory))

        async def restart(stopped: Database) -> Database:
            file = stopped.data.with_suffix(".yml")
            file.write_text(file.read_text().replace(old, new))
            process = await enter(running(file.with_suffix(".log"), "patroni", file.name, **USER))
            return stopped._replace(patroni=process)

        async with real_etcd(tmp_path / "etcd") as old:
            first = await enter(database(directory, "pg1", old))
            await eventually(lambda: first.answers("primary"))
            await first.run("create table orders as select 42")
            started = await first.run("select pg_postmaster_start_time()")
            second = await enter(database(directory, "pg2", old))
            await eventually(lambda: second.answers("replica"))
            await follow(pause)
            for each in (second, first):
                each.patroni.terminate()
                await each.patroni.wait()
            held = await leader_key(old)
            await follow(move)
            assert await leader_key(new) == held

        first = await restart(first)
        await eventually(lambda: first.answers("primary"))
        second = await restart(second)
        await eventually(lambda: second.answers("replica"))
        await follow(resume)
        assert await first.answers("primary")
        assert await first.run("select pg_postmaster_start_time()") == started

        await first.crash()
        await eventually(lambda: second.answers("primary"))
        assert await second.run("select * from orders") == [(42,)]

"""An index that becomes descending and holds None, beside a member and a client that know neither."""

import asyncio
import os
import sys
from contextlib import AsyncExitStack
from importlib import import_module

import pytest

from bench.report import ROOT
from mosaik.errors import VersionNotInForce
from mosaik.testing import Cluster, ProcessEnded
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import log_of
from tests.golden.previous_release.mixed_group import lead, operator_of, start
from tests.platforms import needs_posix

MACHINE = """
from dataclasses import dataclass
from typing import Annotated
from mosaik import IndexOf, Machine, Table, command, query

@dataclass
class Ticket:
    due: int | None

class Tickets(Machine, name="tickets"):
    rows: Table[int, Ticket]
    by: Annotated[Table[tuple[{}, int], int], IndexOf("rows", {})]

    @command
    def put(self, key: int, due: int | None) -> None:
        self.rows[key] = Ticket(due)

    @query
    def listed(self) -> list[int]:
        return [*self.by.values()]
"""
DECLARATIONS = {
    "silent": ("int", "'due'"),
    "skipping": ("int", "'due', skip_none=True"),
    "ordered": ("int | None", "'-due'"),
}
CLIENT = """
import asyncio, sys
from mosaik import Client
from silent_tickets import Tickets

async def main():
    async with Client.from_config(sys.argv[1], machine=Tickets()) as client:
        print(await client.query(Tickets.listed()))

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.timeout(600)
@needs_posix("env")
async def test_order_waits_for_an_old_member_and_stops_one_that_returns(
    tmp_path, installed, monkeypatch
):
    previous = installed("0.17")  # It speaks protocol 9.
    for name, declaration in DECLARATIONS.items():
        (tmp_path / f"{name}_tickets.py").write_text(MACHINE.format(*declaration))
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    tickets = import_module("skipping_tickets").Tickets
    cluster = Cluster(
        tmp_path,
        nodes=2,
        machine="silent_tickets:Tickets",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=["env", f"PYTHONPATH=.:{tmp_path}"],
    )
    new, old = cluster

    async def deploy(release, module, *nodes):
        for node in nodes:
            if node.is_running:
                await node.stop(timeout=TIMEOUT)
            node.settings["group"]["machine"] = f"{module}_tickets:Tickets"
        await start((node, release) for node in nodes)

    async def upgrade():
        async with operator_of(cluster) as operator:
            await operator.upgrade()

    async def put(key, due):
        await new.execute(tickets.put(key, due), timeout=TIMEOUT)

    async def listed(node):
        return await node.query(tickets.listed(), timeout=TIMEOUT)

    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await deploy(previous, "silent", new, old)
        await put(0, 0)

        # With `skip_none`, the schema is the same, so the index is readable at once.
        await deploy(ROOT, "skipping", new)
        await lead(cluster, new)
        await put(1, None)
        await upgrade()
        assert await listed(new) == await listed(old) == [0]

        await deploy(ROOT, "ordered", new)
        for key, leader in enumerate(cluster, 2):
            await lead(cluster, leader)
            await put(key, key)
            with pytest.raises(VersionNotInForce, match=r"schema stays in force.* Tickets\.by"):
                await upgrade()
        assert await listed(old) == [0, 2, 3]

        await deploy(ROOT, "ordered", old)
        await upgrade()
        client = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", CLIENT, tmp_path / "node-1.toml"),
            cwd=previous,
            env={**os.environ, "PYTHONPATH": f".:{tmp_path}"},
            stdout=asyncio.subprocess.PIPE,
        )
        assert (await client.communicate())[0].decode() == "[1, 3, 2, 0]\n"

        with pytest.raises(ProcessEnded):
            await deploy(previous, "silent", old)
        assert "index.fields[0]" in log_of(old)

        # The steps for a rollback.
        await deploy(ROOT, "skipping", new, old)
        await upgrade()
        async with operator_of(cluster) as operator:
            for node in cluster:
                await operator.snapshot(node.address)
        await deploy(previous, "silent", new, old)
        assert await listed(old) == [0, 2, 3]

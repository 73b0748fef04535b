"""Indexes on a nested field and on items, beside members and clients of a release that lacks them."""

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

#: Protocol 8 would find no key "owner.country" in a TypedDict, and silently leave the record out.
PLAIN = """
from typing import Annotated, TypedDict
from mosaik import IndexOf, Machine, Table, command, query

class Owner(TypedDict):
    country: str

class Licence(TypedDict):
    tags: list[str]
    owner: Owner

class Licences(Machine, name="licences"):
    rows: Table[int, Licence]

    @command
    def put(self, key: int, country: str) -> None:
        self.rows[key] = {"tags": ["a", "b"], "owner": {"country": country}}

    @query
    def keys(self, name: str) -> str:
        return repr([*getattr(self, name)])
"""
INDEXED = f"""{PLAIN}
    by: Annotated[Table[tuple[str, str, int], int], IndexOf("rows", "owner.country", "tags")]
"""
CLIENT = """
import asyncio, sys
from mosaik import Client
from plain_licences import Licences

async def main():
    async with Client.from_config(sys.argv[1], machine=Licences()) as client:
        await client.execute(Licences.put(2, "se"))
        print(await client.query(Licences.keys("by")))

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.timeout(600)
@needs_posix("env")
async def test_index_waits_for_an_old_member_and_stops_one_that_returns(
    tmp_path, installed, monkeypatch
):
    previous = installed("0.16")  # It speaks only protocol 8.
    (tmp_path / "plain_licences.py").write_text(PLAIN)
    (tmp_path / "indexed_licences.py").write_text(INDEXED)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    licences = import_module("indexed_licences").Licences
    cluster = Cluster(
        tmp_path,
        nodes=2,
        machine="plain_licences:Licences",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=["env", f"PYTHONPATH=.:{tmp_path}"],
    )
    new, old = cluster

    async def deploy(release, module, *nodes):
        for node in nodes:
            if node.is_running:
                await node.stop(timeout=TIMEOUT)
            node.settings["group"]["machine"] = f"{module}_licences:Licences"
        await start((node, release) for node in nodes)

    async def upgrade():
        async with operator_of(cluster) as operator:
            await operator.upgrade()

    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        new.settings["group"]["machine"] = "indexed_licences:Licences"
        await start([(new, ROOT), (old, previous)])
        for key, leader in enumerate(cluster):
            await lead(cluster, leader)
            await new.execute(licences.put(key, "de"), timeout=TIMEOUT)
            with pytest.raises(VersionNotInForce, match=r"schema stays in force.* Licences\.by"):
                await upgrade()

        await deploy(ROOT, "indexed", old)
        await upgrade()
        client = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", CLIENT, tmp_path / "node-1.toml"),
            cwd=previous,
            env={**os.environ, "PYTHONPATH": f".:{tmp_path}"},
            stdout=asyncio.subprocess.PIPE,
        )
        found = [(at, tag, key) for key, at in enumerate(["de", "de", "se"]) for tag in "ab"]
        assert (await client.communicate())[0].decode() == f"{sorted(found)}\n"

        with pytest.raises(ProcessEnded):
            await deploy(previous, "plain", old)
        assert "index.fields[0]" in log_of(old)

        # The steps for a rollback.
        await deploy(ROOT, "plain", new, old)
        await upgrade()
        async with operator_of(cluster) as operator:
            for node in cluster:
                await operator.snapshot(node.address)
        await deploy(previous, "plain", new, old)
        async with cluster.client() as client:
            keys = import_module("plain_licences").Licences.keys("rows")
            assert await client.query(keys, timeout=TIMEOUT) == "[0, 1, 2]"

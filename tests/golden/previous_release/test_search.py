"""A search of rows, beside a member of a release that lacks the request."""

import asyncio
import sys
from contextlib import AsyncExitStack
from importlib import import_module

import pytest

from bench.report import ROOT
from mosaik.cli import main
from mosaik.client.operator import search_member
from mosaik.errors import VersionNotInForce
from mosaik.protocol.operators.operations import FindRows
from mosaik.testing import Cluster
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.mixed_group import operator_of, start
from tests.platforms import needs_posix

MACHINE = """
from dataclasses import dataclass
from typing import Annotated
from mosaik import IndexOf, Machine, Table, command

@dataclass
class Job:
    attempt: int

class Jobs(Machine, name="jobs"):
    jobs: Table[int, Job]
    by_attempt: Annotated[Table[tuple[int, int], int], IndexOf("jobs", "attempt")]

    @command
    def fill(self) -> None:
        self.jobs.update((it, Job(it % 5)) for it in range(10))
"""


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.timeout(600)
@needs_posix("env")
async def test_old_member_sends_a_backup_in_place_of_a_search(
    tmp_path, previous, monkeypatch, capsys
):
    (tmp_path / "searched_jobs.py").write_text(MACHINE)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    cluster = Cluster(
        tmp_path,
        nodes=2,
        machine="searched_jobs:Jobs",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=["env", f"PYTHONPATH=.:{tmp_path}"],
    )
    new, old = cluster
    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await start([(new, ROOT), (old, previous)])
        await new.execute(import_module("searched_jobs").Jobs.fill(), timeout=TIMEOUT)
        operator = await stack.enter_async_context(operator_of(cluster))
        with pytest.raises(VersionNotInForce):
            await search_member(operator, FindRows("jobs"), old.address)
        cluster.key.write_file(key := tmp_path / "operator.key")
        for node in cluster:
            rows = await operator.find_rows("jobs", "attempt>3", member=node.address)
            assert [key for key, _ in rows] == [4, 9]
            line = f"state show jobs --where attempt>3 --count --member {node.address}".split()
            line += ["--network", cluster.network, "--bootstrap", node.address]
            assert await asyncio.to_thread(main, [*line, "--key-file", str(key)]) == 0
            out, err = capsys.readouterr()
            assert (out, "fetching a backup" in err) == ("2\n", node is old)

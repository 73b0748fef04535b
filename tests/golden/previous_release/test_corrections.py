"""The manual's example of a correction, on three nodes of which one runs the previous release."""

import asyncio
import json
import shlex
import subprocess
import sys
from contextlib import AsyncExitStack, chdir, suppress
from importlib import import_module
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik import Operator
from mosaik.errors import GroupError
from mosaik.testing import Cluster, ClusterNode
from tests.docs.pages import DOCS, python_blocks, section_commands
from tests.golden.previous_release.client import TIMEOUT
from tests.platforms import needs_posix

PAGE = DOCS / "how-to" / "inspect-the-state.md"


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.timeout(600)
@needs_posix("env")
async def test_manual_finds_corrects_and_audits_a_row_of_a_mixed_group_under_writes(
    tmp_path: Path, previous: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "manual_seats.py").write_text(python_blocks(PAGE)[0])
    edits = [line for line in PAGE.read_text().splitlines() if line.startswith('{"attribute"')]
    (tmp_path / "edits.jsonl").write_text("\n".join(edits))
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    sell = import_module("manual_seats").Seats.sell
    cluster = Cluster(
        tmp_path,
        machine="manual_seats:Seats",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=["env", f"PYTHONPATH=.:{tmp_path}"],
    )
    new, _, old = cluster.nodes

    async def run(line: str, release: Path = ROOT) -> str:
        program = *wrapper_of(release), sys.executable, "-m"
        command = [*program, *shlex.split(line), "--config", str(tmp_path / "node-1.toml")]
        done = await asyncio.to_thread(
            lambda: subprocess.run(
                command,
                cwd=tmp_path,
                input="correct\n",
                capture_output=True,
                text=True,
                check=False,
            )
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    async def lead(node: ClusterNode) -> None:
        async with asyncio.timeout(TIMEOUT):
            while (await operator.status(node.address)).role != "leader":
                with suppress(GroupError):
                    await operator.transfer_leadership(node.peer)

    written = 0
    stop = asyncio.Event()

    async def write() -> None:
        nonlocal written
        while not stop.is_set():
            await client.execute(sell(f"B{written}", "eve", 1), timeout=TIMEOUT)
            written += 1
            await asyncio.sleep(0.05)

    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        for node in cluster:
            with chdir(previous if node is old else ROOT):
                await node.start(timeout=TIMEOUT)
        await asyncio.gather(*(node.wait_online(timeout=TIMEOUT) for node in cluster))
        operator = Operator(
            cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=TIMEOUT
        )
        await stack.enter_async_context(operator)
        client = await stack.enter_async_context(cluster.client())
        await client.execute_many([sell("A1", "anne", 30), sell("A3", "bob", 25)])
        (find, correct, show, audit), (_, apply) = section_commands(PAGE, "Correct rows")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(write())
            await lead(new)
            before = written
            assert await run(find) in PAGE.read_text()
            difference, _, outcome = (await run(correct)).partition("Applied at index ")
            assert difference == '- sold["A1"].holder = "anne"\n+ sold["A1"].holder = "ann"\n'
            assert await run(show) in PAGE.read_text()
            for history in await asyncio.gather(run(audit), run(audit, release=previous)):
                assert (
                    "Misspelled, case 4711"
                    in history.partition(f"\n{outcome.partition('.')[0]} ")[2]
                )
            assert len(json.loads(await run(apply))["changes"]) == 3
            assert written > before
            stop.set()
        states = [dict((await operator.state(member=it.address)).rows("sold")) for it in cluster]
        assert states[0] == states[1] == states[2]
        assert states[2]["A1"].fields == {"holder": "ann", "price": 25}
        assert states[2].keys() == {"A1", "A2", *(f"B{each}" for each in range(written))}

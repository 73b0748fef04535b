"""`mosaik state set --where` waits until no member runs the previous release, which cannot run a step."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik.cli import main
from mosaik.testing import Cluster
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.mixed_group import lead, operator_of, start
from tests.platforms import needs_posix
from tests.processes.support.priorities import Jobs


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.timeout(600)
@needs_posix("env")
async def test_bulk_correction_is_refused_beside_an_old_member_which_can_apply_one_later(
    tmp_path: Path, previous: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = Cluster(
        tmp_path,
        nodes=2,
        machine=f"{Jobs.__module__}:Jobs",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=wrapper_of(Path()),
    )
    new, old = cluster

    async def correct() -> int:
        line = f"state set jobs --where queue=mail --field priority=9 --reason why --yes --timeout {TIMEOUT}"
        options = ["--network", cluster.network, "--key-file", str(tmp_path / "group.key")]
        addresses = [f"--bootstrap={address}" for address in cluster.addresses]
        return await asyncio.to_thread(main, [*line.split(), *options, *addresses])

    async def require_refusal(corrected: int) -> None:
        for node in cluster:
            await lead(cluster, node)
            assert await correct() == 1
            assert "0.18 or later on every member" in " ".join(capsys.readouterr().err.split())
            async with cluster.client() as client:
                assert await client.query(Jobs.progress(), timeout=TIMEOUT) == corrected

    async def restart_old(release: Path) -> None:
        await old.stop(timeout=TIMEOUT)
        await start([(old, release)])

    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await start([(new, ROOT), (old, previous)])
        await new.execute(Jobs.add(0, 10, "mail"), timeout=TIMEOUT)
        await require_refusal(0)
        await restart_old(ROOT)
        async with operator_of(cluster) as operator:
            await operator.upgrade()
        assert await correct() == 0
        await restart_old(previous)
        await require_refusal(10)

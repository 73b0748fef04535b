"""`delete_range` without a bound in a plain `StateMachine`, beside a release in which it removes all rows."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik import Consistency
from mosaik.testing import Cluster, ProcessEnded
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import log_of
from tests.golden.previous_release.mixed_group import lead, operator_of, start
from tests.groups.upgrades.diary import Diary, Erase, Write
from tests.platforms import needs_posix


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.timeout(600)
@needs_posix("env")
async def test_guard_waits_for_an_old_member_and_stops_one_that_returns(tmp_path, previous):
    cluster = Cluster(
        tmp_path,
        nodes=2,
        machine=f"{Diary.__module__}:Diary",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0, "auto_upgrade": False},
        wrapper=wrapper_of(Path()),
    )
    new, old = cluster

    async def restart_old(release):
        if old.is_running:
            await old.stop(timeout=TIMEOUT)
        await start([(old, release)])

    async def upgrade():
        async with operator_of(cluster) as operator:
            await operator.upgrade()

    async def left_after_erasing(key):
        """Return the keys that are left on each member, as each has applied the commands itself."""
        await new.execute(Write(key), timeout=TIMEOUT)
        await new.execute(Erase(""), timeout=TIMEOUT)
        left = []
        for node in cluster:
            await lead(cluster, node)
            async with cluster.client() as client:
                left.append(await client.query(None, Consistency.STRONG, timeout=TIMEOUT))
        return left

    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await start([(new, ROOT), (old, previous)])
        await lead(cluster, new)
        await upgrade()
        assert await left_after_erasing("a") == ["", ""]

        # Without a request, the way back stays open.
        await restart_old(ROOT)
        assert await left_after_erasing("b") == ["", ""]
        await restart_old(previous)

        await restart_old(ROOT)
        await lead(cluster, new)
        await upgrade()
        assert await left_after_erasing("c") == ["c", "c"]

        for place in "in the log", "in this node's snapshot":
            with pytest.raises(ProcessEnded):
                await restart_old(previous)
            assert f"needs mosaik 0.18 or later' {place}" in log_of(old)
            await restart_old(ROOT)
            assert await left_after_erasing("c") == ["c", "c"]
            async with operator_of(cluster) as operator:
                await operator.snapshot(old.address)

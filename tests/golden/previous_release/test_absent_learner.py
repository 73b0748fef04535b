"""A learner of the previous release returns after this release has removed it for its absence."""

import asyncio
from contextlib import chdir
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from mosaik import Operator
from mosaik.errors import VersionNotInForce
from mosaik.testing import Cluster
from tests.golden.previous_release import shop
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import BARRIER, Release, log_of
from tests.platforms import needs_posix
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]


async def test_removed_old_learner_rejoins_before_the_conversion_and_stops_after_it(
    tmp_path: Path, old: Release, new: Release
) -> None:
    cluster = Cluster(
        tmp_path,
        nodes=2,
        machine=f"{shop.__name__}:Shop",
        consensus={
            "bootstrap_expect": 1,
            "bootstrap_delay": 0.1,
            "election_timeout": 2.0,
            "dead_voter_timeout": 2.1,
            "auto_upgrade": False,
        },
        wrapper=wrapper_of(Path()),
    )
    leader, learner = cluster
    learner.settings["consensus"] = {**cluster.settings, "leadership": "observer"}

    async def wait_for_members(count: int) -> None:
        while len((await operator.status(leader.address)).members) != count:
            await asyncio.sleep(0.05)

    async def rejoin(release: Release) -> None:
        index, _ = await leader.execute(shop.Shop.place("missed"))
        with chdir(release.source):
            await learner.start(timeout=TIMEOUT)
        await wait_for_members(2)
        await learner.wait_applied(index, timeout=TIMEOUT)

    operator = Operator(
        cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=TIMEOUT
    )
    try:
        with chdir(old.source):
            await cluster.start(timeout=TIMEOUT)
        await learner.wait_online(timeout=TIMEOUT)
        await cluster.kill()
        with chdir(new.source):
            await leader.start(timeout=TIMEOUT)
        await leader.wait_online(timeout=TIMEOUT)
        async with asyncio.timeout(2 * TIMEOUT), operator:
            await wait_for_members(1)
            await until(lambda: "speaks protocol version 7" in log_of(leader), TIMEOUT)
            await rejoin(old)
            for change in operator.upgrade, operator.purge:
                with pytest.raises(VersionNotInForce, match=r"mosaik 0\.1[12]"):
                    await change()

            await learner.kill()
            await wait_for_members(1)
            await operator.upgrade()
            with chdir(old.source):
                await learner.start(timeout=TIMEOUT)
            await until(lambda: not learner.is_running, TIMEOUT)
            assert BARRIER in log_of(learner)
            await rejoin(new)
    finally:
        await cluster.kill()

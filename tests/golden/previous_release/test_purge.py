"""A purge also ends the way back for a plain `StateMachine`, which has no record to convert."""

from contextlib import chdir
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from mosaik import Operator
from mosaik.machines import Map
from mosaik.testing import Cluster
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import Release, log_of
from tests.platforms import needs_posix
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]


async def test_old_member_of_a_purged_group_stops_although_it_has_a_peer(
    tmp_path: Path, old: Release
) -> None:
    consensus = {"bootstrap_delay": 0.1, "election_timeout": 2.0}
    cluster = Cluster(tmp_path, nodes=2, consensus=consensus, wrapper=wrapper_of(Path()))
    _, node = cluster
    operator = Operator(
        cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=TIMEOUT
    )
    async with cluster, operator:
        await node.execute(Map.Insert("key", "value"))
        assert not (await operator.purge()).outstanding
        await node.stop(timeout=TIMEOUT)
        with chdir(old.source):
            await node.start(timeout=TIMEOUT)
        await until(lambda: not node.is_running, TIMEOUT)
        assert "a log has format 2; this mosaik reads up to 1. Install the newer" in log_of(node)
        assert "log reset" not in log_of(node)
        await node.start(timeout=TIMEOUT)
        await node.wait_online(timeout=TIMEOUT)
        assert await node.query(Map.Get("key"), strong=False) == "value"

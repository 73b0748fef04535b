"""A leader whose clock stood still while it was replaced serves no stale read."""

import asyncio
from pathlib import Path

import pytest

from mosaik.machines import Counter
from mosaik.testing import Cluster, RequestFailed
from tests.campaigns.faults import failed_leader
from tests.campaigns.group import CampaignGroup
from tests.processes.support import stale_reads, suspension

#: The resumed leader has about an election timeout in which to receive the query.
TIMING = {"bootstrap_delay": 0.3, "heartbeat_interval": 0.1, "election_timeout": 1.5}


@pytest.mark.slow
@pytest.mark.parametrize("planted", [False, True])
async def test_suspended_leader_serves_stale_read_only_with_planted_bug(
    tmp_path: Path, planted: bool
) -> None:
    """Planted bug: the leader serves a read without confirming that it still leads."""
    async with Cluster(
        tmp_path,
        consensus=TIMING,
        machine=f"{stale_reads.__name__}:counter" if planted else "mosaik.machines:Counter",
        instrumented=True,
        wrapper=suspension.WRAPPER,
    ) as cluster:
        await cluster.wait_online()
        old = await cluster.leader()
        await old.execute(Counter.Increment(1))
        async with failed_leader(CampaignGroup(cluster, "", timeout=30), "suspend"):
            new = await cluster.leader(among=[node for node in cluster if node is not old])
            await new.execute(Counter.Increment(1))
            old.resume()
            await old.status()
            await asyncio.sleep(0.2)  # A leader whose clock had run on would step down now.
            read = asyncio.gather(old.query(Counter.Value()), return_exceptions=True)
        (result,) = await read
    if planted:
        assert result == 1
    else:
        assert result == 2 or (isinstance(result, RequestFailed) and result.kind == "QueryOffline")

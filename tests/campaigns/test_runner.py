"""Workloads share their nodes and their faults, and the failed check of any one ends the run."""

from pathlib import Path

import pytest

from mosaik.machines import Counter
from tests.campaigns.runner import run
from tests.campaigns.workload import Campaign
from tests.campaigns.workloads.clients.calls import ClientCounter
from tests.campaigns.workloads.kills import Kills
from tests.platforms import needs_linux


@pytest.mark.parametrize(("faults", "expected"), [(None, "abc"), (2, "ab"), (5, "abcab")])
def test_campaign_without_a_duration_has_the_given_faults_or_one_of_each(
    faults: int | None, expected: str
) -> None:
    assert "".join(Campaign(0, faults, seconds=0).in_turn("abc")) == expected


async def test_runner_refuses_workloads_that_cannot_share_nodes(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="run kills alone, because"):
        await run(tmp_path, ClientCounter(), Kills())


class Miscounted(ClientCounter):
    """Planted bug: the fault of another workload repeats an increment."""

    name = "miscounted"

    async def recover(self) -> None:
        if self.campaign.target is not self.group:
            await self.group.through(await self.group.leader()).execute(Counter.Increment())


@pytest.mark.campaign
@needs_linux("loopback addresses")
async def test_further_workload_fails_its_check_after_the_fault_of_another(tmp_path: Path) -> None:
    further = Miscounted()
    with pytest.raises(AssertionError, match="increments made the counter"):
        await run(tmp_path, ClientCounter(), further, seed=1)
    assert further.counts["increments"] == len(further._results) + 1

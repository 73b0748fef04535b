"""A short run passes, and the bugs of the long one can still be planted."""

from pathlib import Path

import pytest

from tests.campaigns.leased_reads import ON_FOLLOWER, ON_LEADER
from tests.campaigns.runner import run
from tests.campaigns.workloads.leases.member import BUGS
from tests.campaigns.workloads.leases.workload import Leases
from tests.platforms import needs_linux


@pytest.mark.campaign
@needs_linux("loopback addresses")
async def test_leased_reads_are_linearizable_while_their_member_is_cut_off(tmp_path: Path) -> None:
    counts = await run(tmp_path, Leases(), faults=2, seed=0)
    assert counts[ON_LEADER] > 0
    assert counts[ON_FOLLOWER] > 0


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_still_fits_the_code(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    BUGS[name].plant(monkeypatch)

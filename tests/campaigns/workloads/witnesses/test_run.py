"""A short run passes."""

from pathlib import Path

import pytest

from tests.campaigns.runner import run
from tests.campaigns.workloads.witnesses.workers import KINDS
from tests.campaigns.workloads.witnesses.workload import AT_DEPOSED_LEADER, Witnesses
from tests.platforms import needs_linux


@pytest.mark.campaign
@needs_linux("witness reads")
async def test_workers_reads_are_linearizable_after_their_member_has_moved(tmp_path: Path) -> None:
    counts = await run(tmp_path, Witnesses(only="move"))
    assert counts[AT_DEPOSED_LEADER] > 0
    assert all(counts[f"reads, {kind}"] for kind in KINDS)

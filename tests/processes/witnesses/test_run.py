"""A short run passes."""

from pathlib import Path

import pytest

from tests.platforms import needs_linux
from tests.processes.witnesses.run import AT_DEPOSED_LEADER, run
from tests.processes.witnesses.workers import KINDS


@pytest.mark.slow
@needs_linux("witness reads")
async def test_workers_reads_are_linearizable_after_their_member_has_moved(tmp_path: Path) -> None:
    counts = await run(tmp_path, faults=1, kinds=["move"])
    assert counts[AT_DEPOSED_LEADER] > 0
    assert all(counts[f"reads, {kind}"] for kind in KINDS)

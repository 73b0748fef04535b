"""A disk whose every sync takes 200 ms slows commands down, and blocks no event loop."""

from pathlib import Path

import pytest

from bench.stalls.batches import cluster_of_three
from bench.stalls.slow_disk import SLOW, SYNC, can_trace, under_load
from tests.storage.stores import require

pytestmark = pytest.mark.slow

WINDOWS = 10


@pytest.mark.skipif(not can_trace(), reason="strace is missing, or may not trace here")
@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "rocksdb"])
async def test_slow_sync_does_not_stall_event_loop(tmp_path: Path, backend: str) -> None:
    require(backend)
    async with cluster_of_three(tmp_path, backend, SLOW) as cluster:
        await cluster.wait_online()
        # A hypervisor can pause the whole machine occasionally. A loop that waits for the disk does
        # so in every window, so one good window suffices.
        awaited_syncs: list[int] = []
        while 0 not in awaited_syncs and len(awaited_syncs) < WINDOWS:
            stalls = await under_load(cluster, seconds=2.0)
            awaited_syncs.append(sum(stall.blocked > SYNC / 2 for stall in stalls))
    assert 0 in awaited_syncs

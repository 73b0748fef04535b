"""The fencing tokens of a group in memory that has a member of the previous release."""

import asyncio
from collections.abc import Iterable
from contextlib import AsyncExitStack, chdir, suppress
from functools import partial
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik import Operator
from mosaik.errors import GroupError
from mosaik.testing import Cluster, ClusterNode
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import log_of
from tests.golden.previous_release.machines import Ledger, read_tokens
from tests.platforms import needs_posix
from tests.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real_time,
    pytest.mark.timeout(900),
    needs_posix("env"),
]


async def start(releases: Iterable[tuple[ClusterNode, Path]]) -> None:
    nodes: list[ClusterNode] = []
    for node, release in releases:
        with chdir(release):
            await node.start(timeout=TIMEOUT)
        nodes.append(node)
    for node in nodes:
        await node.wait_online(timeout=TIMEOUT)


def operator_of(cluster: Cluster) -> Operator:
    return Operator(cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=TIMEOUT)


async def lead(cluster: Cluster, node: ClusterNode) -> None:
    async with asyncio.timeout(TIMEOUT), operator_of(cluster) as operator:
        while (await operator.status(node.address)).role != "leader":
            with suppress(GroupError):
                await operator.transfer_leadership(node.peer)
            await asyncio.sleep(0.2)


async def test_group_in_memory_keeps_its_tokens_rising_under_both_releases(
    tmp_path: Path, previous: Path
) -> None:
    def tokens() -> list[int]:
        return [token for used in read_tokens(tmp_path).values() for token, _ in used]

    cluster = Cluster(
        tmp_path,
        storage="memory",
        machine=f"{Ledger.__module__}:traced_ledger",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        snapshots={"keep": 1},
        wrapper=wrapper_of(Path()),
    )
    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await start((node, ROOT) for node in cluster)
        await until(tokens, TIMEOUT)
        assert 10**15 < tokens()[0] < 2**53
        # The lowest id proposes the bootstrap.
        first, second, last = sorted(cluster, key=lambda node: node.peer)

        # A rollback. The old member gets a snapshot that has the origin, and passes it on as the leader.
        await lead(cluster, first)
        await last.stop(timeout=TIMEOUT)
        async with operator_of(cluster) as operator:
            for node in first, second:
                await operator.snapshot(node.address)
        await start([(last, previous)])
        await lead(cluster, last)
        await second.stop(timeout=TIMEOUT)
        await start([(second, ROOT)])
        async with operator_of(cluster) as operator:
            assert (await operator.status(second.address)).activity.counters.snapshot_bytes_received
        assert "not the expected file" not in log_of(second)

        def has_more_tokens_than(count: int) -> bool:
            return len(tokens()) > count

        # A new cluster of both releases, once with each of them as the proposer.
        for proposer, others in (previous, ROOT), (ROOT, previous):
            await cluster.kill()
            earlier = len(tokens())
            await start([(first, proposer), (second, others), (last, others)])
            await until(partial(has_more_tokens_than, earlier), TIMEOUT)
        assert tokens() == sorted({*tokens()})

"""Fencing tokens in memory, and stores on tmpfs, in a group with a member of the previous release."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterable
from contextlib import AsyncExitStack, chdir, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from bench.commits import install, wrapper_of
from bench.report import ROOT
from mosaik import Operator
from mosaik.errors import GroupError
from mosaik.testing import Cluster, ClusterNode
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import log_of
from tests.golden.previous_release.machines import Ledger, read_tokens
from tests.golden.previous_release.releases import PREVIOUS, require_previous
from tests.platforms import needs_posix
from tests.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real_time,
    pytest.mark.timeout(900),
    needs_posix("env"),
]


@pytest.fixture
def old(tmp_path: Path) -> Path:
    require_previous()
    return install(tmp_path, PREVIOUS)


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


async def lead(cluster: Cluster, node: ClusterNode) -> int:
    """Make a member the leader, and return its term."""
    async with asyncio.timeout(TIMEOUT), operator_of(cluster) as operator:
        while (report := await operator.status(node.address)).role != "leader":
            with suppress(GroupError):
                await operator.transfer_leadership(node.peer)
            await asyncio.sleep(0.2)
    return report.term


async def test_group_in_memory_has_an_origin_only_if_no_founder_is_old(
    tmp_path: Path, old: Path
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
        # The lowest id proposes the bootstrap, so below a new member has to decide.
        first, second, last = sorted(cluster, key=lambda node: node.peer)

        # A rollback. The old member gets a snapshot that has the origin, and passes it on as the leader.
        await lead(cluster, first)
        await last.stop(timeout=TIMEOUT)
        async with operator_of(cluster) as operator:
            for node in first, second:
                await operator.snapshot(node.address)
        await start([(last, old)])
        await lead(cluster, last)
        await second.stop(timeout=TIMEOUT)
        await start([(second, ROOT)])
        async with operator_of(cluster) as operator:
            assert (await operator.status(second.address)).activity.counters.snapshot_bytes_received
        assert "not the expected file" not in log_of(second)

        await cluster.kill()
        earlier = len(tokens())

        def has_token(term: int) -> bool:
            return max(tokens()[earlier:], default=0) >= term

        await start([(last, old), (first, ROOT), (second, ROOT)])
        for node in first, last, second:
            await until(partial(has_token, await lead(cluster, node)), TIMEOUT)
        assert tokens()[earlier:] == sorted({*tokens()[earlier:]})
        assert tokens()[-1] < 1000

        await cluster.kill()
        highest = max(tokens())
        await start((node, ROOT) for node in cluster)
        await until(lambda: tokens()[-1] > highest, TIMEOUT)


async def test_stores_on_tmpfs_are_logged_once_and_hold_up_neither_release(old: Path) -> None:
    if sys.platform != "linux" or not os.access("/dev/shm", os.W_OK):
        pytest.skip("this system has no /dev/shm")
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(dir="/dev/shm")))
        wrapper = ["env", "MOSAIK_ASSUME_DISK=0", *wrapper_of(Path())]
        cluster = Cluster(directory, consensus={"election_timeout": 2.0}, wrapper=wrapper)
        stack.push_async_callback(cluster.kill)
        first, second, last = cluster
        await start([(first, ROOT), (second, ROOT), (last, old)])
        for leader in first, last:
            await lead(cluster, leader)
            for release in old, ROOT:
                program = [*wrapper_of(release), sys.executable, "-m", "mosaik"]
                command = [
                    *program,
                    "status",
                    "--wait",
                    "60",
                    "--config",
                    str(directory / "node-1.toml"),
                ]
                output = await asyncio.to_thread(subprocess.check_output, command, cwd=release)
                assert (b"is on tmpfs" in output) == (leader is first and release == ROOT)
        assert [log_of(node).count("is on tmpfs") for node in cluster] == [1, 1, 0]

"""A group that has a member of the previous release: its fencing tokens, and its newer problems."""

import asyncio
import json
import subprocess
import sys
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from bench.report import ROOT
from mosaik.cli import main
from mosaik.testing import Cluster, ClusterNode
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import log_of
from tests.golden.previous_release.machines import Ledger, read_tokens
from tests.golden.previous_release.mixed_group import lead, operator_of, start
from tests.platforms import needs_posix
from tests.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real_time,
    pytest.mark.timeout(900),
    needs_posix("env"),
]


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


async def status_by(release: Path, node: ClusterNode, *options: str) -> list[str]:
    """Return the codes of the problems that a release's `mosaik status` shows. It must succeed."""
    config = str(node.data_dir.with_suffix(".toml"))
    program = *wrapper_of(release), sys.executable, "-m", "mosaik"
    command = [*program, "status", "--json", "--config", config, *options]
    report = json.loads(await asyncio.to_thread(subprocess.check_output, command))
    return [each["code"] for each in report["problems"] if each["code"] != "ephemeral_store"]


async def test_previous_release_is_not_told_of_a_dropped_voter_and_opens_its_record(
    tmp_path: Path, previous: Path
) -> None:
    wait = "--wait", str(TIMEOUT)
    cluster = Cluster(
        tmp_path,
        nodes=4,
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        snapshots={"keep": 1},
        wrapper=wrapper_of(Path()),
    )
    new, old, other, absent = cluster
    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await start((node, previous if node is old else ROOT) for node in cluster)
        await lead(cluster, new)
        await absent.stop(timeout=TIMEOUT)  # One of four voters is dropped at once.
        assert await status_by(ROOT, new, *wait) == ["voters_dropped"]
        assert await status_by(previous, new, *wait) == []
        operator = await stack.enter_async_context(operator_of(cluster))
        codes = {each.code for each in (await operator.status(old.address)).problems}
        assert codes <= {"ephemeral_store"}

        # Each release opens the log and the snapshot that the other has written with the count in them.
        for node, release in (old, ROOT), (other, previous):
            await operator.snapshot(node.address)
            await node.stop(timeout=TIMEOUT)
            await start([(node, release)])
        await lead(cluster, other)
        assert await status_by(previous, new, *wait) == []

        # The dropped voter gets a snapshot from the previous release, and the problem ends.
        await operator.snapshot(other.address)
        await start([(absent, ROOT)])
        await status_by(ROOT, new, *wait, "--voters", "4")
        await lead(cluster, absent)
        assert await status_by(ROOT, new, *wait) == []


async def test_state_show_reads_a_key_from_a_member_of_the_previous_release(
    tmp_path: Path, previous: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = Cluster(
        tmp_path,
        nodes=1,
        machine=f"{Ledger.__module__}:Ledger",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=wrapper_of(Path()),
    )
    (node,) = cluster
    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.kill)
        await start([(node, previous)])
        config = str(node.data_dir.with_suffix(".toml"))
        line = ["state", "show", "receipts", "none", "--config", config]
        assert await asyncio.to_thread(main, line) == 5
    assert "fetching a backup" in (errors := capsys.readouterr().err)
    assert "has no row 'none'" in errors

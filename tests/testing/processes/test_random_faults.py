"""`Cluster.faults` and `Cluster.assert_consistent`, with real nodes."""

import asyncio
import shlex
import shutil
import subprocess
import sys
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any

import pytest

from mosaik.errors import ConfigError
from mosaik.machines import Map
from mosaik.replica.lifecycle import MAX_FAILURES
from mosaik.testing import (
    AcknowledgedCommand,
    AcknowledgedCommandLost,
    Cluster,
    ProcessEnded,
    Recorder,
    ReplicasDiffer,
    RequestFailed,
    VacuousRun,
)
from mosaik.testing.processes.fault_kinds import KINDS
from mosaik.testing.processes.random_faults import _deal, _promised_kinds, _shorten, _validate_kinds
from tests.docs.pages import DOCS, files
from tests.platforms import needs_linux

pytestmark = [pytest.mark.real_time, pytest.mark.mosaik(nodes=1, start_timeout=120)]

needs_all_kinds = needs_linux("loopback addresses and SYNC_FAILURE_SAFE")

INSERT = Map.Insert("colour", "red")


async def elsewhere(cluster: Cluster, random: Random) -> None:
    """A fault that the cluster does not see."""


async def run_under_load(cluster: Cluster, **options: Any) -> list[str]:
    recorder = Recorder()
    async with cluster, cluster.client(timeout=120) as client:
        async with cluster.faults(**options) as faults:
            while not faults.done:
                await recorder.execute(client, INSERT)
                await asyncio.sleep(0.05)  # A light load costs less.
        assert all(node.is_running and node.is_online for node in cluster)
        await cluster.assert_consistent(recorder)
    return faults.injected


def test_seed_fixes_the_faults_however_much_each_one_draws() -> None:
    def sequence(seed: int, draws: int) -> list[tuple[object, float]]:
        dealt = islice(_deal(list(KINDS), seed), 3 * len(KINDS))
        return [(kind, random.choices(range(999), k=draws)[0]) for kind, random in dealt]

    assert sequence(1, draws=1) == sequence(1, draws=5) != sequence(2, draws=1)
    assert {kind for kind, _ in sequence(1, draws=1)[: len(KINDS)]} == set(KINDS)


def test_short_run_always_kills_all_nodes_and_varies_the_rest() -> None:
    decks = [_shorten(list(KINDS), 2, seed) for seed in range(100)]
    assert all("kill_all" in deck and len(deck) == 2 for deck in decks)
    assert {kind for deck in decks for kind in deck} == set(KINDS)


@pytest.mark.parametrize(
    ("kinds", "message"),
    [
        ("pause", "not a list"),
        ([], "not a list"),
        (["kill"], "no fault 'kill'.*kill_leader"),
        (["kill_follower"], "two nodes"),
        (["full_disk"], "instrumented=True"),
    ],
)
def test_impossible_kinds_are_refused(tmp_path: Path, kinds: Any, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        _validate_kinds(Cluster(tmp_path, nodes=1), kinds)


@needs_all_kinds
@pytest.mark.campaign
@pytest.mark.mosaik(nodes=3)
async def test_sqlite_survives_every_kind(cluster: Cluster) -> None:
    assert set(await run_under_load(cluster, seed=0)) == set(KINDS)
    texts = " ".join(event.text for event in cluster._timeline.events)
    for effect in ("killed", "paused", "partitioned", "sync", "slow", "full"):
        assert effect in texts


@needs_all_kinds
@pytest.mark.slow
@pytest.mark.mosaik(nodes=3, storage="memory")
async def test_volatile_store_is_only_paused_and_partitioned(cluster: Cluster) -> None:
    assert set(await run_under_load(cluster, seed=0)) == {"pause", "partition"}


@pytest.mark.slow
async def test_store_that_is_only_durable_gets_no_failing_disk(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).parents[3] / "examples" / "journal.py", tmp_path)
    (tmp_path / "plain.py").write_text("from journal import Journal\ndel Journal.capabilities\n")
    storage = "python://?class=plain:Journal"
    cluster = Cluster(tmp_path, nodes=1, storage=storage, path=[tmp_path], instrumented=True)
    async with cluster:
        await cluster.wait_online()
        omitted = set(KINDS).difference(await _promised_kinds(cluster))
    assert omitted == {"failing_disk", "kill_follower", "partition"}


@needs_all_kinds
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["failing_disk", "full_disk"])
async def test_repeated_disk_fault_does_not_end_the_node(cluster: Cluster, kind: str) -> None:
    count = MAX_FAILURES + 1
    assert await run_under_load(cluster, kinds=[kind], count=count, seed=0) == [kind] * count


@pytest.mark.slow
async def test_own_fault_counts_as_a_fault(cluster: Cluster) -> None:
    assert await run_under_load(cluster, kinds=[elsewhere], count=1) == ["elsewhere"]


@pytest.mark.slow
async def test_leaving_the_block_finishes_the_fault_and_recovers(cluster: Cluster) -> None:
    killed = asyncio.Event()

    async def kill(cluster: Cluster, _: Random) -> None:
        await cluster.kill()
        killed.set()

    async with cluster:
        async with cluster.faults(kinds=[kill]) as faults:
            await killed.wait()
        assert faults.injected == ["kill"]
        await cluster.nodes[0].execute(INSERT)


@needs_all_kinds
@pytest.mark.slow
async def test_node_that_exits_on_its_own_interrupts_the_workload(cluster: Cluster) -> None:
    async def crash(cluster: Cluster, _: Random) -> None:
        (node,) = cluster.nodes
        cluster.disk(node).fail_sync(MAX_FAILURES)
        await asyncio.gather(node.execute(INSERT), node.process.wait(), return_exceptions=True)

    with pytest.raises(ProcessEnded, match="exited on its own") as caught:
        async with cluster, cluster.faults(kinds=[crash], seed=7):
            await asyncio.Event().wait()
    assert "faults(seed=7) has injected crash" in caught.value.__notes__


@pytest.mark.slow
async def test_run_without_a_fault_or_an_acknowledgement_is_vacuous(cluster: Cluster) -> None:
    recorder = Recorder()
    async with cluster:
        leader = await cluster.leader()
        await recorder.execute(leader, INSERT)
        with pytest.raises(VacuousRun, match="before the first fault"):
            async with cluster.faults():
                pass
        cluster.disk(leader).fill()  # No write meets it.
        cluster.disk(leader).fail_sync()
        cluster.disk(leader).heal()
        await recorder.execute(leader, INSERT)
        with pytest.raises(VacuousRun, match="no node was ended"):
            await cluster.assert_consistent(recorder)
        leader.pause()
        with pytest.raises(VacuousRun, match="vacuous: no command"):
            await cluster.assert_consistent(Recorder())
        with pytest.raises(RequestFailed):
            async with cluster.faults():
                await recorder.execute(leader, Map.Get("not a command"))
        with pytest.raises(VacuousRun, match="all 1 commands"):
            await cluster.assert_consistent(recorder)


@pytest.mark.slow
@pytest.mark.mosaik(storage=["sqlite", "memory"])
async def test_check_fails_if_a_command_is_in_no_log(cluster: Cluster) -> None:
    recorder = Recorder()
    recorder.acknowledged.append(AcknowledgedCommand(1000, INSERT))
    async with cluster:
        cluster.nodes[0].pause()
        with pytest.raises(AcknowledgedCommandLost, match="1000"):
            await cluster.assert_consistent(recorder)
        recorder.acknowledged[:] = [AcknowledgedCommand(1, INSERT)] * 2
        with pytest.raises(AcknowledgedCommandLost, match="two commands"):
            await cluster.assert_consistent(recorder)


async def test_call_to_a_dead_node_lets_other_tasks_run(cluster: Cluster) -> None:
    (node,) = cluster.nodes
    for call in (node.status, node.wait_online, cluster.leader, cluster.wait_online):
        has_run = asyncio.Event()
        asyncio.get_running_loop().call_soon(has_run.set)
        with pytest.raises(ProcessEnded):
            await call()
        assert has_run.is_set()


@pytest.mark.slow
async def test_check_fails_if_the_restart_changes_the_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    dice = files(DOCS / "how-to" / "search-for-bugs.md")["dice.py"]
    (tmp_path / "lone_dice.py").write_text(dice)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    recorder = Recorder()
    async with Cluster(tmp_path, nodes=1, machine="lone_dice:Dice", path=[tmp_path]) as cluster:
        leader = await cluster.leader()
        await recorder.execute(leader, 2**60)
        leader.pause()
        with pytest.raises(ReplicasDiffer, match="node-1 before a restart: total"):
            await cluster.assert_consistent(recorder)


FAILING_TEST = """
import asyncio, pytest

async def draw(cluster, random):
    raise RuntimeError(random.random())

@pytest.mark.asyncio
@pytest.mark.mosaik(nodes=1)
async def test_it(cluster):
    async with cluster, cluster.faults(kinds=[draw]):
        await asyncio.Event().wait()
"""


@pytest.mark.slow
def test_printed_command_repeats_the_faults(tmp_path: Path) -> None:
    def run(command: str) -> list[str]:
        arguments = [sys.executable, "-m", *shlex.split(command), "--basetemp=runs"]
        done = subprocess.run(arguments, cwd=tmp_path, capture_output=True, text=True, check=False)
        lines = done.stdout.splitlines()
        return [line for line in lines if line.startswith(("E ", "  pytest "))]

    (tmp_path / "test_it.py").write_text(FAILING_TEST)
    first = run("pytest --mosaik-storage=memory")
    assert "RuntimeError: 0." in first[0]
    assert run(first[-1]) == first

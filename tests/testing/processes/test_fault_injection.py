"""Instrumented clusters: partitions, disk faults and replica comparison with real nodes."""

import asyncio
import contextlib
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import ConfigError
from mosaik.machines import Counter, Map
from mosaik.storage import list_backends
from mosaik.testing import (
    Cluster,
    ClusterNode,
    NotRunning,
    ProcessEnded,
    Recorder,
    ReplicasDiffer,
    RequestFailed,
    assert_nothing_lost,
    assert_replicas_agree,
)
from mosaik.testing.checks import agreement
from mosaik.testing.processes import proxy
from mosaik.testing.processes.proxy import ProxyThread
from tests.platforms import needs_linux

FAST: dict[str, Any] = {
    "bootstrap_delay": 0.3,
    "heartbeat_interval": 0.1,
    "election_timeout": 1.0,
    "election_timeout_jitter": 0.2,
    "forward_timeout": 1.0,
    "query_timeout": 1.0,
}
COMMANDS = Map(str, str).command_type


@pytest.fixture(autouse=True)
def sqlite() -> None:
    row = next(each for each in list_backends() if each.scheme == "sqlite")
    if not row.importable:
        pytest.skip(row.problem)


def make_cluster(directory: Path, **options: Any) -> Cluster:
    return Cluster(directory, consensus=FAST, instrumented=True, **options)


async def assert_no_loss(cluster: Cluster, recorder: Recorder) -> None:
    for node in cluster.nodes:
        await node.wait_applied(recorder.acknowledged[-1].index)
    assert await assert_replicas_agree(cluster) >= recorder.acknowledged[-1].index
    assert await assert_replicas_agree(cluster.nodes[:2]) >= recorder.acknowledged[-1].index
    await cluster.kill()
    assert_nothing_lost(recorder.acknowledged, await cluster.read_logs(COMMANDS))


async def wait_for_new_leader(cluster: Cluster, others: Sequence[ClusterNode]) -> ClusterNode:
    leader = await cluster.leader(among=others)
    assert leader in others
    return leader


async def test_partitioned_leader_acknowledges_nothing(tmp_path: Path) -> None:
    recorder = Recorder()
    async with make_cluster(tmp_path) as cluster:
        await cluster.wait_online()
        leader = await cluster.leader()
        others = [node for node in cluster.nodes if node is not leader]
        await recorder.execute(leader, Map.Insert("a", "before"))
        seen = leader.event_count
        cluster.partition([leader], others)
        pending = asyncio.ensure_future(recorder.execute(leader, Map.Insert("a", "lost?")))
        successor = await wait_for_new_leader(cluster, others)
        await recorder.execute(successor, Map.Insert("a", "after"))
        await leader.wait_for_event("offline", after=seen)
        with pytest.raises(RequestFailed) as error:
            await pending
        assert error.value.kind == "OutcomeUnknown"
        cluster.heal()
        await leader.wait_for_event("online", after=seen)
        assert await recorder.query(leader, Map.Get("a")) == "after"
        await assert_no_loss(cluster, recorder)


@pytest.mark.slow
async def test_one_way_cut_removes_follower_from_quorum(tmp_path: Path) -> None:
    """The leader cannot hear the cut follower, so it needs the third node for a quorum."""
    recorder = Recorder()
    async with make_cluster(tmp_path) as cluster:
        await cluster.wait_online()
        leader = await cluster.leader()
        follower, third = [node for node in cluster.nodes if node is not leader]
        cluster.cut(follower, leader)
        await recorder.execute(leader, Map.Insert("a", "1"))
        await third.kill()
        with contextlib.suppress(RequestFailed):
            await recorder.execute(leader, Map.Insert("a", "2"), client="no quorum")
        assert len(recorder.acknowledged) == 1, "one of three is not a quorum"
        cluster.heal()
        await third.start()
        await cluster.leader()
        await cluster.wait_online()
        await recorder.execute(third, Map.Insert("a", "3"))
        await assert_no_loss(cluster, recorder)


@pytest.mark.slow
async def test_failed_sync_loses_no_acknowledged_command(tmp_path: Path) -> None:
    recorder = Recorder()
    async with make_cluster(tmp_path) as cluster:
        await cluster.wait_online()
        for node in cluster.nodes:
            await recorder.execute(node, Map.Insert(node.name, "before"))
            seen = node.event_count
            cluster.disk(node).fail_sync()
            with contextlib.suppress(RequestFailed):
                await recorder.execute(node, Map.Insert(node.name, "during"))
            await node.wait_for_event("offline", after=seen)
            await node.wait_for_event("online", after=seen)
            await recorder.execute(node, Map.Insert(node.name, "after"))
        await assert_no_loss(cluster, recorder)


@pytest.mark.slow
async def test_node_exits_after_three_failed_syncs_and_recovers_on_restart(
    tmp_path: Path,
) -> None:
    recorder = Recorder()
    async with make_cluster(tmp_path, nodes=1) as cluster:
        (node,) = cluster.nodes
        await cluster.leader()
        await recorder.execute(node, Map.Insert("a", "before"))
        cluster.disk(node).fail_sync(3)
        with pytest.raises((RequestFailed, ProcessEnded)):
            await recorder.execute(node, Map.Insert("a", "during"))
        assert await node.process.wait() == 1
        assert cluster.disk(node).failed_syncs == 3
        await node.start()
        await cluster.leader()
        await recorder.execute(node, Map.Insert("a", "after"))
        with pytest.raises(ValueError, match="needs two running nodes"):
            await assert_replicas_agree(cluster)
        await cluster.kill()
        assert_nothing_lost(recorder.acknowledged, await cluster.read_logs(COMMANDS))


@pytest.mark.slow
async def test_full_disk_rejects_commands_until_healed(tmp_path: Path) -> None:
    recorder = Recorder()
    async with make_cluster(tmp_path, nodes=1) as cluster:
        (node,) = cluster.nodes
        await cluster.leader()
        await recorder.execute(node, Map.Insert("a", "1"))
        cluster.disk(node).fill()
        with pytest.raises(RequestFailed):
            await recorder.execute(node, Map.Insert("a", "2"))
        cluster.disk(node).heal()
        await node.wait_for_event("online")
        while True:
            with contextlib.suppress(RequestFailed):
                await recorder.execute(node, Map.Insert("a", "3"))
                break
        await node.wait_applied(recorder.acknowledged[-1].index)
        await cluster.kill()
        assert_nothing_lost(recorder.acknowledged, await cluster.read_logs(COMMANDS))


@pytest.mark.slow
async def test_slow_disk_delays_commands(tmp_path: Path) -> None:
    async with make_cluster(tmp_path, nodes=1) as cluster:
        (node,) = cluster.nodes
        await cluster.leader()
        cluster.disk(node).slow_down(0.3)
        began = asyncio.get_running_loop().time()
        await node.execute(Map.Insert("a", "1"))
        assert asyncio.get_running_loop().time() - began >= 0.3


@pytest.mark.slow
async def test_failed_cluster_start_closes_proxy(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, nodes=1, machine="nowhere:Nothing")
    with pytest.raises(ProcessEnded, match="cannot create the state machine 'nowhere:Nothing'"):
        await cluster.__aenter__()
    host, _, port = cluster.addresses[0].rpartition(":")
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection(host, int(port))


@pytest.mark.slow
async def test_set_order_divergence_is_found_despite_fixed_hash_seed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", "1")
    (tmp_path / "shuffled.py").write_text(
        "from mosaik.machines import Counter\n"
        "class Shuffled(Counter):\n"
        "    def apply(self, command, context):\n"
        "        if command.by == 7:\n"
        "            self.order = list({str(n) for n in range(20)})\n"
        "        return super().apply(command, context)\n"
    )
    async with make_cluster(
        tmp_path, nodes=3, machine="shuffled:Shuffled", path=[tmp_path]
    ) as cluster:
        leader = await cluster.leader()
        await cluster.wait_online()
        index, _ = await leader.execute(Counter.Increment(1))
        assert await assert_replicas_agree(cluster) >= index
        index, _ = await leader.execute(Counter.Increment(7))
        await leader.restart()  # The node replays its log.
        with pytest.raises(ReplicasDiffer) as error:
            await assert_replicas_agree(cluster)
    assert error.value.index >= index
    assert error.value.parts == ["order"]


@pytest.mark.slow
async def test_exception_on_one_node_ends_only_that_node(tmp_path: Path) -> None:
    """That node exits. The other two continue and agree."""
    (tmp_path / "partial.py").write_text(
        "import sys\n"
        "from mosaik.machines import Counter\n"
        "class Partial(Counter):\n"
        "    def apply(self, command, context):\n"
        "        if command.by == 7 and any(word.endswith('node-2.toml') for word in sys.argv):\n"
        "            raise LookupError('seven')\n"
        "        return super().apply(command, context)\n"
    )
    async with make_cluster(tmp_path, machine="partial:Partial", path=[tmp_path]) as cluster:
        await cluster.wait_online()
        one, two, _ = cluster.nodes
        index, _ = await one.execute(Counter.Increment(7))
        assert await two.process.wait() == 1
        assert await assert_replicas_agree(cluster) >= index
        text = (cluster.directory / "node-2.log").read_text()
    assert f"Partial raised LookupError while it applied entry {index}: seven" in text
    assert "partial.py" in text, "the log must include the application's traceback"


@pytest.mark.slow
async def test_divergence_after_replay_is_reported_and_noted_on_error(tmp_path: Path) -> None:
    """A replay that differs changes what was acknowledged."""
    (tmp_path / "fickle.py").write_text(
        "import pathlib\n"
        "from mosaik.machines import Counter\n"
        "class Fickle(Counter):\n"
        "    def apply(self, command, context):\n"
        "        lapsed = pathlib.Path(__file__).with_name('lapsed').exists()\n"
        "        return 0 if lapsed else super().apply(command, context)\n"
    )
    options: dict[str, Any] = {"nodes": 2, "machine": "fickle:Fickle", "path": [tmp_path]}

    async def restarted() -> None:
        async with make_cluster(tmp_path, **options) as cluster:
            node = await cluster.leader()
            await node.execute(Counter.Increment(7))
            await assert_replicas_agree(cluster)
            (tmp_path / "lapsed").touch()
            await node.restart()
            with pytest.raises(ReplicasDiffer, match=f"{node.name}: _value = 0"):
                await assert_replicas_agree(cluster)
            raise AssertionError("seven is gone")

    with pytest.raises(AssertionError, match="seven is gone") as error:
        await restarted()
    (note,) = error.value.__notes__
    assert "the replicas differ in _value" in note


@pytest.mark.slow
async def test_agreement_check_rejects_opaque_state(tmp_path: Path) -> None:
    (tmp_path / "closed.py").write_text(
        "import sqlite3\n"
        "from mosaik.machines import Counter\n"
        "class Closed(Counter):\n"
        "    def __init__(self):\n"
        "        super().__init__()\n"
        "        self.database = sqlite3.connect(':memory:')\n"
    )
    async with make_cluster(tmp_path, nodes=2, machine="closed:Closed", path=[tmp_path]) as cluster:
        await (await cluster.leader()).execute(Counter.Increment(7))
        with pytest.raises(ValueError, match=r"holds a sqlite3\.Connection in database"):
            await assert_replicas_agree(cluster)


@pytest.mark.slow
async def test_application_output_and_subprocesses_do_not_block_node(tmp_path: Path) -> None:
    running = tmp_path / "running"  # The subprocess outlives the node, until this file is deleted.
    running.touch()
    (tmp_path / "talkative.py").write_text(
        "import subprocess\n"
        "from mosaik.machines import Counter\n"
        f"subprocess.Popen(['sh', '-c', 'while [ -e {running} ]; do sleep 0.1; done'])\n"
        "class Talkative(Counter):\n"
        "    def apply(self, command, context):\n"
        "        print('.', end='', flush=True)\n"
        "        return super().apply(command, context)\n"
    )
    options: dict[str, Any] = {"nodes": 1, "machine": "talkative:Talkative", "path": [tmp_path]}
    try:
        async with make_cluster(tmp_path, **options) as cluster:
            node = await cluster.leader()
            assert (await node.execute(Counter.Increment(7))).result == 7
            async with asyncio.timeout(60):
                await node.kill()
    finally:
        running.unlink()


@pytest.mark.slow
async def test_blocked_test_event_loop_does_not_stall_proxy(tmp_path: Path) -> None:
    async with make_cluster(tmp_path) as cluster:
        await cluster.wait_online()
        seen = [node.event_count for node in cluster.nodes]
        time.sleep(2)  # Block the loop, as a synchronous client would.
        index, _ = await cluster.nodes[0].execute(Map.Insert("a", "1"))
        for node in cluster.nodes:
            await node.wait_applied(index)
        assert [node.event_count for node in cluster.nodes] == seen, "no node may have gone offline"


async def test_waiting_on_unstarted_cluster_raises_not_running(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path)
    for waiting in (cluster.leader(), cluster.wait_online()):
        with pytest.raises(NotRunning, match="start the cluster with `async with cluster:`"):
            await waiting


@needs_linux("loopback addresses for a partition")
def test_partition_with_one_side_isolates_it(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path)
    cut: list[tuple[str, str]] = []

    def note(_: ProxyThread, links: list[tuple[str, str]]) -> None:
        cut.extend(links)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ProxyThread, "cut", note)
        cluster.partition(cluster.nodes[:1])
    assert sorted(cut) == [
        ("node-1", "node-2"),
        ("node-1", "node-3"),
        ("node-2", "node-1"),
        ("node-3", "node-1"),
    ]


def test_disk_rejects_memory_store_and_excessive_delay(tmp_path: Path) -> None:
    for storage in ("memory", "memory://"):
        (node,) = (cluster := make_cluster(tmp_path / "memory", nodes=1, storage=storage)).nodes
        with pytest.raises(ConfigError, match="keeps its store in memory"):
            cluster.disk(node)
    (node,) = (cluster := make_cluster(tmp_path / "sqlite", nodes=1)).nodes
    with pytest.raises(ConfigError, match="from 0 to 60 s, not 90"):
        cluster.disk(node).slow_down(90)


def test_fault_injection_requires_instrumented_cluster(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    for call in (cluster.heal, lambda: cluster.disk(cluster.nodes[0])):
        with pytest.raises(ConfigError, match="instrumented=True"):
            call()


@pytest.mark.slow
async def test_cluster_without_source_addresses_runs_but_refuses_partitions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unavailable(number: int) -> str:
        return f"203.0.113.{number}"

    monkeypatch.setattr(proxy, "source_address", unavailable)
    monkeypatch.setattr("mosaik.testing.processes.cluster.source_address", unavailable)
    async with Cluster(tmp_path, nodes=2, instrumented=True) as cluster:
        leader = await cluster.leader()
        with pytest.raises(ConfigError, match=r"113\.1, .*113\.2; .*lo0 alias"):
            cluster.partition([leader])
        with pytest.raises(ConfigError, match="lo0 alias"):
            cluster.client(beside=leader)


@pytest.mark.slow
@pytest.mark.parametrize("error", [0, 1], ids=["exact", "off by one"])
async def test_replicas_are_compared_across_a_restore(tmp_path: Path, error: int) -> None:
    (tmp_path / "restoring.py").write_text(
        "from mosaik.machines import Counter\n"
        "class Restoring(Counter):\n"
        "    def restore(self, chunks):\n"
        "        super().restore(chunks)\n"
        f"        self._value += {error}\n"
    )
    options: dict[str, Any] = {"machine": "restoring:Restoring", "snapshots": {"entries": 10}}
    async with make_cluster(tmp_path, path=[tmp_path], **options) as cluster:
        leader = await cluster.leader()
        await cluster.wait_online()
        follower = next(node for node in cluster.nodes if node is not leader)
        executed, seen = 0, set[Path]()
        # A snapshot is deleted only after the log has durably recorded a newer one.
        while all(path.exists() for path in seen):
            seen.update(follower.data_dir.glob("snapshots/*.snap"))
            await leader.execute(Counter.Increment(1))
            executed += 1
        await follower.restart()
        if error:
            with pytest.raises(ReplicasDiffer, match=f"{follower.name}: _value = {executed + 1}"):
                await assert_replicas_agree(cluster)
        else:
            assert await assert_replicas_agree(cluster) >= executed


@pytest.mark.slow
async def test_agreement_check_waits_for_a_partitioned_node_and_then_times_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with make_cluster(tmp_path) as cluster:
        await cluster.wait_online()
        leader = await cluster.leader()
        cluster.partition([next(node for node in cluster if node is not leader)])
        index, _ = await leader.execute(Map.Insert("a", "1"))
        with monkeypatch.context() as patch:
            patch.setattr(agreement, "DEFAULT_TIMEOUT", 2.0)
            with pytest.raises(TimeoutError, match="heal all partitions"):
                await assert_replicas_agree(cluster)
        cluster.heal()
        assert await assert_replicas_agree(cluster) >= index

"""Three hosts in network namespaces, with real network partitions."""

import asyncio
import os
import subprocess
from collections.abc import Generator
from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from mosaik.machines import Map
from mosaik.storage import list_backends
from mosaik.testing import Recorder, RequestFailed, assert_nothing_lost
from tests.platforms import needs_linux
from tests.processes.support import namespaces as hosts_module
from tests.processes.support.hosts import hosted_cluster
from tests.processes.support.namespaces import NetworkNamespaces

pytestmark = pytest.mark.root

FAST = {
    "bootstrap_delay": 0.3,
    "heartbeat_interval": 0.1,
    "election_timeout": 1.0,
    "election_timeout_jitter": 0.2,
    "forward_timeout": 1.0,
    "query_timeout": 1.0,
}


@pytest.fixture
def hosts() -> Generator[NetworkNamespaces]:
    row = next(each for each in list_backends() if each.scheme == "sqlite")
    if not row.importable:
        pytest.skip(row.problem)
    hosts = NetworkNamespaces(3)
    try:
        hosts.__enter__()
    except ConfigError as error:
        pytest.skip(str(error))
    with hosts._cleanup:
        yield hosts


@pytest.mark.slow
def test_namespaces_of_dead_process_are_deleted(hosts: NetworkNamespaces) -> None:
    with subprocess.Popen(["true"]) as dead:
        pass
    names = [f"mosaik-{dead.pid}-1-switch", hosts[0].namespace]
    subprocess.run(["ip", "netns", "add", names[0]], check=True)
    with NetworkNamespaces(1):
        exists = [(Path("/run/netns") / name).exists() for name in names]
    assert exists == [False, True], "a running process keeps its namespaces"


@pytest.mark.slow
async def test_partitioned_leader_acknowledges_nothing(
    tmp_path: Path, hosts: NetworkNamespaces
) -> None:
    recorder = Recorder()
    async with hosted_cluster(tmp_path, storage="sqlite", consensus=FAST, hosts=hosts) as cluster:
        await cluster.wait_online()
        leader = await cluster.leader()
        others = [node for node in cluster.nodes if node is not leader]
        await recorder.execute(leader, Map.Insert("a", "before"))
        seen = leader.event_count
        hosts.unplug(leader)
        pending = asyncio.ensure_future(recorder.execute(leader, Map.Insert("a", "lost?")))
        successor = await cluster.leader(among=others)
        await recorder.execute(successor, Map.Insert("a", "after"))
        await leader.wait_for_event("offline", after=seen)
        with pytest.raises(RequestFailed) as error:
            await pending
        assert error.value.kind == "OutcomeUnknown"
        hosts.plug(leader)
        await leader.wait_for_event("online", after=seen)
        assert await recorder.query(leader, Map.Get("a")) == "after"
        for node in cluster.nodes:
            await node.wait_applied(recorder.acknowledged[-1].index)
    assert len(recorder.acknowledged) == 2
    assert_nothing_lost(recorder.acknowledged, await cluster.read_logs(Map(str, str).command_type))


@pytest.mark.slow
def test_namespaces_are_removed_on_exit(hosts: NetworkNamespaces) -> None:
    def namespaces() -> str:
        return subprocess.run(["ip", "netns"], capture_output=True, text=True, check=True).stdout

    assert all(host.namespace in namespaces() for host in hosts)
    hosts._cleanup.close()
    assert not any(host.namespace in namespaces() for host in hosts)


def test_too_few_hosts_and_missing_ip_command_are_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(ConfigError, match="3 nodes need 3 hosts"):
        hosted_cluster(tmp_path, hosts=NetworkNamespaces(2))
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ConfigError, match="the command `ip`"):
        NetworkNamespaces(1).__enter__()


@needs_linux("/proc")
def test_cleanup_ignores_unrelated_namespaces(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only namespaces that belong to an exited process are deleted."""
    gone = subprocess.Popen(["true"])
    gone.wait()
    for name in (f"mosaik-{gone.pid}-1-2", f"mosaik-{os.getpid()}-1-switch", "mosaik-prod-db"):
        (tmp_path / name).touch()
    deleted: list[str] = []
    monkeypatch.setattr(hosts_module, "_NAMESPACES", tmp_path)

    def ip(*words: str) -> None:
        deleted.append(words[-1])

    monkeypatch.setattr(hosts_module, "_ip", ip)
    hosts_module._delete_leftovers()
    assert deleted == [f"mosaik-{gone.pid}-1-2"]


def test_hanging_tool_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosts_module, "_TOOL_TIMEOUT", 0.1)
    with pytest.raises(ConfigError, match=r"timed out.*a remedy"):
        hosts_module.run_tool("sleep", "5", hint="a remedy")

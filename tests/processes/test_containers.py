"""Clusters in containers, on a fake engine and, if one is available, on Docker."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Generator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from docker.errors import NotFound
from testcontainers.core.config import testcontainers_config
from testcontainers.core.docker_client import DockerClient

from mosaik.errors import ConfigError
from mosaik.machines import Counter, Map
from mosaik.testing import Recorder, assert_nothing_lost
from tests.processes.support.container import Container, containers, run_tool
from tests.processes.support.container_engine import fake_engine
from tests.processes.support.hosts import hosted_cluster
from tests.processes.support.kills import FAST
from tests.run import ROOT


@pytest.fixture
def fake_docker(monkeypatch: pytest.MonkeyPatch) -> Generator[None]:
    # the reaper needs a real image
    monkeypatch.setattr(testcontainers_config, "ryuk_disabled", True)
    # Ignore the user's settings for a real engine.
    monkeypatch.setattr(testcontainers_config, "tc_properties", {})
    monkeypatch.setattr(testcontainers_config, "docker_auth_config", None)
    monkeypatch.setattr(testcontainers_config, "hub_image_name_prefix", "")
    monkeypatch.delenv("DOCKER_TLS_VERIFY", raising=False)
    monkeypatch.delenv("DOCKER_CERT_PATH", raising=False)
    with fake_engine() as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield


@pytest.fixture(params=["docker", "fake"])
def engine(request: pytest.FixtureRequest) -> Generator[DockerClient]:
    if request.param == "fake":
        request.getfixturevalue("fake_docker")
    try:
        run_tool("docker", "version", hint="only the fake engine is tested")
    except ConfigError as error:
        if request.param == "fake":
            raise
        pytest.skip(f"no Docker engine is available: {error}")
    client = DockerClient()
    with closing(client.client):
        yield client


@pytest.fixture
def hosts(engine: DockerClient, tmp_path: Path) -> Generator[Sequence[Container]]:
    with containers(3, tmp_path / "cluster") as hosts:
        yield hosts


@pytest.mark.slow
async def test_container_cluster_survives_kill_and_pause(
    tmp_path: Path, hosts: Sequence[Container]
) -> None:
    recorder = Recorder()
    async with hosted_cluster(tmp_path / "cluster", consensus=FAST, hosts=hosts) as cluster:
        await cluster.wait_online()
        killed = await cluster.leader()
        await recorder.execute(killed, Map.Insert("a", "first"))
        await killed.kill()
        frozen = await cluster.leader()
        await recorder.execute(frozen, Map.Insert("a", "second"))
        await killed.start()
        await killed.wait_for_event("online")
        frozen.pause()
        successor = await cluster.leader(among=[n for n in cluster.nodes if n is not frozen])
        await recorder.execute(successor, Map.Insert("a", "third"))
        frozen.resume()
        for node in cluster.nodes:
            await node.wait_applied(recorder.acknowledged[-1].index)
            assert await recorder.query(node, Map.Get("a")) == "third"
        await cluster.stop()
        assert [node.process.exit_status for node in cluster.nodes] == [0, 0, 0]
    assert len(recorder.acknowledged) == 3
    assert_nothing_lost(recorder.acknowledged, await cluster.read_logs(Map(str, str).command_type))


@pytest.mark.slow
async def test_node_killed_during_startup_can_restart(engine: DockerClient, tmp_path: Path) -> None:
    with containers(1, tmp_path) as hosts:
        async with hosted_cluster(tmp_path, nodes=1, consensus=FAST, hosts=hosts) as cluster:
            (node,) = cluster.nodes
            await node.kill()
            for _ in range(3):
                await node.process.start()  # does not wait for any event
                await node.kill()
                assert node.process.exit_status == 128 + signal.SIGKILL
            await node.start()
            await node.wait_online()


@pytest.mark.slow
async def test_container_node_uses_wrapper_and_mounted_machine(
    engine: DockerClient, tmp_path: Path
) -> None:
    source, directory = tmp_path / "my source", tmp_path / "my cluster"
    source.mkdir()
    (source / "mine.py").write_text(
        "import os, mosaik.machines\nmake = getattr(mosaik.machines, os.environ['MACHINE'])\n"
    )
    wrapper = ["env", "MACHINE=Counter"]
    with containers(1, directory, path=[source]) as hosts:
        async with hosted_cluster(
            directory, nodes=1, consensus=FAST, machine="mine:make", wrapper=wrapper, hosts=hosts
        ) as cluster:
            leader = await cluster.leader()
            _, value = await leader.execute(Counter.Increment(5))
    assert value == 5


@pytest.mark.slow_variants
def test_two_container_clusters_coexist_and_are_removed(
    engine: DockerClient, tmp_path: Path
) -> None:
    with containers(1, tmp_path / "a") as (one,), containers(1, tmp_path / "b") as (other,):
        assert one.address != other.address
        (network,) = engine.get_container(one.id)["NetworkSettings"]["Networks"]
        engine.client.networks.get(network)
    with pytest.raises(NotFound):
        engine.client.containers.get(one.id)
    with pytest.raises(NotFound):
        engine.client.networks.get(network)


@pytest.mark.parametrize("engine", ["docker"], indirect=True)
def test_container_exits_when_test_process_is_killed(engine: DockerClient, tmp_path: Path) -> None:
    program = (
        "from tests.processes.support.container import containers\n"
        "with containers(1, '.') as (host,): input(host.id + '\\n')"
    )
    environ = os.environ | {
        "TESTCONTAINERS_RYUK_DISABLED": "true",
        "TMPDIR": str(tmp_path),
        "PYTHONPATH": str(ROOT),
    }
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [sys.executable, "-c", program], stdin=pipe, stdout=pipe, cwd=tmp_path, env=environ
    ) as test:
        assert test.stdout is not None
        container = engine.client.containers.get(test.stdout.readline().decode().strip())
        assert container.exec_run("true").exit_code == 0
        test.kill()
    try:
        assert container.wait(timeout=30)["StatusCode"] == 0
    finally:
        container.remove(force=True)
        engine.client.networks.get(container.attrs["HostConfig"]["NetworkMode"]).remove()


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["fake"], indirect=True)
@pytest.mark.parametrize(("security", "user"), [("[]", "1234:567"), ("[name=rootless]", "0:0")])
def test_container_runs_as_current_user_with_one_writable_mount(
    engine: DockerClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, security: str, user: str
) -> None:
    monkeypatch.setenv("FAKE_DOCKER_SECURITY", security)
    monkeypatch.setattr(os, "getuid", lambda: 1234)  # as root, both cases would give 0:0
    monkeypatch.setattr(os, "getgid", lambda: 567)
    with containers(1, tmp_path) as (host,):
        attrs = engine.client.containers.get(host.id).attrs
    assert attrs["Config"]["User"] == user
    mounts, packages = attrs["HostConfig"]["Binds"], sysconfig.get_path("purelib")
    assert f"{packages}:{packages}:ro" in mounts
    assert [each for each in mounts if each.endswith(":rw")] == [f"{tmp_path}:{tmp_path}:rw"]


@pytest.mark.slow
@pytest.mark.usefixtures("fake_docker")
def test_missing_prerequisites_are_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refusal(*path: Path) -> str:
        with pytest.raises(ConfigError) as raised, ExitStack() as stack:
            stack.enter_context(containers(1, tmp_path, image="none", path=path))
        return str(raised.value)

    assert "cannot start a container of none" in refusal()
    assert "nowhere is not a directory" in refusal(tmp_path / "nowhere")
    monkeypatch.setenv("DOCKER_HOST", "unix:///nowhere")
    assert "no engine answers" in refusal()
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "command `docker` not found" in refusal()
    monkeypatch.setitem(sys.modules, "testcontainers.core.container", None)
    assert "install testcontainers" in refusal()


def test_hanging_tool_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.processes.support.container._TOOL_TIMEOUT", 0.1)
    with pytest.raises(ConfigError, match=r"timed out.*an engine"):
        run_tool("sleep", "5", hint="an engine")  # as `docker` does when its engine is stuck

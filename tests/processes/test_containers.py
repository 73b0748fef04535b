"""A cluster in containers: of Docker's engine where one answers, and in any case of what stands in for it."""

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
from mosaik.testing import Cluster, Container, Recorder, assert_nothing_lost, containers
from mosaik.testing.processes.namespaces import run_tool
from tests.processes.support.container_engine import stand_in
from tests.processes.support.kills import FAST


@pytest.fixture
def standing_in(monkeypatch: pytest.MonkeyPatch) -> Generator[None]:
    monkeypatch.setattr(testcontainers_config, "ryuk_disabled", True)  # the reaper is an image
    # What somebody has set up for a real engine is not meant for this one.
    monkeypatch.setattr(testcontainers_config, "tc_properties", {})
    monkeypatch.setattr(testcontainers_config, "docker_auth_config", None)
    monkeypatch.setattr(testcontainers_config, "hub_image_name_prefix", "")
    monkeypatch.delenv("DOCKER_TLS_VERIFY", raising=False)
    monkeypatch.delenv("DOCKER_CERT_PATH", raising=False)
    with stand_in() as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield


#: The first test on a real engine fetches images.
DOCKER = pytest.param("docker", marks=pytest.mark.timeout(280))


@pytest.fixture(params=[DOCKER, "stand-in"])
def engine(request: pytest.FixtureRequest) -> Generator[DockerClient]:
    if request.param == "stand-in":
        request.getfixturevalue("standing_in")
    try:
        run_tool("docker", "version", hint="only the stand-in is tried")
    except ConfigError as error:
        if request.param == "stand-in":
            raise
        pytest.skip(f"no Docker engine answers: {error}")
    found = DockerClient()
    with closing(found.client):
        yield found


@pytest.fixture
def hosts(engine: DockerClient, tmp_path: Path) -> Generator[Sequence[Container]]:
    with containers(3, tmp_path / "cluster") as made:
        yield made


@pytest.mark.slow
async def test_a_cluster_in_containers_is_one_like_any_other(
    tmp_path: Path, hosts: Sequence[Container]
) -> None:
    recorder = Recorder()
    async with Cluster(tmp_path / "cluster", consensus=FAST, hosts=hosts) as cluster:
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
async def test_a_node_that_is_killed_while_it_starts_can_start_again(
    engine: DockerClient, tmp_path: Path
) -> None:
    with containers(1, tmp_path) as hosts:
        async with Cluster(tmp_path, nodes=1, consensus=FAST, hosts=hosts) as cluster:
            (node,) = cluster.nodes
            await node.kill()
            for _ in range(3):
                await node.process.start()  # does not wait for a word of it
                await node.kill()
                assert node.process.exit_status == 128 + signal.SIGKILL
            await node.start()
            await node.wait_online()


@pytest.mark.slow
async def test_a_node_has_its_wrapper_and_its_own_machine(
    engine: DockerClient, tmp_path: Path
) -> None:
    source, place = tmp_path / "my source", tmp_path / "my cluster"
    source.mkdir()
    (source / "mine.py").write_text(
        "import os, mosaik.machines\nmake = getattr(mosaik.machines, os.environ['MACHINE'])\n"
    )
    wrapper = ["env", "MACHINE=Counter"]
    with containers(1, place, path=[source]) as hosts:
        with pytest.raises(ConfigError, match="sees only what is mounted"):
            Cluster(place, nodes=1, path=[source], hosts=hosts)
        async with Cluster(
            place, nodes=1, consensus=FAST, machine="mine:make", wrapper=wrapper, hosts=hosts
        ) as cluster:
            leader = await cluster.leader()
            _, value = await leader.execute(Counter.Increment(5))
    assert value == 5


def test_two_clusters_stand_side_by_side_and_leave_nothing(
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


@pytest.mark.parametrize("engine", [DOCKER], indirect=True)
def test_a_container_ends_when_its_test_is_killed(engine: DockerClient, tmp_path: Path) -> None:
    program = (
        "from mosaik.testing import containers\n"
        "with containers(1, '.') as (host,): input(host.id + '\\n')"
    )
    environ = os.environ | {"TESTCONTAINERS_RYUK_DISABLED": "true", "TMPDIR": str(tmp_path)}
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


@pytest.mark.parametrize("engine", ["stand-in"], indirect=True)
@pytest.mark.parametrize(("security", "user"), [("[]", "1234:567"), ("[name=rootless]", "0:0")])
def test_a_container_is_our_user_and_writes_to_the_cluster_alone(
    engine: DockerClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, security: str, user: str
) -> None:
    monkeypatch.setenv("STAND_IN_SECURITY", security)
    monkeypatch.setattr(os, "getuid", lambda: 1234)  # root would be the same in both
    monkeypatch.setattr(os, "getgid", lambda: 567)
    with containers(1, tmp_path) as (host,):
        made = engine.client.containers.get(host.id).attrs
    assert made["Config"]["User"] == user
    mounts, packages = made["HostConfig"]["Binds"], sysconfig.get_path("purelib")
    assert f"{packages}:{packages}:ro" in mounts
    assert [each for each in mounts if each.endswith(":rw")] == [f"{tmp_path}:{tmp_path}:rw"]


@pytest.mark.usefixtures("standing_in")
def test_whatever_is_missing_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refusal(*path: Path) -> str:
        with pytest.raises(ConfigError) as raised, ExitStack() as stack:
            stack.enter_context(containers(1, tmp_path, image="none", path=path))
        return str(raised.value)

    assert "no container of none starts" in refusal()
    assert "nowhere, which is no directory" in refusal(tmp_path / "nowhere")
    monkeypatch.setenv("DOCKER_HOST", "unix:///nowhere")
    assert "no engine answers" in refusal()
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "there is no command `docker`" in refusal()
    monkeypatch.setitem(sys.modules, "testcontainers.core.container", None)
    assert "extra `containers`" in refusal()


def test_a_command_that_hangs_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mosaik.testing.processes.namespaces._TOOL_TIMEOUT", 0.1)
    with pytest.raises(ConfigError, match=r"timed out.*an engine"):
        run_tool("sleep", "5", hint="an engine")  # as `docker` does when its engine is stuck

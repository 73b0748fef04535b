"""Servers that a test kills: a local process, a container on a fake engine, and one on Docker."""

import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
from testcontainers.core.config import ConnectionMode, testcontainers_config
from testcontainers.core.container import DockerContainer

from mosaik.errors import ConfigError, StorageUnavailable
from mosaik.testing import ContainerServer, free_ports, postgres_server
from mosaik.testing.servers import postgres
from mosaik.testing.storage import BackendInContainer, RuleOutcome
from tests.docs.pages import DOCS, files
from tests.testing.servers.fake_docker import fake_docker
from tests.testing.storage.running import run

__all__ = ["fake_docker"]

PAGE = DOCS / "reference" / "custom-stores.md"
URL = "postgresql://postgres:{password}@{host}:{port}/postgres"


@pytest.fixture(params=["process", "fake", "docker"])
def kind(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("MOSAIK_TEST_SERVERS", raising=False)
    if request.param == "docker":
        if not postgres._has_docker():
            pytest.skip("no Docker engine is available")
        return
    try:
        postgres.find_programs()
    except ConfigError as error:
        pytest.skip(str(error))
    if request.param == "process":
        monkeypatch.setenv("MOSAIK_TEST_SERVERS", "process")
    else:
        request.getfixturevalue("fake_docker")


@pytest.mark.slow
def test_killed_server_returns_at_its_address_after_crash_recovery(kind: None) -> None:
    with postgres_server() as server:
        assert isinstance(server, ContainerServer) is ("MOSAIK_TEST_SERVERS" not in os.environ)
        url = server.url(URL)
        with psycopg.connect(url, autocommit=True) as db:
            db.execute("CREATE TABLE kept AS SELECT 1")
            db.execute("CREATE UNLOGGED TABLE lost AS SELECT 2")  # It would survive a shutdown.
            server.kill()
            server.kill()
            with pytest.raises(psycopg.OperationalError):
                db.execute("SELECT 1")
        with ThreadPoolExecutor() as short_lived:
            short_lived.submit(server.start).result()
        server.start()
        with psycopg.connect(url) as db:
            assert db.execute("TABLE kept UNION TABLE lost").fetchall() == [(1,)]
    server.close()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((server.host, server.port))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["process"], indirect=True)
def test_server_with_unknown_setting_reports_its_output(kind: None) -> None:
    with pytest.raises(StorageUnavailable, match="fsink"), postgres_server({"fsink": "on"}):
        pass


def test_unknown_kind_of_server_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MOSAIK_TEST_SERVERS", "docker")
    with pytest.raises(ConfigError, match="container or process"):
        postgres_server()


@pytest.mark.usefixtures("fake_docker")
def test_container_that_is_started_or_has_no_port_is_refused() -> None:
    with DockerContainer("python:3") as container:
        with pytest.raises(ConfigError, match="exposes no port"):
            ContainerServer(container)
        with pytest.raises(ConfigError, match="has been started"):
            ContainerServer(container.with_exposed_ports(1))


@pytest.mark.usefixtures("fake_docker")
@pytest.mark.parametrize("mode", ConnectionMode)
def test_container_is_published_and_reached_on_loopback_only(
    mode: ConnectionMode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(testcontainers_config, "connection_mode_override", mode)
    container = DockerContainer("python:3", ports=[1, 2]).with_bind_ports(3, 4433)
    with ContainerServer(container, lambda _host, _port: True) as server:
        bindings = container.get_wrapped_container().attrs["HostConfig"]["PortBindings"]
        assert [each["HostIp"] for (each,) in bindings.values()] == ["127.0.0.1"] * 3
        assert bindings["3/tcp"][0]["HostPort"] == "4433"
        assert server.url("{host}:{port}") == f"127.0.0.1:{bindings['1/tcp'][0]['HostPort']}"
    assert server.port not in free_ports(150) + free_ports(150)


@pytest.mark.usefixtures("fake_docker")
def test_container_on_engine_of_another_machine_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(testcontainers_config, "tc_host_override", "engine.example")
    monkeypatch.setattr("mosaik.testing.servers.server.START_TIMEOUT", 0)
    server = ContainerServer(DockerContainer("python:3", ports=[1]))
    with pytest.raises(ConfigError, match=r"engine at engine\.example; run the tests on"), server:
        pass


@pytest.fixture
def package(tmp_path: Path) -> Path:
    """The files of the guide."""
    for name, text in files(PAGE).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["fake", "docker"], indirect=True)
def test_kit_fails_store_whose_container_loses_commits(
    kind: None, package: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = (package / "mosaik_storage_pg.py").read_text()
    (package / "unlogged.py").write_text(store.replace("CREATE TABLE", "CREATE UNLOGGED TABLE"))
    monkeypatch.setattr(sys, "path", [str(package), *sys.path])
    monkeypatch.setenv("PGPASSWORD", password := os.urandom(8).hex())
    container = DockerContainer(
        "postgres:16", command="postgres", env={"POSTGRES_PASSWORD": password}, ports=[5432]
    )
    url = "python://postgres@{host}:{port}/postgres?class=unlogged:PgStore&name={name}"
    backend = BackendInContainer(url, container)
    with backend.database:
        result = run("KILL-04", backend)
    assert result.outcome is RuleOutcome.FAILED
    assert "the state of step 0" in result.detail


@pytest.mark.campaign
@pytest.mark.parametrize("kind", ["process"], indirect=True)
def test_installed_package_of_the_guide_survives_its_killed_server(
    kind: None, package: Path
) -> None:
    install = "pip install --quiet --no-index --no-deps --no-build-isolation --target site ."
    subprocess.run([sys.executable, "-m", *install.split()], cwd=package, check=True)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-k", "KILL-04 or killed_database"],
        cwd=package,
        env={**os.environ, "PYTHONPATH": str(package / "site")},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    assert "2 passed" in done.stdout

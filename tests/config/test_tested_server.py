"""A server that a test starts as a process does not use the data of the project's own configuration."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik.config import refuse_development_data
from mosaik.errors import ConfigError
from tests.support.fakes import KEY

TEST = "tests/test_app.py::test_server (call)"
MEMBER = """
import asyncio
from mosaik.machines import Counter
from mosaik.web import Member

async def main():
    async with Member(Counter, "app.toml").lifespan():
        pass

asyncio.run(main())
"""
EMBEDDED = """
from mosaik.blocking import Network

with Network.from_config("mosaik.toml"):
    pass
"""
WAIT = """
import os, time

while not os.path.exists("../own/key"):
    time.sleep(0.05)
"""
SERVERS = {
    "from_config": ["-c", EMBEDDED],
    "Member": ["-c", MEMBER],
    "node": ["-m", "mosaik", "node", "--", sys.executable, "-c", WAIT],
}


@pytest.fixture
def project(tmp_path, monkeypatch):
    (tmp_path / "project/tests").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    Path("tests/test_app.py").touch()
    KEY.write_file("group.key")
    for name in ("mosaik.toml", "app.toml", "../mosaik.toml"):
        Path(name).write_text(
            'network = { name = "app", data_dir = "data" }\ngroup.key_file = "group.key"\n'
            "consensus.bootstrap_delay = 0"
        )
    return Path.cwd()


@pytest.mark.slow
@pytest.mark.parametrize("server", SERVERS)
def test_server_starts_only_with_a_directory_of_the_test(project, tmp_path, server):
    def start(**variables):
        environ = os.environ | {"PYTEST_CURRENT_TEST": TEST} | variables
        command = [sys.executable, *SERVERS[server]]
        return subprocess.run(command, env=environ, capture_output=True, text=True, timeout=120)

    assert "tests/test_app.py has started this process" in start().stderr
    assert start(MOSAIK_NETWORK__DATA_DIR=str(tmp_path / "own")).returncode == 0
    assert (tmp_path / "own/key").exists()
    assert not (project / "data").exists()


def test_file_is_refused_only_in_the_project_and_if_the_test_has_not_named_it(project, monkeypatch):
    monkeypatch.delitem(sys.modules, "pytest")  # as in the test's child
    monkeypatch.setenv("PYTEST_CURRENT_TEST", TEST)
    for file in ("mosaik.toml", "../mosaik.toml"):  # pytest's root may be below the file.
        with pytest.raises(ConfigError, match="MOSAIK_CONFIG"):
            refuse_development_data(file)
    (project.parent / "written").mkdir()
    refuse_development_data(Path("app.toml").copy("../written/mosaik.toml"))
    monkeypatch.setenv("MOSAIK_CONFIG", "mosaik.toml")
    refuse_development_data(project / "mosaik.toml")

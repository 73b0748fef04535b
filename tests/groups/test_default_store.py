"""A node that has a data directory keeps its log there, on every way to join a group."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from mosaik import GroupKey, Network
from mosaik.cli import main
from mosaik.collections import Dict
from mosaik.config import Config
from mosaik.machines import Counter, NoOp
from tests.services.status.reports import codes
from tests.support.fakes import KEY
from tests.support.members import Members
from tests.support.probes import view_of

SETTINGS = """
network.name = "test"
group = {key_file = "group.key", machine = "mosaik.machines:Counter"}
consensus.bootstrap_delay = 0
"""


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Config:
    monkeypatch.chdir(tmp_path)
    GroupKey.generate().write_file("group.key")
    Path("mosaik.toml").write_text(SETTINGS)
    return Config.load("mosaik.toml", environ={})


async def increment(group) -> int:
    await group.when().online()
    return (await group.execute(Counter.Increment(1))).result


async def count_in_group(group) -> int:
    async with group:
        return await increment(group)


async def count_in_dict(network: Network) -> int:
    async with Dict.writer(network, "counts", str, int, key=KEY) as counts:
        await counts.when().online()
        await counts.insert("runs", runs := counts.get("runs", 0) + 1)
    return runs


COUNTS = {
    "builder": lambda it: count_in_group(
        it.groups().with_key(KEY).with_state_machine(Counter()).join()
    ),
    "configuration": lambda it: count_in_group(it.join()),
    "collection": count_in_dict,
}


@pytest.mark.slow
@pytest.mark.parametrize("count", COUNTS.values(), ids=COUNTS.keys())
async def test_write_survives_a_restart_without_a_chosen_store(
    config: Config, count, caplog: pytest.LogCaptureFixture
) -> None:
    for expected in 1, 2:
        async with Network(config=config, data_dir="data") as network:
            assert await count(network) == expected
    assert Path("data/sqlite.db").exists()
    assert not [each.getMessage() for each in caplog.records if each.levelname != "INFO"]


@pytest.mark.parametrize("case", ["builder", "configuration", "no machine", "no directory"])
async def test_log_stays_in_memory(members: Members, case: str) -> None:
    member = await members.add(storage="memory" if case == "builder" else None)
    if case == "configuration":
        member.node.storage_url = "memory"
    if case == "no directory":
        member.node.data_dir = None
    group = await member.start(machine=NoOp if case == "no machine" else Counter)
    report = await group.inspect()
    assert (report.kind, codes(report)) == ("volatile", [])
    assert not list(member.directory.glob("sqlite*"))


@pytest.mark.slow
async def test_group_in_memory_gets_disks_in_turn_and_then_survives_a_restart_of_all(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    first, *_ = await members.form(3, storage="memory")
    origin = view_of(first.group).configuration.token_origin
    for count, member in enumerate(members, 1):
        assert await increment(member.group) == count
        await member.restart(storage=None)
    assert caplog.text.count("some voters keep their logs in memory") == 2
    await members.stop()
    await members.form(3)
    assert await increment(first.group) == 4
    assert view_of(first.group).configuration.token_origin == origin > 0
    assert caplog.text.count("some voters keep their logs in memory") == 2


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize("source", ["option", "file"])
def test_offline_commands_use_the_default_store(
    config: Config, source: str, capsys: pytest.CaptureFixture[str]
) -> None:
    async def count(directory: str) -> int:
        async with Network(config=config, data_dir=directory) as network:
            return await count_in_group(network.join())

    def run(directory: str, *arguments: str) -> int:
        if source == "option":
            return main(["log", *arguments, "--data-dir", directory])
        Path("mosaik.toml").write_text(f'{SETTINGS}network.data_dir = "{directory}"')
        return main(["log", *arguments])

    assert main(["log", "inspect"]) == 2
    assert "name a store or --data-dir" in capsys.readouterr().err
    assert asyncio.run(count("data")) == 1
    for command in ["inspect"], ["verify"], ["dump"], ["backup", "saved"]:
        assert run("data", *command) == 0
    assert run("copy", "restore", "saved", "--new-cluster", "--yes") == 0
    assert asyncio.run(count("copy")) == 2


@pytest.mark.slow
def test_node_command_refuses_to_start_with_neither_a_directory_nor_a_store(config: Config) -> None:
    command = [sys.executable, "-m", "mosaik", "node"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode != 0
    assert "pass --data-dir" in ended.stderr
    assert "--storage memory" in ended.stderr

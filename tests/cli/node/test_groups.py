"""Several groups in one configuration file.

Most tests start their own node, because `Network.join` is their subject.
"""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from mosaik import Client, GroupKey, Network, Operator, blocking
from mosaik.cli import main
from mosaik.cli.node import run
from mosaik.config import Config
from mosaik.coordination import KV
from mosaik.errors import ConfigError, DialError
from mosaik.machines import Counter
from mosaik.services.operations.changes import leave
from mosaik.testing import free_ports
from mosaik.testing.processes.process import Process
from tests.support.members import SERVING, Members
from tests.support.probes import replica_of
from tests.waiting import until

FILE = """
[network]
name = "app"
data_dir = "data"
listen = "127.0.0.1:{port}"
[storage]
url = "sqlite"
[consensus]
bootstrap_expect = 1
bootstrap_delay = 0.01
[group]
key_file = "group.key"
machine = "mosaik.machines:Counter"
[groups.locks]
key_file = "locks.key"
"""


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    for name in ("group.key", "locks.key"):
        GroupKey.generate().write_file(name)
    (tmp_path / "mosaik.toml").write_text(FILE.format(port=free_ports(1)[0]))
    return tmp_path / "mosaik.toml"


def test_named_group_takes_its_key_and_machine_from_file_and_environment(path: Path) -> None:
    environ = {"MOSAIK_GROUPS__JOBS__KEY_FILE": "jobs.key", "MOSAIK_GROUP__ISSUER": "us"}
    config = Config.load(path, environ=environ)
    assert config.group_names == ["default", "locks", "jobs"]
    locks = config.for_group("locks").group
    assert (locks.key_file, locks.machine) == (str(path.parent / "locks.key"), None)
    assert locks.issuer == "us"
    only_named = Config.load(environ=environ)
    with pytest.raises(ConfigError, match=r"name one of these: jobs$"):
        only_named.for_group()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[groups.a]", "mosaik key generate a.key"),
        ("[groups.a]\nmachine = 'm:M'", "mosaik key generate a.key"),
        ("[groups.a]\nkeyfile = 'k'", "did you mean"),
        ("[groups]\nkey_file = 'k'", "groups.NAME"),
        ("[groups.default]\nkey_file = 'k'", "other than 'default'"),
        ("[groups.A]\nkey_file = 'k'", "a-z"),
    ],
)
def test_invalid_named_group_is_refused(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "node.toml").write_text(text)
    with pytest.raises(ConfigError, match=message):
        Config.load(tmp_path / "node.toml", environ={})


@pytest.mark.slow
async def test_name_selects_the_group_for_nodes_clients_and_commands(
    path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def run(line: str, status: int = 0) -> str:
        assert await asyncio.to_thread(main, line.split()) == status, capsys.readouterr()
        return "".join(capsys.readouterr())

    async with Network.from_config(path) as network:
        counter, locks = network.join(machine=Counter()), network.join("locks")
        await asyncio.gather(counter.when().online(), locks.when().online())
        await run("kv put --group locks colour magenta")
        assert "--group" in await run("kv get colour", 1)
        assert "these: default, locks" in await run("status --group lock", 1)
        assert "own key" in await run("status --group locks --key-file group.key", 2)
        assert counter.id.short in await run("status")
        assert locks.id.short in await run("status --group locks")
        async with Client.from_config(path, group="locks") as client:
            assert await KV(client).get("colour")
        async with Operator.from_config(path, group="locks") as operator:
            assert (await operator.status()).machine == "KeyValue"
    assert "colour" in await run("log dump sqlite --data-dir data --group locks")
    assert "colour" not in await run("log dump sqlite --data-dir data --group default")
    assert f"{locks.id.short}: the log already has" in await run("log rebind --group locks")
    await run("log backup sqlite all.backup --data-dir data")
    restore = "log restore all.backup sqlite --data-dir new --new-cluster --yes --group locks"
    assert locks.id.short in await run(restore)


@pytest.mark.slow
async def test_backup_of_all_groups_restores_with_one_command(path: Path) -> None:
    async def run(line: str) -> int:
        return await asyncio.to_thread(main, line.split())

    async with Network.from_config(path) as network:
        # The last two share a key.
        groups = [network.join(), network.join("locks"), network.join("locks", machine=Counter())]
        await asyncio.gather(*(each.when().online() for each in groups))
        await groups[2].execute(Counter.Increment(7))
        assert await run("backup night --all-groups --group locks") == 2
        assert await run("backup night --all-groups") == 0
        await groups[1].close()
        assert await run("backup incomplete --all-groups") == 1
    assert {*os.listdir("night")} == {f"{each.id.hex()}.backup" for each in groups}
    assert (
        await run("log restore night sqlite --data-dir new --new-cluster --all-groups --yes") == 0
    )
    async with Network.from_config(path, data_dir="new") as network:
        counter = network.join("locks", machine=Counter())
        await counter.when().online()
        assert await counter.query(Counter.Value()) == 7


@pytest.mark.slow
async def test_named_group_has_its_current_name_in_the_status_and_the_data_directory(
    path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = path.read_text()
    for name in ("locks", "sessions", "config"):
        path.write_text(text.replace("[groups.locks]", f"[groups.{name}]"))
        async with Network.from_config(path) as network:
            default, named = network.join(), network.join(name)
            await asyncio.gather(default.when().online(), named.when().online())
            assert [each.name for each in network.monitor().status().groups] == ["", name]
        assert await asyncio.to_thread(main, ["log", "inspect", "sqlite", "--data-dir=data"]) == 0
        assert f"{named.id.short} ({name})" in capsys.readouterr().out


def test_blocking_node_takes_overrides_and_joins_a_named_group(path: Path) -> None:
    with blocking.Network.from_config(path, data_dir="other") as network:
        with network.join("locks") as group:
            group.when(timeout=30).online()
            assert network.groups().backup("all.backup")
        assert network.data_dir == path.parent / "other"


@pytest.mark.slow
def test_node_runs_every_configured_group_and_refuses_a_shared_key(path: Path) -> None:
    command = [sys.executable, "-m", "mosaik", "node", "--events"]
    online: set[str] = set()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as node:
        try:
            for event in map(json.loads, node.stdout or ()):
                if event["event"] == "online":
                    online.add(event["group"])
                    if len(online) == 2:
                        node.terminate()
        except BaseException:
            node.kill()
            raise
    assert (node.returncode, online) == (0, {"default", "locks"})
    path.write_text(path.read_text().replace("locks.key", "group.key"))
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert "two groups have the same key" in done.stderr


async def test_node_keeps_running_after_a_removal_has_made_it_leave(members: Members) -> None:
    events: list[str] = []

    def report(event: str, **_: object) -> None:
        events.append(event)

    member = await members.start(SERVING)
    watching = asyncio.create_task(run._watch(member.group, report))
    await until(lambda: "online" in events)
    await leave(replica_of(member.group), end_cluster=True)
    await until(lambda: "left" in events or watching.done())
    assert watching.cancel()
    await run._leave(member.group, report)  # As with leave_on_shutdown.


BRITTLE = """
from mosaik.machines import Counter
class Brittle(Counter):
    def apply(self, command, context):
        raise LookupError("private")
"""


@pytest.mark.slow
async def test_node_whose_machine_raised_serves_status_and_other_groups_until_a_signal(
    path: Path,
) -> None:
    (path.parent / "brittle.py").write_text(BRITTLE)
    path.write_text(path.read_text().replace("mosaik.machines:Counter", "brittle:Brittle"))
    address, log = f"127.0.0.1:{free_ports(1)[0]}", path.parent / "node.log"
    command = [sys.executable, "-m", "mosaik", "node", "--events", "--leave-on-shutdown"]
    node = Process([*command, "--monitoring", address], log=log)
    await node.start()
    try:
        await node.wait_for_event("online")
        async with Client.from_config(path, machine=Counter()) as client:
            sent = asyncio.ensure_future(client.execute(Counter.Increment(1)))
            why = f"LookupError at index {(await node.wait_for_event('halted'))['index']}"
            sent.cancel()
        async with Client.from_config(path, group="locks") as client:
            await KV(client).put("colour", b"magenta")
        async with httpx.AsyncClient(base_url=f"http://{address}", trust_env=False) as http:
            for page, code in {"/status": 200, "/dashboard/data": 200, "/readyz": 503}.items():
                response = await http.get(page)
                assert (response.status_code, why in response.text) == (code, True), page
                assert "private" not in response.text
            assert '"ended"' in (await http.get("/metrics")).text
            assert (await http.get("/healthz")).is_success
        with pytest.raises(DialError, match=why):
            async with Operator.from_config(path) as operator:
                await operator.status()
        assert 'raise LookupError("private")' in log.read_text()
        assert await node.stop() == 1
    finally:
        await node.kill()

"""``mosaik state``, and the rows in ``mosaik log dump``."""

import asyncio
import json
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

import pytest

from mosaik import EncryptionKey, Machine, command
from mosaik.cli import main
from tests.client.settings import OVER_TLS
from tests.replica.snapshots.sole_voter import running
from tests.support.fakes import KEY
from tests.support.members import Members

Run = Callable[..., Awaitable[str]]
ANN = '{"@": "Ticket", "holder": "ann"}'


@dataclass
class Ticket:
    holder: str


class Seats(Machine, name="seats"):
    sold: dict[str, Ticket] = {}

    @command
    def sell(self, seat: str, to: str) -> Ticket:
        self.sold[seat] = Ticket(to)
        return self.sold[seat]

    @command
    def refund(self, seat: str) -> None:
        del self.sold[seat]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    async def run(line: str, status: int = 0) -> str:
        assert await asyncio.to_thread(main, line.split()) == status, capsys.readouterr()
        return capsys.readouterr()[1 if status else 0]

    monkeypatch.chdir(tmp_path)
    return run


@pytest.mark.real_time
async def test_state_reads_an_encrypted_group_and_its_backup_only_with_the_key(
    members: Members, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    KEY.write_file("group.key")
    secret = EncryptionKey.generate()
    secret.write_file("data.key")
    network = {"name": "app", "encryption_key": secret}
    member = await members.add(OVER_TLS, network=network, directory=Path("node"))
    group = await member.start(machine=Seats, storage="sqlite")
    await group.execute(Seats.sell("A1", "ann"))
    sold = (await group.snapshot()).index
    await group.execute_many([Seats.sell("\x1b", "bob"), Seats.refund("A1")])
    await group.backup("backup")
    running = f"--network app --bootstrap {member.addresses[0]} --key-file group.key"
    for source in (running, "--from backup"):
        assert "--encryption-key-file" in await run(f"state show {source}", 1)
        options = f"{source} --encryption-key-file data.key"
        assert "sold       dict[str, Ticket]  1 " in await run(f"state show {options}")
        assert await run(f"state show sold --at {sold} {options}") == f"KEY  VALUE\nA1   {ANN}\n"
        history = await run(f"state history sold A1 {options}")
        assert history.endswith(f'Z  -  refund(seat="A1")\n  - sold["A1"] = {ANN}\n')
    async with member.operator() as operator:
        assert (await operator.state(encryption_key=secret)).count("sold") == 1
    await member.stop()
    assert await run(f"state show {running}", 3)
    options = "--from backup --encryption-key-file data.key"
    assert "\\x1b" in await run(f"state show sold {options}")
    assert "has no row 'A1'" in await run(f"state show sold A1 {options}", 5)
    assert "it has sold" in await run(f"state show seats {options}", 1)
    assert f'- sold["A1"] = {ANN}' in await run("log dump backup --encryption-key-file data.key")
    monkeypatch.setenv("FORCE_COLOR", "1")  # The progress bar must leave the rows in the pipe.
    assert json.loads(await run(f"state show sold --json {options}"))["value"]["holder"] == "bob"
    change = json.loads(await run(f"state history sold A1 --json {options}"))
    assert (change["index"], change["arguments"]) == (sold + 2, {"seat": "A1"})
    assert (change["before"], "after" in change) == (json.loads(ANN), False)


@pytest.mark.real_time
async def test_dump_of_a_pruned_store_shows_rows_or_without_its_snapshot_attributes(
    run: Run, tmp_path: Path
) -> None:
    async with running(tmp_path / "node", Seats(), keep=1) as group:
        await group.execute(Seats.sell("A1", "bob"))
        index = (await group.snapshot()).index
        await group.execute_many([Seats.sell("A1", "ann"), Seats.refund("A1")])
    dump = "log dump sqlite --data-dir node"
    assert f"-> {ANN}\n" in await run(dump)
    entry = json.loads(await run(f"{dump} --json --from {index + 2} --to {index + 2}"))
    assert entry["changes"] == [{"attribute": "sold", "key": "A1", "before": json.loads(ANN)}]
    shutil.rmtree("node/snapshots")
    assert (await run(dump)).count("changes sold") == 2


class Light(Enum):
    OFF = 0
    ON = 1


class Lamp(Machine, name="lamp"):
    light: Light = Light.OFF

    @command
    def switch(self) -> Light:
        self.light = Light.ON
        return self.light


@pytest.mark.slow
@pytest.mark.real_time
async def test_dump_shows_an_enum_in_a_result_as_it_does_in_a_row(run: Run, tmp_path: Path) -> None:
    async with running(tmp_path / "node", Lamp()) as group:
        await group.execute(Lamp.switch())
        await group.backup("backup")
    assert '-> "ON"\n' in await run("log dump backup")
    last = json.loads((await run("log dump backup --json")).splitlines()[-1])
    assert last["outcome"]["result"] == '"ON"'


class Stock(Machine, name="stock"):
    items: dict[int, int] = {}

    @command
    def load(self, keys: list[int]) -> None:
        for key in keys:
            self.items[key] = key


@pytest.mark.slow
@pytest.mark.real_time
async def test_history_shows_the_arguments_of_a_command_once(run: Run, tmp_path: Path) -> None:
    async with running(tmp_path / "node", Stock()) as group:
        await group.execute_many([Stock.load([1, 2, 3]), Stock.load([4, 5])])
        await group.backup("backup")
    text = await run("state history items --from backup")
    assert (text.count("load("), text.count("+ items[")) == (2, 5)
    lines = [*map(json.loads, (await run("state history items --from backup --json")).splitlines())]
    assert [(it["command"], it["after"]) for it in lines] == [("load", it) for it in range(1, 6)]
    shown = {it["key"]: it["arguments"] for it in lines if "arguments" in it}
    assert shown == {1: {"keys": [1, 2, 3]}, 4: {"keys": [4, 5]}}
    row = json.loads(await run("state history items 2 --from backup --json"))
    assert row["arguments"] == {"keys": [1, 2, 3]}


@pytest.mark.real_time
async def test_directory_is_read_as_a_restore_reads_it(run: Run, tmp_path: Path) -> None:
    (directory := tmp_path / "backups").mkdir()
    for line in ("show", "history items", "export out --format csv"):
        assert f"backup as {directory.as_uri()}" in await run(f"state {line} --from backups", 1)
    async with running(tmp_path / "node", Stock()) as group:
        await group.execute(Stock.load([7]))
        await group.backup("backups/one.backup")
    assert await run("state show items --from backups") == "KEY  VALUE\n7    7\n"

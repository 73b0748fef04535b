"""The version in force, as clients and the offline tools see it."""

from pathlib import Path

import pytest

from mosaik.admin.force_new.apply import apply_plan
from mosaik.admin.force_new.plan import make_plan
from mosaik.cli import main
from mosaik.errors import VersionNotInForce
from tests.groups.upgrades.support import V1, V2, AddV2, Cents, Clear
from tests.support.fakes import fast
from tests.support.members import Members, Settings


@pytest.fixture
def members(members: Members) -> Members:
    config = fast(bootstrap_delay=0.01, auto_upgrade=False)
    members.defaults = Settings(network={}, consensus=config, snapshots={"keep": 1})
    return members


async def test_client_is_refused_until_the_upgrade(members: Members) -> None:
    member = await members.start(machine=V1)
    group = await member.restart(machine=V2)
    async with member.client(V2()) as client:
        await client.execute(AddV2(1))
        last = group.log_position
        with pytest.raises(VersionNotInForce):
            await client.execute(Clear())
        with pytest.raises(VersionNotInForce):
            await client.query(Cents())
        assert group.log_position == last
        await group.upgrade()
        assert (await client.execute(AddV2(1, times=2))).result == 300


@pytest.mark.slow
@pytest.mark.parametrize(
    "tool",
    ["restore", *(pytest.param(each, marks=pytest.mark.slow) for each in ("copy", "recover"))],
)
async def test_offline_tool_keeps_and_shows_the_version(
    members: Members, tmp_path: Path, tool: str, capsys: pytest.CaptureFixture[str]
) -> None:
    directory, file, storage = tmp_path / "node", tmp_path / "app.backup", "sqlite"
    options = ["--data-dir", str(directory)]
    member = await members.start(machine=V1, directory=directory)
    group = await member.restart(machine=V2)
    await group.execute(AddV2(1))
    await group.upgrade()
    await member.stop()
    assert main(["log", "dump", "sqlite", *options]) == 0
    assert "version  machine version 2" in capsys.readouterr().out
    group = await member.start()
    await group.snapshot()
    await group.backup(file)
    await member.stop()

    if tool == "restore":
        directory = tmp_path / "restored"
        options = ["--data-dir", str(directory)]
        assert main(["log", "restore", str(file), storage, *options, "--new-cluster", "--yes"]) == 0
    elif tool == "copy":
        storage = "lmdb"
        assert main(["log", "copy", "sqlite", storage, *options]) == 0
    else:
        await member.start()
        lost = await members.start(machine=V2)
        await lost.group.when().voter()
        await lost.stop()
        await member.stop()
        url = f"sqlite://{directory}/sqlite.db"
        assert apply_plan(make_plan([url]), url)

    assert main(["log", "inspect", storage, *options]) == 0
    assert "2 at the snapshot" in capsys.readouterr().out
    group = await member.start(directory=directory, storage=storage)
    assert await group.query(Cents()) == 100

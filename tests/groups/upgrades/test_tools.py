"""The version in force, as clients and the offline tools see it."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from mosaik import Client, Network, SnapshotPolicy
from mosaik.admin.force_new.apply import apply_plan
from mosaik.admin.force_new.plan import make_plan
from mosaik.cli import main
from mosaik.errors import VersionNotInForce
from tests.groups.upgrades.support import V1, V2, AddV2, AnyGroup, Cents, Clear
from tests.support.fakes import KEY, fast


@asynccontextmanager
async def running(
    directory: Path, machine: V1, storage: str = "sqlite", bootstrap: Sequence[str] = ()
) -> AsyncGenerator[tuple[Network, AnyGroup]]:
    config = fast(bootstrap_delay=0.01, auto_upgrade=False)
    async with Network("test", data_dir=directory, bootstrap=bootstrap) as network:
        builder = network.groups().with_key(KEY).with_consensus_config(config)
        stage = builder.with_snapshots(SnapshotPolicy(keep=1)).with_state_machine(machine)
        async with stage.with_log_storage(storage).join() as group:
            await group.when().online()
            yield network, group


async def test_client_is_refused_until_the_upgrade(tmp_path: Path) -> None:
    async with running(tmp_path, V1()):
        pass
    async with (
        running(tmp_path, V2()) as (network, group),
        Client("test", bootstrap=network.addresses, key=KEY, machine=V2()) as client,
    ):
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
    tmp_path: Path, tool: str, capsys: pytest.CaptureFixture[str]
) -> None:
    directory, file, storage = tmp_path / "node", tmp_path / "app.backup", "sqlite"
    options = ["--data-dir", str(directory)]
    async with running(directory, V1()):
        pass
    async with running(directory, V2()) as (_, group):
        await group.execute(AddV2(1))
        await group.upgrade()
    assert main(["log", "dump", "sqlite", *options]) == 0
    assert "version  machine version 2" in capsys.readouterr().out
    async with running(directory, V2()) as (_, group):
        await group.snapshot()
        await group.backup(file)

    if tool == "restore":
        directory = tmp_path / "restored"
        options = ["--data-dir", str(directory)]
        assert main(["log", "restore", str(file), storage, *options, "--new-cluster", "--yes"]) == 0
    elif tool == "copy":
        storage = "lmdb"
        assert main(["log", "copy", "sqlite", storage, *options]) == 0
    else:
        async with (
            running(directory, V2()) as (network, _),
            running(tmp_path / "lost", V2(), bootstrap=network.addresses) as (_, lost),
        ):
            await lost.when().voter()
        url = f"sqlite://{directory}/sqlite.db"
        assert apply_plan(make_plan([url]), url)

    assert main(["log", "inspect", storage, *options]) == 0
    assert "2 at the snapshot" in capsys.readouterr().out
    async with running(directory, V2(), storage) as (_, group):
        assert await group.query(Cents()) == 100

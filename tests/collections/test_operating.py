"""A collection's name in the status, the log and the store, and the commands that take that name."""

import asyncio
import json
import logging
from pathlib import Path

import pytest

from mosaik.cli import main
from mosaik.collections import OpenOptions, Vec
from mosaik.errors import Offline, OutcomeUnknown, StorageFull
from mosaik.storage.data_dir.manifest import Manifest
from tests.support.fakes import KEY, fast
from tests.support.members import Members, Settings

NODE = Settings(network={"name": "app"})
ALONE: OpenOptions = {
    "key": KEY,
    "storage": "sqlite",
    "consensus": fast(bootstrap_expect=1, bootstrap_delay=0.01),
}


@pytest.mark.real_time
async def test_commands_reach_a_collection_by_the_key_file_and_its_name(
    members: Members, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    member = await members.add(NODE)
    KEY.write_file(tmp_path / "group.key")
    KEY.derive("room").issue("ops", role="operator").write_file(tmp_path / "ops.key")

    async def run(*arguments: str, key: str = "group.key") -> tuple[int, str]:
        where = ("--network", "app", "--bootstrap", member.addresses[0], "--timeout", "30")
        command = [*arguments, *where, "--key-file", str(tmp_path / key)]
        return await asyncio.to_thread(main, command), "".join(capsys.readouterr())

    async with (
        Vec.writer(member.network, "room", str, **ALONE) as room,
        Vec.writer(member.network, "hall", str, **ALONE) as hall,
    ):
        for each in (room, hall):
            await each.push_back("hello")
            status, text = await run("status", "--collection", each.name)
            assert status == 0
            assert text.startswith(f"group {each.group.id.short} ({each.name}, ")
        _, text = await run("member", "inspect", member.addresses[0], "--collection", "room")
        assert f"of group {room.group.id.short} (room)" in text
        backup = ("backup", str(tmp_path / "backup"), "--collection", "room")
        assert (await run(*backup, "--all-groups"))[0] == 2
        assert f"group {room.group.id.short}: up to" in (await run(*backup))[1]

        status, text = await run("status")
        assert (status, "pass its name with --collection" in text) == (4, True)
        status, text = await run("status", "--collection", "rom")
        assert (status, "a collection named 'rom'" in text) == (4, True)
        status, text = await run("status", "--collection", "room", key="ops.key")
        assert (status, "without the option" in text) == (1, True)
        assert json.loads((await run("status", "--json", key="ops.key"))[1])["name"] == "room"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("rooms/café", "rooms/café"),
        ("one\nforged \x1b[2J", r"one\nforged \x1b[2J"),
        ("é" * 1000, "é" * 30 + "..."),
    ],
    ids=["plain", "control characters", "long"],
)
async def test_status_log_and_log_inspect_show_the_name(
    members: Members,
    caplog: pytest.LogCaptureFixture,
    capsys: pytest.CaptureFixture[str],
    name: str,
    shown: str,
) -> None:
    caplog.set_level(logging.INFO, "mosaik.groups")
    member = await members.add(NODE, memory_links=True)
    async with Vec.writer(member.network, name, str, **ALONE) as room:
        await room.push_back("hello")
        title = f"group {room.group.id.short} ({shown})"
        assert [each.name for each in (await member.network.monitor().inspect()).groups] == [shown]
    await member.stop()

    lines = [each.getMessage() for each in caplog.records if each.name == "mosaik.groups"]
    assert {line.partition(": ")[0] for line in lines} == {title}
    command = ["log", "inspect", "sqlite", "--data-dir", str(member.directory)]
    assert await asyncio.to_thread(main, command) == 0
    assert title in capsys.readouterr().out.splitlines()
    # A purge under 0.14 would report a file that is not empty.
    assert [path.stat().st_size for path in member.directory.glob("manifest/*.name")] == [0]


async def test_leave_removes_the_recorded_name(members: Members) -> None:
    member = await members.add(NODE, memory_links=True)
    room = Vec.writer(member.network, "room", str, **ALONE)
    await room.push_back("hello")
    assert len([*member.directory.glob("manifest/*.name")]) == 1
    await room.group.leave(end_cluster=True)
    assert [*member.directory.glob("manifest/*.name")] == []


async def test_collection_runs_if_its_name_cannot_be_recorded(
    members: Members, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> None:
        raise StorageFull("no inode is left")

    monkeypatch.setattr(Manifest, "put_name", fail)
    member = await members.add(NODE, memory_links=True)
    async with Vec.writer(member.network, "room", str, **ALONE) as room:
        await room.push_back("hello")
    assert "no inode is left" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("others_leave", [True, False])
async def test_last_writer_of_a_durable_room_has_a_quorum_only_if_the_others_leave(
    members: Members, others_leave: bool
) -> None:
    options: OpenOptions = {**ALONE, "consensus": fast(bootstrap_expect=3), "timeout": 5}
    nodes = [(await members.add(NODE, memory_links=True)).network for _ in range(3)]
    last, *others = (Vec.writer(node, "room", str, **options) for node in nodes)
    async with last:
        for each in (last, *others):
            await each.push_back("hello")
        for each in others:
            await (each.group.leave() if others_leave else each.close())
        if others_leave:
            await last.push_back("alone")
        else:
            with pytest.raises((Offline, OutcomeUnknown)):
                await last.push_back("alone")

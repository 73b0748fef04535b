"""A restore up to a point has the state of that point, and takes back no revocation, key or token."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import time_machine

from mosaik import ConfigError, EncryptionKey, Operator
from mosaik.admin.backup import back_up_store
from mosaik.admin.rewind import RewindReport
from mosaik.cli import main
from mosaik.errors import NotRetained, StorageError
from mosaik.machines import Counter, KeyValue
from mosaik.machines.key_value import Get, Put
from mosaik.primitives.entry import EntryKind
from mosaik.protocol.operators.operations import Revoke
from mosaik.services.server.handlers import run_operation
from mosaik.storage.backup.point import Moment, parse_point
from tests.admin.logs import entries_of
from tests.admin.notes import Notes
from tests.replica.snapshots.sole_voter import ONE, QUICK, VALUE, fill, running
from tests.support.fakes import KEY
from tests.support.members import AnyGroup, Members
from tests.support.probes import applier_of, replica_of


class BadNotes(Notes, version=2):
    def migrate(self, version: int) -> None:
        for number in range(3):
            self.texts[number] = "x" * 200_000


async def restore(backup: Path, node: Path, until: Any, **options: Any) -> RewindReport:
    report, *_ = await Operator.restore(
        backup, "sqlite", data_dir=node, new_cluster=True, until=until, **options
    )
    return report


def revoked(group: AnyGroup) -> frozenset[str]:
    return applier_of(group).sessions.access.revoked


@pytest.mark.slow
async def test_restore_at_every_index_has_that_state_and_all_revocations(tmp_path: Path) -> None:
    backup, added = tmp_path / "backup", dict[str, int]()
    async with running(tmp_path / "old", Notes()) as group:
        for text in "ab":
            await group.execute(Notes.add(text))
            added[text] = group.applied
            await run_operation(replica_of(group), Revoke(text))
            await group.reconfigure(max_voters=len(added))
        await group.reconfigure(max_voters=3)  # The hard state no longer names the first change.
        await group.snapshot()
    async with running(tmp_path / "old", BadNotes()) as group:
        await group.upgrade()
        await group.backup(backup, history=True)
    kinds = [entry.kind for entry in entries_of(backup)]
    assert kinds[-3:] == [EntryKind.MIGRATION, EntryKind.MIGRATION, EntryKind.VERSION]
    first = kinds.index(EntryKind.BOOTSTRAPPED) + 1
    with pytest.raises(NotRetained, match=f"from index {first} "):
        await restore(backup, tmp_path / "early", first - 1)
    for index in range(first, len(kinds)):
        report = await restore(backup, tmp_path / str(index), index)
        kept = [text for text, at in added.items() if at <= index]
        assert (report.version, report.last_version) == (1, 2)
        assert report.commands_left_out == 2 - len(kept)
        async with running(tmp_path / str(index), Notes()) as group:
            await group.execute(Notes.add("new"))
            assert await group.query(Notes.all()) == [*kept, "new"]
            assert revoked(group) == {"a", "b"}
            assert ((await group.inspect()).settings["max_voters"] == 1) == (
                added["a"] + 2 <= index < added["b"] + 2
            )


@pytest.mark.slow_variants
@pytest.mark.parametrize("is_online", [False, True])
async def test_command_says_what_it_leaves_out_and_only_those_commands_can_run_again(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], is_online: bool
) -> None:
    backup, old, new = tmp_path / "backup", tmp_path / "old", tmp_path / "new"
    async with running(old) as group:
        await group.execute(ONE, idempotency_key="kept")
        point = (await group.snapshot()).index
        await group.execute(Counter.Increment(10), idempotency_key="left out")
        await run_operation(replica_of(group), Revoke("thief"))
        await group.snapshot()
        if is_online:
            await group.backup(backup, history=True)
    if not is_online:
        assert main(["log", "backup", "sqlite", str(backup), f"--data-dir={old}", "--history"]) == 0
    line = ["log", "restore", str(backup), "sqlite", f"--data-dir={new}", f"--until={point}"]
    assert main(line) != 0
    assert "requires --new-cluster" in capsys.readouterr().err
    assert main([*line, "--new-cluster", "--dry-run", "--json"]) == 0
    output, said = capsys.readouterr()
    assert json.loads(output)["until"][0]["revoked"] == ["thief"]
    assert f"Left out: entries {point + 1} to" in said
    assert "with 1 command." in said
    assert ("never have been committed" in said) != is_online
    assert not new.exists()
    assert main([*line, "--new-cluster", "--yes"]) == 0
    async with running(new) as group:
        assert await group.query(VALUE) == 1
        assert revoked(group) == {"thief"}
        await group.execute(ONE, idempotency_key="kept")
        await group.execute(Counter.Increment(10), idempotency_key="left out")
        assert await group.query(VALUE) == 11


@pytest.mark.slow
async def test_point_outside_the_backup_is_refused_with_the_range(tmp_path: Path) -> None:
    await fill(tmp_path / "old", 2)
    backup, _, (log,) = back_up_store("sqlite", tmp_path, data_dir=tmp_path / "old")
    assert log.snapshot is not None
    first, last = log.snapshot.last_included.index, log.last_id.index
    for point in (first - 1, last + 1, "2001-01-01T00:00Z"):
        with pytest.raises(NotRetained) as caught:
            await restore(backup, tmp_path / "new", point)
        assert (caught.value.first, caught.value.last) == (first, last)
    assert not (tmp_path / "new").exists()
    await restore(backup, tmp_path / "new", first + 2)
    async with running(tmp_path / "new") as group:
        assert await group.query(VALUE) == 22


@pytest.mark.slow
@pytest.mark.real_time
async def test_revisions_exceed_those_left_out_even_if_the_clock_is_behind(tmp_path: Path) -> None:
    async with running(tmp_path / "first", KeyValue()) as group:
        await group.execute(Put("key", b"good"))
        point = group.applied
        await group.backup(tmp_path / "1")
    with time_machine.travel(datetime.now(UTC) + timedelta(days=1)):
        await restore(tmp_path / "1", tmp_path / "second", point)
        async with running(tmp_path / "second", KeyValue()) as group:
            left_out = (await group.execute(Put("key", b"bad"))).result
            await group.backup(tmp_path / "2")
    await restore(tmp_path / "2", tmp_path / "third", datetime.now(UTC) + timedelta(hours=1))
    async with running(tmp_path / "third", KeyValue()) as group:
        item = await group.query(Get("key"))
        assert item is not None
        assert item.value == b"good"
        assert (await group.execute(Put("key", b"new"))).result > left_out


@pytest.mark.slow
async def test_retired_key_stays_retired_in_every_log_of_the_backup(
    members: Members, tmp_path: Path
) -> None:
    key, old, online = KEY.successor(), tmp_path / "old", tmp_path / "online"
    member = await members.add(network={}, directory=old, key=key, consensus=QUICK)
    groups = [member.join(machine=Counter), member.join(machine=Notes)]
    await groups[0].execute(ONE)
    point, ids = groups[0].applied, [group.id.hex() for group in groups]
    for group in groups:
        await group.when().online()
        await group.finish_key_rotation()
    await groups[0].backup(online)
    await member.stop()
    offline = back_up_store("sqlite", tmp_path, data_dir=old).path
    with pytest.raises(ConfigError, match="its own indices"):
        await restore(offline, tmp_path / "both", point, groups=ids)
    for backup, floors in ((online, [1, 0]), (offline, [1, 1])):
        node = backup.with_suffix(".node")
        await restore(backup, node, point, groups=ids[:1])
        member = await members.add(network={}, directory=node, key=key, consensus=QUICK)
        groups = [member.join(machine=Counter), member.join(machine=Notes)]
        assert [group.config.keys.floor for group in groups] == floors
        await member.stop()


@pytest.mark.slow
async def test_encrypted_backup_is_restored_only_with_its_key(
    members: Members, tmp_path: Path
) -> None:
    key, backup, new = EncryptionKey.generate(), tmp_path / "backup", tmp_path / "new"
    member = await members.add(network={"encryption_key": key}, consensus=QUICK, snapshots={})
    group = member.join()
    await group.execute_many([ONE] * 3)
    point = group.applied - 1
    await group.backup(backup, history=True)
    await member.stop()
    with pytest.raises(StorageError, match=key.id):
        await restore(backup, new, point)
    await restore(backup, new, point, encryption_key=key)
    group = await member.start(directory=new)
    assert await group.query(VALUE) == 2


@pytest.mark.parametrize("value", ["", "-2", -1, True, 1.5, "yesterday", "2026-03-01T14:30"])
def test_invalid_point_is_refused(value: object) -> None:
    with pytest.raises(ConfigError):
        parse_point(value)


def test_time_includes_the_entries_of_its_millisecond() -> None:
    point = parse_point("1970-01-01T02:00:01.001+02:00")
    assert [Moment(1, ms).is_after(point) for ms in (1001, 1002)] == [False, True]

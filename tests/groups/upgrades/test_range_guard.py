"""From which entry a plain `StateMachine`'s `delete_range` without a bound removes no row."""

import pytest

from mosaik.machines import KeyValue
from mosaik.protocol.versions import GUARDS_RANGES, VersionRange
from mosaik.testing import MachineHarness, assert_snapshot_equivalent
from tests.groups.upgrades.diary import Diary, Erase, Write
from tests.groups.upgrades.support import MANUAL_UPGRADE, on_sqlite, speaking
from tests.support.probes import applier_of
from tests.waiting import until


class SecondDiary(Diary):
    version = 2

    def migrate(self, version):
        self.rows.delete_range(prefix="")


class ClearingDiary(Diary):
    def restore(self, chunks):
        self.rows.delete_range(prefix="")
        self.rows.update(dict.fromkeys(b"".join(chunks).decode()))

    def reset(self):
        pass


def unguarded():
    return speaking(VersionRange(GUARDS_RANGES - 1, GUARDS_RANGES - 1))


def is_guarded(member):
    return applier_of(member.group).machine_spec.guards_ranges


async def write_and_erase(member, key, prefix=""):
    await member.group.execute(Write(key))
    return (await member.group.execute(Erase(prefix))).result


async def test_new_group_removes_no_row_from_its_first_command(members):
    member = await members.start(machine=Diary)
    assert await write_and_erase(member, "a", None) == "a"
    assert await write_and_erase(member, "b", "") == "ab"
    assert await write_and_erase(member, "c", "a") == "bc"


@pytest.mark.slow
async def test_earlier_entries_replay_as_they_ran(members, tmp_path):
    with unguarded():
        member = await members.start(on_sqlite(tmp_path), machine=Diary)
    assert await write_and_erase(member, "a") == ""
    await member.restart()
    await until(lambda: is_guarded(member))
    assert await write_and_erase(member, "b") == "b"
    await member.restart()
    assert await member.group.query(None) == "b"

    await member.group.snapshot()
    assert await write_and_erase(member, "c") == "bc"
    await member.restart(machine=SecondDiary)
    assert await member.group.upgrade() == 2
    assert await write_and_erase(member, "d") == "bcd"


async def test_guard_waits_for_a_request_without_auto_upgrade(members, tmp_path):
    with unguarded():
        member = await members.start(on_sqlite(tmp_path), machine=Diary)
    await member.restart(consensus=MANUAL_UPGRADE)
    assert await write_and_erase(member, "a") == ""
    await member.group.upgrade()
    assert await write_and_erase(member, "b") == "b"


@pytest.mark.slow
async def test_guard_waits_for_the_last_member(members, tmp_path):
    with unguarded():
        first, second, last = await members.form(3, on_sqlite(tmp_path), machine=Diary)
    for member in first, second:
        await member.restart()
    await first.group.upgrade()
    assert await write_and_erase(first, "a") == ""
    await last.stop()
    await until(lambda: len([*first.group.bonds()]) == 1)
    await first.group.upgrade()
    assert await write_and_erase(first, "b") == ""
    await last.start()
    await until(lambda: all(map(is_guarded, members)))
    assert await write_and_erase(first, "c") == "c"
    assert [await each.group.query(None) for each in members] == ["c"] * 3


async def test_restore_acts_the_same_wherever_in_the_log_the_member_was(members):
    member = await members.start(machine=ClearingDiary)
    await member.group.execute(Write("a"))
    applier = applier_of(member.group)
    applier.suspend()
    applier.isolation.run(applier.machine.restore, [b"b"])
    assert applier.machine.query(None) == "b"


async def test_built_in_machine_keeps_the_way_back(members):
    member = await members.start(machine=KeyValue)
    await member.group.upgrade()
    assert not is_guarded(member)


@pytest.mark.parametrize("prefix", [None, ""])
def test_kit_removes_no_row_either(prefix):
    harness = MachineHarness(SecondDiary, version=1)
    harness.execute(Write("a"))
    harness.upgrade()
    assert harness.execute(Erase(prefix)) == "a"
    assert_snapshot_equivalent(SecondDiary, [Write("a"), Erase(prefix)])

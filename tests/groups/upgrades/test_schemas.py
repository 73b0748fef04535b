"""Commands that were changed without a new machine version."""

import asyncio
import re
from typing import Annotated, Any

import pytest

from mosaik import Since
from mosaik.errors import GroupMismatch, GroupTerminated
from mosaik.state_machine.protocol.internals import Internals, default_internals
from tests.groups.upgrades.support import (
    V1,
    V2,
    Add,
    AddChanged,
    AddV2,
    Changed,
    Clear,
    Total,
    start_error,
    total_with,
)
from tests.support.members import Members


class WithClear(V1):
    command_type: Any = Add | Clear


class ChangedV2(V2):
    """Version 2 with its own command taken away. Its version 1 is unchanged."""

    command_type: Any = AddV2


class Unrecorded(V1):
    """Writes the log of a release that did not record schemas."""

    def _mosaik_internals(self) -> Internals:
        def schema(version: int) -> dict[str, str]:
            return {}

        return default_internals(self)._replace(schema=schema)


def assert_names(error: BaseException | None, path: str) -> None:
    assert isinstance(error, GroupMismatch)
    assert f"'{path}' is " in str(error)


@pytest.mark.slow_variants
@pytest.mark.parametrize(("machine", "path"), [(Changed, "add.times"), (WithClear, "clear")])
async def test_new_node_with_changed_commands_stops_and_bootstraps_nothing(
    members: Members, machine: type[V1], path: str
) -> None:
    first = await members.start(machine=V1)
    second = await members.add()
    assert_names(await start_error(second, machine=machine), path)
    assert second.group.log_position.index == 0
    await first.group.execute(Add(1))
    report = await first.group.inspect()
    assert (len(report.members), "SCHEMA_MISMATCH" in report.refused) == (1, True)
    assert await total_with(second, V1) == 1


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_changed_code_appends_nothing_to_a_stored_log(
    members: Members, has_snapshot: bool
) -> None:
    member = await members.start(machine=V1)
    # The log is so long that the replay starts with a read, and the node leads meanwhile.
    await member.group.execute_many([Add(1)] + [Add(0)] * 3000)
    if has_snapshot:
        await member.group.snapshot()
    await member.stop()
    with pytest.raises(GroupTerminated) as raised:
        await member.join(machine=Changed).execute(AddChanged(1, times=2))
    assert_names(raised.value.__cause__, "add.times")
    await member.stop()
    assert await total_with(member, V1) == 1


@pytest.mark.slow
async def test_member_with_a_changed_later_version_stops_and_the_others_continue(
    members: Members,
) -> None:
    first, second, third = [await members.add(machine=code) for code in (V2, V2, V1)]
    await members.form(3)
    await third.restart(machine=V2)
    await asyncio.gather(*(member.group.when().machine_version(2) for member in members))
    await third.stop()
    error = await start_error(third, machine=ChangedV2)
    assert_names(error, "clear")
    assert "on peer" in str(error)
    await first.group.execute(AddV2(1))
    assert await second.group.query(Total()) == 100


async def test_state_machine_upgrades_with_the_lines_that_its_refusal_shows(
    members: Members,
) -> None:
    member = await members.start(machine=V1)
    await member.group.execute(Add(1))
    await member.stop()
    version, field, *_ = re.findall("`(.*?)`", str(await start_error(member, machine=Changed)))
    names: dict[str, Any] = {"Add": Add, "V1": V1, "Annotated": Annotated, "Since": Since}
    source = (
        f"class Noted(Add, tag='add'):\n {field}\n"
        f"class Fixed(V1):\n command_type = Noted\n {version}"
    )
    exec(compile(source, "fixed.py", "exec", dont_inherit=True), names)
    group = await member.restart(machine=names["Fixed"])
    await group.when().machine_version(2)
    assert (await group.execute(names["Noted"](1, note=7))).result == 2


async def test_log_without_a_spec_adopts_the_schema_of_the_running_code(members: Members) -> None:
    member = await members.start(machine=Unrecorded)
    await member.group.execute(Add(1))
    await (await member.restart(machine=V1)).execute(Add(1))
    await member.group.execute(Add(1))
    await member.stop()
    assert_names(await start_error(member, machine=Changed), "add.times")


@pytest.mark.slow
async def test_machine_without_a_schema_is_not_compared(members: Members) -> None:
    await members.form(2, machine=V1)
    first, second = members
    await first.group.execute(Add(1))
    assert await total_with(second, Unrecorded) == 1

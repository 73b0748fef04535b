"""What the status says while the members of a group run different releases."""

import asyncio

import pytest

from mosaik.errors import VersionNotInForce
from mosaik.protocol.reports.group import GroupReport
from tests.groups.upgrades.releases import Edit, attribute, field, release
from tests.support.members import Member, Members
from tests.support.probes import replica_of
from tests.waiting import until


async def report_once_connected(member: Member, count: int) -> GroupReport:
    running = replica_of(member.group)
    await member.group.when().online()
    await until(lambda: running.view is not None and _count_known(member) == count)
    return await member.group.inspect()


def _count_known(member: Member) -> int:
    running = replica_of(member.group)
    assert running.view is not None
    return sum(each is not None for each in running.host.activation.members(running.view).values())


async def lead(member: Member, members: Members) -> None:
    if (leader := (await members.leader_first())[0]) is not member:
        await leader.group.transfer_leadership(member.peer)
    await asyncio.sleep(0.5)


async def test_report_names_the_members_for_which_an_addition_waits(members: Members) -> None:
    old, new = release(), release(field("note: str = ''"))
    await members.form(3, machine=old)
    first, second, third = members
    await first.restart(machine=new)
    report = await report_once_connected(first, 3)
    assert report.pending_changes == ("field Order.note (ends the way back)",)
    waited_for = sorted(each.peer.short for each in (second, third))
    await lead(second, members)
    leads = f"the leader {second.peer.short} runs the commands, with the code in force"
    lacking = f"{' and '.join(waited_for)} lack field Order.note"
    assert (await first.group.inspect()).pending_reason == f"{lacking}; {leads}"
    assert "schemas_differ" not in [each.code for each in report.problems]

    await lead(first, members)
    report = await report_once_connected(second, 3)
    assert report.pending_changes == ()
    assert report.pending_reason == (
        f"{' and '.join(waited_for)} still have the code in force, "
        f"but {first.peer.short} differs in field Order.note; "
        f"the leader {first.peer.short} runs the commands, with new code"
    )
    with pytest.raises(VersionNotInForce, match="Start every member with the new code"):
        await second.group.upgrade()

    await third.stop()
    report = await report_once_connected(first, 2)
    assert f"{third.peer.short} is not connected" in report.pending_reason


UNIQUE = attribute("by: Annotated[Table[int, str], IndexOf('orders', 'cents', unique=True)]")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("edit", "misfit"),
    [
        (("str | None", "str"), "Shop.orders['b'] holds None in Order.note"),
        (UNIQUE, "the rows 'a' and 'b' have the same value"),
    ],
    ids=["type", "index"],
)
async def test_every_member_names_the_row_that_does_not_fit(
    members: Members, edit: Edit, misfit: str
) -> None:
    async def wait_until_named(member: Member) -> None:
        async with asyncio.timeout(30):
            while misfit not in (await member.group.inspect()).pending_reason:
                await asyncio.sleep(0.05)

    note = field("note: str | None")
    old, new = release(note), release(note, edit)
    await members.form(3, machine=old)
    await members[0].group.execute(
        old.run("self.orders = {'a': Order(1, ''), 'b': Order(1, None)}")
    )
    for member in members:
        await member.restart(machine=new)
    for member in members:
        await wait_until_named(member)
    leader, follower, _ = await members.leader_first()
    assert any(misfit in each.message for each in (await leader.group.inspect()).problems)
    await follower.restart(machine=new)
    await wait_until_named(follower)

    await follower.group.execute(new.run("self.orders['b'] = Order(2, '')"))
    await follower.group.upgrade()
    await until(
        lambda: (
            not any(
                bond.peer_failure
                for bond in replica_of(follower.group).bonds
                if bond.remote == leader.peer
            )
        )
    )
    assert not (await follower.group.inspect()).pending_reason

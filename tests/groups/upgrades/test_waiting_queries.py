"""A release adds an index, and calls that worked before read it."""

import asyncio
from typing import Any

import pytest

from mosaik import Consistency
from mosaik.errors import QueryOffline, VersionNotInForce
from tests.groups.upgrades.member_calls import lead, problems, read, run
from tests.groups.upgrades.releases import attribute, release
from tests.groups.upgrades.support import CONSENSUS, MANUAL_UPGRADE
from tests.support.members import Member, Members
from tests.support.probes import machine_host_of, requests_of
from tests.waiting import until

COUNT = "    @query\n    def count(self) -> int: return len(self.orders)\n"
INDEX = attribute("by: Annotated[Table[tuple[int, str], str], IndexOf('orders', 'cents')]")
EARLY = "    @query\n    def early(self) -> int: return len(self.by)\n"
OLD = release(("    @query\n", f"{COUNT}    @query\n"))
NEW = release(INDEX, ("    @query\n", f"{COUNT.replace('orders', 'by')}{EARLY}    @query\n"))
#: So many rows that the leader builds the index in slices.
ROWS = 600


async def last_member_is_down(members: Members, **settings: Any) -> tuple[Member, Member, Member]:
    """Return the leader, a follower, and the last member with the old code."""
    await members.form(3, machine=OLD, consensus=CONSENSUS | settings)
    leader, follower, last = members
    await run(leader, "self.orders['a'] = Order(1)")
    for member in leader, follower:
        await member.restart(machine=NEW)
    await last.stop()
    await lead(leader, members)
    return leader, follower, last


@pytest.mark.slow
async def test_existing_calls_wait_for_a_new_index_and_hold_up_no_other(
    members: Members, **settings: Any
) -> None:
    leader, follower, last = await last_member_is_down(members, **settings)
    async with leader.client(OLD()) as client:
        await client.execute(OLD.run("pass"))
        callers: list[Any] = [leader.group, follower.group]
        calls = [it.query(NEW.count(), each) for it in callers for each in Consistency]
        calls += [client.query(OLD.count(), each) for each in Consistency]
        command = follower.group.execute(NEW.run("self.limit = len(self.by)"))
        await asyncio.sleep(0.2)
        assert not any(each.done() for each in (*calls, command))
        others = [it.query(NEW.read("self.limit")) for it in callers]
        assert await asyncio.gather(*others, client.query(OLD.read("self.limit"))) == ["10"] * 3
        await client.execute(OLD.run("self.limit = 11"))
        early: list[object] = [
            *await asyncio.gather(follower.group.query(NEW.early()), return_exceptions=True)
        ]
        assert isinstance(early[0], VersionNotInForce)
        assert await problems(follower) == {"calls_waiting": "warning"}
        last.join(machine=NEW)
        assert await asyncio.gather(*calls, return_exceptions=True) == [1] * 6
    await command
    assert await read(follower, "self.limit") == "1"
    assert not await problems(leader) | await problems(follower)


@pytest.mark.slow
async def test_query_under_a_read_lease_waits_too(members: Members) -> None:
    await test_existing_calls_wait_for_a_new_index_and_hold_up_no_other(members, read_lease=0.5)


@pytest.mark.slow
async def test_query_that_waits_in_vain_names_the_index_and_is_critical(members: Members) -> None:
    leader, follower, _ = await last_member_is_down(members)
    async with leader.client(OLD(), timeout=6) as client:
        calls = [follower.group.query(NEW.count(), each) for each in Consistency]
        calls.append(client.query(OLD.count()))
        await asyncio.sleep(2)
        await client.query(OLD.read("1"))
        for call in calls:
            with pytest.raises(QueryOffline, match=r"timed out.*reads the index Shop\.by"):
                await call
    await asyncio.sleep(3)
    assert await problems(leader) == await problems(follower) == {"calls_refused": "critical"}
    assert requests_of(follower.group)._reads._waiting == 0


@pytest.mark.slow
async def test_client_gets_its_answer_from_a_member_with_the_previous_code(
    members: Members,
) -> None:
    leader, follower, _ = await members.form(3, machine=OLD)
    await run(leader, "self.orders['a'] = Order(1)")
    await follower.restart(machine=NEW)
    async with follower.client(OLD()) as client:
        assert await client.query(OLD.count()) == 1
    await asyncio.sleep(10)
    assert not await problems(follower)


@pytest.mark.slow
async def test_leader_hands_over_for_the_query_of_a_client_but_not_for_its_own(
    members: Members,
) -> None:
    await members.form(3, machine=OLD)
    leader, old, _ = members
    await run(leader, "self.orders['a'] = Order(1)")
    await leader.restart(machine=NEW)
    await lead(leader, members)
    with pytest.raises(QueryOffline):
        await leader.group.query(NEW.count())
    assert leader.group.is_leader
    async with leader.client(OLD()) as client:
        assert [*await asyncio.gather(client.query(OLD.count()), return_exceptions=True)] == [1]
    assert await read(old, "self.limit") == "10"


@pytest.mark.slow
async def test_existing_query_reads_the_defaults_of_new_attributes_at_once(
    members: Members,
) -> None:
    member = await members.start(machine=OLD, consensus=MANUAL_UPGRADE)
    await member.restart(
        machine=release(attribute("daily: Table[int, int]"), attribute("tax: int = 7"))
    )
    assert await read(member, "len(self.daily), self.daily.get(1), self.tax") == "(0, None, 7)"
    assert not await problems(member)


@pytest.mark.slow
async def test_query_that_catches_the_error_and_scans_is_served(members: Members) -> None:
    body = "\n        try: return len(self.by)\n        except VersionNotInForce: return"
    scanning = release(
        INDEX,
        ("class Plan", "from mosaik.errors import VersionNotInForce\nclass Plan"),
        ("    @query\n", COUNT.replace(" return", body) + "    @query\n"),
    )
    member = await members.start(machine=OLD, consensus=MANUAL_UPGRADE)
    await run(member, "self.orders['a'] = Order(1)")
    assert await (await member.restart(machine=scanning)).query(scanning.count()) == 1
    assert not await problems(member)


async def test_existing_calls_wait_while_a_sole_member_builds_the_index(members: Members) -> None:
    member = await members.start(machine=OLD)
    for start in range(0, ROWS, 100):
        await run(member, f"for n in range({start}, {start + 100}): self.orders[str(n)] = Order(n)")
    group = await member.restart(machine=NEW)
    await until(lambda: bool(machine_host_of(group).leader.sweeps()))
    with pytest.raises(VersionNotInForce, match="is being built"):
        await group.query(NEW.early(), Consistency.WEAK)
    query = group.query(NEW.count(), Consistency.WEAK)
    await run(member, "self.limit = len(self.by)")
    assert (await query, await read(member, "self.limit")) == (ROWS, str(ROWS))

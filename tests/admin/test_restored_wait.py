"""A cluster that a restore has created refuses commands until it has once had its expected members."""

import asyncio
from pathlib import Path
from typing import Any, Final

import pytest

from mosaik import Machine, Operator, command, query
from mosaik.cli import main
from mosaik.consensus.membership import reconfigure
from mosaik.errors import Offline
from mosaik.machines import Counter, KeyValue
from mosaik.machines.key_value import Grant
from mosaik.primitives.membership import Configuration, Replica, Role
from mosaik.primitives.membership import Member as Voter
from mosaik.protocol.reports.background import BACKGROUND_PROBLEMS
from tests.planting import returns
from tests.replica.snapshots.sole_voter import force_new_cluster
from tests.support.members import AnyGroup, Member, Members, Settings
from tests.support.probes import replica_of
from tests.waiting import until

ONE: Final = Counter.Increment(1)
REFUSED: Final = "refuses commands until it has 3 durable members"


class Tally(Machine, name="tally"):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

    @command
    def add_later(self) -> None:
        self.schedule(Tally.add(), after=1, key="later")

    @query
    def read(self) -> int:
        return self.count


@pytest.fixture(autouse=True)
def use_real_networks(members: Members) -> None:
    members.defaults |= Settings(network={}, memory_links=True, consensus=expecting(3))
    members.voters = 3


def expecting(count: int | None) -> dict[str, Any]:
    return {"bootstrap_expect": count, "forward_timeout": 2}


def test_member_that_the_previous_release_adds_ends_the_wait() -> None:
    first, second = (Voter(Replica(bytes([n]) * 32, bytes(16), 0), Role.VOTER) for n in (1, 2))
    waiting = Configuration((first,)).with_awaited_members(3)
    assert waiting.awaited_members == 3
    assert waiting.with_member(second).awaited_members == 0
    assert waiting.with_awaited_members(0) == Configuration((first,))


async def restore(members: Members, root: Path, first: Any = ONE, hosts: int = 1) -> list[Member]:
    """Back up a group after one command, restore that on each host, and start them."""
    old = await members.start(consensus=expecting(1))
    await old.group.execute(first)
    await old.group.backup(root / "backup")
    await old.stop()
    members.remove(old)
    for number in range(hosts):
        directory = root / f"host-{number}"
        await Operator.restore(root / "backup", "sqlite", data_dir=directory, new_cluster=True)
        await members.start(directory=directory)
    members.append(old)  # The next member must not get its directory.
    return members[:hosts]


async def codes(group: AnyGroup) -> list[str]:
    return [each.code for each in (await group.inspect()).problems]


async def assert_waits(group: AnyGroup, command: Any = ONE) -> None:
    with pytest.raises(Offline, match=REFUSED):
        await group.execute(command, timeout=0.3)
    assert "awaiting_members" in await codes(group)


@pytest.mark.slow
async def test_work_of_the_leader_starts_only_after_the_wait(
    members: Members, tmp_path: Path
) -> None:
    (first,) = await restore(members, tmp_path)
    tokens: asyncio.Queue[int] = asyncio.Queue()
    async with asyncio.TaskGroup() as tasks:
        leading = tasks.create_task(first.group.while_leader(tokens.put))
        await assert_waits(first.group)
        assert tokens.empty()
        for _ in range(2):
            await members.start()
        assert await asyncio.wait_for(tokens.get(), 30)
        leading.cancel()


@pytest.mark.slow
async def test_restored_cluster_refuses_commands_until_it_has_had_its_members(
    members: Members, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (first,) = await restore(members, tmp_path)
    await assert_waits(first.group)
    assert REFUSED in caplog.text
    assert "awaiting_members" not in BACKGROUND_PROBLEMS
    assert await first.group.query(Counter.Value()) == 1
    await first.group.snapshot()
    await assert_waits(await first.restart())
    second = await members.start()
    await assert_waits(second.group)
    for member in (first, second):
        with pytest.raises(Offline, match=REFUSED):
            await member.group.feed(ONE)

    third = await members.start()
    assert (await third.group.execute(ONE)).result == 2
    assert "awaiting_members" not in await codes(first.group)
    for member in (third, second):
        await member.group.leave()
    await first.restart()
    assert (await first.group.execute(ONE)).result == 3


@pytest.mark.slow
async def test_hosts_that_all_restored_refuse_commands_and_form_one_cluster_after_a_reset(
    members: Members, tmp_path: Path
) -> None:
    bucket = tmp_path / "bucket"
    bucket.mkdir()
    hosts = await restore(members, tmp_path, hosts=3)
    for host in hosts:
        await assert_waits(await host.restart(backup=bucket.as_uri()))
    await asyncio.sleep(5)
    assert not [*bucket.iterdir()], "a waiting cluster has shipped"
    for host in hosts[1:]:
        await host.stop()
        assert main(["log", "reset", "sqlite", f"--data-dir={host.directory}", "--yes"]) == 0
    for host in hosts[1:]:
        await host.start()
    assert [(await host.group.execute(ONE)).result for host in hosts] == [2, 3, 4]
    await until(lambda: [*bucket.iterdir()])


@pytest.mark.slow
async def test_joiner_without_the_setting_keeps_waiting_as_the_leader_and_the_last_member(
    members: Members, tmp_path: Path
) -> None:
    (first,) = await restore(members, tmp_path)
    await first.group.snapshot()
    second = await members.start(consensus=expecting(None))
    await until(lambda: len(replica_of(second.group).state.configuration.value.voters) == 2)
    await first.group.leave()
    await second.group.when().is_leader()
    await assert_waits(second.group)


@pytest.mark.slow
async def test_members_in_memory_do_not_end_the_wait(members: Members, tmp_path: Path) -> None:
    (first,) = await restore(members, tmp_path)
    for _ in range(2):
        await members.start(storage="memory")
    await assert_waits(first.group)


async def test_restored_cluster_reports_its_wait_until_a_learner_is_promoted(
    members: Members, tmp_path: Path
) -> None:
    (first,) = await restore(members, tmp_path)
    with pytest.MonkeyPatch.context() as patch:
        returns(reconfigure.is_caught_up, False).plant(patch)
        joiners = [await members.start() for _ in range(2)]
        for member in first, joiners[-1]:
            with pytest.raises(Offline, match="until a second member has caught up"):
                await member.group.execute(ONE, timeout=0.3)
            problem = (await member.group.inspect()).problems[0]
            assert (problem.code, "second member" in problem.message) == ("awaiting_members", True)
    await first.group.execute(ONE)
    assert len(replica_of(first.group).state.configuration.value.voters) > 1
    assert "awaiting_members" not in await codes(first.group)


@pytest.mark.slow
async def test_lower_bootstrap_expect_ends_the_wait_for_good(
    members: Members, tmp_path: Path
) -> None:
    (first,) = await restore(members, tmp_path)
    await assert_waits(first.group)
    for expect in (1, 3):
        await first.restart(consensus=expecting(expect))
        await first.group.execute(ONE)


@pytest.mark.slow
async def test_cluster_without_the_setting_never_waits_even_if_it_is_set_later(
    members: Members, tmp_path: Path
) -> None:
    members.defaults |= Settings(consensus=expecting(None))
    (first,) = await restore(members, tmp_path)
    await first.group.execute(ONE)
    await first.restart(consensus=expecting(3))
    await first.group.execute(ONE)


@pytest.mark.slow
async def test_forced_recovery_of_a_waiting_cluster_accepts_commands(
    members: Members, tmp_path: Path
) -> None:
    (first,) = await restore(members, tmp_path)
    await first.stop()
    force_new_cluster(first.directory)
    await (await first.start()).execute(ONE)


@pytest.mark.slow
@pytest.mark.usefixtures("rare_resends")
async def test_waiting_machine_refuses_a_client_and_fires_its_timer_afterwards(
    members: Members, tmp_path: Path
) -> None:
    members.defaults |= Settings(machine=Tally)
    (first,) = await restore(members, tmp_path, Tally.add_later())
    await asyncio.sleep(2)
    await assert_waits(first.group, Tally.add())
    async with first.client(Tally()) as client:
        assert await client.query(Tally.read()) == 0
        with pytest.raises(Offline, match=REFUSED):
            await client.execute(Tally.add(), timeout=2)
    for _ in range(2):
        await members.start()
    await until(lambda: first.machine.count == 1)


@pytest.mark.slow
async def test_inherited_lease_does_not_run_out_during_the_wait(
    members: Members, tmp_path: Path
) -> None:
    members.defaults |= Settings(machine=KeyValue)
    (first,) = await restore(members, tmp_path, Grant(10))
    await asyncio.sleep(15)
    for _ in range(2):
        await members.start()
    await asyncio.sleep(2)
    assert (await first.group.inspect()).leases == 1
    await asyncio.sleep(15)
    assert (await first.group.inspect()).leases == 0

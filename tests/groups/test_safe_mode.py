"""What an operator can do about timers and migrations that fail, kill the process or take long."""

import asyncio
import threading
from pathlib import Path
from typing import Final

import pytest

from mosaik import Machine, command, query
from mosaik.errors import ConfigError, Offline, OutcomeUnknown, VersionNotInForce
from mosaik.machines import Counter
from tests.groups.upgrades.support import CONSENSUS, MANUAL_UPGRADE, on_sqlite
from tests.services.status.reports import codes
from tests.support.members import Members
from tests.waiting import until

MIGRATIONS: Final[list[int]] = []
MAY_FINISH: Final = threading.Event()


class Bell(Machine, name="bell"):
    rung: list[str] = []

    @command
    def arm(self, key: str) -> None:
        self.schedule(Bell.ring(key), after=0, key=key)

    @command
    def ring(self, key: str) -> None:
        self.rung.append(key)

    @query
    def heard(self) -> list[str]:
        return self.rung


class Picky(Bell, version=2):
    def migrate(self, version: int) -> None:
        MIGRATIONS.append(version)
        if not self.rung:
            raise ValueError("nothing has rung")


class Slow(Bell, version=2):
    def migrate(self, version: int) -> None:
        MAY_FINISH.wait(60)


@pytest.fixture
def members(members: Members, tmp_path: Path) -> Members:
    MIGRATIONS.clear()
    MAY_FINISH.clear()
    members.defaults.update(on_sqlite(tmp_path))
    return members


@pytest.mark.slow
async def test_safe_mode_holds_timers_and_a_cancelled_one_never_fires(members: Members) -> None:
    _, follower, _ = await members.form(3, machine=Bell, consensus=CONSENSUS | {"safe_mode": True})
    group = follower.group
    await group.execute_many([Bell.arm(key) for key in "abc"])
    await asyncio.sleep(1)
    assert "safe_mode" in codes(await group.inspect())
    assert [(it.key, it.command) for it in await group.timers.list(limit=2)] == [
        ("a", "ring"),
        ("b", "ring"),
    ]
    assert await group.timers.cancel("b") is True
    async with members[0].operator() as operator:
        assert await operator.timers.cancel("b") is False
        assert await operator.timers.cancel("a") is True
        assert [it.key for it in await operator.timers.list()] == ["c"]
        with pytest.raises(ConfigError, match="limit"):
            await operator.timers.list(limit=0)
    for member in members:
        await member.restart(consensus=CONSENSUS | {"safe_mode": False})
    await until(lambda: all(member.machine.rung == ["c"] for member in members))


async def test_timers_of_another_state_machine_are_refused(members: Members) -> None:
    member = await members.start(machine=Counter)
    with pytest.raises(ConfigError, match="only a Machine"):
        await member.group.timers.cancel("a")


@pytest.mark.slow
async def test_safe_mode_holds_automatic_and_requested_upgrades(members: Members) -> None:
    member = await members.start(machine=Bell)
    group = await member.restart(machine=Picky, consensus=CONSENSUS | {"safe_mode": True})
    await group.execute(Bell.ring("a"))
    with pytest.raises(VersionNotInForce, match="safe mode"):
        await group.upgrade()
    assert not MIGRATIONS
    await (await member.restart(machine=Picky, consensus=CONSENSUS)).when().machine_version(2)


async def test_failed_migration_is_reported_and_runs_once_per_call(members: Members) -> None:
    for code in (Picky, Picky, Bell):
        await members.add(machine=code)
    await members.form(3)
    await members[2].restart(machine=Picky)
    await until(lambda: bool(MIGRATIONS))
    await asyncio.sleep(1)
    leader, follower, _ = await members.leader_first()
    async with members[0].operator() as operator:
        for caller in leader.group, follower.group, operator:
            with pytest.raises(VersionNotInForce, match=r"ValueError.*nothing has rung"):
                await caller.upgrade()
    assert len(MIGRATIONS) == 4
    (problem,) = (await leader.group.inspect()).problems
    assert problem.code == "migration_failed"
    assert "rung" not in problem.message, "the text may hold application data"
    assert "migration failed" in (await follower.group.inspect()).problems[0].message

    await leader.group.execute(Bell.ring("a"))
    await leader.group.transfer_leadership()
    assert await leader.group.upgrade() == 2
    assert "migration_failed" not in codes(await leader.group.inspect())
    async with asyncio.timeout(20):  # The health of the others arrives with their next message.
        while (await leader.group.inspect()).problems:
            await asyncio.sleep(0.01)


@pytest.mark.slow
@pytest.mark.real_time
async def test_upgrade_waits_for_a_migration_that_outlasts_its_timeout(members: Members) -> None:
    for code in (Slow, Slow, Bell):
        await members.add(machine=code, consensus=MANUAL_UPGRADE)
    await members.form(3)
    await (await members[2].restart(machine=Slow)).reconfigure(forward_timeout=1)
    leader, follower, _ = await members.leader_first()
    await until(lambda: all(len(member.group.bonds()) == 2 for member in members))
    async with members[0].operator() as operator:
        calls = asyncio.gather(*(it.upgrade() for it in (leader.group, follower.group, operator)))
        try:
            async with asyncio.timeout(30):
                while "migrating" not in codes(await leader.group.inspect()):
                    pass
            assert "calls_refused" not in codes(await leader.group.inspect())
            writes = [it.group.execute(Bell.ring("a"), timeout=6) for it in (leader, follower)]
            for write in writes:
                with pytest.raises((Offline, OutcomeUnknown), match="migrating"):
                    await write
            assert await follower.group.query(Bell.heard()) == []
            await leader.group.reconfigure(forward_timeout=1)
            assert "calls_refused" in codes(await leader.group.inspect())
        finally:
            MAY_FINISH.set()
        assert await calls == [2, 2, 2]
    assert "calls_refused" not in codes(await leader.group.inspect())

"""What an operator can do about timers and migrations that fail, kill the process or take long."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path
from typing import Final

import pytest

from mosaik import Machine, Operator, command, query
from mosaik.errors import ConfigError, Offline, OutcomeUnknown, VersionNotInForce
from mosaik.machines import Counter
from tests.groups.upgrades.support import Nodes
from tests.services.status.reports import codes
from tests.support.fakes import KEY, World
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
def nodes(world: World, tmp_path: Path) -> Nodes:
    MIGRATIONS.clear()
    MAY_FINISH.clear()
    return Nodes(world, tmp_path)


def operator_of(world: World, nodes: Nodes) -> Operator:
    addresses = nodes[0].host.transport.addresses
    return Operator(world.network, bootstrap=addresses, key=KEY, transport=world.hub.bind)


async def test_safe_mode_holds_timers_and_a_cancelled_one_never_fires(
    world: World, nodes: Nodes
) -> None:
    await nodes.form(Bell(), Bell(), Bell(), safe_mode=True)
    group = (await nodes.by_role())[1].group
    await group.execute_many([Bell.arm(key) for key in "abc"])
    await asyncio.sleep(1)
    assert "safe_mode" in codes(await group.inspect())
    assert [(it.key, it.command) for it in await group.timers.list(limit=2)] == [
        ("a", "ring"),
        ("b", "ring"),
    ]
    assert await group.timers.cancel("b") is True
    async with operator_of(world, nodes) as operator:
        assert await operator.timers.cancel("b") is False
        assert await operator.timers.cancel("a") is True
        assert [it.key for it in await operator.timers.list()] == ["c"]
        with pytest.raises(ConfigError, match="limit"):
            await operator.timers.list(limit=0)
    for node in nodes:
        await node.restart(Bell(), safe_mode=False)
    await until(lambda: all(node.machine.rung == ["c"] for node in nodes))


async def test_timers_of_another_state_machine_are_refused(nodes: Nodes) -> None:
    (node,) = await nodes.form(Counter())
    with pytest.raises(ConfigError, match="only a Machine"):
        await node.group.timers.cancel("a")


async def test_safe_mode_holds_automatic_and_requested_upgrades(nodes: Nodes) -> None:
    (node,) = await nodes.form(Bell())
    group = await node.restart(Picky(), safe_mode=True)
    await group.execute(Bell.ring("a"))
    with pytest.raises(VersionNotInForce, match="safe mode"):
        await group.upgrade()
    assert not MIGRATIONS
    await (await node.restart(Picky())).when().machine_version(2)


async def test_failed_migration_is_reported_and_runs_once_per_call(
    world: World, nodes: Nodes
) -> None:
    await nodes.form(Picky(), Picky(), Bell())
    await nodes[2].restart(Picky())
    await until(lambda: bool(MIGRATIONS))
    await asyncio.sleep(1)
    leader, follower, _ = await nodes.by_role()
    async with operator_of(world, nodes) as operator:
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
async def test_upgrade_waits_for_a_migration_that_outlasts_its_timeout(
    world: World, nodes: Nodes
) -> None:
    await nodes.form(Slow(), Slow(), Bell(), auto_upgrade=False)
    await (await nodes[2].restart(Slow())).reconfigure(forward_timeout=1)
    leader, follower, _ = await nodes.by_role()
    await until(lambda: all(len(node.group.bonds()) == 2 for node in nodes))
    async with operator_of(world, nodes) as operator:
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

"""The limits of idempotency keys as settings of a group.

The test of expiry uses the simulator, which controls the time of the log.
"""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from mosaik import Offline
from mosaik.cli import main as mosaik
from mosaik.machines import Counter
from tests.client.processes import with_clients
from tests.groups.counters import CounterGroup, sole_voter
from tests.groups.simulated_calls import add, start, value
from tests.support.members import Members


async def use(group: CounterGroup, keys: str) -> list[str]:
    """Execute a command for each letter, and return the group's problems."""
    for key in keys:
        await group.execute(Counter.Increment(1), idempotency_key=key)
    return [each.code for each in (await group.inspect()).problems]


@pytest.mark.slow_variants
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_limit_is_reported_early_and_entries_replay_under_their_own(
    members: Members, has_snapshot: bool
) -> None:
    member = await members.start(sole_voter(max_idempotency_keys=16))
    group = member.group
    assert await use(group, "abc") == []
    assert await use(group, "d") == ["idempotency_keys_nearly_full"]
    if has_snapshot:
        await group.snapshot()
    assert await use(group, "e") == ["idempotency_keys_full"]
    with pytest.raises(Offline, match="max_idempotency_keys"):
        await use(group, "f")
    await group.reconfigure(max_idempotency_keys=100)
    assert await use(group, "g") == []
    group = await member.restart(sole_voter())
    assert group.settings.max_idempotency_keys == 100
    assert (await group.execute(Counter.Increment(0))).result == 6
    assert (await group.inspect()).idempotency_keys == 6


@pytest.mark.slow
def test_longer_period_keeps_live_keys_and_revives_no_expired_one() -> None:
    with with_clients() as (cluster, _):
        node = cluster.followers[0]
        cluster.finish(start(cluster, node, lambda it: it.reconfigure(idempotency_period=3)))
        for task in [add(cluster, node, 1, idempotency_key=str(n)) for n in range(100)]:
            cluster.finish(task)
        cluster.run_for(4)
        assert cluster.finish(start(cluster, node, lambda it: it.inspect())).idempotency_keys == 0
        cluster.finish(add(cluster, node, 1, idempotency_key="live"))
        cluster.finish(start(cluster, node, lambda it: it.reconfigure(idempotency_period=600)))
        cluster.run_for(4)
        assert cluster.finish(add(cluster, node, 1, idempotency_key="live")).result == 101
        assert cluster.finish(add(cluster, node, 1, idempotency_key="99")).result == 102
        cluster.restart(node)
        cluster.finish(start(cluster, node, lambda it: it.when().online()))
        assert [value(cluster, each) for each in cluster.nodes] == [102] * 3


@pytest.mark.slow
def test_forced_cluster_keeps_the_limits_of_the_bootstrap(tmp_path: Path) -> None:
    async def period(name: str, **limits: Any) -> float:
        async with Members(tmp_path) as members:
            members.defaults = sole_voter(**limits)
            group = (await members.start(directory=tmp_path / name)).group
            await use(group, "a")
            return group.settings.idempotency_period

    asyncio.run(period("old", idempotency_period=10**6))
    url = f"sqlite://{tmp_path}/old/sqlite.db"
    backup = str(tmp_path / "backup")
    assert mosaik(["log", "backup", url, backup]) == 0
    target = ["sqlite", "--data-dir", str(tmp_path / "new")]
    assert mosaik(["log", "restore", backup, *target, "--new-cluster", "--yes"]) == 0
    assert asyncio.run(period("new")) == 10**6

"""`when().online()` waits for catch-up, and `when().voter()` for a committed promotion."""

import asyncio
from typing import Any

import pytest

from mosaik.groups import Consistency, Observer
from mosaik.machines import Counter
from tests.support.fakes import fast
from tests.support.members import DISKLESS, AnyGroup, Members
from tests.support.probes import applier_of, port_of
from tests.waiting import until

#: More than is applied in one turn of the event loop, or sent in one message.
COMMANDS = 6000
ONE = Counter.Increment(1)
TIMEOUTS: dict[str, Any] = {"election_timeout": 0.5, "forward_timeout": 10.0}


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults.update(DISKLESS)
    return members


async def value_when_online(group: AnyGroup) -> int:
    await group.when().online()
    value: int = await group.query(Counter.Value(), Consistency.WEAK)
    return value


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
async def test_online_after_a_restart_of_all_nodes_includes_the_replay(
    members: Members, size: int
) -> None:
    """The new leader's commit index is zero in its first messages."""
    await members.form(size, consensus=fast(bootstrap_expect=size, **TIMEOUTS))
    groups = members.groups
    last, term = (await groups[0].execute_many([ONE] * COMMANDS)).end, groups[0].term
    await members.stop()
    groups = [member.join() for member in members]
    assert await asyncio.gather(*map(value_when_online, groups)) == [COMMANDS] * size
    for group in groups:
        assert last < group.applied == group.committed <= group.commit_index
        assert group.term > term


@pytest.mark.slow
@pytest.mark.parametrize("role", ["new member", "observer", "restarted observer"])
async def test_online_includes_the_backlog_and_resolves_under_steady_writes(
    members: Members, role: str
) -> None:
    config = fast(**TIMEOUTS)
    leader = (await members.start(consensus=config)).group
    member = await members.add()
    if "observer" in role:
        config = config.with_leadership(Observer())
    if "restarted" in role:
        async with member.join(consensus=config) as earlier:
            await earlier.when().online()
    await leader.execute_many([ONE] * COMMANDS)
    late = member.join(consensus=config)
    seen = asyncio.ensure_future(value_when_online(late))
    async with asyncio.timeout(20):
        while not seen.done():
            await leader.execute(Counter.Increment(0))
    assert seen.result() == COMMANDS
    assert role == "new member" or not late.when().voter().done()


async def test_inspect_reports_offline_until_the_log_is_applied(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stalled(target: int, began: float | None = None) -> None:
        """Apply nothing."""

    group = (await members.join()).group
    with monkeypatch.context() as patch:
        patch.setattr(applier_of(group), "advance", stalled)
        await until(lambda: group.commit_index > 1)
        report = await group.inspect()
        assert (report.online, report.applied, report.commit_index) == (
            False,
            0,
            group.commit_index,
        )
    await group.when().online()
    assert (await group.inspect()).online


@pytest.mark.slow
async def test_voter_resolves_once_the_promotion_is_committed(members: Members) -> None:
    config = fast(**TIMEOUTS)
    first = await members.join(consensus=config)
    await first.group.when().voter()
    for _ in range(2):
        await members.join(consensus=config)

    async def promoted(group: AnyGroup) -> None:
        await group.when().voter()
        port = port_of(group)
        assert port.core is not None
        core = port.core._core
        index = min(at for at, listed in core.summary.configs if core.me in listed.voters)
        assert index <= group.commit_index

    await asyncio.gather(*map(promoted, members.groups[1:]))

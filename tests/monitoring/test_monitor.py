"""`Monitor`: the status of a node from other threads, also while the node stalls or closes."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from mosaik import GroupKey, Network
from mosaik.errors import GroupTerminated
from mosaik.machines import Counter
from tests.monitoring.endpoint import MONITORED
from tests.services.status.reports import Broken
from tests.support.members import Members
from tests.support.probes import replica_of
from tests.waiting import until


async def test_status_from_another_thread_lists_the_groups(members: Members) -> None:
    member = await members.start(MONITORED)
    status = await asyncio.to_thread(member.network.monitor().status, 20)
    assert (status.peer, status.addresses) == (member.peer.hex(), member.addresses)
    assert [(each.group, each.role) for each in status.groups] == [
        (member.group.id.hex(), "leader")
    ]
    assert status.problems == ()


async def test_blocked_loop_yields_previous_status_with_problem_and_is_measured(
    members: Members,
) -> None:
    member = await members.start(MONITORED)
    monitor = member.network.monitor()
    previous = monitor.status()
    with ThreadPoolExecutor() as threads:  # Waiting for the results blocks the event loop.
        stalled = list(threads.map(monitor.status, [0.4] * 3))
    assert [[each.code for each in status.problems] for status in stalled] == [["loop_stalled"]] * 3
    assert stalled[0].groups == previous.groups
    assert monitor.stalled_for >= 0.25
    await until(lambda: monitor.status().loop_delay.sum >= 0.25)


async def test_totals_keep_the_counts_of_a_closed_group(members: Members) -> None:
    member = await members.add(MONITORED)
    for _ in range(2):
        async with await member.start(key=GroupKey.generate()) as group:
            await group.execute(Counter.Increment(1))
    status = await member.network.monitor().inspect()
    assert (status.groups, status.activity.counters.proposals_applied) == ((), 2)


async def test_group_that_an_error_ended_is_listed_until_its_handle_is_closed(
    members: Members,
) -> None:
    member = await members.start(MONITORED, machine=Broken)
    with pytest.raises(GroupTerminated):
        await member.group.execute(Counter.Increment(1))
    await replica_of(member.group).wait_ended()
    (report,) = member.network.monitor().status().groups
    assert [each.code for each in report.problems] == ["ended"]
    await member.group.close()
    assert member.network.monitor().status().groups == ()


async def test_closed_node_answers_at_once_with_a_problem() -> None:
    async with Network("test") as network:
        monitor = network.monitor()
    status = await asyncio.to_thread(monitor.status, 60)
    assert [each.code for each in status.problems] == ["node_closed"]


@pytest.mark.slow
def test_node_and_monitor_do_not_import_prometheus_client() -> None:
    program = (
        "import sys, mosaik.groups.manager, mosaik.network, mosaik.monitoring.monitor\n"
        "assert 'prometheus_client' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)

"""Three real members are restarted in turn while tasks run, and a server sees no call twice.

By default, only the leader is restarted, once. ``MOSAIK_TEST_ROLLING_RESTARTS=10`` restarts all three ten
times, with the default settings.
"""

import asyncio
import os
from collections import Counter
from pathlib import Path
from typing import Final

import pytest

from mosaik.testing import Cluster
from tests.campaigns.workloads.tasks.receiver import Call, Receiver
from tests.platforms import needs_posix
from tests.processes.tasks.relay import KINDS, Relay
from tests.waiting import until

ROUNDS: Final = int(os.environ.get("MOSAIK_TEST_ROLLING_RESTARTS", "0"))
#: A stall of a busy machine must neither depose the leader nor use up its wait.
PATIENT: Final = {"election_timeout": 10.0, "max_missed_heartbeats": 40, "task_grace_period": 20.0}


@needs_posix("SIGTERM")
@pytest.mark.slow
@pytest.mark.timeout(180 + 60 * ROUNDS)
async def test_rolling_restarts_repeat_no_call(tmp_path: Path) -> None:
    calls: list[Call] = []

    async def wait_for_each_kind(start: int) -> None:
        await until(lambda: {it.id.partition("/")[0] for it in calls[start:]} == {*KINDS}, 60)

    server = await asyncio.start_server(Receiver(calls, 0, failure_rate=0).serve, "127.0.0.1")
    port = server.sockets[0].getsockname()[1]
    consensus = {"bootstrap_delay": 0.1} | ({} if ROUNDS else PATIENT)
    async with (
        server,
        Cluster(tmp_path, machine=f"{Relay.__module__}:Relay", consensus=consensus) as cluster,
    ):
        await cluster.wait_online(timeout=60)
        async with cluster.client(machine=Relay(), timeout=60) as client:
            for kind in KINDS:
                await client.execute(Relay.begin(kind, port, 4.0))
        await wait_for_each_kind(0)
        leaders = 0
        for node in [*cluster] * ROUNDS or [await cluster.leader()]:
            leaders += node is await cluster.leader()
            start = len(calls)
            await node.stop()
            await node.start()
            await cluster.wait_online(timeout=60)
            await wait_for_each_kind(start)
        await cluster.kill()
    print(f"{len(calls)} calls, {leaders} stops of a leader")
    assert [id for id, count in Counter(it.id for it in calls).items() if count > 1] == []

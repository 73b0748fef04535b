"""A lone call is neither delayed nor batched, and concurrent calls still share frames and rounds."""

from typing import Any

import pytest

from mosaik import Machine, command, query
from mosaik.machines.machine.replication.leader.gathering import Gathering
from tests.client.processes import AnyClient, with_clients


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1

    @query
    def value(self) -> int:
        return self.total


@pytest.mark.parametrize("callers", [1, 3])
def test_leader_waits_for_commands_of_clients_only_if_they_overlap(
    monkeypatch: pytest.MonkeyPatch, callers: int
) -> None:
    waits, must_wait = list[bool](), Gathering.must_wait

    def recorded(*arguments: Any) -> bool:
        waits.append(must_wait(*arguments))
        return waits[-1]

    async def write(client: AnyClient) -> None:
        for _ in range(10):
            await client.execute(Tally.add())

    with with_clients(Tally) as (cluster, clients):
        processes = [clients.new(cluster.leader) for _ in range(callers)]
        monkeypatch.setattr(Gathering, "must_wait", recorded)
        for task in [each.start(write) for each in processes]:
            cluster.finish(task)
    assert any(waits) == (callers > 1)

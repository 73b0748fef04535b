"""A group that gets no commands frees its expired keys, and then stays idle.

The group runs in the simulator, so that the keys can be counted at exact times.
"""

from typing import Any

import pytest

from mosaik import Machine, command
from mosaik.machines import Counter
from mosaik.replica.sessions.keys import pages
from tests.client.processes import with_clients
from tests.groups.simulated_calls import start
from tests.support.probes import applier_of


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1


def holders_and_entries(machine: Any, call: object) -> list[tuple[int, int]]:
    """Return how many members hold a key of 3 s, and the entries since it, after 2, 4 and 6 s."""
    with with_clients(machine) as (cluster, _):
        node = cluster.leader
        cluster.finish(start(cluster, node, lambda it: it.reconfigure(idempotency_period=3)))
        cluster.finish(start(cluster, node, lambda it: it.execute(call, idempotency_key="a")))
        appliers = [applier_of(cluster.group(each)) for each in cluster.nodes]
        first, seen = cluster.group(node).applied, list[tuple[int, int]]()
        for _ in range(3):
            cluster.run_for(2)
            holders = sum(each.sessions.keys.page_bytes > 0 for each in appliers)
            seen.append((holders, cluster.group(node).applied - first))
        return seen


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "call"), [(Counter, Counter.Increment(1)), (Tally, Tally.add())]
)
def test_idle_group_frees_expired_keys_with_one_entry(
    monkeypatch: pytest.MonkeyPatch, machine: Any, call: object
) -> None:
    monkeypatch.setattr(pages, "FILE_THRESHOLD", 0)
    assert holders_and_entries(machine, call) == [(3, 0), (0, 1), (0, 1)]


@pytest.mark.slow
def test_idle_group_with_few_keys_appends_nothing() -> None:
    assert holders_and_entries(Tally, Tally.add()) == [(3, 0)] * 3

"""Clients and lock holders keep their guarantees while real processes are killed, paused and cut off."""

from pathlib import Path

import pytest

from mosaik.errors import ConfigError
from mosaik.testing import Cluster
from mosaik.testing.processes.process import ProcessEvent
from tests.campaigns.faults import LEADER_FAULTS
from tests.campaigns.runner import run
from tests.campaigns.workloads.clients import fencing
from tests.campaigns.workloads.clients.calls import ClientCounter, ClientHistory


@pytest.mark.campaign
async def test_client_history_is_linearizable_under_leader_faults(tmp_path: Path) -> None:
    print(await run(tmp_path, ClientHistory(), faults=len(LEADER_FAULTS), seed=1))


@pytest.mark.campaign
async def test_counter_is_exact_after_leader_kills(tmp_path: Path) -> None:
    print(await run(tmp_path, ClientCounter(), faults=3, seed=1))


@pytest.mark.campaign
async def test_lock_is_exclusive_under_pauses_partitions_and_clock_jumps(tmp_path: Path) -> None:
    print(await run(tmp_path, fencing.Fencing(), faults=fencing.FAULTS.index("kill"), seed=1))


def held(token: int, at: float, until: float) -> ProcessEvent:
    return {"event": "held", "token": token, "at": at, "until": until}


@pytest.mark.parametrize(
    ("second", "message"),
    [
        (held(5, 3, 4), "two holders"),
        (held(4, 3, 4), "fell"),
        (held(6, 1.5, 4), "overlapped"),
        ({"event": "refused", "token": 6, "is_held": True}, "revoked"),
        ({"event": "wrote", "token": 4, "revision": 9}, "wrote revision 9 after"),
    ],
)
def test_fencing_check_rejects_each_violation(second: ProcessEvent, message: str) -> None:
    first = [held(5, 0, 1), held(5, 0.5, 2), {"event": "wrote", "token": 5, "revision": 8}]
    fencing.assert_exclusive([first, [held(6, 3, 4)]])
    with pytest.raises(AssertionError, match=message):
        fencing.assert_exclusive([first, [second]])


def test_client_beside_node_needs_instrumented_cluster(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    with pytest.raises(ConfigError, match="instrumented=True"):
        cluster.client(beside=cluster.nodes[0])

"""`Cluster.assert_consistent` finds a wrong `restore`, and passes correct machines."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from mosaik.testing import Cluster, Recorder, ReplicasDiffer, SnapshotDiffers, VacuousRun
from tests.testing.books import Clear, Place, Side

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SUSPECTS = r"The suspects are snapshot\(\) and restore\(\)"


def cluster_of(directory: Path, machine: str, **options: Any) -> Cluster:
    root = Path(__file__).parents[3]
    name = f"tests.testing.books:{machine}"
    return Cluster(directory, machine=name, path=[root], start_timeout=120, **options)


async def place_orders(cluster: Cluster) -> Recorder:
    recorder = Recorder()
    async with cluster.client(timeout=120) as client:
        for trader in ("ann", "ben", "eve"):
            await recorder.execute(client, Place(trader, Side.BID, Decimal("1.50")))
    return recorder


async def crash_test(cluster: Cluster) -> list[bool]:
    """Return whether each node ends with a restored state."""
    async with cluster:
        recorder = await place_orders(cluster)
        cluster.nodes[0].pause()
        await cluster.assert_consistent(recorder)
        return [bool((await node.status())["restored"]) for node in cluster]


async def test_wrong_restore_differs_from_the_nodes_that_applied_every_command(
    tmp_path: Path,
) -> None:
    with pytest.raises(ReplicasDiffer, match=SUSPECTS) as caught:
        await crash_test(cluster_of(tmp_path, "ReversesQueues"))
    lines = str(caught.value).splitlines()
    right = [line for line in lines if "deque(['ann', 'ben', 'eve'])" in line]
    assert len(right) == 3
    assert not any("restored from its snapshot" in line for line in right)


@pytest.mark.parametrize(
    ("machine", "storage"),
    [("Forgets", "sqlite"), ("IgnoresSnapshot", "memory"), ("DurableForgets", "sqlite")],
)
async def test_wrong_restore_is_found_on_a_lone_volatile_or_resuming_node(
    tmp_path: Path, machine: str, storage: str
) -> None:
    with pytest.raises(ReplicasDiffer, match=SUSPECTS):
        await crash_test(cluster_of(tmp_path, machine, nodes=1, storage=storage))


@pytest.mark.parametrize(
    ("machine", "options", "restored"),
    [
        ("Book", {}, 1),
        ("Book", {"nodes": 1, "storage": "memory"}, 0),
        ("Versioned", {"nodes": 1, "snapshots": {"entries": 2}}, 1),
        ("PlainBook", {"nodes": 1}, 0),
    ],
    ids=["default", "volatile", "own snapshots", "no snapshots"],
)
async def test_correct_machine_passes_and_at_most_one_node_is_restarted_from_a_snapshot(
    tmp_path: Path, machine: str, options: dict[str, Any], restored: int
) -> None:
    assert sum(await crash_test(cluster_of(tmp_path, machine, **options))) == restored


async def test_wrong_restore_is_found_after_it_has_emptied_every_node(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, "Forgets", nodes=1) as cluster:
        recorder = await place_orders(cluster)
        await cluster.nodes[0].process.request("snapshot")
        await cluster.kill()
        with pytest.raises(SnapshotDiffers, match=r"snapshot\(\) or restore\(\) loses"):
            await cluster.assert_consistent(recorder)


async def test_run_is_vacuous_if_all_nodes_were_restored_and_no_recorded_command_has_an_effect(
    tmp_path: Path,
) -> None:
    async with cluster_of(tmp_path, "Forgets", nodes=1) as cluster:
        await place_orders(cluster)
        recorder = Recorder()
        await recorder.execute(cluster.nodes[0], Clear(Side.ASK))
        await cluster.nodes[0].process.request("snapshot")
        await cluster.kill()
        with pytest.raises(VacuousRun, match="through the recorder"):
            await cluster.assert_consistent(recorder)

"""A scripted fault: the nodes start in a partitioned network and bootstrap separate clusters.

When the partitions heal, all clusters but one must be abandoned. With `Scenario.lists_all`, a second
cluster must never be bootstrapped, although one node loses its volume meanwhile.
"""

from functools import partial
from typing import Final

from mosaik.machines import Map
from tests.simulation.checks import Property
from tests.simulation.workload.clients import ONE_SHOT_CLIENT, Clients
from tests.simulation.world.world import World

__all__ = ["run_split_bootstrap"]

#: Virtual seconds for which the network is partitioned.
_SPLIT_SECONDS: Final = 7.0
#: Virtual seconds after that within which all nodes must belong to one cluster.
_MERGE_TIMEOUT: Final = 60.0


def run_split_bootstrap(world: World, clients: Clients) -> None:
    """Run changing partitions, then heal the network and run until the clusters have merged.

    Only one cluster receives commands, because two clusters that both contain commands never merge.

    Raises:
        Violation: The clusters did not merge in time, or a safety property was violated.
    """
    rng, network = world.rng, world.network
    lists_all = world.scenario.lists_all
    if lists_all:
        world.scheduler.after(rng.uniform(0.5, _SPLIT_SECONDS - 2), partial(_lose_volume, world))
    cluster_in_use = b""
    while world.now < _SPLIT_SECONDS:
        network.heal()
        # Nodes that list each other bootstrap only while all of them are connected.
        if not lists_all or rng.random() < 0.6:
            peers = [node.peer for node in world.nodes]
            inside = sorted(rng.sample(peers, rng.randrange(1, len(peers))))
            outside = [peer for peer in peers if peer not in inside]
            network.partition(inside, outside, one_way=rng.random() < 0.3)
        node = world.random_node()
        if node is not None and rng.random() < 0.4:
            node.crash()
            world.scheduler.after(0.4, node.start)
        world.run_for(rng.uniform(0.2, 1.5))
        _require_one_cluster(world)
        cluster_in_use = _send_command(world, clients, cluster_in_use)
    network.heal()
    while not _has_merged(world):
        clusters = {node.name: node.cluster_id[:3].hex() for node in world.nodes}
        in_time = world.now < _SPLIT_SECONDS + _MERGE_TIMEOUT
        world.ledger.require(in_time, Property.LIVENESS, f"the clusters did not merge: {clusters}")
        world.run_for(0.5)
        _require_one_cluster(world)
    world.is_splitting = False
    if lists_all:
        world.ledger.counts["bootstraps without bootstrap_expect"] += 1


def _lose_volume(world: World) -> None:
    """Restart a node with an empty disk, and often as a new peer. One that has a log is preferred."""
    node = world.rng.choice([each for each in world.nodes if each.store.last] or world.nodes)
    world.ledger.counts["logs lost during the bootstrap"] += bool(node.store.last)
    if node.is_up:
        node.crash()
    if world.rng.random() < 0.5:
        node.lose_identity(keeps_address=True)
    else:
        node.disk.wipe()
    world.scheduler.after(0.2, node.start)


def _require_one_cluster(world: World) -> None:
    names = [each.name for each in world.ledger.clusters.values() if each.bootstrapped]
    world.ledger.require(
        len(names) <= 1 or not world.scenario.lists_all,
        Property.ONE_LIST_ONE_CLUSTER,
        f"nodes that list each other have bootstrapped {', '.join(names)}",
    )


def _send_command(world: World, clients: Clients, cluster_id: bytes) -> bytes:
    """Send a command to the given cluster, or to another if it has ended. Return the cluster used."""

    def is_active(cluster_id: bytes) -> bool:
        cluster = world.ledger.clusters.get(cluster_id)
        return (
            cluster is not None
            and cluster.bootstrapped
            and not (cluster.abandoned_for or cluster.dead)
        )

    serving = [node for node in world.nodes if node.is_serving]
    if not is_active(cluster_id):
        active = sorted({node.cluster_id for node in serving if is_active(node.cluster_id)})
        cluster_id = world.rng.choice(active) if active else b""
    members = [node for node in serving if cluster_id and node.cluster_id == cluster_id]
    if members and world.scenario.has_map:
        world.ledger.counts["commands while split"] += 1
        command = Map.Insert("apart", world.rng.getrandbits(30))
        clients.send(ONE_SHOT_CLIENT, world.rng.choice(members), command)
    return cluster_id


def _has_merged(world: World) -> bool:
    """Return whether all nodes permanently belong to one cluster.

    A node that has asked to join but has no entries yet may still give up and bootstrap alone.
    """
    # Use the disks: a core that has just switched clusters still has the old entries on disk.
    cluster_ids = {node.store.hard_state.cluster_id for node in world.nodes}
    return len(cluster_ids) == 1 and all(
        node.is_serving and node.store.last for node in world.nodes
    )

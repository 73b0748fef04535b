"""When a replica may stop, when it must, and when a cluster may stand still.

A stop and a standstill are judged by what is really committed and stored, and never by what a replica
believes. A replica must stop only if it has been told the reason, or can ask a running node for it.
"""

from collections.abc import Collection, Sequence

from mosaik.errors import ClusterLost, StoragePoisoned
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Configuration, Role, configuration_codec
from mosaik.primitives.position import Cursor
from tests.simulation.checks.ledger import ClusterLedger, Ledger
from tests.simulation.checks.snapshot import expected_metadata
from tests.simulation.checks.violation import Property
from tests.simulation.core.node import SimNode

__all__ = ["check_stop", "has_trusted_voter", "must_stop", "update_holders", "why_stalled"]


def _configurations_in_force(
    cluster: ClusterLedger, nodes: Sequence[SimNode]
) -> list[Configuration]:
    """Return the committed configuration, and each later one that may still be committed.

    A configuration cannot be committed any more if its log lacks a committed entry.
    """
    found, committed = [cluster.configuration], len(cluster.committed)
    for node in nodes:
        if node.core is None:
            cluster_id = node.store.hard_state.cluster_id
            tail = node.store.range(committed + 1, node.store.last)
        else:
            cluster_id, tail = node.cluster_id, node.entries(committed + 1, node.log.last_index)
        if cluster_id != cluster.id or not tail:
            continue
        if not committed or tail[0].previous == cluster.committed[-1].checksum:
            entries = (entry for entry in tail if entry.kind is EntryKind.CONFIG)
            found += [configuration_codec.decode(entry.payload) for entry in entries]
    return found


def has_trusted_voter(configuration: Configuration, nodes: Collection[SimNode]) -> bool:
    """Return whether one of these nodes is a durable voter with a trusted store."""
    trusted = {node.replica for node in nodes if node.store.is_trusted}
    return any(
        member.role is Role.VOTER and not member.volatile and member.replica in trusted
        for member in configuration.members
    )


def update_holders(ledger: Ledger, opened: SimNode, nodes: Sequence[SimNode]) -> None:
    """Update `SimNode.holders` when a node opens its store, which may have lost entries.

    A store that lacked an entry may still get it from a delayed message. No replica can rule that out.
    """
    opened.holders = [each for each in nodes if _has_applied_entry(ledger, each, opened)]
    for node in nodes:
        if opened in node.holders and not _has_applied_entry(ledger, opened, node):
            node.holders.remove(opened)


def _has_applied_entry(ledger: Ledger, holder: SimNode, node: SimNode) -> bool:
    """Return whether the store of `holder` has the entry that `node` applied before its reopening."""
    store = holder.store
    if not node.applied or store.hard_state.cluster_id != node.cluster_id:
        return False
    applied, stored = (
        ledger.cluster(node.cluster_id).committed[node.applied - 1],
        store.entry(node.applied),
    )
    return store.last_pruned.index >= node.applied or (
        stored is not None and stored.checksum == applied.checksum
    )


def check_stop(
    ledger: Ledger, node: SimNode, error: ClusterLost | StoragePoisoned, nodes: Sequence[SimNode]
) -> None:
    """Require that what a replica's error says is true."""
    cluster = ledger.cluster(node.cluster_id)
    if isinstance(error, StoragePoisoned):
        configurations = _configurations_in_force(cluster, nodes)
        is_true = not all(has_trusted_voter(each, nodes) for each in configurations)
    else:
        members = (each for each in node.holders if cluster.configuration.find(each.replica))
        is_true = not any(_has_applied_entry(ledger, each, node) for each in members)
    ledger.require(is_true, Property.JUSTIFIED_STOP, f"{node.name} stops, wrongly: {error}")


def must_stop(ledger: Ledger, node: SimNode, nodes: Sequence[SimNode]) -> bool:
    """Return whether a running node has to stop, given that all running nodes are connected."""
    running = [each for each in nodes if each.up]
    return _lacks_trusted_voter(node, running) or _is_applied_entry_gone(ledger, node, running)


def _lacks_trusted_voter(node: SimNode, running: Sequence[SimNode]) -> bool:
    """Return whether a node is a voter, all voters are untrusted, and none that runs has a longer log."""
    assert node.core is not None
    voters = node.core.view.configuration.voters
    if node.store.is_trusted or node.has_suspect_tail or node.replica not in voters:
        return False
    present = [each for each in running if each.replica in voters]
    gone = set(voters) - {each.replica for each in present}
    return gone <= node.contacts.reported_untrusted and not any(
        each.store.is_trusted or node.log.last_cursor.is_behind(_end_of_log(each))
        for each in present
    )


def _end_of_log(node: SimNode) -> Cursor:
    """Return the end of a log, including a suspect tail, which may hold the promotion of a trusted voter."""
    assert node.core is not None
    return node.core._core.status().last if node.has_suspect_tail else node.log.last_cursor


def _is_applied_entry_gone(ledger: Ledger, node: SimNode, running: Sequence[SimNode]) -> bool:
    """Return whether a node has lost an applied entry, all members run, and no running node has it."""
    if node.applied <= node.log.last_index:
        return False
    metadata = expected_metadata(ledger.cluster(node.cluster_id), node.applied)
    members = {member.replica.peer for member in metadata.configs[-1][1].members}
    return members <= {each.peer for each in running} and not any(
        _has_applied_entry(ledger, each, node) for each in running
    )


def why_stalled(
    cluster: ClusterLedger, nodes: Sequence[SimNode], absent: Collection[SimNode] = ()
) -> str:
    """Return why a cluster cannot be expected to commit without the `absent` nodes, or an empty string.

    A node that is down counts if it will start with its store.
    """
    present = [
        node
        for node in nodes
        if node not in absent and not node.left and (node.up or not node.parameters.volatile)
    ]
    # A replica with a suspect tail is not part of any quorum until a leader has repaired it.
    intact = [node for node in present if not node.has_suspect_tail]
    configurations = _configurations_in_force(cluster, nodes)

    def has_majority(among: Collection[SimNode]) -> bool:
        replicas = {node.replica for node in among}
        voters = (each.voters for each in configurations)
        return all(2 * len(replicas.intersection(each)) > len(each) for each in voters)

    if not has_majority(present):
        fate = "lost their memory" if configurations[0].volatile else "were wiped, left or stopped"
        return f"too many voters {fate}"
    if not has_majority(intact):
        return "too many voters have suspect tails"
    untrusted = {node.replica for node in present if not node.store.is_trusted}
    for configuration in configurations:
        if untrusted.intersection(configuration.voters) and not has_trusted_voter(
            configuration, intact
        ):
            return "no voter has a trusted store"
    return ""

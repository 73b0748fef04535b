"""The store that `mosaik log restore --new-cluster` makes of a backup."""

from typing import Any

from mosaik.admin.restore import force_new_cluster
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId
from mosaik.primitives.membership import Configuration, Member, Replica, Role, configuration_codec
from mosaik.storage.backup.format import LogHeader
from mosaik.storage.contract import LogIdentity
from tests.simulation.checks.ledger import Ledger
from tests.simulation.core.node import SimNode
from tests.simulation.core.scenario import GROUP

__all__ = ["restore"]


def restore(ledger: Ledger, node: SimNode) -> None:
    """Fill a node's empty store with the log of a lost cluster, and make it the only voter of a new one."""
    lost = Configuration((Member(Replica(node.peer, bytes(16), 0), Role.VOTER),))
    entries: list[Entry[Any]] = []
    for kind, payload in (
        (EntryKind.CONFIG, configuration_codec.encode(lost)),
        (EntryKind.BOOTSTRAPPED, b""),
        (EntryKind.COMMAND, b"backed up"),
    ):
        previous = entries[-1].checksum if entries else 0
        entries.append(seal(kind, len(entries) + 1, 1, 0, payload, previous))
    store = node.store
    store.entries = entries
    hard_state = HardState(
        term=1,
        store=store.hard_state.store,
        cluster_id=bytes(32),
        configs=(1,),
        bootstrapped=2,
        first_command=3,
    )
    identity = LogIdentity(group=GROUP, peer=node.peer, key=bytes(32))
    backup = LogHeader(identity, hard_state, LogId(), store.tail)
    header, forced = force_new_cluster(backup, 0, awaits_members=True)
    store.hard_state, store.entries = header.hard_state, [*entries, forced]

    cluster = ledger.cluster(store.hard_state.cluster_id)
    cluster.committed, cluster.commit_terms = [*store.entries], [1] * store.last
    cluster.bootstrapped = cluster.has_command = True
    cluster.awaited_members = node.parameters.bootstrap_expect

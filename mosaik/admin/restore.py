"""Who a restored log is: never the replica that wrote it.

Theory of operation
-------------------
A backup is older than the replica it was made of. Since then that replica may have voted, and acknowledged
entries that the backup does not hold; others count on both. So what is restored gets a *new store id* and
life 0: to its group it is a replica that nobody has heard of. (A further life of the old one would be read
as a proof about that one.) It has voted for nobody. It keeps the history and the entries, to which no more
weight is given than to any newcomer's: it asks to join as a learner, the leader compares the logs, cuts
what differs and supplies what is missing, and only a change of the configuration makes it count. The old
replica of this peer is replaced as soon as a majority sees the new one.

Some of what the old one remembered is not the new one's: its vote, its part in an attempt to found, and its
quarantine, to which a new store id is the cure. A log whose founding was not certain holds nothing that was
acknowledged; it is restored as the empty log of a newcomer.

When a majority of the voters is lost for good, no learner can ever be let in. Then, and only then,
`force_new_cluster` makes a *new history* of the log, whose only voter is the restored replica. Under a new history
id nothing that an old replica still says or hears is mistaken for it; old replicas that turn up report that
the two diverge.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from mosaik.admin.backup import read_runs
from mosaik.admin.copy import LogHeader, ProgressCallback, begin_log, complete_log, fill_log
from mosaik.errors import ConfigError
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId
from mosaik.primitives.ids import Digest
from mosaik.primitives.membership import (
    Configuration,
    Member,
    Replica,
    Role,
    configuration_codec,
    next_store_id,
)
from mosaik.storage.contract import LogIdentity, Store
from mosaik.storage.store.batch import STORE_ID_SIZE

__all__ = ["as_new_replica", "force_new_cluster", "is_bootstrapped", "restore_log"]


def is_bootstrapped(head: LogHeader) -> bool:
    """Whether the log certainly belongs to a founded history, so that it may hold what was acknowledged."""
    return bool(head.hard_state.cluster_id) and 0 < head.hard_state.bootstrapped <= head.tail.index


def as_new_replica(head: LogHeader, peer: bytes, replaces: bytes = b"") -> LogHeader:
    """The head of a log as a new replica of this peer is to have it; empty if it was not founded.

    Its store id is a successor of ``replaces``, by default of the head's own.
    """
    old = head.hard_state
    store = next_store_id(replaces or old.store, os.urandom(STORE_ID_SIZE))
    identity = LogIdentity(
        group=head.identity.group,
        peer=peer,
        key=head.identity.key,
        components=head.identity.components,
    )
    if not is_bootstrapped(head):
        pristine = HardState(store=store, abandoned=old.abandoned)
        return LogHeader(identity=identity, hard_state=pristine, last_pruned=LogId(), tail=LogId())
    hard_state = HardState(
        term=old.term,
        store=store,
        cluster_id=old.cluster_id,
        configs=old.configs,
        bootstrapped=old.bootstrapped,
        first_command=old.first_command,
        abandon=old.abandon,
        abandoned=old.abandoned,
        acked_positions=tuple(
            (replica, seen) for replica, seen in old.acked_positions if replica.peer != peer
        ),
    )
    return msgspec.structs.replace(head, identity=identity, hard_state=hard_state)


def force_new_cluster(head: LogHeader, time_ms: int) -> tuple[LogHeader, Entry[bytes]]:
    """A new history that continues a reborn log, with this replica as its only voter.

    Args:
        head: as `as_new_replica` made it.
        time_ms: when the log's last entry was sealed.

    Returns:
        The log's head, and the entry that comes after its last.

    Raises:
        ConfigError: the log's history was not founded, or was being dissolved into another.
    """
    hard, end = head.hard_state, head.tail
    if not is_bootstrapped(head):
        raise ConfigError(
            "the log's history was never founded, so there is nothing to begin a new one with; restore it "
            "without a new history, or start the node with an empty store"
        )
    if hard.abandon:
        raise ConfigError(
            "the log's history was being dissolved into another, which is where its node belongs; restore "
            "it without a new history"
        )
    me = Replica(head.identity.peer, hard.store, hard.incarnation)
    # The only initial voter is durable, so the new cluster is durable whatever the old one was.
    alone = Configuration((Member(me, Role.VOTER, joined=end.index + 1),))
    payload = configuration_codec.encode(alone)
    entry = seal(EntryKind.CONFIG, end.index + 1, end.term, time_ms, payload, end.checksum)
    cluster_id = Digest.hash(b"mosaik-history-restored", hard.cluster_id, me.peer, me.store)
    hard_state = msgspec.structs.replace(
        hard,
        cluster_id=bytes(cluster_id),
        configs=(*hard.configs[-1:], entry.index),
        acked_positions=(),
    )
    tail = LogId(entry.term, entry.index, entry.checksum)
    return msgspec.structs.replace(head, hard_state=hard_state, tail=tail), entry


def restore_log(
    store: Store,
    backup: Path,
    head: LogHeader,
    peer: bytes,
    *,
    new_cluster: bool = False,
    replaces: bytes = b"",
    report: ProgressCallback | None = None,
) -> LogHeader:
    """Makes a log of a backup in a store that has none of its group. It is quarantined until it is finished.

    Args:
        backup: the file, which was found good.
        head: the log's, as it stands there.
        peer: the node that the store belongs to.
        new_cluster: found it anew, with this replica as its only voter.
        replaces: see `as_new_replica`.
        report: is called with the number of entries written since the last call.

    Returns:
        What was made.

    Raises:
        ConfigError: it cannot begin a new history. StorageError: the store refuses it.
    """
    made = as_new_replica(head, peer, replaces)
    if new_cluster:
        force_new_cluster(made, 0)  # what is wrong with that is said before anything is written
    log = begin_log(store, made)
    if made.count:
        fill_log(log, read_runs(backup, head), report)
    if new_cluster:
        last = log.get(made.tail.index)
        made, entry = force_new_cluster(made, last.time_ms if last else 0)
        log.append([entry])
    complete_log(log, made)
    return made

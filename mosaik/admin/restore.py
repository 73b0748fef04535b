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
from collections.abc import Callable, Collection, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from mosaik.admin.backup import BackupContents, read_runs
from mosaik.admin.copy import (
    LogHeader,
    ProgressCallback,
    activate_logs,
    begin_log,
    complete_log,
    fill_log,
    index_reporter,
    require_durable,
    require_empty,
    warn_if_incomplete,
)
from mosaik.admin.progress import ProgressTracker, log_warning, no_progress
from mosaik.admin.selection import select_groups
from mosaik.errors import ConfigError, UnexpectedStore
from mosaik.primitives.entry import Entry, EntryKind, seal
from mosaik.primitives.hard_state import HardState, LogId
from mosaik.primitives.ids import Digest, short
from mosaik.primitives.membership import (
    Configuration,
    Member,
    Replica,
    Role,
    configuration_codec,
    next_store_id,
)
from mosaik.storage.contract import LogIdentity, Store
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.data_dir.store_check import StoreCheck
from mosaik.storage.offline import require_file_owner
from mosaik.storage.registry import open_storage
from mosaik.storage.store.batch import STORE_ID_SIZE
from mosaik.transport.identity import Identity

__all__ = [
    "RestoreResult",
    "restore_store",
    "select_new_clusters",
    "as_new_replica",
    "force_new_cluster",
    "is_bootstrapped",
    "restore_log",
]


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


class RestoreResult(NamedTuple):
    """A restored store's URL without a password, the peer id of its node, and its logs."""

    url: str
    peer: bytes
    logs: list[LogHeader]


def select_new_clusters(contents: BackupContents, prefixes: Sequence[str]) -> list[bytes]:
    """Return the groups of a backup for which to force a new cluster.

    Args:
        contents: The result of `check_backup`.
        prefixes: Prefixes of hex group ids. May be empty if the backup holds only one group.

    Raises:
        ConfigError: The selection is ambiguous, or a selected log cannot start a new cluster.
    """
    headers = {header.identity.group: header for header in contents.logs}
    groups = [*headers]
    if prefixes:
        groups = [group for prefix in prefixes for group in select_groups(groups, prefix)]
    elif len(groups) > 1:
        raise ConfigError(
            f"the backup holds the logs of {len(groups)} groups ({', '.join(map(short, groups))}); select "
            "those that lost their quorum with --group. The others are restored as new replicas of their "
            "existing clusters"
        )
    for group in groups:
        force_new_cluster(headers[group], 0)  # a dry run, to fail before anything is written
    return groups


def restore_store(
    backup: Path,
    contents: BackupContents,
    url: str,
    *,
    data_dir: Path | None = None,
    new_clusters: Collection[bytes] = (),
    allow_group_access: bool = False,
    progress: ProgressTracker = no_progress,
    warn: Callable[[str], None] = log_warning,
) -> RestoreResult:
    """Create a store from a backup, with a new replica id for each log, and verify it.

    Args:
        backup: The backup file.
        contents: The result of `check_backup` for that file.
        url: The storage URL or backend name of the new store.
        data_dir: The data directory of the node that will own the store. A node key is created there if
            there is none. Without a directory, the store belongs to the node that was backed up.
        new_clusters: Groups that start a new cluster with this node as the only voter.
        allow_group_access: Accept a node key that its Unix group can access.
        progress: Receives the phases "restoring" and "verifying".
        warn: Called with a message if a failure leaves an incomplete store behind.

    Raises:
        ConfigError: The store is not durable, or a log cannot start a new cluster.
        StorageMismatch: The store already holds logs, or belongs to another node.
        StorageError: The store cannot be written, or fails verification.
    """
    require_file_owner(url, data_dir=data_dir)
    peer = contents.head.peer if data_dir is None else _load_peer_id(data_dir, allow_group_access)
    with closing(open_storage(url, peer=peer, data_dir=data_dir)) as store:
        redacted = store.describe().url
        require_durable(store)
        require_empty(store)
        total = sum(header.count for header in contents.logs)
        with warn_if_incomplete(redacted, warn), progress("restoring", total) as advance:
            # Quarantine all logs first: a node that finds no log for a group creates an empty one.
            for header in contents.logs:
                begin_log(store, as_new_replica(header, peer))
            logs = [
                restore_log(
                    store,
                    backup,
                    header,
                    peer,
                    new_cluster=header.identity.group in new_clusters,
                    replaces=_expected_store_id(data_dir, header),
                    report=advance,
                )
                for header in contents.logs
            ]

    # Reopen the store, to verify what a node will actually find.
    with (
        warn_if_incomplete(redacted, warn),
        closing(open_storage(url, peer=peer, data_dir=data_dir)) as store,
    ):
        with progress("verifying", sum(header.count for header in logs)) as advance:
            for header in logs:
                log = store.log(header.identity)
                store.verify(log, index_reporter(log.last_pruned.index, advance))
        activate_logs(store, logs)
        if data_dir is not None:
            for header in logs:
                check = StoreCheck(data_dir.absolute(), header.identity)
                check.adopt(url, store.log(header.identity))
    return RestoreResult(redacted, peer, logs)


def _load_peer_id(data_dir: Path, allow_group_access: bool) -> bytes:
    with closing(
        Identity.in_directory(data_dir, allow_group_access=allow_group_access)
    ) as identity:
        return bytes(identity.peer)


def _expected_store_id(data_dir: Path | None, header: LogHeader) -> bytes:
    """Return the store id in the node's manifest, which may be newer than the backup's, or ``b""``."""
    with suppress(UnexpectedStore):  # a corrupt manifest entry is replaced after the restore
        if data_dir is not None and (entry := Manifest(data_dir).get(header.identity)) is not None:
            return bytes.fromhex(entry.store)
    return b""

"""Log compaction and the installation of snapshots (thesis §5.1).

Theory of operation
-------------------
The core never sees a snapshot's bytes, only its `SnapshotRef`. The driver writes a snapshot and then passes
`Compact`, or downloads one and then passes `SnapshotReceived`. In both cases the bytes are durable first, and
the log is pruned only in or after the write that records the reference.

A leader offers its snapshot to a member that lacks the last pruned entry (`raft.leader`). A snapshot holds
only committed entries, so it stays valid if the leader changes during the download, and it may come from any
peer.

A replica that has the snapshot's last entry keeps its log, because it may have acknowledged the entries that
follow. Any other log is replaced: it ends before that entry or conflicts with it, so nothing after it is
committed. The snapshot counts as stored only once that write is durable, like appended entries.
"""

from typing import Final

from mosaik.consensus.effects import EventKind
from mosaik.consensus.inputs import Compact, Fetched
from mosaik.consensus.messages import InstallSnapshot
from mosaik.consensus.raft import follower
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.roles import RaftRole
from mosaik.errors import CodecError
from mosaik.primitives.hard_state import LogId, SnapshotMetadata, SnapshotRef
from mosaik.primitives.membership import Replica, configuration_codec

_MAX_NAME: Final = 1024
_MAX_DIGEST: Final = 64
_MAX_CHECKSUM: Final = 0xFFFF_FFFF


def on_start(core: Core, snapshot: SnapshotRef | None) -> None:
    """At startup, mark the log as committed up to the end of its snapshot.

    If entries that the snapshot includes are unreadable, the snapshot replaces the log.
    """
    if snapshot is None:
        return
    if snapshot.last_included.index > core.log.last_index:
        core.install(snapshot)
    else:
        core.commit_to(snapshot.last_included.index)


def on_compact(core: Core, request: Compact) -> None:
    """Record a snapshot of this replica's own state machine, and prune the log."""
    snapshot = request.snapshot
    last, metadata = snapshot.last_included, snapshot.metadata
    if not _is_of_this_cluster(core, snapshot) or not _has_entry(core, last):
        return
    if last.index > min(core.commit_index, core.log.stable):
        return
    # An undecided bootstrap needs entry 1, and an abandoned cluster needs the successor in its ABANDON entry.
    if not 0 < core.summary.bootstrapped <= last.index or 0 < core.summary.abandon <= last.index:
        return
    if not core.summary.agrees_with(metadata, last.index):
        core.report(EventKind.BUG, f"the snapshot at index {last.index} contradicts the log")
        return
    _record(core, snapshot)
    index = min(request.prune_to, last.index)
    _prune(core, index, last.checksum if index == last.index else core.log.checksum_at(index))


def _record(core: Core, snapshot: SnapshotRef) -> None:
    """Record a snapshot, unless a newer snapshot is recorded already.

    A snapshot with the same index is recorded again, because it may replace a corrupt file.
    """
    if snapshot.last_included.index >= core.log.snapshot_index:
        core.record_snapshot(snapshot)


def _prune(core: Core, index: int, checksum: int | None) -> None:
    """Delete the log's entries up to ``index``.

    The log must remember the checksum of the last deleted entry. If ``checksum`` is None, that entry is first
    read from the store, and `on_fetched` finishes the work.
    """
    if index <= core.log.last_pruned.index:
        return
    if checksum is not None:
        core.prune(index, checksum)
    elif index > core.compaction.fetch_index:
        core.compaction.fetch_index = index
        core.fetch(index, index)


def on_fetched(core: Core, fetched: Fetched) -> None:
    """Finish deleting old entries, now that the checksum of the last one has been read from the store."""
    index = core.compaction.fetch_index
    if not index or fetched.first != index:
        return
    core.compaction.fetch_index = 0
    for entry in fetched.entries[:1]:
        if entry.index == index and entry.term == core.log.term_at(index):
            _prune(core, index, entry.checksum)


def on_install_snapshot(
    core: Core, sender: Replica, offer: InstallSnapshot
) -> follower.AppendResult:
    """Handle the leader's offer of its snapshot, by requesting a download unless the log reaches that far.

    If the log has the snapshot's last entry, the offer is accepted without a download.
    """
    snapshot, last = offer.snapshot, offer.snapshot.last_included
    if follower.reject_stale_leader(core, sender, offer.term):
        return follower.AppendResult()
    if defect := _find_offer_defect(core, offer):
        core.report(EventKind.BUG, f"{sender} offered an invalid snapshot: {defect}")
        return follower.AppendResult()
    if not follower.follow(core, sender, offer.term):
        return follower.AppendResult(violation=f"{sender} also leads term {offer.term}")
    if last.index < core.log.last_pruned.index or _has_entry(core, last):
        follower.advance_commit(core, last.index, last.index)
        return follower.AppendResult(from_leader=True, accepted=True, last_index=last.index)
    if last.index <= core.commit_index:
        violation = f"{sender} would replace committed entries"
        return follower.AppendResult(from_leader=True, violation=violation)
    follower.on_offer(core, last.index)
    core.download(sender.peer, snapshot)
    return follower.AppendResult(from_leader=True)


def on_received(core: Core, snapshot: SnapshotRef) -> None:
    """Record a downloaded snapshot. If it is ahead of the commit index, commit up to it."""
    last = snapshot.last_included
    if not _is_of_this_cluster(core, snapshot) or last.index < core.log.snapshot_index:
        return
    if defect := _find_defect(snapshot):
        core.report(EventKind.BUG, f"a received snapshot is invalid: {defect}")
        return
    if last.index <= core.commit_index:
        if _has_entry(core, last):
            _record(core, snapshot)
        else:
            core.report(EventKind.BUG, f"the snapshot at index {last.index} contradicts the log")
        return
    if core.quarantined:
        return
    if _has_entry(core, last):
        core.commit_to(last.index)
        _record(core, snapshot)
    else:
        _replace_log(core, snapshot)
    follower.on_snapshot(core, last.index)


def _replace_log(core: Core, snapshot: SnapshotRef) -> None:
    last = snapshot.last_included
    if last.term > core.term:
        core.advance_term(last.term)
    elif _may_drop_acknowledged(core, last):
        # Within a term, a log that is shorter than what it acknowledged would look like a rollback.
        core.advance_term(core.term + 1)
    elif core.role is not RaftRole.FOLLOWER:
        core.become_follower(None)  # Its votes were granted to the log that is being replaced.
    core.install(snapshot)


def _may_drop_acknowledged(core: Core, last: LogId) -> bool:
    """Return True if installing a snapshot that ends at ``last`` may drop entries acknowledged in this term.

    The entries after ``last`` conflict with the snapshot. So that is possible only if this term's leader
    lacks the snapshot's last entry. There is then a newer leader, which this replica has not heard from.
    """
    leader_has_entry = last.term == core.term or last.index <= core.follower.offered_index
    return core.log.last_index > last.index and not leader_has_entry


def _is_of_this_cluster(core: Core, snapshot: SnapshotRef) -> bool:
    return not core.is_uninitialized and snapshot.metadata.cluster_id == core.cluster_id


def _has_entry(core: Core, entry: LogId) -> bool:
    """Return True if the log contains this entry, or was pruned exactly up to it."""
    same_term = core.log.term_at(entry.index) == entry.term
    return same_term and core.log.checksum_at(entry.index) in (None, entry.checksum)


def _find_offer_defect(core: Core, offer: InstallSnapshot) -> str:
    if not _is_of_this_cluster(core, offer.snapshot):
        return "it belongs to another cluster"
    if offer.snapshot.last_included.term > offer.term:
        return "its term is higher than the leader's"
    return _find_defect(offer.snapshot)


def _find_defect(snapshot: SnapshotRef) -> str:
    """Return why a snapshot's metadata is invalid, or an empty string.

    No correct replica creates such a snapshot, and installing it would make the log unusable.
    """
    last, metadata = snapshot.last_included, snapshot.metadata
    if last.term < 1 or not 0 <= last.checksum <= _MAX_CHECKSUM:
        return "its last entry is not a log position"
    if len(snapshot.name) > _MAX_NAME or len(snapshot.digest) > _MAX_DIGEST:
        return "its name or digest is too long"
    if not 0 < metadata.bootstrapped <= last.index or metadata.abandon:
        return "its cluster is not bootstrapped, or is abandoned"
    if metadata.first_command > last.index:
        return "its first command follows its last entry"
    return _find_configuration_defect(metadata, last.index)


def _find_configuration_defect(metadata: SnapshotMetadata, last_index: int) -> str:
    if not 1 <= len(metadata.configs) <= 2:
        return "it does not have one or two configurations"
    previous = 0
    for index, configuration in metadata.configs:
        if not previous < index <= last_index:
            return "its configurations are out of order"
        if not configuration.voters:
            return "it has a configuration without a voter"
        try:
            configuration_codec.encode(configuration)
        except CodecError:
            return "it has a configuration that is too large"
        previous = index
    return ""

"""When a replica records a snapshot of its own and prunes its log, and how a pruned log is used (§5.1)."""

from msgspec import structs

from mosaik.consensus import Compact, Fetched, Persist, SnapshotReceived
from mosaik.consensus.messages import AppendEntries, AppendEntriesReply, CommandStatus
from mosaik.consensus.raft import follower, leader, snapshot
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log import Log
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.hard_state import LogId, WriteBatch
from mosaik.primitives.position import Cursor
from mosaik.primitives.run import runs_of
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    consensus_of,
    core_of,
    do,
    feed,
    group,
    inject,
    matching,
    view_of,
)
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, returns, skips
from tests.simulation.core import Property

__all__: list[str] = []


@rule(
    "a snapshot and a prune are visible to the driver only once they are durable",
    bug(
        "they are visible while they are being written",
        edits(
            Log.take_pending,
            "self._is_compaction_pending = False",
            "self._is_compaction_pending, self.stable_snapshot = False, self.snapshot",
        ),
    ),
)
def compaction_is_visible_once_durable() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b", "run 1", "snapshot 1 prune=3")
    assert (view_of(transcript, 1).snapshot, view_of(transcript, 1).pruned_index) == (None, 0)
    do(transcript, "deliver")
    view = view_of(transcript, 1)
    assert (view.snapshot, view.pruned_index) == (transcript.snapshot_of(1, 4), 3)


@rule(
    "a snapshot that does not end at a committed entry of this cluster's log is ignored",
    bug("the cluster is not compared", returns(snapshot._is_of_this_cluster, True)),
    bug("the entry is not compared", returns(snapshot._has_entry, True)),
    bug(
        "it may be uncommitted",
        edits(snapshot.on_compact, "min(core.commit_index, core.log.stable)", "core.log.stable"),
    ),
    bug(
        "an older one replaces a newer one",
        edits(snapshot._record, "snapshot.last_included.index >= core.log.snapshot_index", "True"),
    ),
)
def stale_compaction_is_ignored() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b", "run 1", "snapshot 1 prune=0", "deliver")
    do(transcript, "submit 1 c", "run 1", "submit 1 d", "deliver persist=1")
    good = transcript.snapshot_of(1, 5)
    for stale in (
        structs.replace(good, metadata=structs.replace(good.metadata, cluster_id=bytes(32))),
        structs.replace(good, last_included=good.last_included._replace(checksum=1)),
        structs.replace(good, last_included=core_of(transcript, 1).log.last),
        transcript.snapshot_of(1, 3),
    ):
        assert feed(transcript, 1, Compact(stale, 0)) == []


@rule(
    "a snapshot that lacks a control entry is refused, because the cluster would then look empty",
    bug("it is recorded", returns(LogSummary.agrees_with, True)),
)
def snapshot_without_control_entries_is_refused() -> None:
    ignored = frozenset({Property.NO_BUG_REPORTED})
    transcript = group(1, 2, 3, ignored=ignored)
    do(transcript, "submit 1 a", "run 1")
    good = transcript.snapshot_of(1, 3)
    for omitted in ({"bootstrapped": 0}, {"first_command": 0}, {"configs": ()}):
        bad = structs.replace(good, metadata=structs.replace(good.metadata, **omitted))
        assert feed(transcript, 1, Compact(bad, 3)) == ["n1 reports: bug"]


@rule(
    "a replica that restarts on a fully pruned log keeps its commit index, its commands and its log time",
    bug("the log time starts again", edits(Log.__init__, "else snapshot_ms", "else 0")),
    bug("only pruned entries count as committed", skips(snapshot.on_start)),
)
def restart_continues_after_snapshot() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b", "run 1", "snapshot 2", "snapshot 3 prune=1", "deliver")
    time_ms = core_of(transcript, 1).log.last_time_ms
    do(transcript, "crash 2", "crash 3", "start 2", "start 3")
    for core in (core_of(transcript, 2), core_of(transcript, 3)):
        assert (core.commit_index, core.log.last_time_ms) == (4, time_ms)
        assert core.command_status is CommandStatus.COMMITTED
    do(transcript, "crash 1", "bond 2 3", "campaign 2", "run 3", "submit 2 c", "run 1")
    assert core_of(transcript, 3).commit_index == 6


@rule(
    "a prune whose last entry is no longer in memory reads that entry's checksum from the store",
    bug("the prune is dropped", skips(snapshot.on_fetched)),
)
def prune_fetches_checksum() -> None:
    transcript = group(1, 2, 3, more="tail=2")
    do(transcript, "submit 1 a b c", "submit 1 d e f", "run 1", "snapshot 1 prune=3", "run 1")
    assert view_of(transcript, 1).pruned_index == 3


@rule(
    "a log keeps its ABANDON entry, which names the successor",
    bug(
        "it is pruned",
        edits(snapshot.on_compact, " or 0 < core.summary.abandon <= last.index", ""),
        returns(LogSummary.agrees_with, True),
    ),
)
def abandon_is_not_compacted() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1")
    core = core_of(transcript, 2)
    core.summary.abandon = 3  # A real one is acted on at once, unless it must be fetched first.
    snapshot.on_compact(core, Compact(transcript.snapshot_of(1, 3), 3))
    assert core.log.snapshot is None


@rule(
    "a replica that abandons a compacted cluster restores nothing of it, but keeps the file until the reset "
    "is durable",
    bug(
        "the driver restores the old snapshot",
        edits(Log.reset, "self.stable_pruned = self._submitted_pruned = 0", "pass"),
    ),
    bug(
        "the driver may delete the file at once",
        edits(Log.reset, "self.snapshot = None", "self.snapshot = self.stable_snapshot = None"),
    ),
)
def abandoning_forgets_snapshot() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2", "run 1", "submit 1 a", "snapshot 2", "run 1", "bond all")
    old = transcript.snapshot_of(2, 2)
    while view_of(transcript, 2).cluster_id == old.metadata.cluster_id:
        do(transcript, "tick 0.1", "deliver persist=1 1>2 persist=2 2>1")
    view = view_of(transcript, 2)
    assert (view.snapshot, view.pruned_index) == (old, 0)
    do(transcript, "run 3")
    assert feed(transcript, 2, Compact(old, 2), SnapshotReceived(old)) == []
    view = view_of(transcript, 2)
    assert (view.snapshot, view.cluster_id) == (None, view_of(transcript, 1).cluster_id)


@rule(
    "a member whose hint is older than the pruned entries gets no snapshot if it has the last pruned one",
    bug(
        "the hint decides",
        edits(leader._on_rejection, " and progress.next_index <= first", ""),
    ),
)
def member_with_last_pruned_entry_gets_entries() -> None:
    """n3 restarts, so it knows of no commit, and its hint skips all of term 1."""
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "submit 1 a", "run 1", "submit 1 b c", "deliver persist=1 1>3 persist=3")
    do(transcript, "crash 1", "crash 3", "drop all", "campaign 2", "run 3", "submit 2 d", "run 1")
    do(transcript, "snapshot 2 prune=3", "deliver")
    assert not matching(do(transcript, "start 3", "bond 2 3", "run 1"), "n2 > n3: InstallSnapshot")
    assert core_of(transcript, 3).log.last == core_of(transcript, 2).log.last


@rule(
    "a member that has pruned beyond the leader's next index redirects the leader to its commit index",
    bug(
        "the leader ignores a hint that is ahead",
        edits(leader.on_append_entries_reply, "hint.index != progress", "hint.index < progress"),
    ),
)
def leader_follows_hint_beyond_next_index() -> None:
    transcript = group(1, 2, 3, more="message=1 window=1")
    do(transcript, "cut 3/1,2", "submit 1 a b c d", "deliver", "snapshot 2", "deliver", "heal")
    feed(transcript, 3, SnapshotReceived(transcript.snapshot_of(2, 6)))
    do(transcript, "submit 1 e", "run 1")
    assert core_of(transcript, 3).commit_index == 7
    # An old message changes nothing.
    inject(transcript, 1, 3, AppendEntries(1, LogId(), b"", 0, round=1))
    assert core_of(transcript, 3).log.last == core_of(transcript, 1).log.last


@rule(
    "a member whose entries are pruned while they are being fetched is offered the snapshot",
    bug(
        "the leader fetches them again and again",
        edits(leader._send_next, "progress.next_index <= core.log.last_pruned.index", "False"),
        edits(leader._on_rejection, "progress.next_index <= first", "False"),
    ),
)
def prune_overtakes_fetch() -> None:
    transcript = group(1, 2, 3, more="tail=2")
    do(
        transcript,
        "crash 3",
        "submit 1 a b c",
        "submit 1 d e f",
        "run 1",
        "start 3",
        "bond all",
        "deliver",
    )
    assert core_of(transcript, 1).leader.progress[core_of(transcript, 3).me].fetch_index
    do(transcript, "snapshot 1", "deliver", "run 1", "download 3", "run 1")
    assert core_of(transcript, 3).commit_index == 8


def refuse_write(core: Core) -> Persist:
    """Refuse the write in flight, and return the next one."""
    assert core.outbox._in_flight is not None
    core.on_write_refused(core.outbox._in_flight)
    write = core.finish().write
    assert write is not None
    return write


@rule(
    "a compaction passes a write that a full store refused, and makes none of that write durable",
    bug("it waits behind the write", returns(Log.durable_compaction, None)),
    bug(
        "it completes the write",
        edits(Core.on_persisted, "self.log.mark_compacted(self._ahead)", "self.log.mark_stable()"),
    ),
    bug(
        "the write then records its older snapshot",
        edits(Core.on_persisted, ", snapshot=None", ""),
    ),
)
def compaction_passes_refused_write() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b", "run 1")
    older, newer = transcript.snapshot_of(1, 3), transcript.snapshot_of(1, 4)
    core = core_of(transcript, 1)
    core.append(EntryKind.COMMAND, [b"c"])
    snapshot.on_compact(core, Compact(older, 0))
    refused = core.finish().write
    assert refused is not None
    snapshot.on_compact(core, Compact(newer, 4))
    assert refuse_write(core).batch == WriteBatch(prune_to=4, snapshot=newer)
    core.on_persisted(refused.sequence)
    assert (core.log.stable, core.log.stable_snapshot, core.log.stable_pruned) == (4, newer, 4)
    repeated = core.finish().write
    assert repeated == Persist(refused.sequence, structs.replace(refused.batch, snapshot=None))
    assert refuse_write(core) == repeated
    core.on_persisted(refused.sequence)
    assert (core.log.stable, core.log.stable_snapshot, core.log.stable_pruned) == (5, newer, 4)


@rule(
    "the installation of a snapshot replaces a write that a full store refused",
    bug(
        "it waits behind the write",
        edits(Core.on_write_refused, "self.log.is_reset_pending", "False"),
    ),
)
def installation_replaces_refused_write() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "crash 3", "submit 1 b c", "run 1", "start 3")
    offered, core = transcript.snapshot_of(1, 5), core_of(transcript, 3)
    core.extend(runs_of(core_of(transcript, 1).log.entries(4, 4) or []))
    assert core.finish().write is not None
    snapshot.on_received(core, offered)
    write = refuse_write(core)
    assert (write.batch.reset_to, write.batch.snapshot) == (offered.last_included, offered)
    assert write.batch.hard_state is not None
    assert core.log.stable < 4
    core.on_persisted(write.sequence)
    assert (core.log.stable, core.log.stable_snapshot) == (5, offered)


@rule(
    "a follower answers a late message from before its pruned entries with its commit index",
    bug(
        "it takes the start of the log for a match",
        edits(follower._has_matching_entry, "prev_log.index < core.log.last_pruned.index", "False"),
    ),
)
def message_from_before_prune_is_redirected() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b", "run 1", "snapshot 2 prune=3", "deliver")
    answers = inject(transcript, 1, 2, AppendEntries(1, LogId(), b"", 4, round=99))
    assert answers == [AppendEntriesReply(1, False, 0, 99, Cursor(1, 4))]


@rule(
    "a prune that waits for the store is not lost when the store answers another read first",
    bug("it is", edits(snapshot.on_fetched, " or fetched.first != index", "")),
)
def prune_waits_for_its_own_fetch() -> None:
    transcript = group(1, 2, 3, more="tail=2")
    for _ in range(4):
        do(transcript, "submit 1 a", "deliver")
    do(transcript, "snapshot 1 prune=3", "deliver")
    assert view_of(transcript, 1).pruned_index == 0
    feed(transcript, 1, Fetched(1, []))
    do(transcript, "run 0.1")
    assert view_of(transcript, 1).pruned_index == 3


@rule(
    "a prune whose read from the store has failed can be requested again",
    bug(
        "the replica waits for that read for ever",
        edits(snapshot.on_fetched, "core.compaction.fetch_index = 0", "pass"),
    ),
)
def prune_is_repeated_after_failed_fetch() -> None:
    transcript = group(1, 2, 3, more="tail=2")
    for _ in range(4):
        do(transcript, "submit 1 a", "deliver")
    request = Compact(transcript.snapshot_of(1, 6), 3)
    effects = consensus_of(transcript, 1).step(
        [request, Fetched(3, []), request], transcript.now, 0
    )
    assert [each.first for each in effects.fetch] == [3, 3]


@rule(
    "an installation that replaces a refused compaction is written once, and counts as stored then",
    bug(
        "it is taken for the compaction, and is repeated without its snapshot",
        edits(Core.on_write_refused, "self._ahead = None", "pass"),
    ),
)
def installation_replaces_refused_compaction() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "cut 3/1,2", "submit 1 b c", "deliver")
    own, offered = transcript.snapshot_of(1, 3), transcript.snapshot_of(1, 5)
    core = core_of(transcript, 3)
    core.extend(runs_of(core_of(transcript, 1).log.entries(4, 4) or []))
    assert core.finish().write is not None
    snapshot.on_compact(core, Compact(own, 3))
    assert refuse_write(core).batch == WriteBatch(prune_to=3, snapshot=own)
    snapshot.on_received(core, offered)
    core.on_persisted(refuse_write(core).sequence)
    assert core.finish().write is None
    assert (core.log.stable, core.log.stable_snapshot) == (5, offered)


@rule(
    "a replica that has merged into a cluster with a shorter log can compact that log",
    bug(
        "the old cluster's snapshot counts as the newer one",
        edits(Log.reset, "self.snapshot = None", "pass"),
    ),
)
def merged_replica_compacts_shorter_log() -> None:
    transcript = Transcript()
    do(transcript, "node 1 2", "run 1", "submit 1 a", *["reopen 2", "deliver"] * 6)
    do(transcript, "snapshot 2", "deliver")
    old = view_of(transcript, 2).pruned_index
    do(transcript, "bond all", "run 3")
    index = view_of(transcript, 2).commit_index
    assert 0 < index < old
    do(transcript, "snapshot 2", "deliver")
    assert transcript._one("2").store.snapshot == transcript.snapshot_of(1, index)

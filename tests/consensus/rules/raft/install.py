"""How a leader offers a snapshot, and how a replica installs one (thesis §5.1)."""

from typing import Any

from msgspec import structs

from mosaik.consensus import EventKind, SnapshotReceived
from mosaik.consensus.messages import (
    AppendEntries,
    AppendEntriesReply,
    CommandStatus,
    InstallSnapshot,
    Status,
)
from mosaik.consensus.raft import follower, leader, snapshot
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log import Log
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.consensus.state.peers import Progress
from mosaik.consensus.state.roles import FollowerState, RaftRole
from mosaik.primitives.membership import Configuration
from mosaik.primitives.run import runs_of
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    consensus_of,
    core_of,
    do,
    feed,
    group,
    in_flight,
    inject,
    matching,
    reports,
    view_of,
    voters,
)
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, returns, skips
from tests.simulation.core import Property

__all__: list[str] = []


def with_download(more: str = "", ignored: frozenset[Property] = frozenset()) -> Transcript:
    """n3's log ends at index 2. It is downloading the snapshot of n1, which has pruned up to index 5."""
    transcript = group(1, 2, 3, more=more, ignored=ignored)
    do(transcript, "crash 3", "submit 1 a b c", "run 1", "snapshot 1", "deliver")
    assert "n3 downloads snapshot 5 from n1" in do(transcript, "start 3", "bond all", "run 1")
    return transcript


def match_index(transcript: Transcript, number: int) -> int:
    return core_of(transcript, 1).leader.progress[core_of(transcript, number).me].match_index


@rule(
    "an installed snapshot is neither acknowledged nor applied before it is durable",
    bug(
        "it is stable at once",
        edits(Log._remove_all, "min(self.stable, agreed)", "last_pruned.index"),
    ),
    bug(
        "an earlier write makes it stable",
        edits(Log._remove_all, "min(self._in_flight_last, agreed)", "last_pruned.index"),
    ),
    bug("it is acknowledged only when it is offered again", skips(follower.on_snapshot)),
)
def install_counts_once_durable() -> None:
    transcript = with_download()
    core_of(transcript, 3).mark_dirty()
    feed(transcript, 3, persist=False)
    do(transcript, "download 3", "deliver persist=3 3>1")
    assert view_of(transcript, 3).applicable_index <= 2
    assert (view_of(transcript, 3).pruned_index, match_index(transcript, 3)) == (0, 2)
    do(transcript, "deliver persist=3 3>1")
    view = view_of(transcript, 3)
    assert (view.applicable_index, view.pruned_index, match_index(transcript, 3)) == (5, 5, 5)


@rule(
    "an installed snapshot supplies the bootstrap, the first command and the log time",
    bug("the control entries are those of the old log", skips(LogSummary.install)),
    bug("the log time is 0", edits(Log.install, "snapshot.metadata.time_ms", "0")),
)
def install_supplies_control_entries() -> None:
    transcript = with_download()
    do(transcript, "download 3", "deliver")
    core = core_of(transcript, 3)
    assert core.command_status is CommandStatus.COMMITTED
    assert core.log.last_time_ms == core_of(transcript, 1).log.last_time_ms


@rule(
    "a replica that has the snapshot's last entry keeps the entries after it, and downloads nothing",
    bug(
        "the log is replaced",
        edits(
            snapshot.on_received, "return\n    if _has_entry(core, last):", "return\n    if False:"
        ),
    ),
    bug(
        "it downloads the snapshot",
        edits(snapshot.on_install_snapshot, " or _has_entry(core, last)", ""),
    ),
)
def log_with_last_entry_is_kept() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b", "deliver persist=1 1>2 1>3 persist=2 persist=3 2>1", "drop all")
    taken = transcript.snapshot_of(1, 3)
    answers = inject(transcript, 1, 2, InstallSnapshot(1, taken))
    assert [each.success for each in answers if isinstance(each, AppendEntriesReply)] == [True]
    assert (core_of(transcript, 2).commit_index, transcript.downloads) == (3, {})
    feed(transcript, 3, SnapshotReceived(taken))
    view = view_of(transcript, 3)
    assert (view.snapshot, view.commit_index, view.last_index) == (taken, 3, 4)


@rule(
    "a snapshot is recorded no earlier than its last entry, and no later than the reset that needs it",
    bug(
        "it is recorded before its last entry",
        edits(Log.take_pending, " or self.snapshot_index > self.submitted", ""),
    ),
    bug(
        "the reset is written without a snapshot",
        edits(Log.take_pending, "runs = self._tail.between(first, self.snapshot_index)", "pass"),
    ),
)
def snapshot_is_written_with_its_entries() -> None:
    transcript = group(1, 2, 3, more="write=1")
    do(transcript, "submit 1 a", "run 1", "submit 1 b c d", "deliver 1>2 1>3")
    do(transcript, *["deliver persist=1 persist=2"] * 3, "deliver 2>1")
    feed(transcript, 3, SnapshotReceived(transcript.snapshot_of(1, 6)))
    do(transcript, "deliver")
    assert view_of(transcript, 3).snapshot == transcript.snapshot_of(1, 6)
    # An install, entries and a newer snapshot all wait for the same write.
    transcript = with_download("write=1")
    do(transcript, "submit 1 d e", "run 1")
    core = core_of(transcript, 3)
    core.mark_dirty()
    feed(transcript, 3, persist=False)
    do(transcript, "download 3")
    core.extend(runs_of(core_of(transcript, 1).log.entries(6, 7) or []))
    feed(transcript, 3, SnapshotReceived(transcript.snapshot_of(1, 7)))
    do(transcript, "deliver")
    assert view_of(transcript, 3).snapshot == transcript.snapshot_of(1, 7)


@rule(
    "the leader retains the entries after the first snapshot that it offered, so that catching up ends",
    bug(
        "every offer moves that index",
        edits(leader._offer_snapshot, "not progress.offered_index", "True"),
    ),
    bug(
        "they are retained for ever",
        edits(leader.on_append_entries_reply, "progress.offered_index = 0", "pass"),
    ),
    bug(
        "they are retained for an absent member",
        edits(leader.retain_index, " and core.is_bonded(replica)", ""),
    ),
)
def leader_retains_entries_after_first_offer() -> None:
    transcript = with_download()
    do(transcript, "submit 1 d e", "run 1", "snapshot 1 prune=5", "run 1")
    assert leader.retain_index(core_of(transcript, 1)) == 6
    do(transcript, "download 3", "run 1")
    assert (view_of(transcript, 3).pruned_index, core_of(transcript, 3).commit_index) == (5, 7)
    assert leader.retain_index(core_of(transcript, 1)) == 0
    do(transcript, "crash 3", "submit 1 f", "run 1")
    assert leader.retain_index(core_of(transcript, 1)) == 0


@rule(
    "once the first offer is outdated, the leader retains the entries after every later one",
    bug(
        "it retains only those after the newest",
        edits(
            leader._offer_snapshot,
            "not progress.offered_index",
            "progress.offered_index < core.log.last_pruned.index",
        ),
    ),
)
def leader_retains_entries_after_later_offers() -> None:
    transcript = with_download()
    do(transcript, "submit 1 d e", "run 1", "snapshot 1 prune=5", "run 1")
    do(transcript, "submit 1 f g", "run 1", "snapshot 1 prune=7", "run 1")
    assert leader.retain_index(core_of(transcript, 1)) == 8


@rule(
    "every voter retains its entries for a connected member that is catching up, and for no other",
    bug(
        "only the leader does",
        edits(follower.retain_index, "if core.is_voter else", "if core.is_leader else"),
    ),
    bug(
        "they are retained for an absent member",
        edits(follower.lagging_members, " and core.is_bonded(member.replica)", ""),
    ),
    bug(
        "they are retained for ever",
        edits(follower.lagging_members, " if at < core.log.snapshot_index", ""),
    ),
)
def follower_retains_entries_for_lagging_member() -> None:
    transcript = with_download()
    do(transcript, "snapshot 2 prune=4", "submit 1 d e", "run 1")
    assert consensus_of(transcript, 2).retain_index == 5
    do(transcript, "unbond 2 3")
    assert consensus_of(transcript, 2).retain_index == 0
    do(transcript, "bond 2 3", "run 1")
    assert consensus_of(transcript, 2).retain_index == 5
    do(transcript, "download 3", "run 1")
    assert consensus_of(transcript, 2).retain_index == 0


@rule(
    "a new leader retains the entries for a download that began under an earlier leader",
    bug(
        "it retains only those after its own offer",
        edits(leader.become_leader, "lagged_at_election = True", "lagged_at_election = False"),
    ),
    bug(
        "they are retained for ever",
        edits(leader.on_append_entries_reply, "progress.lagged_at_election = False", "pass"),
    ),
)
def new_leader_retains_entries_for_earlier_download() -> None:
    transcript = with_download()
    do(transcript, "submit 1 d e", "run 1", "snapshot 2 prune=4", "run 1", "transfer 1 2", "run 1")
    assert view_of(transcript, 2).is_leader
    assert [consensus_of(transcript, number).retain_index for number in (1, 2)] == [6, 5]
    do(transcript, "download 3", "run 1")
    assert core_of(transcript, 3).commit_index == 8
    assert [consensus_of(transcript, number).retain_index for number in (1, 2)] == [0, 0]


@rule(
    "a learner that is downloading is neither promoted nor removed as dead",
    bug(
        "it gets only offers, to which it does not reply",
        edits(
            leader._send_next,
            "_send_append(core, replica, progress, core.log.last_pruned, [])",
            "pass",
        ),
    ),
    bug(
        "an offer counts as stored",
        edits(
            leader._offer_snapshot,
            "progress.offered_at = core.now",
            "progress.offered_at, progress.match_index = core.now, core.log.last_index",
        ),
    ),
)
def downloading_learner_stays_learner() -> None:
    transcript = group(1, 2, 3, more="volatile")
    do(transcript, "submit 1 a", "run 1", "snapshot 1", "node 4 volatile", "bond all", "run 1")
    added_at = core_of(transcript, 1).config_index
    do(transcript, "run 6")
    assert core_of(transcript, 1).config_index == added_at
    assert match_index(transcript, 4) == 0
    # The snapshot's configuration does not contain n4 yet.
    do(transcript, "download 4")
    assert voters(transcript, 4) == [1, 2, 3]
    do(transcript, "run 4")
    assert voters(transcript, 4) == [1, 2, 3, 4]


@rule(
    "a candidate or leader that installs a snapshot steps down, in a term no lower than the snapshot's",
    bug("it continues", edits(snapshot._replace_log, "core.become_follower(None)", "pass")),
    bug("its term stays", edits(snapshot._replace_log, "core.advance_term(last.term)", "pass")),
)
def install_ends_campaign_and_leadership() -> None:
    transcript = with_download()
    do(transcript, "cut 3/1,2", "run 3")
    assert core_of(transcript, 3).role is RaftRole.PRE_CANDIDATE
    do(transcript, "download 3")
    assert core_of(transcript, 3).role is RaftRole.FOLLOWER
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "unbond 1 2 died", "unbond 1 3 died", "campaign 2", "deliver")
    assert core_of(transcript, 1).is_leader
    feed(transcript, 1, SnapshotReceived(transcript.snapshot_of(2, 3)))
    view = view_of(transcript, 1)
    assert (view.is_leader, view.term, view.pruned_index) == (False, 2, 3)


@rule(
    "an install that shortens what was acknowledged in this term enters the next term, or it would look like "
    "a rollback",
    bug("the term stays", returns(snapshot._may_drop_acknowledged, False)),
)
def shortening_install_leaves_term() -> None:
    """As in Figure 3.7, an entry of term 1 is committed in term 3. n3 led term 2 without it."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver persist=1", "crash 1", "drop all", "campaign 3")
    do(transcript, "deliver 3>2 2>3 persist=3 3>2 persist=2 2>3", "cut 3/1,2", "drop all")
    do(transcript, "submit 3 b c", "deliver", "crash 3", "start 1", "bond 1 2", "run 5", "start 3")
    assert (core_of(transcript, 3).term, core_of(transcript, 3).log.last_index) == (2, 5)
    taken = transcript.snapshot_of(1, 3)
    assert taken.last_included.term == 1
    feed(transcript, 3, SnapshotReceived(taken))
    assert (core_of(transcript, 3).term, core_of(transcript, 3).log.last_index) == (3, 3)


def with_suspect_tail(covered: str, uncovered: str) -> Transcript:
    """n3 has lost all commands, and n1 has pruned the ``covered`` ones. n3 is downloading its snapshot."""
    transcript = group(1, 2, 3)
    do(transcript, f"submit 1 {covered}", "run 1", "snapshot 1", "snapshot 2", "cut 2/1,3")
    do(transcript, *([f"submit 1 {uncovered}"] if uncovered else []), "deliver")
    do(transcript, "crash 3", "corrupt 3 3", "start 3", "bond 1 3", "run 0.5")
    return transcript


@rule(
    "a replica stays suspect, also after a restart, if a snapshot covers only a part of its corrupt tail",
    bug("the install repairs it", edits(Core.install, "self.suspect <= index", "True")),
    bug("the store forgets the rest", edits(Core.install, "if not self.suspect:", "if True:")),
)
def install_keeps_rest_of_suspect_tail() -> None:
    """n1 and n3 committed c and d. If n3 forgot that, it would elect n2, which lacks them."""
    transcript = with_suspect_tail("a b", "c d")
    do(transcript, "crash 1", "drop all", "heal", "download 3", "deliver", "crash 3", "start 3")
    assert (core_of(transcript, 3).log.last_index, core_of(transcript, 3).suspect) == (4, 6)
    do(transcript, "bond 2 3", "run 5")
    assert not core_of(transcript, 2).is_leader
    do(transcript, "start 1", "bond all", "run 5")
    assert not core_of(transcript, 3).suspect
    assert core_of(transcript, 3).commit_index > 6


@rule(
    "a snapshot that covers the whole corrupt tail repairs it, whether it is received or already recorded",
    bug("the replica waits for a leader", edits(Core.install, "self.suspect <= index", "False")),
    bug("a recorded snapshot is not used", skips(snapshot.on_start)),
)
def snapshot_repairs_covered_tail() -> None:
    transcript = with_suspect_tail("a b", "")
    do(transcript, "crash 1", "drop all", "download 3")
    assert not core_of(transcript, 3).suspect
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a b", "run 1", "snapshot 3 prune=0", "deliver")
    do(transcript, "crash 3", "corrupt 3 3", "start 3", "deliver")
    assert (core_of(transcript, 3).suspect, view_of(transcript, 3).applicable_index) == (0, 4)


@rule(
    "a quarantined replica installs nothing",
    bug("it installs", edits(snapshot.on_received, "if core.quarantined:", "if False:")),
)
def quarantined_replica_installs_nothing() -> None:
    transcript = with_download()
    core_of(transcript, 3).quarantine("it was rolled back")
    do(transcript, "download 3", "deliver")
    assert view_of(transcript, 3).snapshot is None


@rule(
    "a received snapshot that is not ahead replaces the recorded one and leaves the log alone",
    bug("it is ignored", edits(snapshot._record, "index >= core", "index > core")),
)
def received_snapshot_replaces_corrupt_file() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "snapshot 3", "submit 1 b", "run 1")
    copy = structs.replace(transcript.snapshot_of(1, 3), name="copy")
    feed(transcript, 3, SnapshotReceived(copy))
    feed(transcript, 3, SnapshotReceived(transcript.snapshot_of(1, 2)))
    assert (view_of(transcript, 3).snapshot, view_of(transcript, 3).last_index) == (copy, 4)


@rule(
    "a snapshot that no correct replica creates is neither downloaded nor installed",
    bug("offers are not checked", returns(snapshot._find_offer_defect, "")),
    bug("the metadata is not checked", returns(snapshot._find_defect, "")),
    bug("the configurations are not checked", returns(snapshot._find_configuration_defect, "")),
    bug("a deposed leader is followed", returns(follower.reject_stale_leader, False)),
)
def invalid_snapshot_is_refused() -> None:
    transcript = with_download(ignored=frozenset({Property.NO_BUG_REPORTED}))
    good = transcript.snapshot_of(1, 5)
    ((_, configuration),) = good.metadata.configs
    huge = Configuration(configuration.members * 10_000)
    invalid = [
        structs.replace(good, metadata=structs.replace(good.metadata, **{name: value}))
        for name, value in (
            ("cluster_id", bytes(32)),
            ("bootstrapped", 0),
            ("bootstrapped", 6),
            ("first_command", 6),
            ("abandon", 4),
            ("configs", ()),
            ("configs", ((1, Configuration()),)),
            ("configs", ((1, huge),)),
            ("configs", ((6, configuration),)),
            ("configs", ((2, configuration), (1, configuration))),
            ("configs", tuple((index, configuration) for index in (1, 2, 3))),
        )
    ]
    invalid += [
        structs.replace(good, name="n" * 2000),
        structs.replace(good, digest=bytes(2000)),
        structs.replace(good, last_included=good.last_included._replace(term=0)),
        structs.replace(good, last_included=good.last_included._replace(checksum=-1)),
    ]
    future = structs.replace(good, last_included=good.last_included._replace(term=2))
    offers = [InstallSnapshot(1, each) for each in (*invalid, future)]
    for offer in (InstallSnapshot(0, good), *offers):
        transcript.downloads.clear()
        inject(transcript, 1, 3, offer)
        assert not transcript.downloads
        assert bool(matching(transcript.lines, "  n3 reports: bug")) == bool(offer.term)
    for each in invalid:
        assert not matching(feed(transcript, 3, SnapshotReceived(each)), "n3 writes")


@rule(
    "a downloaded snapshot that would make the log unusable is reported, and not installed",
    bug("it is not examined", edits(snapshot.on_received, "_find_defect(snapshot)", "''")),
)
def invalid_download_is_reported() -> None:
    transcript = with_download(ignored=frozenset({Property.NO_BUG_REPORTED}))
    good, view = transcript.downloads["n3"], view_of(transcript, 3)
    ((index, configuration),) = good.metadata.configs
    changes: list[dict[str, Any]] = [
        {"bootstrapped": 0},
        {"abandon": 3},
        {"first_command": 6},
        {"configs": ()},
        {"configs": ((6, configuration),)},
        {"configs": ((index + 1, configuration), (index, configuration))},
        {"configs": ((index, Configuration()),)},
    ]
    for invalid in (
        structs.replace(good, name="x" * 2000),
        structs.replace(good, last_included=good.last_included._replace(checksum=-1)),
        *(structs.replace(good, metadata=structs.replace(good.metadata, **it)) for it in changes),
    ):
        assert feed(transcript, 3, SnapshotReceived(invalid)) == ["n3 reports: bug"], invalid
        assert view_of(transcript, 3) == view


@rule(
    "a new configuration is reported, whether an entry or a snapshot brings it",
    bug("an entry's is not", edits(Core._summarize, "self._on_configuration()", "pass")),
    bug("a snapshot's is not", edits(Core.install, "self._on_configuration()", "pass")),
)
def new_configuration_is_reported() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "node 4 observer", "bond all", "run 1", "submit 1 a", "run 1")
    do(transcript, "snapshot 1", "deliver", "start 3", "bond all", "run 1", "download 3")
    view = view_of(transcript, 1)
    for number in (1, 2, 3):
        assert reports(transcript, number, EventKind.CONFIGURATION)[-1:] == [
            str(view.configuration)
        ]


@rule(
    "the leader continues after the snapshot that a member has installed, though it still has older entries",
    bug(
        "it sends the older entries",
        edits(Progress.acknowledge, "match_index >= self.next_index", "False"),
    ),
)
def replication_continues_after_installed_snapshot() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "submit 1 a b c", "run 1", "snapshot 1 prune=3", "deliver")
    do(transcript, "start 3", "bond all", "run 1", "submit 1 d", "deliver", "download 3")
    do(transcript, "deliver persist=3 3>1")
    assert [each.prev_log.index for each in in_flight(transcript, 1, 3, AppendEntries)] == [5]


@rule(
    "entries that another peer's snapshot replaced before they were durable are not acknowledged",
    bug("they are", skips(FollowerState.on_truncate)),
)
def replaced_entries_are_not_acknowledged() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver", "submit 1 b", "deliver 1>3", "cut 3/1,2", "submit 1 c")
    do(transcript, "deliver persist=1 persist=1 1>2 persist=2 persist=2 2>1", "heal")
    feed(transcript, 3, SnapshotReceived(transcript.snapshot_of(1, 5)))
    do(transcript, "deliver persist=3")
    assert view_of(transcript, 3).pruned_index == 5
    assert in_flight(transcript, 3, 1, AppendEntriesReply) == []


@rule(
    "a replica tells its peers where its log ends once it has installed a snapshot",
    bug("they keep its old status", edits(Core.install, "self.announce()", "pass")),
)
def install_is_announced() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 3/1,2", "submit 1 a b c", "deliver", "snapshot 1", "deliver", "heal")
    do(transcript, "run 0.6", "download 3", "deliver persist=3")
    told = [(each.last.index, each.has_commands) for each in in_flight(transcript, 3, 2, Status)]
    assert told == [(5, True)]


@rule(
    "a downloaded snapshot of committed entries never lowers the commit index or replaces them",
    bug(
        "it is treated like a newer one",
        edits(snapshot.on_received, "last.index <= core.commit_index", "False"),
    ),
)
def download_behind_commit_index_changes_no_entry() -> None:
    transcript = group(1, 2, 3, ignored=frozenset({Property.NO_BUG_REPORTED}))
    do(transcript, "submit 1 a b", "run 1")
    good = transcript.snapshot_of(1, 3)
    feed(transcript, 3, SnapshotReceived(good))
    view = view_of(transcript, 3)
    assert (view.snapshot, view.commit_index) == (good, 4)
    other = structs.replace(good, last_included=good.last_included._replace(checksum=1))
    assert feed(transcript, 3, SnapshotReceived(other)) == ["n3 reports: bug"]
    assert view_of(transcript, 3) == view


@rule(
    "a snapshot's members are stored with it, even if unreadable entries may follow it",
    bug("the old ones stay stored", edits(Core.install, "self.mark_dirty()", "pass")),
)
def install_below_suspect_tail_stores_configuration() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "run 1", "crash 3", "corrupt 3 3")
    store = transcript._one("3").store
    store.suspect = 1639
    do(transcript, "node 4 observer", "bond all", "deliver", "run 0.5", "start 3")
    taken = transcript.snapshot_of(1, view_of(transcript, 1).commit_index)
    feed(transcript, 3, SnapshotReceived(taken))
    do(transcript, "crash 3", "start 3")
    assert len(view_of(transcript, 3).configuration.members) == 4


@rule(
    "a leader offers no snapshot while the only one that covers its pruned entries is not durable",
    bug(
        "it offers the older one, after which the member would still lack entries",
        edits(
            leader._offer_snapshot,
            " or snapshot.last_included.index < core.log.last_pruned.index",
            "",
        ),
    ),
)
def offer_waits_for_durable_snapshot() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "submit 1 a", "deliver", "snapshot 1", "submit 1 b c", "deliver")
    do(transcript, "snapshot 1", "start 3", "bond all")
    do(transcript, *["tick 0.25", "deliver 1>2 2>1 1>3 3>1"] * 3)
    assert not transcript.downloads
    do(transcript, "run 0.5")
    assert transcript.downloads == {"n3": transcript.snapshot_of(1, 5)}


@rule(
    "the leader tells its driver to keep the first snapshot that a member was offered, and what follows it",
    bug(
        "the offer is not recorded",
        edits(leader._offer_snapshot, "if not progress.offered_index:", "if False:"),
    ),
    bug(
        "a newer offer replaces it",
        edits(leader._offer_snapshot, "if not progress.offered_index:", "if True:"),
    ),
)
def first_offered_snapshot_is_retained() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 3", "submit 1 a b c", "deliver", "snapshot 1 prune=3", "deliver")
    assert "n3 downloads snapshot 5 from n1" in do(transcript, "start 3", "bond all", "run 1")
    do(transcript, "submit 1 d", "deliver", "snapshot 1 prune=3", "submit 1 e", "run 0.5")
    assert consensus_of(transcript, 1).retain_index == 6

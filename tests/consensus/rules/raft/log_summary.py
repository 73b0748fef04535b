"""A control entry is in effect from when it is appended until it is truncated (thesis §4.1)."""

from typing import Any

from mosaik.consensus import SnapshotReceived, advance_metadata, starts_cluster
from mosaik.consensus.messages import ClusterInfo, CommandStatus
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.hard_state import HardState, SnapshotMetadata
from mosaik.primitives.machine_spec import MachineSpec, machine_spec_codec
from mosaik.primitives.membership import Configuration
from mosaik.primitives.run import Entries, seal_runs
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, feed, group, inject, matching
from tests.consensus.rules.rule import rule
from tests.planting import bug

__all__: list[str] = []

EMPTY = Configuration()


@rule(
    "truncation undoes exactly the truncated control entries",
    bug(
        "the cluster stays bootstrapped",
        edits(LogSummary.truncate, "_up_to(at - 1, self.bootstrapped)", "self.bootstrapped"),
    ),
    bug(
        "a truncated command still prevents a merge",
        edits(LogSummary.truncate, "_up_to(at - 1, self.first_command)", "self.first_command"),
    ),
    bug(
        "the cluster stays abandoning",
        edits(LogSummary.truncate, "_up_to(at - 1, self.abandon)", "self.abandon"),
    ),
    bug(
        "a truncated configuration stays in effect",
        edits(LogSummary.truncate, "self.configs.pop()", "break"),
    ),
    bug(
        "an earlier bootstrap entry is forgotten too",
        edits(LogSummary.truncate, "_up_to(at - 1, self.bootstrapped)", "0"),
    ),
    bug(
        "an earlier ABANDON is forgotten too",
        edits(LogSummary.truncate, "_up_to(at - 1, self.abandon)", "0"),
    ),
    bug(
        "an earlier command is forgotten too",
        edits(LogSummary.truncate, "_up_to(at - 1, self.first_command)", "0"),
    ),
)
def truncation_undoes_control_entries() -> None:
    for at in range(2, 8):
        summary = LogSummary()
        summary.configs = [(1, EMPTY), (3, EMPTY)]
        summary.bootstrapped, summary.first_command, summary.abandon = 2, 4, 5
        summary.truncate(at)
        assert summary.bootstrapped == (2 if at > 2 else 0)
        assert summary.config_index == (3 if at > 3 else 1)
        assert summary.first_command == (4 if at > 4 else 0)
        assert summary.abandon == (5 if at > 5 else 0)


@rule(
    "a control entry in a suspect tail is not in effect until a leader repairs it",
    bug(
        "the bootstrap entry is in effect",
        edits(LogSummary.recover, "_up_to(last_index, hard.bootstrapped)", "hard.bootstrapped"),
    ),
    bug(
        "the first command is in effect",
        edits(LogSummary.recover, "_up_to(last_index, hard.first_command)", "hard.first_command"),
    ),
    bug(
        "ABANDON is in effect",
        edits(LogSummary.recover, "_up_to(last_index, hard.abandon)", "hard.abandon"),
    ),
)
def corrupt_control_entries_are_not_in_effect() -> None:
    hard = HardState(bootstrapped=2, first_command=4, abandon=5)
    for end in range(1, 7):
        summary = LogSummary.recover(hard, [(1, EMPTY)], end)
        assert summary.bootstrapped == (2 if end >= 2 else 0)
        assert summary.first_command == (4 if end >= 4 else 0)
        assert summary.abandon == (5 if end >= 5 else 0)


@rule(
    "a cluster continues if another leader overwrites its uncommitted ABANDON entry",
    bug(
        "ABANDON stays",
        edits(LogSummary.truncate, "_up_to(at - 1, self.abandon)", "self.abandon"),
    ),
)
def truncated_abandon_lets_cluster_continue() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "node 9", "bond 1 9", "drop all")
    core = core_of(transcript, 1)
    info = ClusterInfo(bytes(32), 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)
    inject(transcript, 9, 1, info)
    assert core.is_abandoning
    do(transcript, "run 4", "unbond 1 9", "heal", "run 2")
    assert not core.is_abandoning
    assert core.cluster_id == core_of(transcript, 2).cluster_id
    assert core.commit_index == core_of(transcript, 2).commit_index > 2


@rule(
    "a truncated configuration gives way to the previous one, whose majority is needed again (§4.1)",
    bug("it stays in force", edits(Core.truncate, "self._read_configuration()", "pass")),
)
def truncated_configuration_is_not_in_force() -> None:
    """Only n1 has the removal of n3. If it kept that configuration, it would never ask n3 for a vote."""
    transcript = group(1, 2, 3)
    do(transcript, "remove 1 3", "deliver persist=1 1>2 persist=2 2>1 persist=1", "drop all")
    assert len(core_of(transcript, 1).configuration.voters) == 2
    do(transcript, "crash 1", "campaign 2", "deliver", "start 1", "bond all", "run 1")
    assert core_of(transcript, 1).log.last == core_of(transcript, 2).log.last
    lines = do(transcript, "crash 2", "campaign 1", "deliver")
    assert matching(lines, "n1 is leader"), lines


@rule(
    "a cluster continues if a snapshot replaces the log that has its uncommitted ABANDON entry",
    bug("ABANDON stays", edits(LogSummary.install, "self.abandon = metadata.abandon", "pass")),
)
def replaced_abandon_lets_cluster_continue() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "node 9 observer", "bond 1 9", "drop all")
    info = ClusterInfo(bytes(32), 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)
    inject(transcript, 9, 1, info)
    assert core_of(transcript, 1).is_abandoning
    do(transcript, "unbond 1 9", "unbond 1 2 died", "unbond 1 3 died", "run 0.2")
    do(transcript, "submit 2 a", "deliver")
    feed(transcript, 1, SnapshotReceived(transcript.snapshot_of(2, 4)))
    do(transcript, "heal", "bond 1 2 3", "run 0.5", "transfer 2 1", "deliver")
    assert matching(do(transcript, "submit 1 b"), "n1 answers: accepted")


def metadata_after(*entries: tuple[EntryKind, bytes]) -> SnapshotMetadata:
    """Return the metadata of a snapshot of these entries, of which the first has the index 2."""
    metadata = SnapshotMetadata()
    for index, (kind, payload) in enumerate(entries, 2):
        (entry,) = Entries[Any](seal_runs(kind, index, 1, 0, [payload], 0))
        metadata = advance_metadata(metadata, entry)
    return metadata


@rule(
    "a snapshot names the highest machine version among its entries, which a replica needs to restore it",
    bug("it names the first", edits(advance_metadata, "spec is not None and", "False and")),
    bug(
        "a lower version replaces a higher one",
        edits(advance_metadata, " and spec.version >= metadata.machine.version", ""),
    ),
)
def snapshot_names_machine_version() -> None:
    entries = [(EntryKind.VERSION, machine_spec_codec.encode(MachineSpec(it))) for it in (2, 4, 3)]
    assert metadata_after(*entries).machine == MachineSpec(4)


@rule(
    "a snapshot that includes ABANDON says so, which makes every replica refuse it",
    bug("it does not", edits(advance_metadata, "entry.kind is EntryKind.ABANDON", "False")),
)
def snapshot_names_abandon() -> None:
    assert metadata_after((EntryKind.BOOTSTRAPPED, b""), (EntryKind.ABANDON, b"")).abandon == 3


@rule(
    "only the entry after the first configuration starts a cluster, not one after a later change",
    bug(
        "a cluster also starts without a configuration before that entry",
        edits(starts_cluster, "return False", "return True"),
    ),
    bug("every change starts one", edits(starts_cluster, "index == 2 or", "True or")),
)
def cluster_starts_once() -> None:
    transcript = group(1)
    do(transcript, "node 2", "bond all", "run 2", "submit 1 a b", "deliver")
    store, metadata, starts = transcript._one("1").store, SnapshotMetadata(), list[int]()
    for entry in store.entries:
        if starts_cluster(metadata, entry.index):
            starts.append(entry.index)
        metadata = advance_metadata(metadata, entry)
    assert starts == [2]

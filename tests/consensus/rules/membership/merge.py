"""Two clusters meet: what is trusted, which one is abandoned, and what may follow ABANDON."""

import msgspec

from mosaik.consensus.membership import (
    merge,
)
from mosaik.consensus.messages import ClusterInfo, CommandStatus
from mosaik.consensus.raft import leader
from mosaik.primitives.entry import EntryKind
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import core_of, do, group, inject, kinds, matching, status
from tests.consensus.rules.membership.bootstrap_decision import proposal_without_third_voter
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces, returns

__all__: list[str] = []

#: Ids below and above those of all real clusters.
LOWEST, HIGHEST = bytes(32), b"\xff" * 32

#: Trusted information that makes a leader abandon a cluster without commands.
TRUSTED = ClusterInfo(LOWEST, 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)


def with_foreign_peer(transcript: Transcript) -> Transcript:
    """Bond n1 with n9, whose status it has not received."""
    do(transcript, "node 9", "bond 1 9", "drop all")
    return transcript


def abandons(transcript: Transcript, info: ClusterInfo, *, number: int = 1) -> bool:
    """Return True if a leader abandons its cluster when it receives ``info``."""
    inject(transcript, 9, number, info)
    return core_of(transcript, number).is_abandoning


# -- trusted information -----------------------------------------------------------------------------


@rule(
    "only a leader that a quorum has just confirmed is trusted, because another may have been deposed",
    bug("any leader is trusted", replaces(merge._is_authoritative, lambda info: info.bootstrapped)),
)
def unconfirmed_leader_is_not_trusted() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    assert not abandons(transcript, msgspec.structs.replace(TRUSTED, confirmed=False))
    assert abandons(transcript, TRUSTED)


@rule(
    "a cluster does not merge into one whose bootstrap is uncommitted",
    bug("it merges", replaces(merge._is_authoritative, lambda info: info.confirmed)),
)
def no_merge_into_uncommitted_bootstrap() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    assert not abandons(transcript, msgspec.structs.replace(TRUSTED, bootstrapped=False))
    assert abandons(transcript, TRUSTED)


@rule(
    "an undecided bootstrap proposal does not merge into another cluster",
    bug("it merges", edits(merge.on_cluster_info, " and core.is_bootstrapped", "")),
)
def undecided_proposal_does_not_merge() -> None:
    transcript = with_foreign_peer(proposal_without_third_voter())
    assert not abandons(transcript, TRUSTED)
    assert kinds(core_of(transcript, 1)) == [EntryKind.CONFIG]


@rule(
    "a replica without a leader also reports divergence only on a confirmed leader's information",
    bug("any information is trusted", returns(merge._is_authoritative, True)),
)
def leaderless_replica_needs_confirmed_info() -> None:
    transcript = group(1, 2, 3)
    do(
        transcript,
        "submit 1 a",
        "run 0.6",
        "crash 1",
        "crash 2",
        "run 3",
        "node 9",
        "bond 3 9",
        "drop all",
    )
    other_info = msgspec.structs.replace(TRUSTED, commands=CommandStatus.COMMITTED)
    core = core_of(transcript, 3)
    for untrusted in (
        msgspec.structs.replace(other_info, confirmed=False),
        msgspec.structs.replace(other_info, bootstrapped=False),
    ):
        inject(transcript, 9, 3, untrusted)
        assert not core.merge.divergent
    inject(transcript, 9, 3, other_info)
    assert core.merge.divergent == {LOWEST}


@rule(
    "divergence requires commands in both clusters",
    bug(
        "it is reported for an empty cluster",
        edits(merge._report_if_superseded, "if both and", "if"),
    ),
)
def no_divergence_without_commands() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 1", "crash 2", "run 3", "node 9", "bond 3 9", "drop all")
    inject(transcript, 9, 3, msgspec.structs.replace(TRUSTED, commands=CommandStatus.COMMITTED))
    assert not core_of(transcript, 3).merge.divergent


@rule(
    "only the leader decides on a merge; followers relay what they receive",
    bug("a follower decides", edits(merge.on_cluster_info, "if not core.is_leader:", "if False:")),
)
def follower_relays_cluster_info() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 9", "bond 2 9", "drop all")
    inject(transcript, 9, 2, TRUSTED)
    assert not core_of(transcript, 2).is_abandoning
    do(transcript, "deliver 2>1")
    assert core_of(transcript, 1).is_abandoning


def cluster_infos_sent(transcript: Transcript) -> list[ClusterInfo]:
    """Return the ClusterInfo messages in flight from n1."""
    bodies = [
        outgoing.envelope.body for node, outgoing in transcript._under_way if node.name == "n1"
    ]
    return [body for body in bodies if isinstance(body, ClusterInfo)]


@rule(
    "a leader claims to be confirmed only while a majority acknowledges its rounds",
    bug("it always claims so", returns(merge._is_recently_confirmed, True)),
)
def confirmed_flag_needs_recent_quorum() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    inject(transcript, 9, 1, status(), cluster_id=LOWEST)
    do(transcript, "drop all", "tick 0.3", "deliver 1>2 1>3 2>1 3>1", "tick 0.25")
    assert cluster_infos_sent(transcript)[-1].confirmed
    do(transcript, "cut 1/2,3", "drop all", "tick 0.8")
    assert core_of(transcript, 1).is_leader
    assert not cluster_infos_sent(transcript)[-1].confirmed


@rule(
    "the leader of an undecided proposal sends no ClusterInfo",
    bug("it sends one", edits(merge.on_heartbeat, "if not core.is_bootstrapped:", "if False:")),
)
def undecided_proposal_sends_no_cluster_info() -> None:
    transcript = with_foreign_peer(proposal_without_third_voter())
    inject(transcript, 9, 1, status(), cluster_id=LOWEST)
    do(transcript, "drop all", "tick 0.3", "tick 0.3")
    assert core_of(transcript, 1).is_leader
    assert not cluster_infos_sent(transcript)


@rule(
    "a leader claims that its cluster is bootstrapped only when that entry is committed",
    bug(
        "an appended entry is enough",
        edits(merge.on_heartbeat, "core.is_bootstrap_committed", "True"),
    ),
)
def bootstrapped_flag_needs_commit() -> None:
    transcript = with_foreign_peer(proposal_without_third_voter())
    core = core_of(transcript, 1)
    do(transcript, "heal", "tick 0.3", "deliver 1>3 persist=3 3>1", "drop all")
    assert core.is_bootstrapped
    assert not core.is_bootstrap_committed
    inject(transcript, 9, 1, status(), cluster_id=LOWEST)
    do(transcript, "drop all", "tick 0.3")
    assert cluster_infos_sent(transcript)
    assert not cluster_infos_sent(transcript)[-1].bootstrapped


# -- which cluster is abandoned ----------------------------------------------------------------------


@rule(
    "of two clusters without commands, exactly the one with the higher id is abandoned",
    bug("both are abandoned", returns(merge._loses_tie_break, True)),
    bug("neither is abandoned", returns(merge._loses_tie_break, False)),
)
def empty_cluster_with_higher_id_is_abandoned() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    for client in (CommandStatus.NONE, CommandStatus.UNCOMMITTED):
        higher = msgspec.structs.replace(TRUSTED, cluster_id=HIGHEST, commands=client)
        assert not abandons(transcript, higher)
    assert abandons(transcript, TRUSTED)


@rule(
    "a cluster without commands merges into one with committed commands, whatever their ids",
    bug(
        "it merges only into a lower id",
        edits(merge.should_abandon, "info.commands is CommandStatus.COMMITTED or ", ""),
    ),
)
def empty_cluster_merges_into_one_with_commands() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    other_info = msgspec.structs.replace(
        TRUSTED, cluster_id=HIGHEST, commands=CommandStatus.COMMITTED
    )
    assert abandons(transcript, other_info)


@rule(
    "a cluster with an uncommitted command is not abandoned, because the command may still be "
    "acknowledged",
    bug(
        "only committed commands prevent it",
        edits(merge.should_abandon, "is not CommandStatus.NONE", "is CommandStatus.COMMITTED"),
    ),
)
def uncommitted_command_prevents_merge() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    do(transcript, "submit 1 a")
    assert core_of(transcript, 1).command_status is CommandStatus.UNCOMMITTED
    for client in CommandStatus:
        assert not abandons(transcript, msgspec.structs.replace(TRUSTED, commands=client))


@rule(
    "a cluster with committed commands is never abandoned, and two such clusters report their divergence",
    bug(
        "one of them is abandoned",
        edits(merge.should_abandon, " or core.command_status is not CommandStatus.NONE", ""),
        returns(merge._have_diverged, False),
    ),
    bug("the divergence is not reported", returns(merge._have_diverged, False)),
)
def clusters_with_commands_report_divergence() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    do(transcript, "submit 1 a", "deliver 1>2 1>3", "deliver", "drop all")
    core = core_of(transcript, 1)
    assert core.command_status is CommandStatus.COMMITTED
    for client in CommandStatus:
        assert not abandons(transcript, msgspec.structs.replace(TRUSTED, commands=client))
    assert core.merge.divergent == {LOWEST}


# -- after ABANDON -----------------------------------------------------------------------------------


@rule(
    "no command is accepted after an ABANDON entry, because it would be lost",
    bug(
        "commands are accepted", edits(leader.on_submit, "elif core.is_abandoning:", "elif False:")
    ),
)
def no_command_after_abandon() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    assert abandons(transcript, TRUSTED)
    lines = do(transcript, "submit 1 a")
    assert matching(lines, "n1 answers: refused: the cluster is being abandoned"), lines
    assert EntryKind.COMMAND not in kinds(core_of(transcript, 1))


@rule(
    "a new leader accepts no command after an earlier leader's ABANDON entry",
    bug(
        "commands are accepted", edits(leader.on_submit, "elif core.is_abandoning:", "elif False:")
    ),
)
def new_leader_respects_abandon() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    assert abandons(transcript, TRUSTED)
    do(
        transcript,
        "deliver persist=1 1>2 1>3 persist=2 persist=3",
        "crash 1",
        "drop all",
        "campaign 2",
    )
    do(transcript, *["deliver 2>3 persist=3 3>2 persist=2"] * 2)
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.summary.abandon > core.commit_index
    lines = do(transcript, "submit 2 a")
    assert matching(lines, "n2 answers: refused: the cluster is being abandoned"), lines


@rule(
    "a log contains at most one ABANDON entry",
    bug("a second one is appended", edits(merge.should_abandon, "core.is_abandoning or ", "")),
)
def abandon_is_appended_once() -> None:
    transcript = with_foreign_peer(group(1, 2, 3))
    assert abandons(transcript, TRUSTED)
    inject(transcript, 9, 1, TRUSTED)
    assert kinds(core_of(transcript, 1)).count(EntryKind.ABANDON) == 1

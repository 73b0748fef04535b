"""Two histories meet: who believes what, who gives way, and what stands behind the fence."""

from __future__ import annotations

import msgspec

from mosaik.consensus import step
from mosaik.consensus.membership import merge as histories
from mosaik.consensus.messages import ClusterInfo, CommandStatus
from mosaik.primitives.entry import EntryKind
from tests.consensus.rules.founding import attempt_without_the_third
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, kinds, said, status, tell
from tests.consensus.transcript import Transcript

__all__: list[str] = []

#: Ids below and above those of all real histories.
LOWEST, HIGHEST = bytes(32), b"\xff" * 32

#: What is believed, and makes a history without commands give way.
BELIEVED = ClusterInfo(LOWEST, 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)


def with_a_stranger(transcript: Transcript) -> Transcript:
    """n1 can hear n9, of whom it knows nothing yet."""
    do(transcript, "node 9", "bond 1 9", "drop all")
    return transcript


def yields(transcript: Transcript, info: ClusterInfo, *, number: int = 1) -> bool:
    """Whether a leader dissolves its history when it hears this."""
    tell(transcript, 9, number, info)
    return core_of(transcript, number).fenced


# -- whom a leader believes -------------------------------------------------------------------------


@rule(
    "a leader believes only one that a quorum has just confirmed: another may have been deposed long ago",
    bug(
        "it believes anyone",
        (histories.on_cluster_info, "info.confirmed and core.bootstrapped", "core.bootstrapped"),
    ),
)
def only_a_confirmed_leader_is_believed() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    assert not yields(transcript, msgspec.structs.replace(BELIEVED, confirmed=False))
    assert yields(transcript, BELIEVED)


@rule(
    "nobody gives way to an attempt: it may never be founded",
    bug("they do", (histories.on_cluster_info, "if not (info.bootstrapped and ", "if not (")),
)
def only_a_founded_history_is_yielded_to() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    assert not yields(transcript, msgspec.structs.replace(BELIEVED, bootstrapped=False))
    assert yields(transcript, BELIEVED)


@rule(
    "an attempt ends in Founded or in being given up, and not in another history",
    bug("it ends there", (histories.on_cluster_info, " and core.bootstrapped):", "):")),
)
def an_attempt_yields_to_nobody() -> None:
    transcript = with_a_stranger(attempt_without_the_third())
    assert not yields(transcript, BELIEVED)
    assert kinds(core_of(transcript, 1)) == [EntryKind.CONFIG]


@rule(
    "divergence is reported on a confirmed leader's word only, where nobody leads, too",
    bug(
        "on anybody's",
        (histories._left_behind, "both and info.bootstrapped and info.confirmed and", "both and"),
    ),
)
def divergence_is_not_rumoured() -> None:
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
    theirs = msgspec.structs.replace(BELIEVED, commands=CommandStatus.COMMITTED)
    core = core_of(transcript, 3)
    for doubtful in (
        msgspec.structs.replace(theirs, confirmed=False),
        msgspec.structs.replace(theirs, bootstrapped=False),
    ):
        tell(transcript, 9, 3, doubtful)
        assert not core.divergent
    tell(transcript, 9, 3, theirs)
    assert core.divergent == {LOWEST}


@rule(
    "divergence needs commands on both sides",
    bug(
        "it is reported without",
        (histories._left_behind, "if both and info.bootstrapped", "if info.bootstrapped"),
    ),
)
def no_divergence_without_commands() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "crash 1", "crash 2", "run 3", "node 9", "bond 3 9", "drop all")
    tell(transcript, 9, 3, msgspec.structs.replace(BELIEVED, commands=CommandStatus.COMMITTED))
    assert not core_of(transcript, 3).divergent


@rule(
    "only a leader decides; others pass on what they hear",
    bug("a follower does", (histories.on_cluster_info, "if not core.is_leader:", "if False:")),
)
def a_follower_decides_nothing() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 9", "bond 2 9", "drop all")
    tell(transcript, 9, 2, BELIEVED)
    assert not core_of(transcript, 2).fenced
    do(transcript, "deliver 2>1")
    assert core_of(transcript, 1).fenced


def infos(transcript: Transcript) -> list[ClusterInfo]:
    """What is under way from n1 to n9."""
    said_to = [
        outgoing.envelope.body for node, outgoing in transcript._under_way if node.name == "n1"
    ]
    return [body for body in said_to if isinstance(body, ClusterInfo)]


@rule(
    "a leader says that it is confirmed only while a majority answers its rounds",
    bug(
        "it says so always",
        (
            histories.heartbeat,
            "confirmed=core.quorum_confirmed >= core.now - 2 * core.parameters.heartbeat_interval",
            "confirmed=True",
        ),
    ),
)
def confirmed_means_just_now() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    tell(transcript, 9, 1, status(), cluster_id=LOWEST)
    do(transcript, "drop all", "tick 0.3", "deliver 1>2 1>3 2>1 3>1", "tick 0.25")
    assert infos(transcript)[-1].confirmed
    do(transcript, "cut 1/2,3", "drop all", "tick 0.8")
    assert core_of(transcript, 1).is_leader
    assert not infos(transcript)[-1].confirmed


@rule(
    "the leader of an attempt has nothing to say to other histories",
    bug("it passes for founded", (histories.heartbeat, "if not core.bootstrapped:", "if False:")),
)
def an_attempt_says_nothing() -> None:
    transcript = with_a_stranger(attempt_without_the_third())
    tell(transcript, 9, 1, status(), cluster_id=LOWEST)
    do(transcript, "drop all", "tick 0.3", "tick 0.3")
    assert core_of(transcript, 1).is_leader
    assert not infos(transcript)


@rule(
    "a leader says that its history is founded only when that is committed",
    bug(
        "as soon as it is appended",
        (histories.heartbeat, "founded=core.established", "founded=True"),
    ),
)
def founded_means_committed() -> None:
    transcript = with_a_stranger(attempt_without_the_third())
    core = core_of(transcript, 1)
    do(transcript, "repair", "tick 0.3", "deliver 1>3 persist=3 3>1", "drop all")
    assert core.bootstrapped
    assert not core.established
    tell(transcript, 9, 1, status(), cluster_id=LOWEST)
    do(transcript, "drop all", "tick 0.3")
    assert infos(transcript)
    assert not infos(transcript)[-1].bootstrapped


# -- who gives way ----------------------------------------------------------------------------------


@rule(
    "of two histories without commands the higher id gives way, so that not both do",
    bug("both give way", (histories.must_yield, "(info.volatile, info.cluster_id) < ours", "True")),
    bug("neither does", (histories.must_yield, "(info.volatile, info.cluster_id) < ours", "False")),
)
def the_higher_id_gives_way() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    for client in (CommandStatus.NONE, CommandStatus.UNCOMMITTED):
        higher = msgspec.structs.replace(BELIEVED, cluster_id=HIGHEST, commands=client)
        assert not yields(transcript, higher)
    assert yields(transcript, BELIEVED)


@rule(
    "a history without commands gives way to one that committed some, whatever their ids",
    bug("only to a lower id", (histories.must_yield, "info.client is CommandStatus.SOME or ", "")),
)
def commands_are_given_way_to() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    theirs = msgspec.structs.replace(BELIEVED, cluster_id=HIGHEST, commands=CommandStatus.COMMITTED)
    assert yields(transcript, theirs)


@rule(
    "a history is not dissolved over a command that is not committed yet: it may be, and be acknowledged",
    bug(
        "only committed commands stop it",
        (
            histories.must_yield,
            "core.client_class is not CommandStatus.NONE",
            "core.client_class is CommandStatus.SOME",
        ),
    ),
)
def no_dissolution_over_a_pending_command() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    do(transcript, "submit 1 a")
    assert core_of(transcript, 1).client_class is CommandStatus.UNCOMMITTED
    for client in CommandStatus:
        assert not yields(transcript, msgspec.structs.replace(BELIEVED, commands=client))


@rule(
    "a history with committed commands is never dissolved; two of them say that they differ",
    bug(
        "one of them gives way",
        (
            histories.must_yield,
            "core.fenced or core.client_class is not CommandStatus.NONE",
            "core.fenced",
        ),
        (
            histories.on_cluster_info,
            "core.client_class is CommandStatus.SOME and info.client is CommandStatus.SOME",
            "False",
        ),
    ),
    bug(
        "they do not say so",
        (
            histories.on_cluster_info,
            "core.client_class is CommandStatus.SOME and info.client is CommandStatus.SOME",
            "False",
        ),
    ),
)
def committed_commands_stay() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    do(transcript, "submit 1 a", "deliver 1>2 1>3", "deliver", "drop all")
    core = core_of(transcript, 1)
    assert core.client_class is CommandStatus.COMMITTED
    for client in CommandStatus:
        assert not yields(transcript, msgspec.structs.replace(BELIEVED, commands=client))
    assert core.divergent == {LOWEST}


# -- behind the fence -------------------------------------------------------------------------------


@rule(
    "behind the entry that dissolves a history no command is taken: nobody would ever find it again",
    bug("commands are taken", (step._submit, "elif core.fenced:", "elif False:")),
)
def no_command_behind_the_fence() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    assert yields(transcript, BELIEVED)
    lines = do(transcript, "submit 1 a")
    assert said(lines, "n1 answers: refused: the history is being dissolved"), lines
    assert EntryKind.COMMAND not in kinds(core_of(transcript, 1))


@rule(
    "a new leader is behind the fence, too",
    bug("it takes commands", (step._submit, "elif core.fenced:", "elif False:")),
)
def no_command_behind_an_old_fence() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    assert yields(transcript, BELIEVED)
    do(
        transcript,
        "deliver persist=1 1>2 1>3 persist=2 persist=3",
        "crash 1",
        "drop all",
        "stand 2",
    )
    do(transcript, *["deliver 2>3 persist=3 3>2 persist=2"] * 2)
    core = core_of(transcript, 2)
    assert core.is_leader
    assert core.summary.abandon > core.commit
    lines = do(transcript, "submit 2 a")
    assert said(lines, "n2 answers: refused: the history is being dissolved"), lines


@rule(
    "a fenced history is fenced once",
    bug("it dissolves again", (histories.must_yield, "core.fenced or ", "")),
)
def one_fence() -> None:
    transcript = with_a_stranger(group(1, 2, 3))
    assert yields(transcript, BELIEVED)
    tell(transcript, 9, 1, BELIEVED)
    assert kinds(core_of(transcript, 1)).count(EntryKind.ABANDON) == 1

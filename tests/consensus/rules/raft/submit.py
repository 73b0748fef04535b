"""What a leader does with a caller's commands, and when it announces their commit."""

from msgspec import structs

from mosaik.consensus import Refused, Submit
from mosaik.consensus.raft import leader
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.log import Tail
from mosaik.errors import InternalError
from mosaik.primitives.entry import MAX_ENTRY_SIZE
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    consensus_of,
    core_of,
    do,
    feed,
    group,
    matching,
    raises,
    view_of,
)
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, skips

__all__: list[str] = []


@rule(
    "a command that is too large is refused, with the others of its request, and the leader goes on",
    bug("the caller gets no result", skips(Core.respond)),
)
def oversized_command_is_refused() -> None:
    transcript = group(1, 2, 3)
    request = transcript.workload.submit(transcript._one("1"), 2, b"a", bytes(MAX_ENTRY_SIZE))
    assert matching(feed(transcript, 1, request), "n1 answers: refused")
    assert view_of(transcript, 1).last_index == 2
    assert matching(do(transcript, "submit 1 b"), "n1 answers: accepted")


@rule(
    "only a leader that would append a command at once predicts its position",
    bug(
        "a leader does before its first commit",
        edits(leader.next_position, " and has_committed_in_term(core)", ""),
    ),
    bug(
        "a leader does during a transfer",
        edits(leader.next_position, " or core.transfer.target is not None", ""),
    ),
)
def position_is_predicted_only_if_certain() -> None:
    transcript = group(1, 2, 3)

    def predicting() -> list[int]:
        return [
            n for n in (1, 2, 3) if consensus_of(transcript, n).next_position(transcript.now, 0)
        ]

    assert predicting() == [1]
    do(transcript, "transfer 1 2")
    assert predicting() == []
    do(transcript, "deliver 1>2 persist=2 2>3 persist=3 3>2")
    assert view_of(transcript, 2).is_leader
    assert predicting() == []
    do(transcript, "deliver")
    assert predicting() == [2]


@rule(
    "entries that were evaluated for one position are never appended at another",
    bug("they are", edits(leader.on_submit, "if submit.position and", "if False and")),
)
def evaluated_entries_go_only_to_their_position() -> None:
    transcript = group(1, 2, 3)
    first, now = consensus_of(transcript, 1), transcript.now
    request = Submit(1, [b"a"], position=first.next_position(now, 0))
    first.step([request], now, 0)
    assert first.view.last_index == 3
    assert raises(InternalError, lambda: first.step([request], now, 0))


@rule(
    "the driver is told the size of the entries that are not durable yet, by which it holds back callers",
    bug(
        "durable entries count too",
        edits(Tail.size_after, " or index >= self.runs[-1].last", ""),
    ),
)
def unstable_bytes_are_those_of_unwritten_entries() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 " + "a" * 1000)
    assert 1000 < consensus_of(transcript, 1).unstable_bytes < 1100
    do(transcript, "deliver persist=1")
    assert consensus_of(transcript, 1).unstable_bytes == 0


@rule(
    "a commit that the leader's own write completes is announced at once",
    bug(
        "it waits for a heartbeat",
        edits(leader.advance_commit, "state.needs_broadcast = True", "pass"),
    ),
)
def commit_by_own_write_is_announced() -> None:
    transcript = group(1, 2)
    do(transcript, "submit 1 a", "deliver")
    do(transcript, "submit 1 b", "deliver 1>2 persist=2 2>1", "deliver persist=1 1>2")
    assert view_of(transcript, 2).commit_index == 4


#: Seconds. It is far below the heartbeat interval.
COMMIT_DELAY = 0.01


def with_unannounced_commit() -> Transcript:
    """n1 has committed index 4 right after index 3, and waits for more commands before it says so."""
    transcript = group(1, 2, 3)
    do(transcript, "run 0.05")
    core = core_of(transcript, 1)
    core.parameters = structs.replace(core.parameters, commit_delay=COMMIT_DELAY)
    do(transcript, "submit 1 a", "deliver", "submit 1 b", "deliver")
    assert (view_of(transcript, 1).commit_index, view_of(transcript, 2).commit_index) == (4, 3)
    return transcript


@rule(
    "a busy leader announces a commit after `commit_delay`, and then sleeps until its next heartbeat",
    bug(
        "it waits for that heartbeat",
        edits(leader.broadcast, "state.announce_deadline = deadline", "pass"),
    ),
    bug(
        "it keeps waking up",
        edits(leader.broadcast, "= False, inf", "= False, state.announce_deadline"),
    ),
)
def delayed_commit_is_announced_once() -> None:
    transcript = with_unannounced_commit()
    do(transcript, f"run {1.1 * COMMIT_DELAY}")
    assert view_of(transcript, 2).commit_index == 4
    assert transcript._one("1").deadline > transcript.now + COMMIT_DELAY


@rule(
    "a busy leader announces a commit at once if a member's read waits for it",
    bug("the read waits for the delay", skips(leader.announce_commit)),
)
def forwarded_read_ends_commit_delay() -> None:
    transcript = with_unannounced_commit()
    do(transcript, "read 2", "deliver")
    assert view_of(transcript, 2).commit_index == 4


@rule(
    "a restored cluster refuses commands while it waits for members, and says so",
    bug("it accepts them", edits(leader.on_submit, "core.configuration.awaited_members", "False")),
)
def restored_cluster_refuses_commands() -> None:
    transcript = group(1)
    core = core_of(transcript, 1)
    core.configuration = core.configuration.with_awaited_members(3)
    results = consensus_of(transcript, 1).step([Submit(1, [b"a"])], transcript.now, 0).results
    assert [isinstance(it, Refused) and "3 durable" in it.reason for it in results] == [True]

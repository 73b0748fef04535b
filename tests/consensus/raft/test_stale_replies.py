"""A reply counts only for the request, term and round that it belongs to.

Most cases also run with a planted bug, to show that they can fail.
"""

import contextlib
from collections.abc import Callable

import msgspec
import pytest

from mosaik.consensus import Received, step
from mosaik.consensus.messages import AppendEntriesReply, Envelope, ReadIndex, Target
from mosaik.consensus.raft import leader, read_index
from mosaik.consensus.state.core import Core
from mosaik.consensus.state.requests import ForwardedRead
from mosaik.primitives.membership import Replica
from tests.consensus.transcript import Transcript
from tests.planting import Plant
from tests.simulation.core import Violation


def do(transcript: Transcript, *commands: str) -> list[str]:
    return [line.strip() for command in commands for line in transcript.execute(command)]


def group(*numbers: int, more: str = "") -> Transcript:
    """Return a bootstrapped group that n1 leads."""
    transcript = Transcript()
    names = " ".join(map(str, numbers))
    do(transcript, f"node {names} expect={len(numbers)} {more}", "bond all", "run 1")
    return transcript


def assert_detects_bug(case: Callable[[], object], plant: Plant) -> None:
    """Assert that the case passes, and that it fails with the planted bug."""
    assert case()
    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        with contextlib.suppress(Violation):
            assert not case()


# -- reads ------------------------------------------------------------------------------------------


def read_ignores_older_round() -> bool:
    """Return whether a read ignores the replies to a heartbeat round that began before it."""
    transcript = group(1, 2, 3)
    do(transcript, "tick 0.26", "deliver 1>2 1>3")
    lines = do(transcript, "read 1", "deliver 2>1 3>1")
    answered = [line for line in lines if line.startswith("n1 answers: may read")]
    assert "n1 answers: may read at 2" in lines + do(transcript, "deliver")
    return not answered


def counts_any_round(patch: pytest.MonkeyPatch) -> None:
    def on_append_reply(core: Core, sender: Replica, reply: AppendEntriesReply) -> None:
        original(core, sender, msgspec.structs.replace(reply, round=core.leader.round))

    original = step._HANDLERS[AppendEntriesReply]
    patch.setitem(step._HANDLERS, AppendEntriesReply, on_append_reply)


def test_6_4_read_is_confirmed_only_by_later_round() -> None:
    assert_detects_bug(read_ignores_older_round, counts_any_round)


def read_ignores_earlier_process() -> bool:
    """Return whether a restarted process ignores the read index that its predecessor requested."""
    transcript = group(1, 2, 3)
    do(transcript, "submit 1 a", "deliver", "run 0.5", "read 2", "deliver 2>1", "drop 1>2 1>3")
    do(transcript, "crash 2", "start 2", "bond 1 2", "bond 2 3", "deliver 2>1 1>2")
    do(transcript, "deliver 2>1 1>2 persist=2 2>1 1>2", "tick 0.26", "deliver 1>2")
    do(transcript, "submit 1 b", "deliver persist=1 1>3 persist=3 3>1")
    lines = do(transcript, "read 2", "deliver 1>2")
    return "n2 answers: may read at 3" not in lines


def uses_tokens_as_nonces(patch: pytest.MonkeyPatch) -> None:
    def on_read(core: Core, token: int) -> None:
        if core.is_leader or core.leader_id is None:
            original(core, token)
            return
        core.reads.forwarded[token] = ForwardedRead(
            token, core.leader_id, core.term, core.lease_now
        )
        core.send(core.leader_id, ReadIndex(token))

    original = read_index.on_read
    patch.setattr(read_index, "on_read", on_read)


def test_read_ignores_reply_to_previous_process() -> None:
    assert_detects_bug(read_ignores_earlier_process, uses_tokens_as_nonces)


# -- commits ----------------------------------------------------------------------------------------


def commit_ignores_earlier_term() -> bool:
    """Return whether the leader ignores an acknowledgement from an earlier term."""
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "submit 1 a b", "run 3", "heal", "bond all", "run 3")
    leader = next(
        n for n in transcript.nodes.values() if n.core is not None and n.core.view.is_leader
    )
    assert leader.core is not None
    others = [n for n in transcript.nodes.values() if n is not leader]
    do(transcript, f"submit {leader.name[1:]} c", f"deliver persist={leader.name[1:]}")
    core = leader.core._core
    late = AppendEntriesReply(core.term - 1, True, core.log.last_index, 0)
    me = core.me
    envelope = Envelope(core.cluster_id, others[0].replica, Target(me.store, me.incarnation), late)
    transcript.step(leader, (Received(envelope),))
    return leader.core.view.commit_index < core.log.last_index


def counts_any_term(patch: pytest.MonkeyPatch) -> None:
    def on_append_reply(core: Core, sender: Replica, reply: AppendEntriesReply) -> None:
        original(core, sender, msgspec.structs.replace(reply, term=max(reply.term, core.term)))

    original = step._HANDLERS[AppendEntriesReply]
    patch.setitem(step._HANDLERS, AppendEntriesReply, on_append_reply)


def test_3_5_leader_ignores_acknowledgement_from_earlier_term() -> None:
    assert_detects_bug(commit_ignores_earlier_term, counts_any_term)


# -- requests ---------------------------------------------------------------------------------------


def command_waits_for_bootstrap() -> bool:
    """Return whether a command that arrives during the bootstrap is accepted afterwards."""
    transcript = Transcript()
    do(transcript, "node 1 2 expect=2", "bond all", "tick 1")
    do(transcript, "deliver persist=1 1>2 persist=2 2>1")
    lines: list[str] = []
    for _ in range(20):
        core = transcript._one("1").core
        assert core is not None
        if core.view.is_leader and not core.view.bootstrapped:
            lines += do(transcript, "submit 1 a")
            break
        do(transcript, "deliver persist=1 1>2 persist=2 2>1")
    lines += do(transcript, "deliver", "run 1")
    return any(line.startswith("n1 answers: accepted at") for line in lines)


def drops_queued_commands(patch: pytest.MonkeyPatch) -> None:
    def resubmit(core: Core) -> None:
        core.proposals.deferred = []

    patch.setattr(leader, "retry_deferred", resubmit)


def test_command_during_bootstrap_is_queued() -> None:
    assert_detects_bug(command_waits_for_bootstrap, drops_queued_commands)


def test_leave_is_not_confirmed_by_removal_of_another_replica() -> None:
    """n2 requests the removal of n4 and then its own. The first reply must not confirm the second."""
    transcript = group(1, 2, 3, 4)
    do(transcript, "remove 2 4", "deliver 2>1", "tick 0.01", "leave 2", "deliver 2>1")
    lines = do(transcript, "deliver persist=1 1>3 1>2 persist=3 persist=2 3>1 2>1 1>2")
    assert "n2 reports: left" not in lines
    assert "n2 reports: left" in lines + do(transcript, "deliver", "run 1")

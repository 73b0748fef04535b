"""How long commands wait for a leader that is silent, slow or busy."""

import asyncio
import socket
import time
from typing import Any

from mosaik._util.pacing import Window
from mosaik.errors import Offline, OutcomeUnknown
from mosaik.primitives.position import IndexRange
from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.batching import MAX_INFLIGHT_BYTES
from mosaik.replica.requests.submission import MAX_BATCH_BYTES
from tests.replica.requests.pipeline_harness import A1, B2, PipelineHarness, outcome
from tests.support.members import DISKLESS, Members
from tests.support.probes import port_of
from tests.waiting import until


async def test_silent_leader_makes_outcome_unknown_after_timeout() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.send(A1, now=10.0)
    two = harness.submit("two")
    assert harness.batcher.deadline == 12.0
    harness.send(A1, now=11.9)
    assert outcome(one) is None
    harness.send(A1, now=12.0)
    assert outcome(one) is OutcomeUnknown
    assert outcome(two) is OutcomeUnknown  # It was sent at 11.9, behind the first.


async def test_reply_timeout_restarts_at_each_reply() -> None:
    harness = PipelineHarness()
    calls, tokens = list[Pending[Any]](), list[int]()
    for name in ("one", "two", "three"):
        calls.append(harness.submit(name))
        tokens.append(harness.send(now=0.0))
    harness.send(now=1.5)
    harness.accepted(tokens[0], first=5, term=1, applied=4)
    harness.send(now=1.6)
    harness.send(now=3.5)
    harness.accepted(tokens[1], first=6, term=1, applied=4)
    harness.send(now=3.6)
    harness.apply(5, 1, 1)
    assert [outcome(call) for call in calls] == [5, 6, None]
    assert harness.batcher.deadline == 5.6
    harness.send(now=5.6)
    assert outcome(calls[2]) is OutcomeUnknown


async def test_refusal_of_later_batch_does_not_extend_timeout_of_earlier_one() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.send(now=0.0)
    for now in (0.5, 1.0, 1.5, 1.9):
        more = harness.submit("more")
        harness.refused(harness.send(now=now), "overloaded")
        assert (outcome(one), outcome(more)) == (None, Offline)
    harness.send(now=2.0)
    assert outcome(one) is OutcomeUnknown


async def test_large_message_from_leader_extends_timeout() -> None:
    harness = PipelineHarness()
    for _ in range(1000):
        # With nothing in flight, this uses no extensions.
        harness.in_flight.on_partial_message(A1.peer)
    accepted = harness.submit("accepted")
    harness.accepted(harness.send(now=0.0), first=5, term=1, applied=4)
    sent = harness.submit("sent")
    for now in range(20):
        harness.send(now=now)
        assert (outcome(accepted), outcome(sent)) == (None, None)
        harness.in_flight.on_partial_message(A1.peer)
        harness.send(now=now)
    harness.in_flight.on_partial_message(b"another peer")  # Not the leader.
    harness.send(now=21.0)
    assert (outcome(accepted), outcome(sent)) == (OutcomeUnknown, OutcomeUnknown)


async def test_timeout_extensions_are_limited() -> None:
    harness = PipelineHarness()
    one, now = harness.submit("one"), 0.0
    while outcome(one) is None:
        assert now < 1000
        harness.send(now=now)
        harness.in_flight.on_partial_message(A1.peer)
        now += 0.5
    assert outcome(one) is OutcomeUnknown


async def test_unanswered_bytes_on_link_are_limited() -> None:
    """Otherwise acknowledgements and heartbeats would queue behind them."""
    harness = PipelineHarness()
    harness.batcher._window = Window(MAX_INFLIGHT_BYTES, MAX_INFLIGHT_BYTES)  # As on a fast link.
    for _ in range(40):
        harness.submit("x" * 64 * 1024)
    for answered in range(5):
        while harness.batcher.advance(A1, 0.0):
            pass
        unanswered = harness.leader.batches[answered:]
        assert sum(len(b"".join(payloads)) for _, _, payloads in unanswered) <= 2 * MAX_BATCH_BYTES
        harness.accepted(unanswered[0][1], first=5 + 8 * answered, term=1, applied=4)
    harness.apply(5, *[1] * 40)
    assert harness.pending == 0


async def test_accepted_command_times_out_only_after_leader_change() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.accepted(harness.send(A1, now=0.0), first=5, term=1, applied=4)
    harness.send(A1, now=1000.0)
    assert outcome(one) is None  # The leader is unchanged; its disk may just be slow.
    harness.send(None, now=1001.0)
    harness.send(B2, now=1002.9)
    assert outcome(one) is None
    harness.send(B2, now=1003.0)
    assert outcome(one) is OutcomeUnknown


async def test_accepted_command_times_out_when_nothing_commits() -> None:
    harness = PipelineHarness()
    stuck = harness.submit("stuck")
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    now = 0.0
    while outcome(stuck) is None:
        assert now < 100
        harness.send(now=now)
        now = max(now + 0.1, min(now + 1, harness.batcher.deadline))
    assert outcome(stuck) is OutcomeUnknown
    assert now >= 10, "the limit allows for a slow disk"


async def test_accepted_commands_wait_while_applying_progresses() -> None:
    harness = PipelineHarness()
    many = harness.submit(*[f"c{n}" for n in range(20)])
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    for second in range(20):
        harness.send(now=9.0 * second)
        assert outcome(many) is None
        harness.apply(5 + second, 1)
    assert outcome(many) == IndexRange(5, 24)


async def test_driver_reads_sockets_before_timeouts_after_loop_stall(members: Members) -> None:
    loop, happened = asyncio.get_running_loop(), list[str]()
    group = (await members.start(DISKLESS)).group
    port, (ours, theirs) = port_of(group), socket.socketpair()
    real_step = port.turns.on_turn

    def step() -> None:
        happened.append("a turn")
        real_step()

    def read() -> None:
        ours.recv(1)
        happened.append("a message")

    port.turns.on_turn = step  # records each turn
    loop.add_reader(ours, read)
    theirs.send(b"x")
    time.sleep(max(0.0, port.turns.timer_at - loop.time()) + 0.01)  # Stall the event loop.
    port.wake()
    await until(lambda: len(happened) > 1)
    assert happened[0] == "a message"
    loop.remove_reader(ours)
    ours.close()
    theirs.close()

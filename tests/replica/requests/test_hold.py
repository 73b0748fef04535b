"""Commands that no leader has appended are held and sent again: once, in order, and within limits."""

from typing import Any

import pytest

from mosaik.errors import GroupTerminated, Offline, OutcomeUnknown
from mosaik.primitives.position import Index, IndexRange
from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.submission import MAX_BATCH_COMMANDS
from tests.replica.requests.pipeline_harness import A1, B2, PipelineHarness, outcome

TRANSFER = "leadership is being transferred"


def last_sent(harness: PipelineHarness) -> list[bytes]:
    return harness.leader.batches[-1][2]


@pytest.mark.parametrize("reverse", [False, True], ids=["in order", "reversed"])
async def test_refused_batches_go_to_new_leader_in_order(reverse: bool) -> None:
    harness = PipelineHarness()
    one, first = harness.submit("one"), harness.send()
    two, second = harness.submit("two", "three", feed=True), harness.send()
    four = harness.submit("four")
    for token in sorted((first, second), reverse=reverse):
        harness.send(B2)
        assert len(harness.leader.batches) == 2, "a batch is still unanswered"
        harness.refused(token, TRANSFER, retry=True)
    harness.send(None)
    harness.accepted(harness.send(B2), first=5, term=2, applied=4)
    assert last_sent(harness) == [b"one", b"two", b"three", b"four"]
    harness.apply(5, 2, 2, 2, 2)
    assert [outcome(call) for call in (one, two, four)] == [5, IndexRange(6, 7), 8]
    assert harness.pending == 0


async def test_only_the_refused_slice_of_a_long_batch_is_sent_again() -> None:
    harness = PipelineHarness()
    batch = harness.submit(*[f"c{n}" for n in range(MAX_BATCH_COMMANDS + 2)])
    first, second = harness.send(), harness.send()
    harness.accepted(first, first=5, term=1, applied=4)
    harness.refused(second, TRANSFER, retry=True)
    harness.apply(5, *[1] * MAX_BATCH_COMMANDS, 2)
    harness.accepted(harness.send(B2), first=600, term=2, applied=599)
    assert last_sent(harness) == [b"c512", b"c513"]
    harness.apply(600, 2, 2)
    assert len(batch.result().results) == MAX_BATCH_COMMANDS + 2


async def test_partly_accepted_batch_is_outcome_unknown_when_its_rest_times_out() -> None:
    harness = PipelineHarness()
    batch = harness.submit(*[f"c{n}" for n in range(MAX_BATCH_COMMANDS + 2)])
    first, second = harness.send(), harness.send()
    harness.accepted(first, first=5, term=1, applied=4)
    harness.refused(second, TRANSFER, retry=True)
    harness.apply(5, *[1] * MAX_BATCH_COMMANDS)
    harness.send(None, now=0.0)
    harness.send(None, now=2.0)
    assert outcome(batch) is OutcomeUnknown


async def test_same_leader_is_retried_after_pause_with_one_batch_at_a_time() -> None:
    harness = PipelineHarness()
    one = harness.submit("one", feed=True)
    harness.refused(harness.send(), TRANSFER, retry=True)
    harness.send()
    assert len(harness.leader.batches) == 1
    retry = harness.send(now=harness.batcher.deadline)
    harness.submit("two")
    harness.send(now=1.0)
    assert last_sent(harness) == [b"one"]
    harness.accepted(retry, first=5, term=1, applied=4)
    harness.send(now=1.0)
    assert (outcome(one), last_sent(harness)) == (Index(5), [b"two"])


async def test_repeated_refusals_end_in_offline_after_the_timeout() -> None:
    harness = PipelineHarness()
    one, now = harness.submit("one"), 0.0
    token = harness.send()
    while outcome(one) is None:
        assert now <= 2.0
        harness.refused(token, TRANSFER, retry=True)
        harness.send(now=now)
        now = harness.batcher.deadline
        token = harness.send(now=now)
    assert (outcome(one), now) == (Offline, 2.0)
    assert TRANSFER in str(one.exception())
    sent = len(harness.leader.batches)
    harness.send(B2, now=3.0)
    assert len(harness.leader.batches) == sent, "an Offline command is never sent"


async def test_refused_command_is_not_resent_after_a_later_one_was_accepted() -> None:
    """The transfer failed between two batches. Resending the first would reverse their order."""
    harness = PipelineHarness()
    one, first = harness.submit("one"), harness.send()
    two, second = harness.submit("two"), harness.send()
    harness.refused(first, TRANSFER, retry=True)
    harness.accepted(second, first=5, term=1, applied=4)
    harness.send(now=1.0)
    assert (outcome(one), outcome(two), len(harness.leader.batches)) == (Offline, OutcomeUnknown, 2)


async def test_batch_behind_failed_one_is_not_held() -> None:
    harness = PipelineHarness()
    calls, tokens = list[Pending[Any]](), list[int]()
    for name in ("one", "two", "three"):
        calls.append(harness.submit(name))
        tokens.append(harness.send())
    harness.refused(tokens[0], TRANSFER, retry=True)
    harness.refused(tokens[2], "overloaded")  # Fails the held command too.
    harness.refused(tokens[1], TRANSFER, retry=True)
    assert [outcome(call) for call in calls] == [Offline] * 3


async def test_unanswered_batch_is_resent_after_leader_goodbye() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.send()
    harness.in_flight.on_goodbye(B2.peer)
    harness.send(B2)
    assert len(harness.leader.batches) == 1, "another peer's goodbye proves nothing"
    harness.in_flight.on_goodbye(A1.peer)
    harness.in_flight.on_disconnected(A1.peer)
    harness.accepted(harness.send(B2), first=5, term=2, applied=4)
    harness.apply(5, 2)
    assert outcome(one) == 5


async def test_cancelling_a_held_call_keeps_its_place() -> None:
    harness = PipelineHarness()
    one, two = harness.submit("one"), harness.submit("two")
    harness.refused(harness.send(), TRANSFER, retry=True)
    one.cancel()
    harness.accepted(harness.send(B2), first=5, term=2, applied=4)
    harness.apply(5, 2, 2)
    assert (last_sent(harness), outcome(two)) == ([b"one", b"two"], 6)


async def test_held_commands_fail_at_once_when_the_disk_is_full_or_the_group_ends() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.refused(harness.send(), TRANSFER, retry=True)
    harness.batcher.advance(B2, 0.0, "disk full")
    two = harness.submit("two")
    harness.refused(harness.send(), TRANSFER, retry=True)
    harness.in_flight.fail_all(lambda: GroupTerminated("over"))
    assert (outcome(one), outcome(two), harness.pending) == (Offline, GroupTerminated, 0)


async def test_accepted_command_waits_while_a_lagging_node_applies_the_log() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.accepted(harness.send(), first=15, term=1, applied=4)
    for second in range(11):
        harness.send(B2, now=second)
        harness.apply(5 + second, 1)
    assert outcome(one) == 15


async def test_applying_waits_briefly_for_reply_of_former_leader() -> None:
    harness = PipelineHarness()
    harness.submit("one")
    token = harness.send()
    assert harness.in_flight.apply_from(A1, 1.0) == 1.0
    assert harness.in_flight.apply_from(B2, 1.0) == harness.in_flight.apply_from(B2, 1.6) == 1.5
    harness.accepted(token, first=5, term=1, applied=4)
    assert harness.in_flight.apply_from(B2, 1.1) == 1.1

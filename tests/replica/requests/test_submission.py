"""Tests of requests whose commands each have their own outcome."""

import asyncio
from typing import Any

import pytest

from mosaik.errors import Offline, OutcomeUnknown, Rejected
from mosaik.machines import Counter
from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.batching import (
    BUSY_COMMANDS,
    FILLED_COMMANDS,
    MAX_FILL_DELAY,
)
from mosaik.replica.requests.submission import (
    _MAX_JOINED_BYTES,
    APPLICATION,
    MAX_BATCH_COMMANDS,
    RENEWALS,
    Outcomes,
    Submission,
    resolve_each,
)
from tests.replica.requests.pipeline_harness import A1, PipelineHarness, outcome
from tests.support.members import DISKLESS, Members


def submit(harness: PipelineHarness, count: int) -> list[Outcomes]:
    reported: list[Outcomes] = []
    harness.enqueue(Submission([], [b"x"] * count, [], lambda _, each: reported.append(each)))
    return reported


def summary(reported: list[Outcomes]) -> list[tuple[int, int, Any]]:
    return [
        (each.start, each.stop, type(each.error(())) if each.error else each.results)
        for each in reported
    ]


async def test_independent_commands_cut_by_new_term_are_applied_then_offline() -> None:
    harness = PipelineHarness()
    reported = submit(harness, 4)
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    harness.apply(5, 1)
    harness.apply(6, 1, 2)
    assert summary(reported) == [(0, 1, ["r5"]), (1, 2, ["r6"]), (2, 4, Offline)]
    assert [each.first for each in reported] == [5, 6, 0]


async def test_independent_commands_keep_applied_prefix_when_rest_is_unknown() -> None:
    harness = PipelineHarness()
    reported = submit(harness, 3)
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    harness.apply(5, 1)
    harness.in_flight.mark_all_unknown("silence")
    assert summary(reported) == [(0, 1, ["r5"]), (1, 3, OutcomeUnknown)]


async def test_independent_commands_are_not_split_to_fill_a_batch() -> None:
    harness = PipelineHarness()
    submit(harness, 2)
    submit(harness, MAX_BATCH_COMMANDS - 1)
    harness.send()
    harness.send()
    assert [len(batch) for *_, batch in harness.leader.batches] == [2, MAX_BATCH_COMMANDS - 1]


@pytest.mark.parametrize("count", [1, 2 * MAX_BATCH_COMMANDS + 1])
async def test_submit_each_reports_every_result_once(members: Members, count: int) -> None:
    group = (await members.start(DISKLESS)).group
    requests = group._requests
    reported: list[Outcomes] = []
    requests.submit_each(requests.codec.encode([Counter.Increment(1)] * count), reported.append)
    await asyncio.gather(*requests.unfinished())
    positions = [pair for each in reported for pair in enumerate(each.results, each.start + 1)]
    assert positions == [(number, number) for number in range(1, count + 1)]


def execute(harness: PipelineHarness, payload: bytes) -> Pending[Any]:
    """Submit a command as `Group.execute` does."""
    pending: Pending[Any] = Pending()
    if not harness.queue.join_last(APPLICATION, None, payload, payload, pending):
        calls = Submission([payload], [payload], [pending], resolve_each)
        calls.is_open = True
        harness.enqueue(calls)
    return pending


async def test_calls_that_share_a_request_have_their_own_outcomes() -> None:
    harness = PipelineHarness()
    cancelled, rejected, applied, *lost = [execute(harness, bytes([n])) for n in range(5)]
    assert len(harness.in_flight.requests()) == 1
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    cancelled.cancel()
    harness.in_flight.on_applied(5, 1, [None, Rejected("no")])
    harness.apply(7, 1, 2)
    assert (outcome(rejected), outcome(applied), applied.result().result) == (Rejected, 7, "r7")
    errors = [each.exception() for each in lost]
    assert [each.commands for each in errors if isinstance(each, Offline)] == [[b"\3"], [b"\4"]]
    assert harness.pending == 0


@pytest.mark.parametrize(("size", "count"), [(1, MAX_BATCH_COMMANDS), (_MAX_JOINED_BYTES // 2, 2)])
async def test_calls_share_a_request_only_up_to_one_batch(size: int, count: int) -> None:
    harness = PipelineHarness()
    for _ in range(count + 1):
        execute(harness, bytes(size))
    assert [len(each.payloads) for each in harness.in_flight.requests()] == [count, 1]


async def test_call_does_not_overtake_a_later_request() -> None:
    harness = PipelineHarness()
    execute(harness, b"one")
    harness.submit("two", "three")
    execute(harness, b"four")
    harness.send()
    assert harness.leader.batches[0][2] == [b"one", b"two", b"three", b"four"]


async def test_urgent_request_passes_a_full_window_and_refused_commands_are_resent_once() -> None:
    harness = PipelineHarness()
    harness.submit(*(letter * 128 * 1024 for letter in "abcd"), "e")
    first = harness.send()
    urgent = Submission(["u"], [b"u"], [Pending()], resolve_each)
    urgent.source = RENEWALS
    harness.enqueue(urgent)
    second = harness.send()
    assert harness.leader.batches[1][2] == [b"u"]
    for token in (first, second):
        harness.in_flight.on_refused(A1.peer, token, "not now", retry=True)
    harness.queue.requeue()
    assert [len(each.payloads) for each in harness.queue.requests] == [1, 5]


def busy_harness(inflight: int = BUSY_COMMANDS) -> PipelineHarness:
    """Return a pipeline with one accepted batch from index 1 on, and one queued command."""
    harness = PipelineHarness()
    submit(harness, inflight)
    harness.accepted(harness.send(), first=1, term=1, applied=0)
    harness.submit("one")
    return harness


def sizes_after_turn(harness: PipelineHarness, now: float = 0.0) -> list[int]:
    harness.send(now=now)
    return [len(batch) for *_, batch in harness.leader.batches[1:]]


async def test_small_batch_is_sent_at_once_unless_many_commands_are_in_flight() -> None:
    assert sizes_after_turn(busy_harness(BUSY_COMMANDS - 1)) == [1]
    assert sizes_after_turn(busy_harness()) == []


async def test_busy_pipeline_sends_when_as_many_are_queued_as_in_flight() -> None:
    harness = busy_harness()
    submit(harness, BUSY_COMMANDS - 2)
    assert sizes_after_turn(harness) == []
    harness.apply(1, 1)
    assert sizes_after_turn(harness) == [BUSY_COMMANDS - 1]


async def test_busy_pipeline_sends_small_batch_at_its_deadline() -> None:
    harness = busy_harness()
    assert sizes_after_turn(harness, 1.0) == []
    assert harness.batcher.deadline == 1.0 + MAX_FILL_DELAY
    assert sizes_after_turn(harness, harness.batcher.deadline) == [1]


async def test_busy_pipeline_does_not_delay_feed() -> None:
    harness = busy_harness()
    harness.submit("two", feed=True)
    assert sizes_after_turn(harness) == [2]


async def test_batch_of_filled_size_does_not_wait_for_larger_one_in_flight() -> None:
    harness = busy_harness(2 * FILLED_COMMANDS)
    submit(harness, FILLED_COMMANDS - 2)
    assert sizes_after_turn(harness) == []
    submit(harness, 1)
    assert sizes_after_turn(harness) == [FILLED_COMMANDS]

"""Calls of ``feed`` that share a request end exactly as calls with a request each would."""

import asyncio
from collections.abc import Callable
from itertools import product
from typing import Any, Final

import pytest

from mosaik.errors import Offline
from mosaik.machines import Counter
from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.submission import APPLICATION, Submission, resolve_feeds
from tests.replica.requests.pipeline_harness import A1, B2, PipelineHarness, outcome
from tests.support.members import STABLE, Members
from tests.support.probes import requests_of

NAMES: Final = "abcde"
#: What can happen after the leader has accepted a prefix. Each gets the token of the first batch.
EVENTS: Final[dict[str, Callable[[PipelineHarness, int], object]]] = {
    "accepts one more": lambda it, token: it.accepted(token, first=9, term=1, applied=2, count=1),
    "accepts the rest": lambda it, _: it.accepted(it.leader.token, first=20, term=1, applied=2),
    "asks for a retry": lambda it, token: it.refused(token, "transfer", retry=True),
    "refuses": lambda it, token: it.refused(token, "invalid"),
    "applied": lambda it, _: it.apply(3, 1, 1),
    "overwritten": lambda it, _: it.apply(3, 2),
    "link breaks": lambda it, _: it.in_flight.on_disconnected(A1.peer),
    "sent again": lambda it, _: it.send(A1, now=0.1),
    "new leader": lambda it, _: it.send(B2),
    "no leader in time": lambda it, _: it.in_flight.reject_queued("no leader"),
    "timeout": lambda it, _: it.send(A1, now=100),
}


def feed_shared(harness: PipelineHarness, name: str) -> Pending[Any]:
    pending: Pending[Any] = Pending()
    if not harness.queue.join_last(APPLICATION, None, name, name.encode(), pending):
        request = Submission([name], [name.encode()], [pending], resolve_feeds, is_feed=True)
        request.is_open = True
        harness.enqueue(request)
    return pending


def observe(events: tuple[str, ...], prefix: int, *, is_shared: bool) -> object:
    """Return all that the callers, the leader and the metrics see of one course of events."""
    harness = PipelineHarness()
    calls = [
        feed_shared(harness, name) if is_shared else harness.submit(name, feed=True)
        for name in NAMES
    ]
    assert len(harness.queue.requests) == (1 if is_shared else len(NAMES))
    token = harness.send()
    harness.accepted(token, first=3, term=1, applied=2, count=prefix)
    for event in events:
        EVENTS[event](harness, token)
    ends = [(outcome(each), repr(each.done() and each.exception())) for each in calls]
    return ends, harness.leader.batches, harness.pending, harness.activity.counters


@pytest.mark.slow
async def test_leader_that_accepts_a_prefix_gives_the_outcomes_of_separate_requests() -> None:
    for prefix, events in product([1, 2, 4], product(EVENTS, repeat=3)):
        shared = observe(events, prefix, is_shared=True)
        assert shared == observe(events, prefix, is_shared=False), (prefix, events)


async def test_each_error_hands_back_only_its_own_command() -> None:
    harness = PipelineHarness()
    cancelled, *calls = [feed_shared(harness, name) for name in "abc"]
    cancelled.cancel()
    harness.refused(harness.send(), "invalid")
    errors = [each.exception() for each in calls]
    assert [each.commands for each in errors if isinstance(each, Offline)] == [["b"], ["c"]]


@pytest.mark.slow
@pytest.mark.parametrize("caller", [0, 1], ids=["leader", "follower"])
async def test_feeds_share_a_request_and_keep_their_order_among_other_calls(
    members: Members, caller: int
) -> None:
    group = (await members.form(3, STABLE))[caller].group
    one = Counter.Increment(1)
    calls: list[Pending[Any]] = [group.feed(one) for _ in range(100)]
    assert len(requests_of(group)._queue.requests) == 1
    executed = group.execute(one)
    calls += [executed, *(group.feed(one) for _ in range(3))]
    indices = await asyncio.gather(*calls)
    assert indices == [*range(indices[0], indices[0] + 104)]
    assert (await executed).result == 101
    assert await group.query(Counter.Value()) == 104

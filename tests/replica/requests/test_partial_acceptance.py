"""A leader that appends a batch in parts."""

from typing import Any

from mosaik.errors import Offline, OutcomeUnknown
from mosaik.protocol.calls.results import Pending
from mosaik.replica.requests.submission import Submission, resolve_each
from tests.replica.requests.pipeline_harness import A1, B2, PipelineHarness, outcome


async def test_parts_with_a_foreign_entry_between_them_get_their_own_results() -> None:
    harness = PipelineHarness()
    batch = harness.submit("a", "b", "c")
    token = harness.send()
    harness.accepted(token, first=3, term=1, applied=2, count=2)
    harness.accepted(token, first=6, term=1, applied=2, count=1)
    harness.apply(3, 1, 1, 1, 1)
    assert list(outcome(batch).results) == ["r3", "r4", "r6"]
    assert (harness.pending, harness.in_flight.size, harness.in_flight.size_unanswered) == (0, 0, 0)


async def test_refused_rest_goes_to_the_next_leader_after_the_accepted_part_is_applied() -> None:
    harness = PipelineHarness()
    harness.submit("a", "long", "c", feed=True)
    token = harness.send()
    harness.accepted(token, first=3, term=1, applied=2, count=1)
    harness.refused(token, "transfer", retry=True)
    assert harness.send(B2) == token
    harness.apply(3, 1)
    harness.send(B2)
    assert harness.leader.batches[-1][2] == [b"long", b"c"]
    assert harness.queue.size == 0


async def test_accepted_part_is_never_reported_as_not_applied() -> None:
    harness = PipelineHarness()
    futures: list[Pending[Any]] = [Pending(), Pending()]
    harness.enqueue(Submission(["a", "b"], [b"a", b"b"], futures, resolve_each))
    later = harness.submit("c")
    token = harness.send()
    harness.accepted(token, first=3, term=1, applied=2, count=1)
    harness.refused(token, "transfer", retry=True)
    harness.in_flight.reject_queued("no leader")
    assert [*map(outcome, [*futures, later])] == [OutcomeUnknown, OutcomeUnknown, Offline]


async def test_each_part_restarts_the_timeout_of_the_rest() -> None:
    harness = PipelineHarness()
    batch = harness.submit("a", "b", "c")
    token = harness.send()
    for index in 1, 2, 3:
        harness.accepted(token, first=index, term=1, applied=index - 1, count=1)
        harness.apply(index, 1)
        harness.send(A1, now=1.5 * index)
    assert list(outcome(batch).results) == ["r1", "r2", "r3"]


async def test_batch_waits_for_as_long_as_its_leader_commits_the_commands_of_others() -> None:
    harness = PipelineHarness()
    batch = harness.submit("a", feed=True)
    harness.send()
    for index in 1, 2, 3:
        harness.apply(index, 1)
        harness.send(A1, now=1.5 * index)
    assert not batch.done()
    harness.send(A1, now=7)
    assert outcome(batch) is OutcomeUnknown

"""The order and outcome of commands in the proposal pipeline."""

import asyncio
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import pytest

from mosaik.errors import CodecError, GroupTerminated, Offline, OutcomeUnknown
from mosaik.primitives.position import Applied, Index, IndexRange
from mosaik.protocol.calls.command_codec import VALIDATED_PER_TURN
from mosaik.protocol.calls.results import AppliedRange, Pending
from mosaik.replica.port import LeaderTerm
from mosaik.replica.requests.batching import (
    MAX_FILL_DELAY,
)
from mosaik.replica.requests.outcomes import InFlight
from mosaik.replica.requests.submission import (
    MAX_BATCH_BYTES,
    MAX_BATCH_COMMANDS,
    Submission,
    resolve_whole,
)
from tests.replica.requests.pipeline_harness import A1, B2, PipelineHarness, outcome
from tests.waiting import turns


async def test_command_resolves_when_its_entry_is_applied() -> None:
    harness = PipelineHarness()
    one, two = harness.submit("one"), harness.submit("two")
    token = harness.send()
    assert harness.leader.batches == [(A1, token, [b"one", b"two"])]
    harness.accepted(token, first=5, term=1, applied=4)
    assert outcome(one) is None
    harness.apply(5, 1)
    assert outcome(one) == 5
    assert isinstance(one.result(), Applied)
    assert one.result().result == "r5"
    assert outcome(two) is None
    harness.apply(6, 1)
    assert outcome(two) == 6
    assert harness.pending == 0


@pytest.mark.parametrize(
    ("restored", "expected"), [(49, 50), (50, OutcomeUnknown), (100, OutcomeUnknown)]
)
async def test_command_has_unknown_outcome_if_snapshot_skips_it(
    restored: int, expected: Any
) -> None:
    harness = PipelineHarness()
    pending = harness.submit("one")
    harness.accepted(harness.send(), first=50, term=1, applied=4)
    harness.in_flight.on_restored(restored)
    harness.apply(restored + 1, 1)
    assert outcome(pending) == expected


async def test_command_replaced_by_higher_term_is_offline() -> None:
    harness = PipelineHarness()
    one, two = harness.submit("one"), harness.submit("two")
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    harness.apply(5, 1, 2)
    assert outcome(one) == 5
    assert outcome(two) is Offline
    assert two.exception().commands == ["two"]  # type: ignore[union-attr]  # it is an `Offline`


async def test_planted_bug_ignoring_term_reports_false_success() -> None:
    class TrustsTheIndex(InFlight):
        def on_applied(self, first: int, term: int, results: Sequence[Any]) -> None:
            super().on_applied(first, 1, results)

    harness = PipelineHarness(TrustsTheIndex)
    one = harness.submit("one")
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    harness.apply(5, 2)  # Another leader's entry.
    assert outcome(one) == 5


async def test_command_replaced_by_lower_term_is_offline() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.accepted(harness.send(B2), first=5, term=2, applied=4)
    harness.apply(5, 1)
    assert outcome(one) is Offline


@pytest.mark.parametrize(
    ("first", "term"), [(4, 1), (5, 2)], ids=["at an index that was applied", "of another term"]
)
async def test_late_reply_makes_outcome_unknown(first: int, term: int) -> None:
    harness = PipelineHarness()
    one, behind = harness.submit("one"), harness.submit("behind")
    token = harness.send()
    harness.accepted(token, first=first, term=term, applied=4)
    harness.apply(5, 1, 1)
    assert (outcome(one), outcome(behind)) == (OutcomeUnknown, OutcomeUnknown)


async def test_planted_bug_accepting_late_reply_rejects_applied_command() -> None:
    """The command may have been applied before the reply arrived, so `Offline` would be false."""

    class Hasty(InFlight):
        def on_accepted(
            self, peer: bytes, token: int, first: int, term: int, count: int, applied: int
        ) -> None:
            super().on_accepted(peer, token, first, term, count, applied=first - 1)

    harness = PipelineHarness(Hasty)
    one = harness.submit("one")
    harness.accepted(harness.send(), first=4, term=1, applied=4)
    harness.apply(5, 1)
    assert outcome(one) is Offline


async def test_reply_from_peer_other_than_leader_is_ignored() -> None:
    """Tokens are easy to guess. Any member could otherwise claim that another entry is this command."""
    harness = PipelineHarness()
    one = harness.submit("one")
    token = harness.send()
    harness.in_flight.on_accepted(b"another peer", token, 3, 1, 1, 2)
    harness.in_flight.on_refused(b"another peer", token, "no")
    harness.apply(3, 1)
    assert outcome(one) is None
    harness.accepted(token, first=4, term=1, applied=3)
    harness.apply(4, 1)
    assert outcome(one) == 4


async def test_earlier_entries_do_not_decide_command() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.accepted(harness.send(B2), first=5, term=2, applied=2)
    harness.apply(3, 1, 2)
    assert outcome(one) is None
    harness.apply(5, 2)
    assert outcome(one) == 5


async def test_refusal_rejects_command_and_all_queued_behind_it() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    first = harness.send()
    two = harness.submit("two")
    second = harness.send()
    three = harness.submit("three")
    harness.refused(first, "not the leader")
    assert outcome(one) is Offline
    assert outcome(three) is Offline  # It was submitted before the refusal arrived.
    assert outcome(two) is None
    harness.refused(second, "not the leader")
    assert outcome(two) is Offline


async def test_batch_accepted_after_refusal_is_outcome_unknown() -> None:
    """A leader refuses commands during a transfer. If that fails, it keeps leading in the same term."""
    harness = PipelineHarness()
    one = harness.submit("one")
    first = harness.send()
    two = harness.submit("two")
    second = harness.send()
    harness.refused(first, "leadership is being transferred")
    harness.accepted(second, first=5, term=1, applied=4)
    harness.apply(5, 1)
    assert outcome(one) is Offline
    assert outcome(two) is OutcomeUnknown


async def test_refusal_that_overtakes_acceptance_fails_only_later_commands() -> None:
    """A leader refuses excess or invalid batches at once, while earlier ones are still queued."""
    harness = PipelineHarness()
    calls, tokens = list[Pending[Any]](), list[int]()
    for name in ("one", "two", "three"):
        calls.append(harness.submit(name))
        tokens.append(harness.send())
    harness.refused(tokens[1], "overloaded")
    assert [outcome(call) for call in calls] == [None, Offline, None]
    for first, at in enumerate((0, 2), 5):
        harness.accepted(tokens[at], first=first, term=1, applied=4)
    harness.apply(5, 1, 1)
    assert [outcome(call) for call in calls] == [5, Offline, OutcomeUnknown]


async def test_command_submitted_behind_failing_batch_fails_too() -> None:
    """Otherwise a retry of the first command would be applied after the later one."""
    harness = PipelineHarness()
    harness.submit("one")
    refused = harness.send()
    two = harness.submit("two")
    failing = harness.send()
    harness.refused(refused, "leadership is being transferred")
    three = harness.submit("three")
    harness.send()
    assert len(harness.leader.batches) == 2, "the third command is not sent"
    harness.accepted(failing, first=5, term=1, applied=4)
    assert (outcome(two), outcome(three)) == (OutcomeUnknown, Offline)
    four = harness.submit("four")
    harness.accepted(harness.send(), first=6, term=1, applied=5)
    harness.apply(6, 1)
    assert outcome(four) == 6


async def test_planted_bug_not_failing_later_batches_breaks_order() -> None:
    class FailsNothingLater(InFlight):
        def _fail_later(self, failed: object, reason: str) -> None:
            """Fail nothing."""

    harness = PipelineHarness(FailsNothingLater)
    one = harness.submit("one")
    first = harness.send()
    two = harness.submit("two")
    second = harness.send()
    harness.refused(first, "leadership is being transferred")
    harness.accepted(second, first=5, term=1, applied=4)
    harness.apply(5, 1)
    assert (outcome(one), outcome(two)) == (Offline, 5)


async def test_new_leader_gets_no_batch_until_old_batches_are_decided() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.accepted(harness.send(A1), first=5, term=1, applied=4)
    two = harness.submit("two")
    harness.send(B2)
    assert len(harness.leader.batches) == 1
    harness.apply(5, 1)
    harness.send(B2)
    assert (outcome(one), outcome(two)) == (5, None)
    assert harness.leader.batches[-1][0] == B2


async def test_queued_command_fails_when_earlier_one_is_replaced() -> None:
    harness = PipelineHarness()
    harness.submit("one")
    harness.accepted(harness.send(A1), first=5, term=1, applied=4)
    two = harness.submit("two")
    harness.send(B2)
    harness.apply(5, 2)
    assert outcome(two) is Offline
    assert len(harness.leader.batches) == 1


async def test_broken_link_fails_only_unanswered_and_queued_commands() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    two = harness.submit("two")
    harness.send()
    three = harness.submit("three")
    harness.in_flight.on_disconnected(b"another peer")
    assert outcome(two) is None
    harness.in_flight.on_disconnected(b"a")
    assert (outcome(one), outcome(two), outcome(three)) == (None, OutcomeUnknown, Offline)
    harness.apply(5, 1)
    assert outcome(one) == 5


@pytest.mark.parametrize("leadership", [None, A1], ids=["no leader", "unreachable leader"])
async def test_command_without_a_reachable_leader_is_offline_after_the_timeout(
    leadership: LeaderTerm | None,
) -> None:
    harness = PipelineHarness()
    harness.leader.reachable = False
    one, now = harness.submit("one"), 10.0
    while outcome(one) is None:
        while harness.batcher.advance(leadership, now):
            pass
        last, now = now, harness.batcher.deadline
        assert last < now
        assert (outcome(one) is Offline) == (last == 12.0)
    assert harness.leader.batches == []
    assert harness.pending == 0


async def test_feed_resolves_when_leader_has_appended() -> None:
    harness = PipelineHarness()
    one, many = harness.submit("one", feed=True), harness.submit("two", "three", feed=True)
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    assert (outcome(one), outcome(many)) == (Index(5), IndexRange(6, 7))


async def test_execute_many_resolves_to_range_and_results() -> None:
    harness = PipelineHarness()
    batch = harness.submit("one", "two", "three")
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    harness.apply(5, 1, 1)
    assert outcome(batch) is None
    harness.apply(7, 1)
    assert outcome(batch) == IndexRange(5, 7)
    assert isinstance(batch.result(), AppliedRange)
    assert batch.result().results == ["r5", "r6", "r7"]


async def test_partly_applied_request_is_outcome_unknown() -> None:
    harness = PipelineHarness()
    batch = harness.submit("one", "two", "three")
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    harness.apply(5, 1, 2)
    assert outcome(batch) is OutcomeUnknown


async def test_partly_accepted_request_is_outcome_unknown() -> None:
    harness = PipelineHarness()
    batch = harness.submit(*[f"c{n}" for n in range(MAX_BATCH_COMMANDS + 1)])
    first = harness.send()
    second = harness.send()
    harness.accepted(first, first=5, term=1, applied=4)
    harness.refused(second, "no")
    assert outcome(batch) is OutcomeUnknown


async def test_refused_request_with_unanswered_slice_is_outcome_unknown() -> None:
    harness = PipelineHarness()
    batch = harness.submit(*[f"c{n}" for n in range(3 * MAX_BATCH_COMMANDS)])
    first, second = harness.send(), harness.send()
    harness.refused(first, "leadership is being transferred")
    harness.accepted(second, first=5, term=1, applied=4)
    assert outcome(batch) is OutcomeUnknown


async def test_wholly_refused_request_is_offline() -> None:
    harness = PipelineHarness()
    batch = harness.submit(*[f"c{n}" for n in range(MAX_BATCH_COMMANDS)])
    harness.refused(harness.send(), "no")
    assert outcome(batch) is Offline


def submit_long(
    harness: PipelineHarness, commands: list[str], validated: list[str]
) -> Pending[Any]:
    """Submit a partly validated request. ``validated`` collects the commands validated later."""
    pending: Pending[Any] = Pending(loop=asyncio.get_running_loop())

    def validate(commands: Sequence[str], payloads: Sequence[bytes], start: int) -> int:
        assert [each.encode() for each in commands] == payloads
        some = commands[start : start + VALIDATED_PER_TURN]
        if "bad" in some:
            raise CodecError("bad")
        validated.extend(some)
        return start + len(some)

    payloads = [each.encode() for each in commands]
    harness.enqueue(
        Submission(
            commands,
            payloads,
            [pending],
            resolve_whole(many=True, feed=False),
            is_whole=True,
            validate=validate,
            validated=VALIDATED_PER_TURN,
        )
    )
    return pending


async def test_long_request_is_validated_over_several_turns_and_keeps_order() -> None:
    harness = PipelineHarness()
    commands, validated = [f"c{n}" for n in range(3 * VALIDATED_PER_TURN)], list[str]()
    harness.submit("before")
    submit_long(harness, commands, validated)
    harness.submit("after")
    progress = [0]
    while harness.batcher.advance(A1, 0.0):
        progress.append(len(validated))
        if len(validated) < 2 * VALIDATED_PER_TURN:
            assert len(harness.leader.batches) == 1, "nothing is sent before all are validated"
    assert max(b - a for a, b in pairwise(progress)) == VALIDATED_PER_TURN
    harness.send(now=MAX_FILL_DELAY)  # The last command does not fill a batch.
    sent = [payload for _, _, payloads in harness.leader.batches for payload in payloads]
    assert sent == [b"before", *(each.encode() for each in commands), b"after"]


async def test_invalid_command_rejects_long_request_and_later_ones() -> None:
    harness = PipelineHarness()
    before = harness.submit("before")
    batch = submit_long(harness, [f"c{n}" for n in range(2 * VALIDATED_PER_TURN)] + ["bad"], [])
    after = harness.submit("after")
    while harness.batcher.advance(A1, 0.0):
        pass
    assert (outcome(before), outcome(batch), outcome(after)) == (None, CodecError, Offline)
    assert [payloads for _, _, payloads in harness.leader.batches] == [[b"before"]]
    assert harness.pending == 1


@pytest.mark.parametrize(("count", "size"), [(MAX_BATCH_COMMANDS, 1), (6, MAX_BATCH_BYTES // 10)])
async def test_request_that_fits_one_batch_is_not_split(count: int, size: int) -> None:
    harness = PipelineHarness()
    for _ in range(5):
        harness.submit("x" * size)
    batch = ["y" * size] * count
    harness.submit(*batch)
    harness.submit("after")
    while harness.batcher.advance(A1, 0.0):
        pass
    assert [len(payloads) for _, _, payloads in harness.leader.batches][:2] in (
        [5, count],
        [5, count + 1],
    )


async def test_reject_all_makes_every_command_offline() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    two = harness.submit("two")
    harness.in_flight.reject_all("abandoned")
    assert (outcome(one), outcome(two)) == (Offline, Offline)


async def test_fail_all_raises_error_for_every_command() -> None:
    harness = PipelineHarness()
    one = harness.submit("one")
    harness.send()
    two = harness.submit("two")
    harness.in_flight.fail_all(lambda: GroupTerminated("over"))
    assert (outcome(one), outcome(two)) == (GroupTerminated, GroupTerminated)
    assert harness.pending == 0


async def test_cancelled_request_does_not_affect_others() -> None:
    harness = PipelineHarness()
    one, two = harness.submit("one"), harness.submit("two")
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    one.cancel()
    harness.apply(5, 1, 1)
    assert outcome(two) == 6


async def test_pending_can_be_awaited_as_a_task_and_as_a_future() -> None:
    harness = PipelineHarness()
    one, two = harness.submit("one"), harness.submit("two")
    task = asyncio.create_task(one)
    harness.accepted(harness.send(), first=5, term=1, applied=4)
    harness.apply(5, 1, 1)
    assert await task == 5
    assert await asyncio.wait_for(two, 1) == 6
    abandoned = harness.submit("three")
    waiting = asyncio.create_task(abandoned)
    await turns()
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting

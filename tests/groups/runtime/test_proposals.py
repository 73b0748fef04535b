"""Order and outcome of commands, with the leader and the log played by the test."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import pytest

from mosaik.errors import CodecError, GroupTerminated, Offline, OutcomeUnknown
from mosaik.groups.results import AppliedRange, Pending
from mosaik.groups.runtime.proposals import (
    MAX_BATCH_BYTES,
    MAX_BATCH_COMMANDS,
    LeaderTerm,
    ProposalPipeline,
)
from mosaik.groups.runtime.request import VALIDATED_PER_TURN, WriteRequest
from mosaik.primitives.entry import Entry, seal
from mosaik.primitives.position import Applied, Index, IndexRange
from tests.groups.runtime.pipeline_harness import A1, B2, Scene, outcome
from tests.waiting import turns


async def test_a_command_is_done_when_its_own_entry_is_applied() -> None:
    scene = Scene()
    one, two = scene.give("one"), scene.give("two")
    token = scene.send()
    assert scene.leader.flights == [(A1, token, [b"one", b"two"])]
    scene.accepted(token, first=5, term=1, applied=4)
    assert outcome(one) is None
    scene.land(5, 1)
    assert outcome(one) == 5
    assert isinstance(one.result(), Applied)
    assert one.result().result == "r5"
    assert outcome(two) is None
    scene.land(6, 1)
    assert outcome(two) == 6
    assert len(scene.pipeline) == 0


async def test_another_entry_in_its_place_is_no_success() -> None:
    scene = Scene()
    one, two = scene.give("one"), scene.give("two")
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    scene.land(5, 1, 2)
    assert outcome(one) == 5
    assert outcome(two) is Offline
    assert two.exception().commands == ["two"]  # type: ignore[union-attr]  # it is an `Offline`


async def test_the_planted_bug_that_trusts_the_index_reports_a_false_success() -> None:
    class TrustsTheIndex(ProposalPipeline):
        def on_applied(self, entries: Sequence[Entry[Any]], results: Sequence[Any]) -> None:
            same = [seal(e.kind, e.index, 1, 0, b"", 0) for e in entries]
            super().on_applied(same, results)

    scene = Scene(TrustsTheIndex)
    one = scene.give("one")
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    scene.land(5, 2)  # somebody else's command
    assert outcome(one) == 5


async def test_an_entry_of_an_older_term_in_its_place_is_no_success() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.accepted(scene.send(B2), first=5, term=2, applied=4)
    scene.land(5, 1)
    assert outcome(one) is Offline


@pytest.mark.parametrize(
    ("first", "term"), [(4, 1), (5, 2)], ids=["at an index that was applied", "of another term"]
)
async def test_an_answer_that_comes_too_late_to_tell_leaves_the_outcome_unknown(
    first: int, term: int
) -> None:
    scene = Scene()
    one, behind = scene.give("one"), scene.give("behind")
    token = scene.send()
    scene.accepted(token, first=first, term=term, applied=4)
    scene.land(5, 1, 1)
    assert (outcome(one), outcome(behind)) == (OutcomeUnknown, OutcomeUnknown)


async def test_the_planted_bug_that_takes_a_late_answer_denies_what_was_done() -> None:
    """It may have been applied before the answer came; to say "certainly not done" would be a lie."""

    class Hasty(ProposalPipeline):
        def on_accepted(self, peer: bytes, token: int, first: int, term: int, applied: int) -> None:
            super().on_accepted(peer, token, first, term, applied=first - 1)

    scene = Scene(Hasty)
    one = scene.give("one")
    scene.accepted(scene.send(), first=4, term=1, applied=4)
    scene.land(5, 1)
    assert outcome(one) is Offline


async def test_who_was_not_asked_does_not_answer() -> None:
    """Tokens are easily guessed: a member that does not lead could say that another's entry is ours."""
    scene = Scene()
    one = scene.give("one")
    token = scene.send()
    scene.pipeline.on_accepted(b"somebody else", token, 3, 1, 2)
    scene.pipeline.on_refused(b"somebody else", token, "no")
    scene.land(3, 1)
    assert outcome(one) is None
    scene.accepted(token, first=4, term=1, applied=3)
    scene.land(4, 1)
    assert outcome(one) == 4


async def test_entries_before_it_change_nothing() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.accepted(scene.send(B2), first=5, term=2, applied=2)
    scene.land(3, 1, 2)
    assert outcome(one) is None
    scene.land(5, 2)
    assert outcome(one) == 5


async def test_a_refused_command_comes_back_and_so_does_all_behind_it() -> None:
    scene = Scene()
    one = scene.give("one")
    first = scene.send()
    two = scene.give("two")
    second = scene.send()
    three = scene.give("three")
    scene.refused(first, "not the leader")
    assert outcome(one) is Offline
    assert outcome(three) is Offline  # was given before the failure was known
    assert outcome(two) is None
    scene.refused(second, "not the leader")
    assert outcome(two) is Offline


async def test_a_leader_that_accepts_behind_a_refusal_gives_no_success() -> None:
    """A leader refuses while it hands over, and may go on leading in the same term."""
    scene = Scene()
    one = scene.give("one")
    first = scene.send()
    two = scene.give("two")
    second = scene.send()
    scene.refused(first, "leadership is being handed over")
    scene.accepted(second, first=5, term=1, applied=4)
    scene.land(5, 1)
    assert outcome(one) is Offline
    assert outcome(two) is OutcomeUnknown


async def test_a_refusal_that_overtakes_an_acceptance_concerns_only_what_is_behind_it() -> None:
    """A leader refuses at once what he has no room for, or cannot read, while earlier commands wait."""
    scene = Scene()
    calls, tokens = list[Pending[Any]](), list[int]()
    for name in ("one", "two", "three"):
        calls.append(scene.give(name))
        tokens.append(scene.send())
    scene.refused(tokens[1], "too much to do")
    assert [outcome(call) for call in calls] == [None, Offline, None]
    for first, at in enumerate((0, 2), 5):
        scene.accepted(tokens[at], first=first, term=1, applied=4)
    scene.land(5, 1, 1)
    assert [outcome(call) for call in calls] == [5, Offline, OutcomeUnknown]


async def test_what_is_given_behind_a_command_that_must_fail_fails_with_it() -> None:
    """Else whoever gives the first one again would have them done in the other order."""
    scene = Scene()
    scene.give("one")
    refused = scene.send()
    two = scene.give("two")
    doomed = scene.send()
    scene.refused(refused, "leadership is being handed over")
    three = scene.give("three")
    scene.send()
    assert len(scene.leader.flights) == 2, "it waits"
    scene.accepted(doomed, first=5, term=1, applied=4)
    assert (outcome(two), outcome(three)) == (OutcomeUnknown, Offline)
    four = scene.give("four")
    scene.accepted(scene.send(), first=6, term=1, applied=5)
    scene.land(6, 1)
    assert outcome(four) == 6


async def test_the_planted_bug_without_dooming_breaks_the_order_of_calls() -> None:
    class DoomsNothing(ProposalPipeline):
        def _fail_later(self, failed: object, reason: str) -> None:
            """The bug."""

    scene = Scene(DoomsNothing)
    one = scene.give("one")
    first = scene.send()
    two = scene.give("two")
    second = scene.send()
    scene.refused(first, "leadership is being handed over")
    scene.accepted(second, first=5, term=1, applied=4)
    scene.land(5, 1)
    assert (outcome(one), outcome(two)) == (Offline, 5)


async def test_a_new_leader_gets_nothing_until_the_old_one_s_flights_are_decided() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.accepted(scene.send(A1), first=5, term=1, applied=4)
    two = scene.give("two")
    scene.send(B2)
    assert len(scene.leader.flights) == 1
    scene.land(5, 1)
    scene.send(B2)
    assert (outcome(one), outcome(two)) == (5, None)
    assert scene.leader.flights[-1][0] == B2


async def test_what_was_given_before_a_failure_fails_with_it() -> None:
    scene = Scene()
    scene.give("one")
    scene.accepted(scene.send(A1), first=5, term=1, applied=4)
    two = scene.give("two")
    scene.send(B2)
    scene.land(5, 2)
    assert outcome(two) is Offline
    assert len(scene.leader.flights) == 1


async def test_a_broken_link_decides_only_what_was_not_answered() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    two = scene.give("two")
    scene.send()
    three = scene.give("three")
    scene.pipeline.on_disconnected(b"somebody else")
    assert outcome(two) is None
    scene.pipeline.on_disconnected(b"a")
    assert (outcome(one), outcome(two), outcome(three)) == (None, OutcomeUnknown, Offline)
    scene.land(5, 1)
    assert outcome(one) == 5


@pytest.mark.parametrize("leadership", [None, A1], ids=["no leader", "unreachable leader"])
async def test_command_without_a_reachable_leader_is_offline_after_the_timeout(
    leadership: LeaderTerm | None,
) -> None:
    scene = Scene()
    scene.leader.reachable = False
    one, now = scene.give("one"), 10.0
    while outcome(one) is None:
        while scene.pipeline.advance(leadership, now):
            pass
        last, now = now, scene.pipeline.deadline
        assert last < now
        assert (outcome(one) is Offline) == (last == 12.0)
    assert scene.leader.flights == []
    assert len(scene.pipeline) == 0


async def test_feed_is_answered_when_the_leader_has_appended() -> None:
    scene = Scene()
    one, many = scene.give("one", feed=True), scene.give("two", "three", feed=True)
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    assert (outcome(one), outcome(many)) == (Index(5), IndexRange(6, 7))


async def test_a_batch_is_answered_with_its_range_and_results() -> None:
    scene = Scene()
    batch = scene.give("one", "two", "three")
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    scene.land(5, 1, 1)
    assert outcome(batch) is None
    scene.land(7, 1)
    assert outcome(batch) == IndexRange(5, 7)
    assert isinstance(batch.result(), AppliedRange)
    assert batch.result().results == ["r5", "r6", "r7"]


async def test_a_batch_of_which_a_part_is_done_is_not_called_undone() -> None:
    scene = Scene()
    batch = scene.give("one", "two", "three")
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    scene.land(5, 1, 2)
    assert outcome(batch) is OutcomeUnknown


async def test_a_batch_of_which_a_slice_is_accepted_is_not_called_undone() -> None:
    scene = Scene()
    batch = scene.give(*[f"c{n}" for n in range(MAX_BATCH_COMMANDS + 1)])
    first = scene.send()
    second = scene.send()
    scene.accepted(first, first=5, term=1, applied=4)
    scene.refused(second, "no")
    assert outcome(batch) is OutcomeUnknown


async def test_a_batch_is_not_called_undone_while_a_slice_of_it_is_unanswered() -> None:
    scene = Scene()
    batch = scene.give(*[f"c{n}" for n in range(3 * MAX_BATCH_COMMANDS)])
    first, second = scene.send(), scene.send()
    scene.refused(first, "leadership is being handed over")
    scene.accepted(second, first=5, term=1, applied=4)
    assert outcome(batch) is OutcomeUnknown


async def test_a_batch_that_is_refused_as_a_whole_comes_back_as_a_whole() -> None:
    scene = Scene()
    batch = scene.give(*[f"c{n}" for n in range(MAX_BATCH_COMMANDS)])
    scene.refused(scene.send(), "no")
    assert outcome(batch) is Offline


def put_long(scene: Scene, commands: list[str], validated: list[str]) -> Pending[Any]:
    """Gives a batch of which only the first commands are proven; ``validated`` takes down the rest."""
    pending: Pending[Any] = Pending(loop=asyncio.get_running_loop())

    def validate(some: Sequence[str], payloads: Sequence[bytes]) -> None:
        assert [each.encode() for each in some] == payloads
        if "bad" in some:
            raise CodecError("bad")
        validated.extend(some)

    payloads = [each.encode() for each in commands]
    scene.pipeline.submit(
        WriteRequest(commands, payloads, pending, many=True, feed=False, validate=validate)
    )
    return pending


async def test_a_long_batch_is_proven_in_turns_of_its_own_and_keeps_its_place() -> None:
    scene = Scene()
    commands, validated = [f"c{n}" for n in range(3 * VALIDATED_PER_TURN)], list[str]()
    scene.give("before")
    put_long(scene, commands, validated)
    scene.give("after")
    progress = [0]
    while scene.pipeline.advance(A1, 0.0):
        progress.append(len(validated))
        if len(validated) < 2 * VALIDATED_PER_TURN:
            assert len(scene.leader.flights) == 1, "none is sent before all are proven"
    assert max(b - a for a, b in pairwise(progress)) == VALIDATED_PER_TURN
    sent = [payload for _, _, payloads in scene.leader.flights for payload in payloads]
    assert sent == [b"before", *(each.encode() for each in commands), b"after"]


async def test_a_long_batch_with_a_bad_command_leaves_none_done_nor_what_was_given_after_it() -> (
    None
):
    scene = Scene()
    before = scene.give("before")
    batch = put_long(scene, [f"c{n}" for n in range(2 * VALIDATED_PER_TURN)] + ["bad"], [])
    after = scene.give("after")
    while scene.pipeline.advance(A1, 0.0):
        pass
    assert (outcome(before), outcome(batch), outcome(after)) == (None, CodecError, Offline)
    assert [payloads for _, _, payloads in scene.leader.flights] == [[b"before"]]
    assert len(scene.pipeline) == 1


@pytest.mark.parametrize(("count", "size"), [(MAX_BATCH_COMMANDS, 1), (6, MAX_BATCH_BYTES // 10)])
async def test_a_batch_that_goes_into_one_flight_is_not_divided(count: int, size: int) -> None:
    scene = Scene()
    for _ in range(5):
        scene.give("x" * size)
    batch = ["y" * size] * count
    scene.give(*batch)
    scene.give("after")
    while scene.pipeline.advance(A1, 0.0):
        pass
    assert [len(payloads) for _, _, payloads in scene.leader.flights][:2] in (
        [5, count],
        [5, count + 1],
    )


async def test_a_dissolved_history_hands_everything_back() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    two = scene.give("two")
    scene.pipeline.reject_all("abandoned")
    assert (outcome(one), outcome(two)) == (Offline, Offline)


async def test_an_ended_group_answers_everybody() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.send()
    two = scene.give("two")
    scene.pipeline.fail_all(lambda: GroupTerminated("over"))
    assert (outcome(one), outcome(two)) == (GroupTerminated, GroupTerminated)
    assert len(scene.pipeline) == 0


async def test_a_caller_that_gave_up_waiting_disturbs_nobody() -> None:
    scene = Scene()
    one, two = scene.give("one"), scene.give("two")
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    one.cancel()
    scene.land(5, 1, 1)
    assert outcome(two) == 6


async def test_pending_can_be_awaited_as_a_task_and_as_a_future() -> None:
    scene = Scene()
    one, two = scene.give("one"), scene.give("two")
    task = asyncio.create_task(one)
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    scene.land(5, 1, 1)
    assert await task == 5
    assert await asyncio.wait_for(two, 1) == 6
    abandoned = scene.give("three")
    waiting = asyncio.create_task(abandoned)
    await turns()
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting

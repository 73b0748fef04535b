"""Commands that no leader has appended are held and sent again: once, in order, and within limits."""

from __future__ import annotations

from typing import Any

import pytest

from mosaik.errors import GroupTerminated, Offline, OutcomeUnknown
from mosaik.groups.results import Pending
from mosaik.groups.runtime import hold
from mosaik.groups.runtime.proposals import MAX_BATCH_COMMANDS
from mosaik.primitives.position import Index, IndexRange
from tests.groups.runtime.pipeline_harness import A1, B2, Scene, outcome

TRANSFER = "leadership is being handed over"


def last_sent(scene: Scene) -> list[bytes]:
    return scene.leader.flights[-1][2]


@pytest.mark.parametrize("reverse", [False, True], ids=["in order", "reversed"])
async def test_refused_flights_go_to_the_new_leader_in_order(reverse: bool) -> None:
    scene = Scene()
    one, first = scene.give("one"), scene.send()
    two, second = scene.give("two", "three", feed=True), scene.send()
    four = scene.give("four")
    for token in sorted((first, second), reverse=reverse):
        scene.send(B2)
        assert len(scene.leader.flights) == 2, "a flight is still unanswered"
        scene.refused(token, TRANSFER, retry=True)
    scene.send(None)
    scene.accepted(scene.send(B2), first=5, term=2, applied=4)
    assert last_sent(scene) == [b"one", b"two", b"three", b"four"]
    scene.land(5, 2, 2, 2, 2)
    assert [outcome(call) for call in (one, two, four)] == [5, IndexRange(6, 7), 8]
    assert len(scene.pipeline) == 0


async def test_only_the_refused_slice_of_a_long_batch_is_sent_again() -> None:
    scene = Scene()
    batch = scene.give(*[f"c{n}" for n in range(MAX_BATCH_COMMANDS + 2)])
    first, second = scene.send(), scene.send()
    scene.accepted(first, first=5, term=1, applied=4)
    scene.refused(second, TRANSFER, retry=True)
    scene.land(5, *[1] * MAX_BATCH_COMMANDS, 2)
    scene.accepted(scene.send(B2), first=600, term=2, applied=599)
    assert last_sent(scene) == [b"c512", b"c513"]
    scene.land(600, 2, 2)
    assert len(batch.result().results) == MAX_BATCH_COMMANDS + 2


async def test_partly_accepted_batch_is_outcome_unknown_when_its_rest_times_out() -> None:
    scene = Scene()
    batch = scene.give(*[f"c{n}" for n in range(MAX_BATCH_COMMANDS + 2)])
    first, second = scene.send(), scene.send()
    scene.accepted(first, first=5, term=1, applied=4)
    scene.refused(second, TRANSFER, retry=True)
    scene.land(5, *[1] * MAX_BATCH_COMMANDS)
    scene.send(None, now=0.0)
    scene.send(None, now=2.0)
    assert outcome(batch) is OutcomeUnknown


async def test_same_leader_is_retried_after_a_pause_with_one_flight_at_a_time() -> None:
    scene = Scene()
    one = scene.give("one", feed=True)
    scene.refused(scene.send(), TRANSFER, retry=True)
    scene.send()
    assert len(scene.leader.flights) == 1
    again = scene.send(now=scene.pipeline.deadline)
    scene.give("two")
    scene.send(now=1.0)
    assert last_sent(scene) == [b"one"]
    scene.accepted(again, first=5, term=1, applied=4)
    scene.send(now=1.0)
    assert (outcome(one), last_sent(scene)) == (Index(5), [b"two"])


async def test_repeated_refusals_end_in_offline_after_the_timeout() -> None:
    scene = Scene()
    one, now = scene.give("one"), 0.0
    token = scene.send()
    while outcome(one) is None:
        assert now <= 2.0
        scene.refused(token, TRANSFER, retry=True)
        scene.send(now=now)
        now = scene.pipeline.deadline
        token = scene.send(now=now)
    assert (outcome(one), now) == (Offline, 2.0)
    assert TRANSFER in str(one.exception())
    sent = len(scene.leader.flights)
    scene.send(B2, now=3.0)
    assert len(scene.leader.flights) == sent, "an Offline command is never sent"


async def test_refused_command_is_not_resent_after_a_later_one_was_accepted() -> None:
    """The transfer failed between two flights. Sending the first again would reverse them."""
    scene = Scene()
    one, first = scene.give("one"), scene.send()
    two, second = scene.give("two"), scene.send()
    scene.refused(first, TRANSFER, retry=True)
    scene.accepted(second, first=5, term=1, applied=4)
    scene.send(now=1.0)
    assert (outcome(one), outcome(two), len(scene.leader.flights)) == (Offline, OutcomeUnknown, 2)


async def test_flight_behind_a_failed_one_is_not_held() -> None:
    scene = Scene()
    calls, tokens = list[Pending[Any]](), list[int]()
    for name in ("one", "two", "three"):
        calls.append(scene.give(name))
        tokens.append(scene.send())
    scene.refused(tokens[0], TRANSFER, retry=True)
    scene.refused(tokens[2], "too much to do")  # fails all that waits, the held command included
    scene.refused(tokens[1], TRANSFER, retry=True)
    assert [outcome(call) for call in calls] == [Offline] * 3


async def test_unanswered_flight_is_sent_again_after_the_leader_s_goodbye() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.send()
    scene.pipeline.on_goodbye(B2.peer)
    scene.send(B2)
    assert len(scene.leader.flights) == 1, "another peer's goodbye proves nothing"
    scene.pipeline.on_goodbye(A1.peer)
    scene.pipeline.on_disconnected(A1.peer)
    scene.accepted(scene.send(B2), first=5, term=2, applied=4)
    scene.land(5, 2)
    assert outcome(one) == 5


async def test_cancelling_a_held_call_keeps_its_place() -> None:
    scene = Scene()
    one, two = scene.give("one"), scene.give("two")
    scene.refused(scene.send(), TRANSFER, retry=True)
    one.cancel()
    scene.accepted(scene.send(B2), first=5, term=2, applied=4)
    scene.land(5, 2, 2)
    assert (last_sent(scene), outcome(two)) == ([b"one", b"two"], 6)


@pytest.mark.parametrize(("limit", "value"), [("MAX_HELD", 2), ("MAX_HELD_BYTES", 8)])
async def test_calls_beyond_the_limit_fail_at_once_and_held_ones_stay(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(hold, limit, value)
    scene = Scene()
    scene.give("first")
    scene.send(None)
    calls = [scene.give("four") for _ in range(3)]
    assert [outcome(call) for call in calls] == [None, None, Offline]
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    assert len(last_sent(scene)) == 3
    assert outcome(scene.give("later")) is None


async def test_held_commands_fail_at_once_when_the_disk_is_full_or_the_group_ends() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.refused(scene.send(), TRANSFER, retry=True)
    scene.pipeline.advance(B2, 0.0, "disk full")
    two = scene.give("two")
    scene.refused(scene.send(), TRANSFER, retry=True)
    scene.pipeline.fail_all(lambda: GroupTerminated("over"))
    assert (outcome(one), outcome(two), len(scene.pipeline)) == (Offline, GroupTerminated, 0)


async def test_accepted_command_waits_while_a_lagging_node_applies_the_log() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.accepted(scene.send(), first=15, term=1, applied=4)
    for second in range(11):
        scene.send(B2, now=second)
        scene.land(5 + second, 1)
    assert outcome(one) == 15


async def test_applying_waits_briefly_for_the_former_leader_s_answer() -> None:
    scene = Scene()
    scene.give("one")
    token = scene.send()
    assert scene.pipeline.apply_from(A1, 1.0) == 1.0
    assert scene.pipeline.apply_from(B2, 1.0) == scene.pipeline.apply_from(B2, 1.6) == 1.5
    scene.accepted(token, first=5, term=1, applied=4)
    assert scene.pipeline.apply_from(B2, 1.1) == 1.1

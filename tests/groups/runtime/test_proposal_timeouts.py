"""How long commands wait for a leader who is silent, slow or busy."""

from __future__ import annotations

import asyncio
import socket
import time
from typing import Any

from mosaik.errors import Offline, OutcomeUnknown
from mosaik.groups.results import Pending
from mosaik.groups.runtime.proposals import MAX_BATCH_BYTES
from mosaik.primitives.position import IndexRange
from tests.groups.fakes import World
from tests.groups.runtime.pipeline_harness import A1, B2, Scene, outcome
from tests.groups.test_group import join
from tests.waiting import until


async def test_a_leader_that_falls_silent_leaves_the_outcome_unknown() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.send(A1, now=10.0)
    two = scene.give("two")
    assert scene.pipeline.deadline == 12.0
    scene.send(A1, now=11.9)
    assert outcome(one) is None
    scene.send(A1, now=12.0)
    assert outcome(one) is OutcomeUnknown
    assert outcome(two) is OutcomeUnknown  # it went out at 11.9, behind the first


async def test_a_leader_that_answers_one_flight_after_the_other_is_waited_for() -> None:
    scene = Scene()
    calls, tokens = list[Pending[Any]](), list[int]()
    for name in ("one", "two", "three"):
        calls.append(scene.give(name))
        tokens.append(scene.send(now=0.0))
    scene.send(now=1.5)
    scene.accepted(tokens[0], first=5, term=1, applied=4)
    scene.send(now=1.6)
    scene.send(now=3.5)
    scene.accepted(tokens[1], first=6, term=1, applied=4)
    scene.send(now=3.6)
    scene.land(5, 1, 1)
    assert [outcome(call) for call in calls] == [5, 6, None]
    assert scene.pipeline.deadline == 5.6
    scene.send(now=5.6)
    assert outcome(calls[2]) is OutcomeUnknown


async def test_who_refuses_what_came_later_still_owes_an_answer() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.send(now=0.0)
    for now in (0.5, 1.0, 1.5, 1.9):
        more = scene.give("more")
        scene.refused(scene.send(now=now), "too much to do")
        assert (outcome(one), outcome(more)) == (None, Offline)
    scene.send(now=2.0)
    assert outcome(one) is OutcomeUnknown


async def test_it_is_no_silence_while_a_long_message_arrives() -> None:
    scene = Scene()
    for _ in range(1000):
        scene.pipeline.on_partial_message(A1.peer)  # while nobody waits, which uses nothing up
    accepted = scene.give("accepted")
    scene.accepted(scene.send(now=0.0), first=5, term=1, applied=4)
    sent = scene.give("sent")
    for now in range(20):
        scene.send(now=now)
        assert (outcome(accepted), outcome(sent)) == (None, None)
        scene.pipeline.on_partial_message(A1.peer)
        scene.send(now=now)
    scene.pipeline.on_partial_message(b"somebody else")  # and not the one who has to answer
    scene.send(now=21.0)
    assert (outcome(accepted), outcome(sent)) == (OutcomeUnknown, OutcomeUnknown)


async def test_nobody_waits_for_ever_for_messages_that_never_end() -> None:
    scene = Scene()
    one, now = scene.give("one"), 0.0
    while outcome(one) is None:
        assert now < 1000
        scene.send(now=now)
        scene.pipeline.on_partial_message(A1.peer)
        now += 0.5
    assert outcome(one) is OutcomeUnknown


async def test_large_commands_wait_here_and_not_on_the_link() -> None:
    """There, acknowledgements and heartbeats would wait behind them."""
    scene = Scene()
    for _ in range(40):
        scene.give("x" * 64 * 1024)
    for answered in range(5):
        while scene.pipeline.advance(A1, 0.0):
            pass
        under_way = scene.leader.flights[answered:]
        assert sum(len(b"".join(payloads)) for _, _, payloads in under_way) <= 2 * MAX_BATCH_BYTES
        scene.accepted(under_way[0][1], first=5 + 8 * answered, term=1, applied=4)
    scene.land(5, *[1] * 40)
    assert len(scene.pipeline) == 0


async def test_accepted_commands_wait_for_their_leader_and_not_longer() -> None:
    scene = Scene()
    one = scene.give("one")
    scene.accepted(scene.send(A1, now=0.0), first=5, term=1, applied=4)
    scene.send(A1, now=1000.0)
    assert outcome(one) is None  # the leader leads; a slow disk is not a failure
    scene.send(None, now=1001.0)
    scene.send(B2, now=1002.9)
    assert outcome(one) is None
    scene.send(B2, now=1003.0)
    assert outcome(one) is OutcomeUnknown


async def test_a_leader_who_lives_and_commits_nothing_leaves_no_call_waiting_for_ever() -> None:
    scene = Scene()
    stuck = scene.give("stuck")
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    now = 0.0
    while outcome(stuck) is None:
        assert now < 100
        scene.send(now=now)
        now = max(now + 0.1, min(now + 1, scene.pipeline.deadline))
    assert outcome(stuck) is OutcomeUnknown
    assert now >= 10, "a slow disk is waited for"


async def test_a_group_that_is_slow_and_applies_is_waited_for() -> None:
    scene = Scene()
    many = scene.give(*[f"c{n}" for n in range(20)])
    scene.accepted(scene.send(), first=5, term=1, applied=4)
    for second in range(20):
        scene.send(now=9.0 * second)
        assert outcome(many) is None
        scene.land(5 + second, 1)
    assert outcome(many) == IndexRange(5, 24)


async def test_what_arrived_while_the_loop_was_held_up_is_read_before_anybody_is_given_up() -> None:
    world, loop, happened = World(), asyncio.get_running_loop(), list[str]()
    group = join(await world.node())
    await group.when().online()
    replica, (ours, theirs) = group._driver, socket.socketpair()
    carry_out = replica._step

    def step() -> None:
        happened.append("a turn")
        carry_out()

    def read() -> None:
        ours.recv(1)
        happened.append("a message")

    replica._step = step  # type: ignore[method-assign]  # to see when its turn comes
    loop.add_reader(ours, read)
    theirs.send(b"x")
    time.sleep(max(0.0, replica._timer_at - loop.time()) + 0.01)  # as a computation does
    replica.wake()
    await until(lambda: len(happened) > 1)
    assert happened[0] == "a message"
    loop.remove_reader(ours)
    ours.close()
    theirs.close()
    await world.close()

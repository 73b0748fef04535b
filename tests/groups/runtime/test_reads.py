"""Strong queries: answered by a state that has applied what the leader confirmed, or not at all."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

from mosaik.errors import GroupTerminated, QueryOffline
from mosaik.groups.results import Pending
from mosaik.groups.runtime.reads import ReadQueue


class Scene:
    def __init__(self, kind: type[ReadQueue] = ReadQueue) -> None:
        self.state = 0
        self.later: list[Callable[[], None]] = []
        self.reads = kind(self.answer, timeout=2.0, call_soon=self.later.append)

    def answer(self, query: Any) -> Any:
        if query == "bad":
            raise KeyError(query)
        if query == "slow":
            ended = time.perf_counter() + 0.002
            while time.perf_counter() < ended:
                pass
        if query == "nothing left":
            return next(iter(()))
        return self.state

    def ask(self, query: str = "?") -> Pending[Any]:
        pending: Pending[Any] = Pending(loop=asyncio.get_running_loop())
        self.reads.submit(query, pending)
        return pending


async def test_an_answer_waits_for_the_confirmed_index() -> None:
    scene = Scene()
    one = scene.ask()
    scene.reads.start_round(1, now=0.0, leadership="a")
    scene.reads.on_applied(100)
    assert not one.done()  # not confirmed yet
    scene.reads.on_confirmed(1, index=5, applied=4)
    assert not one.done()  # confirmed, and not applied yet
    scene.state = 42
    scene.reads.on_applied(5)
    assert one.result() == 42


async def test_the_planted_bug_that_answers_before_it_applied_is_stale() -> None:
    class Hasty(ReadQueue):
        def on_confirmed(self, token: int, index: int, applied: int) -> None:
            super().on_confirmed(token, 0, applied)

    scene = Scene(Hasty)
    one = scene.ask()
    scene.reads.start_round(1, now=0.0, leadership="a")
    scene.reads.on_confirmed(1, index=5, applied=4)
    assert one.result() == 0  # what was acknowledged at 5 is missing


async def test_batches_are_confirmed_each_for_itself() -> None:
    scene = Scene()
    one, two = scene.ask(), scene.ask()
    scene.reads.start_round(1, now=0.0, leadership="a")
    three = scene.ask()
    scene.reads.start_round(2, now=1.0, leadership="a")
    scene.reads.on_refused(1, "no leader")
    scene.reads.on_confirmed(2, index=0, applied=0)
    assert three.result() == 0
    assert not one.done()
    scene.reads.expire(2.0)
    assert isinstance(one.exception(), QueryOffline)
    assert isinstance(two.exception(), QueryOffline)
    assert "no leader" in str(one.exception())


async def test_refused_query_is_asked_again_and_waits_for_the_new_index() -> None:
    scene = Scene()
    one = scene.ask()
    scene.reads.start_round(1, now=10.0, leadership="a")
    assert scene.reads.due("a") == float("inf")
    scene.reads.on_refused(1, "does not lead")
    assert scene.reads.due(None) == float("inf")
    assert scene.reads.due("b") < 10.0 < scene.reads.due("a") < 10.1
    scene.reads.start_round(2, now=10.0, leadership="b")
    scene.reads.on_confirmed(2, index=7, applied=6)
    assert not one.done()
    scene.state = 42
    scene.reads.on_applied(7)
    assert one.result() == 42


async def test_patience_ends() -> None:
    scene = Scene()
    one = scene.ask("what")
    scene.reads.start_round(1, now=10.0, leadership="a")
    assert scene.reads.deadline == 12.0
    scene.reads.expire(11.9)
    assert not one.done()
    scene.reads.expire(12.0)
    error = one.exception()
    assert isinstance(error, QueryOffline)
    assert error.query == "what"
    scene.reads.on_confirmed(1, index=0, applied=0)  # too late, and harmless


async def test_a_query_that_raises_fails_its_caller_only() -> None:
    scene = Scene()
    bad, good = scene.ask("bad"), scene.ask()
    scene.reads.start_round(1, now=0.0, leadership="a")
    scene.reads.on_confirmed(1, index=0, applied=0)
    assert isinstance(bad.exception(), KeyError)
    assert good.result() == 0


async def test_a_query_for_which_nothing_is_left_fails_its_caller_only() -> None:
    """No future takes a StopIteration; raised out of the replica's own turn it would end the group."""
    scene = Scene()
    empty, good = scene.ask("nothing left"), scene.ask()
    scene.reads.start_round(1, now=0.0, leadership="a")
    scene.reads.on_confirmed(1, index=0, applied=0)
    error = empty.exception()
    assert isinstance(error, RuntimeError)
    assert isinstance(error.__cause__, StopIteration)
    assert good.result() == 0


async def test_the_end_answers_everybody() -> None:
    scene = Scene()
    one = scene.ask()
    scene.reads.start_round(1, now=0.0, leadership="a")
    two = scene.ask()
    scene.reads.fail_all(lambda: GroupTerminated("over"))
    assert isinstance(one.exception(), GroupTerminated)
    assert isinstance(two.exception(), GroupTerminated)


async def test_slow_answers_do_not_hold_up_the_loop_together() -> None:
    """And what waits is not answered by a machine that has begun anew meanwhile."""
    scene = Scene()
    asked = [scene.ask("slow") for _ in range(3)]
    scene.reads.start_round(1, now=0.0, leadership="a")
    scene.reads.on_confirmed(1, 5, 5)
    assert [each.done() for each in asked] == [True, False, False]
    scene.reads.on_applied(6)
    assert [each.done() for each in asked] == [True, False, False], "this turn has had its slow one"
    assert len(scene.later) == 1, "it is asked for once"
    scene.later.pop()()
    assert [each.done() for each in asked] == [True, True, False]
    scene.reads.on_machine_reset()
    scene.later.pop()()
    assert not asked[2].done()
    scene.reads.on_applied(5)
    assert asked[2].done()

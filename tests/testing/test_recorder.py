"""The recorder keeps what was done, leaves open what nobody knows, and drops what was not."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import MosaikError, Offline, OutcomeUnknown
from mosaik.machines import Map
from mosaik.testing import (
    AcknowledgedCommand,
    Cluster,
    ClusterNode,
    NotRunning,
    Recorder,
    RequestFailed,
)
from mosaik.testing.linearizability import UNKNOWN, MapModel, NotLinearizable, assert_linearizable

SET = Map.Insert("colour", "red")
GET = Map.Get("colour")


class Node(ClusterNode):
    """Answers what it is told to."""

    def __init__(self, answer: Any) -> None:
        self.answer = answer

    async def execute(self, command: Any, *, timeout: float = 0) -> tuple[int, Any]:
        answer: tuple[int, Any] = await self._answer()
        return answer

    async def query(self, query: Any, *, strong: bool = True, timeout: float = 0) -> Any:
        return await self._answer()

    async def _answer(self) -> Any:
        if isinstance(self.answer, BaseException):
            raise self.answer
        return self.answer


async def test_what_was_done_is_kept_with_where() -> None:
    recorder = Recorder()
    assert await recorder.execute(Node((7, None)), SET, client="anna") is None
    assert await recorder.query(Node("red"), GET) == "red"
    write, read = recorder.history.operations()
    assert (write.key, write.input, write.output, write.client) == ("colour", SET, None, "anna")
    assert (read.input, read.output) == (GET, "red")
    assert (write.entry, read.entry) == (7, None)
    assert recorder.acknowledged == [AcknowledgedCommand(7, SET)]
    assert_linearizable([write, read], MapModel())


async def test_what_is_changed_afterwards_is_kept_as_it_was() -> None:
    recorder = Recorder()
    asked, answer = Map.Insert("colours", ["red"]), ["blue"]
    assert await recorder.execute(Node((7, answer)), asked) is answer
    assert await recorder.query(Node(answer), GET) is answer
    asked.value.append("green")
    answer.append("green")
    assert [each.output for each in recorder.history.operations()] == [["blue"], ["blue"]]
    assert recorder.history.operations()[0].input.value == ["red"]
    assert recorder.acknowledged[0].command.value == ["red"]


async def test_changes_of_leaders_are_noted_on_the_historys_clock() -> None:
    recorder = Recorder()
    await recorder.query(Node("red"), GET)
    with recorder.leader_change():
        await recorder.query(Node("red"), GET)
    ((began, over),) = recorder.leader_changes
    before, meanwhile = recorder.history.operations()
    assert (before.ended or 0) < began < meanwhile.call < (meanwhile.ended or 0) < over


@pytest.mark.parametrize(
    "error",
    [
        OutcomeUnknown("the leader is gone"),
        RequestFailed("OutcomeUnknown: the leader is gone"),
        RequestFailed("GroupTerminated: it ended"),
        asyncio.CancelledError(),
    ],
)
async def test_what_nobody_knows_stays_open(error: BaseException) -> None:
    recorder = Recorder()
    with pytest.raises(type(error)):
        await recorder.execute(Node(error), SET)
    (operation,) = recorder.history.operations()
    assert operation.output is UNKNOWN
    assert operation.ended is None
    assert recorder.acknowledged == []


@pytest.mark.parametrize(
    "error",
    [Offline("no leader", []), RequestFailed("Offline: no leader"), NotRunning("there is none")],
)
async def test_what_was_certainly_not_done_is_dropped(error: MosaikError) -> None:
    recorder = Recorder()
    with pytest.raises(type(error)):
        await recorder.execute(Node(error), SET)
    assert recorder.history.operations() == []


async def test_a_read_that_failed_is_dropped() -> None:
    recorder = Recorder()
    with pytest.raises(OutcomeUnknown):
        await recorder.query(Node(OutcomeUnknown("?")), GET)
    assert recorder.history.operations() == []


async def test_keys_may_be_told() -> None:
    recorder = Recorder(key_of=lambda asked: asked.key[0])
    await recorder.execute(Node((1, None)), SET)
    assert recorder.history.operations()[0].key == "c"
    recorder = Recorder()
    await recorder.execute(Node((1, 0)), Map.Clear())
    assert recorder.history.operations()[0].key is None


async def test_keys_that_only_some_have_are_refused_before_anything_is_done() -> None:
    """The others may change what is under a key, and the checker would not know."""
    for first, then, which in ((SET, Map.Clear(), "no key"), (Map.Clear(), SET, "a key")):
        recorder = Recorder()
        await recorder.execute(Node((1, None)), first)
        with pytest.raises(ValueError, match=f"has {which}, unlike what was asked before"):
            await recorder.execute(Node((2, None)), then)
        assert len(recorder.history) == 1


async def test_nan_may_be_read() -> None:
    recorder = Recorder()
    await recorder.execute(Node((1, None)), Map.Insert("colour", float("nan")))
    await recorder.query(Node(float("nan")), GET)
    assert_linearizable(recorder.history, MapModel())
    await recorder.query(Node(1.5), GET)
    with pytest.raises(NotLinearizable):
        assert_linearizable(recorder.history, MapModel())


async def test_a_node_that_does_not_run_was_asked_nothing(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, nodes=1)
    recorder = Recorder()
    with pytest.raises(NotRunning, match="not there to be asked for 'execute'"):
        await recorder.execute(cluster.nodes[0], SET)
    assert recorder.history.operations() == []

"""`Recorder` keeps applied commands, leaves unknown outcomes open and drops rejected commands."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from mosaik.errors import CommandFailed, MosaikError, Offline, OutcomeUnknown
from mosaik.machines import Map
from mosaik.testing import (
    AcknowledgedCommand,
    Cluster,
    ClusterNode,
    NodeResult,
    NotRunning,
    Recorder,
    RequestFailed,
)
from mosaik.testing.linearizability import UNKNOWN, MapModel, NotLinearizable, assert_linearizable

SET = Map.Insert("colour", "red")
GET = Map.Get("colour")


class FakeNode(ClusterNode):
    """A node that returns or raises a fixed reply."""

    def __init__(self, reply: Any) -> None:
        self.reply = reply

    async def execute(self, command: Any, *, timeout: float = 0) -> NodeResult:
        return NodeResult(*await self._reply())

    async def query(self, query: Any, *, strong: bool = True, timeout: float = 0) -> Any:
        return await self._reply()

    async def _reply(self) -> Any:
        if isinstance(self.reply, BaseException):
            raise self.reply
        return self.reply


async def test_recorder_keeps_applied_command_with_its_index() -> None:
    recorder = Recorder()
    assert await recorder.execute(FakeNode((7, None)), SET, client="anna") is None
    assert await recorder.query(FakeNode("red"), GET) == "red"
    write, read = recorder.history.operations()
    assert (write.key, write.input, write.output, write.client) == ("colour", SET, None, "anna")
    assert (read.input, read.output) == (GET, "red")
    assert (write.entry, read.entry) == (7, None)
    assert recorder.acknowledged == [AcknowledgedCommand(7, SET)]
    assert_linearizable([write, read], MapModel())


async def test_recorder_copies_commands_and_results() -> None:
    recorder = Recorder()
    command, reply = Map.Insert("colours", ["red"]), ["blue"]
    assert await recorder.execute(FakeNode((7, reply)), command) is reply
    assert await recorder.query(FakeNode(reply), GET) is reply
    command.value.append("green")
    reply.append("green")
    assert [each.output for each in recorder.history.operations()] == [["blue"], ["blue"]]
    assert recorder.history.operations()[0].input.value == ["red"]
    assert recorder.acknowledged[0].command.value == ["red"]


@pytest.mark.parametrize(
    "error",
    [
        OutcomeUnknown("the leader is gone"),
        RequestFailed("OutcomeUnknown: the leader is gone"),
        RequestFailed("GroupTerminated: it ended"),
        asyncio.CancelledError(),
    ],
)
async def test_recorder_leaves_operation_open_on_unknown_outcome(error: BaseException) -> None:
    recorder = Recorder()
    with pytest.raises(type(error)):
        await recorder.execute(FakeNode(error), SET)
    (operation,) = recorder.history.operations()
    assert operation.output is UNKNOWN
    assert operation.ended is None
    assert recorder.acknowledged == []


@pytest.mark.parametrize(
    "error",
    [
        Offline("no leader", []),
        RequestFailed("Offline: no leader"),
        NotRunning("there is none"),
        CommandFailed("KeyError: 1"),
    ],
)
async def test_recorder_drops_rejected_command(error: MosaikError) -> None:
    recorder = Recorder()
    with pytest.raises(type(error)):
        await recorder.execute(FakeNode(error), SET)
    assert recorder.history.operations() == []


async def test_recorder_drops_failed_query() -> None:
    recorder = Recorder()
    with pytest.raises(OutcomeUnknown):
        await recorder.query(FakeNode(OutcomeUnknown("?")), GET)
    assert recorder.history.operations() == []


async def test_recorder_uses_key_of_and_defaults_to_no_key() -> None:
    recorder = Recorder(key_of=lambda command: command.key[0])
    await recorder.execute(FakeNode((1, None)), SET)
    assert recorder.history.operations()[0].key == "c"
    recorder = Recorder()
    await recorder.execute(FakeNode((1, 0)), Map.Clear())
    assert repr(recorder.history.operations()[0].key) == "the whole machine"


@pytest.mark.parametrize("commands", [(SET, Map.Clear()), (Map.Clear(), SET)])
async def test_mix_of_keyed_and_keyless_operations_fails_only_linearizability_check(commands):
    """A keyless operation may change any key, which a per-key check would miss."""
    recorder = Recorder()
    for index, command in enumerate(commands, 1):
        await recorder.execute(FakeNode((index, None)), command)
    assert tuple(each.command for each in recorder.acknowledged) == commands
    with pytest.raises(ValueError, match=r"colour.* has a key and .*Clear.* has none.*key_of="):
        assert_linearizable(recorder.history.operations())


async def test_rejected_keyless_command_does_not_prevent_linearizability_check():
    recorder = Recorder()
    with pytest.raises(CommandFailed):
        await recorder.execute(FakeNode(CommandFailed("KeyError: 1")), Map.Clear())
    await recorder.execute(FakeNode((1, None)), SET)
    assert_linearizable(recorder.history)


async def test_recorded_nan_is_linearizable() -> None:
    recorder = Recorder()
    await recorder.execute(FakeNode((1, None)), Map.Insert("colour", float("nan")))
    await recorder.query(FakeNode(float("nan")), GET)
    assert_linearizable(recorder.history, MapModel())
    await recorder.query(FakeNode(1.5), GET)
    with pytest.raises(NotLinearizable):
        assert_linearizable(recorder.history, MapModel())


async def test_recorder_drops_command_to_stopped_node(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, nodes=1)
    recorder = Recorder()
    with pytest.raises(NotRunning, match="is not running, so 'execute' was not sent"):
        await recorder.execute(cluster.nodes[0], SET)
    assert recorder.history.operations() == []

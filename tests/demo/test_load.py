"""The demo's client: which commands it resends, and which errors it detects."""

import asyncio
from collections.abc import Callable
from typing import Any, cast

import pytest

from examples.demo.load import DemoRecord, LoadGenerator, generations
from mosaik.errors import ApplyError, MosaikError, Offline, OutcomeUnknown
from mosaik.groups import Pending
from mosaik.primitives.position import Applied

Script = Callable[[int, str], Applied[Any] | MosaikError]


class ScriptedGroup:
    """A fake group with scripted results. It records the key of every command."""

    def __init__(self, script: Script) -> None:
        self._script = script
        self.sent: list[str] = []
        self.most = self._open = 0

    def execute(self, command: Any) -> Pending[Applied[Any]]:
        self.sent.append(command.key)
        self._open += 1
        self.most = max(self.most, self._open)
        pending: Pending[Applied[Any]] = Pending()
        asyncio.get_running_loop().call_soon(self._settle, pending, len(self.sent), command.key)
        return pending

    def _settle(self, pending: Pending[Applied[Any]], number: int, key: str) -> None:
        self._open -= 1
        outcome = self._script(number, key)
        if isinstance(outcome, MosaikError):
            pending.set_exception(outcome)
        else:
            pending.set_result(outcome)


async def replicate(
    script: Script, *, rounds: int = 1, window: int = 4
) -> tuple[LoadGenerator, ScriptedGroup]:
    group = ScriptedGroup(script)
    records = [DemoRecord(f"k{number}", "v") for number in range(10)]
    acknowledged = 0

    def progress() -> None:
        nonlocal acknowledged
        acknowledged += 1
        if acknowledged > 10 * (rounds - 1):
            load.finish()

    load = LoadGenerator(
        cast("Any", group), generations(records), window=window, on_acknowledged=progress
    )
    await load.run()
    return load, group


async def test_load_sends_each_record_once() -> None:
    load, group = await replicate(lambda number, _: Applied(number, None))
    assert len(group.sent) == len(set(group.sent)) == 10
    assert load.ledger.acknowledged.keys() == load.ledger.sent.keys()
    assert group.most == 4
    assert load.in_flight == 0


async def test_load_completes_current_generation() -> None:
    load, _ = await replicate(lambda number, _: Applied(number, None), rounds=3)
    assert len(load.ledger.acknowledged) == 30


async def test_load_fills_window_larger_than_generation() -> None:
    """A kill requires many commands in flight, so the demo would otherwise wait forever."""
    _, group = await replicate(lambda number, _: Applied(number, None), rounds=3, window=16)
    assert group.most == 16


async def test_load_resends_rejected_command() -> None:
    load, group = await replicate(
        lambda number, _: Offline("no leader") if number in {2, 3, 7} else Applied(number, None)
    )
    assert len(group.sent) == 13
    assert load.ledger.resent == 3
    assert len(load.ledger.acknowledged) == 10


async def test_load_never_resends_command_with_unknown_outcome() -> None:
    load, group = await replicate(
        lambda number, _: OutcomeUnknown("gone") if number == 5 else Applied(number, None)
    )
    assert len(group.sent) == 10
    assert load.ledger.unknown == {group.sent[4]}
    assert not load.ledger.unknown & load.ledger.acknowledged.keys()


async def test_load_detects_command_applied_twice() -> None:
    load, group = await replicate(lambda number, _: Applied(number, "v" if number == 4 else None))
    assert load.ledger.duplicates == [group.sent[3]]


async def test_load_raises_unexpected_error() -> None:
    with pytest.raises(ApplyError):
        await replicate(lambda number, _: ApplyError("broken", index=number))

"""`MemoryGroup`, and a breakpoint in one of its commands.

`MemoryGroup` is itself a way to run a group, so these tests do without the harness.
"""

import asyncio
import bdb
import sys
import time
from pathlib import Path
from types import FrameType

import pytest

from mosaik import Group, Machine, blocking, command
from mosaik.blocking import loop
from mosaik.machines import Counter
from mosaik.replica.requests import session
from mosaik.testing import MemoryGroup
from tests.platforms import needs_linux


@needs_linux("virtual time")
async def test_memory_group_is_online_at_once_and_ignores_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOSAIK_NETWORK__DATA_DIR", str(tmp_path / "data"))
    monkeypatch.setenv("MOSAIK_CONFIG", str(tmp_path / "missing.toml"))
    virtual_time = asyncio.get_running_loop().time
    started = virtual_time()
    async with MemoryGroup(Counter()) as group:
        assert isinstance(group, Group)
        assert (await group.inspect()).online
        assert virtual_time() - started < 0.1
        assert (await group.execute(Counter.Increment(2))).result == 2
    assert not (tmp_path / "data").exists()


def test_blocking_memory_group_starts_empty_each_time() -> None:
    fresh = MemoryGroup(Counter)
    for amount in (1, 2):
        with fresh as group:
            assert isinstance(group, blocking.Group)
            assert group.execute(Counter.Increment(amount), idempotency_key="a").result == amount


class SlowDebugger(bdb.Bdb):
    def user_line(self, frame: FrameType) -> None:
        time.sleep(3)
        self.set_continue()

    user_opcode = user_line  # where Python 3.13 and later stop first


class Debugged(Machine, name="debugged"):
    runs: int = 0

    @command
    def run(self) -> int:
        tracer = sys.gettrace()
        SlowDebugger().set_trace()
        self.runs += 1
        sys.settrace(tracer)
        return self.runs


@pytest.mark.slow
def test_command_that_outlasts_its_timeout_at_a_breakpoint_returns_its_result(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(loop, "_PROBE_WAIT", 0.2)
    monkeypatch.setattr(session, "_GRACE", 60)  # for a loaded machine
    with MemoryGroup(Debugged) as group:
        assert group.execute(Debugged.run(), timeout=2).result == 1

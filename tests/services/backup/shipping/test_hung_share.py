"""A share that hangs must leave no task behind, because `asyncio.run` would wait for it."""

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from mosaik._util.threads import LastingExecutor
from mosaik.machines import Counter
from mosaik.services.backup.shipping import shipper
from mosaik.storage.snapshots import file
from tests.support.fakes import fast
from tests.support.members import Members
from tests.waiting import until


class Share(LastingExecutor):
    """The threads of a directory. From the first call of ``function`` on, every call hangs."""

    def __init__(self, function: str) -> None:
        super().__init__(8, "share")
        self._function = function
        self.is_hung = False
        self.is_back = threading.Event()

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        self.is_hung |= self._function in repr(fn)

        def call() -> Any:
            if self.is_hung:
                self.is_back.wait()
            return fn(*args, **kwargs)

        return super().submit(call)

    def executor(self, _: Path) -> "Share":
        return self

    async def run_io(self, _: Path, function: Callable[[], Any]) -> Any:
        return await asyncio.wrap_future(self.submit(function))


@pytest.mark.real_time
@pytest.mark.slow_variants
@pytest.mark.parametrize("function", ["method write", "method flush", "method close"])
async def test_closed_node_leaves_no_task_that_waits_for_a_hung_share(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, function: str
) -> None:
    share = Share(function)
    monkeypatch.setattr(file, "io_executor", share.executor)
    monkeypatch.setattr(file, "run_io", share.run_io)
    monkeypatch.setattr(shipper, "_BRIEF_WAIT", 0.05)
    monkeypatch.setattr(shipper, "_FLUSH_TIMEOUT", 0.05)
    before = asyncio.all_tasks()
    try:
        member = await members.start(
            network={},
            directory=None,
            storage=None,
            consensus=fast(bootstrap_expect=1),
            steps=lambda builder: builder.with_backup(tmp_path.as_uri()),
        )
        await member.group.execute(Counter.Increment(1))
        await until(lambda: share.is_hung)
        await member.stop()
        if left := asyncio.all_tasks() - before:
            _, left = await asyncio.wait(left, timeout=20)
        assert not left, "a task waits for the share"
    finally:
        share.is_back.set()
        await until(lambda: asyncio.all_tasks() <= before and not share._running)

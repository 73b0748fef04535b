"""Running blocking work off the event loop."""

from __future__ import annotations

import asyncio
import threading

import pytest

from mosaik._util.loops import run_in_thread, run_to_completion


async def test_run_in_thread_returns_result_from_another_thread() -> None:
    assert await run_in_thread(threading.get_ident) != threading.get_ident()


async def test_run_to_completion_defers_cancellation_until_work_ends() -> None:
    steps: list[str] = []

    async def work() -> None:
        for step in ("first", "second"):
            task.cancel()
            await run_in_thread(int)
            steps.append(step)
        raise OSError("replaced by the cancellation")

    task: asyncio.Task[None] = asyncio.create_task(run_to_completion(work()))
    with pytest.raises(asyncio.CancelledError):
        await task
    assert steps == ["first", "second"]

"""The thread pool that works in every state of the host process."""

import subprocess
import sys
import threading

import pytest

from mosaik._util.threads import LastingExecutor


def test_functions_beyond_the_limit_wait_and_can_be_cancelled() -> None:
    executor = LastingExecutor(2, "test")
    started, resumed = threading.Barrier(3), threading.Event()

    def block() -> bool:
        started.wait(20)
        return resumed.wait(20)

    running = [executor.submit(block) for _ in range(2)]
    waiting = executor.submit(int)
    started.wait(20)
    executor.shutdown(cancel_futures=True)
    resumed.set()
    assert waiting.cancelled()
    assert all(each.result(20) for each in running)


def test_function_never_runs_if_its_thread_could_not_start(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: object) -> None:
        raise RuntimeError("no thread")

    executor, calls = LastingExecutor(1, "test"), list[str]()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        with pytest.raises(RuntimeError, match="no thread"):
            executor.submit(calls.append, "refused")
    executor.submit(calls.append, "accepted").result(20)
    assert calls == ["accepted"]


#: A thread imitates a slow wakeup of a loop. It runs no extension module, so ending it does no harm.
_SLOW_WAKEUP = """
import _thread, sys, threading, time, types
import mosaik._util.threads

sys.modules["obstore"] = types.ModuleType("obstore")
queued = threading.Event()

def call_soon_threadsafe():
    queued.set()
    time.sleep({seconds})
    print("returned", flush=True)

_thread.start_new_thread(call_soon_threadsafe, ())
queued.wait()
"""


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "output"), [(0.5, "returned"), (3600, "")])
def test_exit_waits_a_limited_time_for_a_native_thread_that_wakes_a_loop(
    seconds: float, output: str
) -> None:
    command = [sys.executable, "-c", _SLOW_WAKEUP.format(seconds=seconds)]
    assert subprocess.check_output(command, text=True, timeout=60).strip() == output
